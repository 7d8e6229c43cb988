//! `slotward drill`: injects a fault into a running group under write load, and reports what
//! clients observed.
//!
//! Reads the topology from the sentinels, writes to every shard, injects a fault, waits until the
//! shard serves again and the node is back, and reads back every acknowledged write. Owns the
//! clients, the faults and the report. Its verdict rests only on what the clients, the operating
//! system and the sentinels' loss report show.

mod history;
mod load;
mod outcome;
mod render;
mod round;
mod route;
mod target;
mod undo;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::{print_line, print_styled};
use slotward_admin_client::progress::Progress;
use slotward_admin_cluster::status::{Report, SentinelOptions, ShardReport};
use slotward_types::Slot;

use load::{LoadConfig, ShardTarget};
use outcome::{RoundReport, Summary};
use round::Drill;
use route::ConnectionSetup;
use undo::Undo;

/// The fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    /// Stop the node gracefully (SIGTERM), then restart it
    Stop,
    /// Kill the node (SIGKILL), then restart it
    Kill,
    /// Suspend the node (SIGSTOP) for --duration
    Freeze,
    /// Partition the node from the other nodes and the sentinels for --duration; needs --exec
    Isolate,
    /// Kill the node and the sentinel leader simultaneously, then restart them
    LeaderAndMaster,
    /// Kill all sentinels, then restart them after --duration
    Sentinels,
}

impl Fault {
    /// The fault's name on the command line.
    fn name(self) -> &'static str {
        match self {
            Fault::Stop => "stop",
            Fault::Kill => "kill",
            Fault::Freeze => "freeze",
            Fault::Isolate => "isolate",
            Fault::LeaderAndMaster => "leader-and-master",
            Fault::Sentinels => "sentinels",
        }
    }
}

/// The options of `drill`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    /// The fault to inject
    #[arg(long, value_enum, default_value = "kill")]
    fault: Fault,
    /// Number of rounds
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Name of the shard whose master to target; defaults to each shard in turn
    #[arg(long, conflicts_with = "node")]
    shard: Option<String>,
    /// The node or sentinel to target
    #[arg(long, value_name = "ADDRESS")]
    node: Option<String>,
    /// Duration of the freeze, isolate and sentinels faults
    #[arg(long, value_name = "SECONDS", default_value_t = 3.0)]
    duration: f64,
    /// Number of writers per shard
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    writers: u16,
    /// Interval between a writer's writes
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 1)]
    pause_ms: u64,
    /// Reply timeout after which a client tries another node
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 250)]
    timeout_ms: u64,
    #[command(flatten)]
    sentinels: SentinelOptions,
    /// Make writes wait for the in-sync replicas; losing any acknowledged write then fails the
    /// drill
    #[arg(long)]
    insync: bool,
    /// Command that acts on remote nodes; the action (stop, kill, start, freeze, thaw, isolate,
    /// heal) and the address replace {action} and {node}, or are appended
    #[arg(long, value_name = "COMMAND")]
    exec: Option<String>,
    /// Fail a round after this many seconds without writes, or without the node coming back
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    give_up: u64,
    /// Print one JSON document and no timeline
    #[arg(long)]
    json: bool,
}

/// Runs the drill. Fails if a guarantee was violated.
pub(crate) fn run(access: &Access, options: &Options) -> ExitCode {
    match drill(access, options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether the drill passed.
fn drill(access: &Access, options: &Options) -> anyhow::Result<bool> {
    let source = options.sentinels.source(access);
    let duration = Duration::try_from_secs_f64(options.duration).context("--duration")?;
    let give_up = Duration::from_secs(options.give_up);
    let initial_report = source.report(give_up.min(Duration::from_secs(5)))?;
    let sentinels: Vec<String> =
        initial_report.sentinels.iter().map(|sentinel| sentinel.address.clone()).collect();
    ensure!(!sentinels.is_empty(), "these nodes have no sentinels: no failover is possible");
    let shard_targets = shard_targets(&initial_report)?;

    let hook = options.exec.as_deref().map(slotward_config::split_words).transpose();
    let drill = Drill {
        source: source.with_addresses(&sentinels),
        sentinels,
        shard_targets,
        load_config: LoadConfig {
            timeout: Duration::from_millis(options.timeout_ms.max(1)),
            write_interval: Duration::from_millis(options.pause_ms),
            writers: options.writers.into(),
            setup: ConnectionSetup { access: access.clone(), in_sync: options.insync },
        },
        fault: options.fault,
        shard: options.shard.clone(),
        node: options.node.clone(),
        duration,
        round_timeout: give_up,
        hook: hook.context("in --exec")?,
        undo: Undo::default(),
    };
    ensure!(
        options.fault != Fault::Isolate || drill.hook.is_some(),
        "the drill cannot partition a local process: isolate needs --exec"
    );
    undo::on_interrupt(&drill.undo)?;
    let progress = Progress::new("Drill", options.rounds as usize);
    let mut outcomes: Vec<RoundReport> = Vec::new();
    for number in 1..=options.rounds {
        let outcome = drill.round(number, &progress).inspect_err(|_| drill.undo.run())?;
        if !options.json {
            progress.print(&render::round(&outcome, options.rounds))?;
        }
        progress.done(&format!("round {number} of {}", options.rounds));
        let failed = !outcome.recovered;
        outcomes.push(outcome);
        if failed {
            break;
        }
    }
    let summary = Summary::of(options.fault, outcomes);
    let passed = summary.problems == 0;
    if options.json {
        progress.finish("");
        print_line(&serde_json::to_string_pretty(&summary)?)?;
    } else {
        progress.finish("");
        print_styled(&render::summary(&summary))?;
    }
    Ok(passed)
}

/// Returns every shard with a hash tag that maps to it.
fn shard_targets(report: &Report) -> anyhow::Result<Vec<ShardTarget>> {
    let has_data = |shard: &&ShardReport| report.slots_assigned == 0 || !shard.slots.is_empty();
    let shard_targets = report.shards.iter().filter(has_data).map(|shard| {
        let tag = tag_for(&shard.slots).with_context(|| format!("no key for {}", shard.name))?;
        let nodes: Vec<String> = shard.members.iter().map(|node| node.address.clone()).collect();
        ensure!(!nodes.is_empty(), "{} has no nodes", shard.name);
        let is_plain = shard.slots.is_empty();
        Ok(ShardTarget { shard: shard.name.clone(), nodes, tag, is_plain })
    });
    let shard_targets: Vec<ShardTarget> = shard_targets.collect::<anyhow::Result<_>>()?;
    ensure!(!shard_targets.is_empty(), "the sentinels know no shard");
    Ok(shard_targets)
}

/// Returns a hash tag in one of these slots, or any tag if there are none (a plain group).
fn tag_for(slots: &[(u16, u16)]) -> Option<String> {
    let is_owned = |slot: Slot| {
        slots.is_empty() || slots.iter().any(|(first, last)| (*first..=*last).contains(&slot.get()))
    };
    (0..10_000_000u32)
        .map(|number| number.to_string())
        .find(|word| is_owned(slotward_types::slot_of(word.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_hash_tag() {
        for slot in [0, 1, 8191, 16_383] {
            let tag = tag_for(&[(slot, slot)]).expect("some number hashes there");
            assert_eq!(slotward_types::slot_of(tag.as_bytes()).get(), slot);
        }
        assert_eq!(tag_for(&[]).as_deref(), Some("0"));
    }
}
