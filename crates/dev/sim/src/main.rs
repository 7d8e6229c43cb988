//! Runs one seed with a readable trace, or many seeds on all cores.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use slotward_failover::{Plant, plant};
use slotward_sim::{Report, SCENARIOS, World, plan, regions, simulate, simulate_seed};

const USAGE: &str = "\
Usage: cargo xtask sim [--seed N | --seeds N [--from N]] [--plant NAME]

  --seed N      run one seed, printing its trace and any violation
  --seeds N     run N seeds on all cores (default: 1000)
  --from N      first seed (default: 0)
  --plant NAME  enable a planted bug
  --plants      list the planted bugs
  --story NAME  trace a scripted scenario; --broken yes enables its planted bug
  --stories     run every scenario with and without its planted bug
  --scale N     measure clusters of up to N shards: the table in docs/reference/performance.md
  --moves N     run N seeds of the slot move simulation
  --regions N   run N seeds of two regions, then find each of their planted bugs
  --active N    run N seeds of active regions, then find each of their planted bugs
  --hunt        print the first of 1500 seeds that detects each planted bug
";

#[derive(Default)]
struct Options {
    seed: Option<u64>,
    seeds: Option<u64>,
    from: u64,
    plant: Option<Plant>,
    story: Option<String>,
    with_bug: bool,
    moves: Option<u64>,
    regions: Option<u64>,
    active: Option<u64>,
    scale: Option<usize>,
}

fn main() -> ExitCode {
    let mut out = std::io::stdout();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.iter().any(|argument| argument == "--plants") {
        for &bug in Plant::ALL {
            let _ignored = writeln!(out, "{bug:?} (rule {}): {}", bug.rule(), bug.about());
        }
        return ExitCode::SUCCESS;
    }
    if arguments.iter().any(|argument| argument == "--stories") {
        run_scenarios(&mut out);
        return ExitCode::SUCCESS;
    }
    if arguments.iter().any(|argument| argument == "--hunt") {
        find_detecting_seeds(&mut out);
        return ExitCode::SUCCESS;
    }
    let result = match options(&arguments) {
        Ok(Options { seed: Some(seed), plant: bug, story: None, .. }) => trace(seed, bug),
        Ok(Options { moves: Some(count), from, plant: bug, .. }) => moves(from, count, bug),
        Ok(Options { regions: Some(count), from, .. }) => regions(from..from + count),
        Ok(Options { active: Some(count), from, .. }) => active(from..from + count),
        Ok(Options { scale: Some(shards_max), .. }) => scale(shards_max),
        Ok(options) if options.story.is_some() => story(&options),
        Ok(options) => run_many(&options),
        Err(text) => Err(text),
    };
    match result {
        Ok(text) => {
            let _ignored = writeln!(out, "{text}");
            ExitCode::SUCCESS
        }
        Err(text) => {
            let _ignored = writeln!(std::io::stderr(), "{text}");
            ExitCode::FAILURE
        }
    }
}

fn options(arguments: &[String]) -> Result<Options, String> {
    let mut options = Options::default();
    let mut remaining = arguments.iter();
    while let Some(name) = remaining.next() {
        let value = remaining.next().ok_or_else(|| USAGE.to_owned())?;
        let number = || value.parse().map_err(|_| format!("{value} is not a number\n{USAGE}"));
        match name.as_str() {
            "--seed" => options.seed = Some(number()?),
            "--seeds" => options.seeds = Some(number()?),
            "--story" => options.story = Some(value.clone()),
            "--broken" => options.with_bug = value == "yes",
            "--moves" => options.moves = Some(number()?),
            "--regions" => options.regions = Some(number()?),
            "--active" => options.active = Some(number()?),
            "--scale" => options.scale = Some(number()? as usize),
            "--from" => options.from = number()?,
            "--plant" => {
                let named = Plant::ALL.iter().find(|bug| format!("{bug:?}") == *value);
                let named = named.ok_or_else(|| format!("unknown planted bug {value}\n{USAGE}"))?;
                options.plant = Some(*named);
            }
            _ => return Err(USAGE.to_owned()),
        }
    }
    Ok(options)
}

/// Runs one seed and prints its trace.
fn trace(seed: u64, bug: Option<Plant>) -> Result<String, String> {
    plant(bug);
    let mut world = World::new(plan(seed));
    world.set_tracer(|line| {
        let _ignored = writeln!(std::io::stdout(), "{line}");
    });
    simulate(world, seed).map(|report| summary(1, &report))
}

/// Runs the slot move simulation.
fn moves(from: u64, count: u64, bug: Option<Plant>) -> Result<String, String> {
    plant(bug);
    let mut begun = 0;
    let mut committed = 0;
    let mut acknowledged = 0;
    for seed in from..from + count {
        let report = slotward_sim::moves::run(seed)?;
        begun += report.started;
        committed += report.committed;
        acknowledged += report.acknowledged;
    }
    Ok(format!(
        "{count} seeds of moves: no violations; {begun} begun, {committed} committed, \
         {acknowledged} writes acknowledged"
    ))
}

/// Runs the simulation of two regions, without and with each planted bug.
fn regions(seeds: std::ops::Range<u64>) -> Result<String, String> {
    let mut report = regions::Report::default();
    seeds.clone().try_for_each(|seed| regions::run(seed, &mut report))?;
    let mut text =
        format!("{} seeds of regions: no violations; {report:?}", seeds.end - seeds.start);
    let mut is_complete = true;
    for &bug in slotward_regions::Plant::ALL {
        slotward_regions::plant(Some(bug));
        let found = seeds.clone().find_map(|seed| regions::run(seed, &mut report).err());
        is_complete &= found.is_some();
        text += &format!("\n{bug:?}: {}", found.as_deref().unwrap_or("NOT FOUND"));
    }
    if is_complete { Ok(text) } else { Err(text) }
}

