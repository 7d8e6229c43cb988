//! Runs real members of the Raft group under deterministic simulation: openraft, our log, snapshots,
//! transport, formation, membership changes and scaled clock.
//!
//! Each sentinel has its own paused tokio runtime, and one thread advances them in turns. Messages
//! go through [`network`], files are real, and [`disk`] records what was fsynced. Each seed runs in
//! a new process, because tokio and openraft keep random state in globals.
//!
//! `cargo xtask sim --raft N` runs N seeds, and `--raft N FIRST` starts at another seed. A single
//! seed prints the sentinels' logs.

#![allow(clippy::print_stdout, reason = "the test runner shows it, and a parent process reads it")]

mod checks;
mod disk;
mod faults;
mod network;
pub(super) mod seams;
mod sentinel;
mod system;
mod world;

use std::env;
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use self::disk::Plant;
use self::world::World;

/// The seeds to run, as `COUNT [FIRST]`.
const SEEDS_VARIABLE: &str = "SLOTWARD_RAFT_SEEDS";
/// Tells a child process its seed, its planted bug and whether to log.
const CHILD_VARIABLE: &str = "SLOTWARD_RAFT_RUN";

/// Runs a seed in a new process. Returns the hash of its events, or its output if it fails.
fn run(seed: u64, plant: Plant, is_verbose: bool) -> Result<String, String> {
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", "raft::simulation::child_process", "--ignored", "--nocapture"])
        .env(CHILD_VARIABLE, format!("{seed} {} {is_verbose}", plant as usize))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if is_verbose {
        println!("{text}");
    }
    let trace = text.lines().find_map(|line| line.split_once("trace ")).map(|(_, trace)| trace);
    match trace.filter(|_| output.status.success()) {
        Some(trace) => Ok(trace.to_owned()),
        None => Err(format!("seed {seed}: {text}")),
    }
}

/// Runs the seeds on all cores. Returns the failures.
fn run_all(seeds: Range<u64>) -> Vec<String> {
    let next = AtomicU64::new(seeds.start);
    let is_verbose = seeds.end - seeds.start == 1;
    let work = || {
        let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let results = taken
            .take_while(|seed| *seed < seeds.end)
            .map(|seed| run(seed, Plant::None, is_verbose));
        results.filter_map(Result::err).inspect(|text| println!("{text}")).collect::<Vec<_>>()
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
#[ignore = "the other tests run it"]
fn child_process() {
    let Ok(task) = env::var(CHILD_VARIABLE) else { return };
    let [seed, plant, is_verbose] = task.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{task}")
    };
    let (seed, plant) = (seed.parse().unwrap(), Plant::ALL[plant.parse::<usize>().unwrap()]);
    if is_verbose == "true" {
        tracing_subscriber::fmt().without_time().init();
    }
    system::seed_randomness(seed);
    // A new thread has drawn no random numbers yet.
    let trace = std::thread::spawn(move || World::new(seed, plant).run()).join().unwrap();
    println!("trace {trace:016x}");
}

#[test]
fn random_faults_break_no_invariant() {
    let text = env::var(SEEDS_VARIABLE).unwrap_or_else(|_| "8".to_owned());
    let mut numbers = text.split_whitespace().map(|number| number.parse::<u64>().unwrap());
    let (count, first) = (numbers.next().unwrap(), numbers.next().unwrap_or(0));
    let failures = run_all(first..first + count).len();
    assert_eq!(failures, 0, "{failures} of {count} seeds failed");
    println!("{count} seeds passed");
}

#[test]
fn a_seed_repeats_exactly() {
    let trace = |seed| run(seed, Plant::None, false).unwrap();
    let first = trace(100);
    assert_eq!(first, trace(100));
    assert_ne!(first, trace(101));
}

#[test]
fn a_planted_storage_bug_is_found() {
    let found = (0..40).find_map(|seed| run(seed, Plant::AcknowledgeBeforeFsync, false).err());
    assert!(found.is_some_and(|output| output.contains("violation")));
}
