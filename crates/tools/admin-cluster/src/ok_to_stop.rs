//! `slotward cluster ok-to-stop`: checks that the cluster can lose a member.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::print_line;
use slotward_topology::survival::{Domain, DomainKind, Loss};

use super::CALL_TIMEOUT;
use super::apply::is_same_address;
use super::status::{NodeReport, Report, SentinelOptions, ShardReport, Source};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// A replica that has been silent for less is taken to be stopping together with its master.
const SIMULTANEOUS_MS: u64 = 5000;
/// Time allowed for such a replica to return, in case all nodes are stopping for good.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for the sentinels to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The options of `ok-to-stop`.
#[derive(Debug, Clone, Args)]
pub struct OkToStop {
    /// The announced address of the node or sentinel
    #[arg(value_name = "HOST:PORT")]
    member: String,
    /// Wait up to this many seconds; gives up early if the whole cluster is stopping
    #[arg(long, default_value_t = 0)]
    wait_s: u32,
    #[command(flatten)]
    sentinels: SentinelOptions,
}

/// The shard with a node at this address.
pub(super) fn shard_at<'r>(report: &'r Report, address: &str) -> Option<&'r ShardReport> {
    report
        .shards
        .iter()
        .find(|shard| shard.members.iter().any(|node| is_same_address(&node.address, address)))
}

/// Returns the reason why the sentinels need this member, if any. One of fewer than three may stop
/// while the others are up, since waiting would not help.
pub(crate) fn majority_obstacle(report: &Report, address: &str) -> Option<String> {
    let layout = report.layout();
    let all = layout.voters.len();
    let up = layout.voters.iter().filter(|voter| voter.is_up).count();
    let is_needed = up < all && layout.losses(process(report, address)).contains(&Loss::Majority);
    report
        .quorum_problem()
        .or_else(|| is_needed.then(|| format!("only {up} of {all} sentinels are up")))
}

/// The member at this address, as it announces itself.
fn process<'a>(report: &'a Report, address: &'a str) -> Domain<'a> {
    let nodes = report.nodes().map(|node| &node.address);
    let mut addresses = nodes.chain(report.sentinels.iter().map(|one| &one.address));
    let name = addresses.find(|it| is_same_address(it, address)).map_or(address, String::as_str);
    Domain { kind: DomainKind::Process, name }
}

/// Returns the reason why this member must keep running, if any. A master without replicas and a
/// single sentinel may stop, since waiting would not help.
pub(super) fn obstacle(report: &Report, address: &str) -> Option<String> {
    if let Some(problem) = majority_obstacle(report, address) {
        return Some(problem);
    }
    let shard = shard_at(report, address)?;
    let (master, replicas) = shard.members.split_first()?;
    if !is_same_address(&master.address, address) {
        return (shard.state != "ok").then(|| format!("{} has no working master", shard.name));
    }
    let mut successors = replicas.iter().filter(|node| node.can_take_over()).peekable();
    if successors.peek().is_some() && successors.all(|node| node.indexing == Some(true)) {
        return Some(format!("the replicas of {} are building search indexes", shard.name));
    }
    let layout = report.layout();
    let losses = layout.losses(process(report, address));
    // A master that stops hands over before its own sentinel stops.
    let is_lost = losses.contains(&Loss::Shard(&shard.name)) && !losses.contains(&Loss::Majority);
    let is_needed =
        !replicas.is_empty() && (is_lost || !replicas.iter().any(NodeReport::can_take_over));
    is_needed.then(|| format!("no replica can take over {}", shard.name))
}

/// Reads the status. For a voter, waits until each sentinel has replied anew or counts as down,
/// because one may have stopped a moment ago.
fn confirmed_report(source: &Source, address: &str) -> anyhow::Result<Report> {
    let started = Instant::now();
    loop {
        let elapsed = started.elapsed();
        let mut report = source.newest_report(CALL_TIMEOUT)?;
        let is_voter =
            report.sentinels.iter().any(|one| one.voter && is_same_address(&one.address, address));
        let mut unconfirmed = report
            .sentinels
            .iter_mut()
            .filter(|one| is_voter && !one.down && Duration::from_millis(one.silence_ms) > elapsed)
            .peekable();
        if unconfirmed.peek().is_none() || elapsed > CONFIRM_TIMEOUT {
            unconfirmed.for_each(|one| one.down = true);
            return Ok(report);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Like [`confirmed_report`], but gives up at `deadline`. Once all sentinels are gone, asking each in
/// turn takes many seconds, by which a pod would prolong the outage of a cluster that is replaced.
fn report_until(source: &Source, address: &str, deadline: Instant) -> anyhow::Result<Report> {
    let (sender, receiver) = mpsc::channel();
    let (source, address) = (source.clone(), address.to_owned());
    std::thread::spawn(move || drop(sender.send(confirmed_report(&source, &address))));
    let report = receiver.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    report.ok().context("cannot read the cluster's state: the sentinels do not reply")?
}

/// Runs `cluster ok-to-stop`.
pub fn run(access: &Access, options: &OkToStop) -> anyhow::Result<()> {
    let source = options.sentinels.source(access);
    let address = &options.member;
    let started = Instant::now();
    let mut useful_at = started;
    let mut replica_seen_at = started;
    let mut was_degraded = None;
    loop {
        let report = match options.wait_s {
            0 => confirmed_report(&source, address)?,
            _ => report_until(&source, address, useful_at + ELECTION_TIMEOUT + CONFIRM_TIMEOUT)?,
        };
        let Some(why) = obstacle(&report, address) else {
            let mut members = report
                .nodes()
                .map(|node| &node.address)
                .chain(report.sentinels.iter().map(|one| &one.address));
            ensure!(
                members.any(|member| is_same_address(member, address)),
                "no member announces the address {address}"
            );
            return print_line(&format!("{address} can stop."));
        };
        let shard = shard_at(&report, address);
        let replicas = || shard.iter().flat_map(|shard| &shard.members[1..]);
        let was_degraded = *was_degraded
            .get_or_insert_with(|| replicas().all(|node| node.silence_ms > SIMULTANEOUS_MS));
        // A sentinel matters only while there is a replica to promote.
        let is_useful = shard.map_or_else(
            || report.nodes().any(NodeReport::can_take_over),
            |shard| shard.state == "ok",
        );
        if is_useful && report.quorum_problem().is_none() {
            useful_at = Instant::now();
        }
        if was_degraded || replicas().any(NodeReport::is_online) {
            replica_seen_at = Instant::now();
        }
        if started.elapsed().as_secs() >= options.wait_s.into()
            || useful_at.elapsed() > ELECTION_TIMEOUT
            || replica_seen_at.elapsed() > RESTART_TIMEOUT
        {
            bail!("{address} is needed: {why}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
