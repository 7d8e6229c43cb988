//! `cluster failover` in a non-clustered group, whose nodes have no `CLUSTER` commands.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use slotward_admin_client::access::Access;
use slotward_admin_client::progress::Progress;
use slotward_admin_client::stop;

use super::ChangeOptions;
use super::plan::Step;
use crate::apply::{Driver, is_same_address};
use crate::status::{NodeReport, Report, SentinelOptions};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const NO_SENTINELS: &str = "this group has no sentinels that manage it: send SENTINEL FAILOVER to \
    the sentinels that monitor it, or FAILOVER to its master";

/// Promotes the replica with this name, or the best replica of the master with this name.
pub(super) fn failover(access: &Access, options: &ChangeOptions, name: &str) -> anyhow::Result<()> {
    let mut driver = Driver::new(access.clone(), SentinelOptions::default());
    let report = driver.observe()?;
    ensure!(report.has_sentinels(), NO_SENTINELS);
    let (from, to) = choose(&report, name)?;
    let step = Step::TakeOver { node: to.address.clone(), from: from.address.clone() };
    options.print(&vec![step].into())?;
    if options.dry_run {
        return Ok(());
    }
    let progress = Progress::new("Group", 1);
    let timeout =
        Duration::from_secs(options.timeout_s.unwrap_or(u64::MAX).min(options.stall_timeout_s));
    wait_for_takeover(&mut driver, to, Instant::now() + timeout)?;
    progress.finish("Done.");
    Ok(())
}

/// Returns the master and its successor.
pub(super) fn choose<'r>(
    report: &'r Report,
    name: &str,
) -> anyhow::Result<(&'r NodeReport, &'r NodeReport)> {
    let is_named = |node: &NodeReport| {
        !name.is_empty() && (is_same_address(&node.address, name) || node.id.starts_with(name))
    };
    ensure!(
        report.nodes().filter(|node| is_named(node)).count() <= 1,
        "'{name}' matches several nodes"
    );
    let shard = report.shards.iter().find(|shard| shard.members.iter().any(is_named));
    let members = shard.and_then(|shard| shard.members.split_first());
    let (master, replicas) =
        members.with_context(|| format!("there is no node '{name}' in the group"))?;
    if let Some(replica) = replicas.iter().find(|node| is_named(node)) {
        return Ok((master, replica));
    }
    let candidates = replicas.iter().filter(|node| node.can_take_over());
    let best = candidates.min_by_key(|node| (node.priority, node.lag));
    let best = best.with_context(|| format!("{name} has no replica that could take over"))?;
    Ok((master, best))
}

/// Repeats the request until the node serves, and the other running members follow it.
fn wait_for_takeover(
    driver: &mut Driver,
    to: &NodeReport,
    deadline: Instant,
) -> anyhow::Result<()> {
    let mut next_request = Instant::now();
    let mut last_error = None;
    while Instant::now() < deadline {
        stop::check()?;
        let report = driver.observe().unwrap_or_default();
        match report.shards.iter().find(|shard| shard.members[0].id == to.id) {
            Some(shard) => {
                let mut replicas = shard.members[1..].iter().filter(|node| node.is_online());
                if shard.state == "ok" && replicas.all(|node| node.link.as_deref() == Some("up")) {
                    return Ok(());
                }
            }
            None if Instant::now() >= next_request => {
                last_error = driver.hand_over(to).err();
                next_request = Instant::now() + RETRY_INTERVAL;
            }
            None => {}
        }
        thread::sleep(POLL_INTERVAL);
    }
    let cause = last_error.map_or("timed out".to_owned(), |error| format!("{error:#}"));
    bail!("gave up waiting for {} to take over: {cause}. See `slotward cluster doctor`", to.address)
}