/// Runs the simulation of active regions, without and with each planted bug.
fn active(seeds: std::ops::Range<u64>) -> Result<String, String> {
    use slotward_sim::active::{Report, run};

    let mut report = Report::default();
    seeds.clone().try_for_each(|seed| run(seed, &mut report))?;
    let count = seeds.end - seeds.start;
    let mut text = format!("{count} seeds of active regions: no violations; {report:?}");
    let mut is_complete = true;
    for &bug in slotward_crdt::Plant::ALL {
        slotward_crdt::plant(Some(bug));
        let found = seeds.clone().find_map(|seed| run(seed, &mut report).err());
        is_complete &= found.is_some();
        text += &format!("\n{bug:?}: {}", found.as_deref().unwrap_or("NOT FOUND"));
    }
    if is_complete { Ok(text) } else { Err(text) }
}

/// Real time since the first call, for cost measurements.
#[expect(clippy::disallowed_methods, reason = "used only for measurement")]
fn clock() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Measures clusters of several sizes, up to `shards_max` shards.
fn scale(shards_max: usize) -> Result<String, String> {
    let _ignored = writeln!(std::io::stdout(), "{}", slotward_sim::TABLE_HEADER);
    for shards in [5, 15, 50, 150, 500].into_iter().filter(|shards| *shards <= shards_max) {
        let _ignored = writeln!(std::io::stdout(), "{}", slotward_sim::scale(shards, clock)?);
    }
    Ok(String::new())
}

/// Runs one scenario and prints its trace.
fn story(options: &Options) -> Result<String, String> {
    let name = options.story.as_deref().unwrap_or_default();
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name);
    let scenario = scenario.ok_or_else(|| format!("unknown scenario {name}\n{USAGE}"))?;
    let trace = |line: &str| {
        let _ignored = writeln!(std::io::stdout(), "{line}");
    };
    let result = scenario.run(options.seed.unwrap_or(0), options.with_bug, Some(trace));
    result.map(|()| "no violations".to_owned())
}

/// Prints each scenario's result with and without its planted bug.
fn run_scenarios(out: &mut impl Write) {
    std::panic::set_hook(Box::new(|_| {}));
    let first_line = |result: Result<(), String>| {
        let text = result.err().unwrap_or_else(|| "survived".to_owned());
        text.lines().take(1).collect::<String>()
    };
    for scenario in SCENARIOS {
        let outcome = |seed, with_bug| {
            let run = std::panic::catch_unwind(|| scenario.run(seed, with_bug, None));
            first_line(run.unwrap_or_else(|_| Err("fails an assertion".to_owned())))
        };
        let without_bug: Vec<String> = (0..5).map(|seed| outcome(seed, false)).collect();
        let with_bug: Vec<String> = (0..5).map(|seed| outcome(seed, true)).collect();
        let _ignored = writeln!(
            out,
            "{}: {without_bug:?}\n   without its rule ({:?}): {with_bug:?}",
            scenario.name, scenario.bug
        );
    }
}

/// Prints the first seed that detects each planted bug.
fn find_detecting_seeds(out: &mut impl Write) {
    std::panic::set_hook(Box::new(|_| {}));
    for &bug in Plant::ALL {
        plant(Some(bug));
        let found = (0..1500).find_map(|seed| simulate_seed(seed).err());
        let first_line = found.as_deref().unwrap_or("NOT FOUND").lines().next().unwrap_or_default();
        let _ignored = writeln!(out, "{bug:?}: {first_line}");
    }
}

#[allow(clippy::disallowed_methods, reason = "used only for progress output")]
fn run_many(options: &Options) -> Result<String, String> {
    let count = options.seeds.unwrap_or(1000);
    let next = AtomicU64::new(0);
    let failed = AtomicBool::new(false);
    let totals = Mutex::new((0, Report::default(), None));
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let started = std::time::Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                plant(options.plant);
                while !failed.load(Ordering::Relaxed) {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    if index >= count {
                        return;
                    }
                    let result = simulate_seed(options.from + index);
                    let mut totals = totals.lock().expect("the lock is not poisoned");
                    totals.0 += 1;
                    match result {
                        Ok(report) => totals.1.add(&report),
                        Err(violation) => {
                            failed.store(true, Ordering::Relaxed);
                            totals.2.get_or_insert(violation);
                        }
                    }
                    progress(totals.0, count, started.elapsed().as_secs_f64());
                }
            });
        }
    });
    let (runs, report, violation) = totals.into_inner().expect("the lock is not poisoned");
    match violation {
        Some(violation) => Err(violation),
        None => Ok(summary(runs, &report)),
    }
}

fn progress(runs: u64, count: u64, seconds: f64) {
    let mut err = std::io::stderr();
    if err.is_terminal() {
        let end = if runs == count { '\n' } else { '\r' };
        let _ignored = write!(err, "{runs}/{count} seeds, {:.0}/s{end}", runs as f64 / seconds);
    }
}

fn summary(runs: u64, report: &Report) -> String {
    let [gone, ran_out, consent, confirmed, restarted] = report.promotions;
    let [partial, full] = report.syncs;
    format!(
        "{runs} seeds, {} events: no violations, all converged\n\
         promotions: {gone} gone, {ran_out} ran out, {consent} consent, {confirmed} confirmed, \
         {restarted} all restarted\n\
         {} replies, {partial} partial and {full} full syncs",
        report.events, report.replies
    )
}
