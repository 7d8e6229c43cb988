//! Checks that `form`, `add` and `remove` run for a cluster that needs recovery.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use serde_json::json;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::{note, print_line};

use super::plan::{self, Probes, is_lost, is_replaced};
use super::survey::{self, Shard, Status, Survey};
use super::{POLL_INTERVAL, execute};

/// Maximum delay before a node with a newer topology than its sentinels reports `ahead`.
const AHEAD_DELAY: Duration = Duration::from_secs(3);

/// The advice for a shard whose keys are gone.
pub(crate) const LOST_DIR_ADVICE: &str =
    "Restore the directory, or run `slotward cluster recover` to re-create the shard empty";

/// The status and the probes, if the nodes return a status: Redis nodes and nodes without sentinels do not.
fn observe(access: &Access) -> Option<(Status, Probes)> {
    let status = survey::status(access, access.seeds()).ok()?;
    let is_suspect = |shard: &Shard| !shard.slots.is_empty() && shard.all_failed();
    let probes = status.shards.iter().any(is_suspect).then(|| survey::probes(access, &status))?;
    Some((status, probes))
}

/// Fails if a shard has slots but no live node, since a change would wait for it forever.
pub(crate) fn refuse_lost_shard(access: &Access) -> anyhow::Result<()> {
    observe(access).map_or(Ok(()), |(status, probes)| refuse_if_lost(&status, &probes))
}

fn refuse_if_lost(status: &Status, probes: &Probes) -> anyhow::Result<()> {
    let Some(shard) = status.shards.iter().find(|shard| is_lost(shard, probes)) else {
        return Ok(());
    };
    if let Some(master) = shard.members.first().filter(|it| is_replaced(it, status, probes)) {
        let address = &master.address;
        bail!(
            "{address} has lost its data directory, and no replica has the keys of its slots. {LOST_DIR_ADVICE}"
        );
    }
    let addresses: Vec<&str> = shard.members.iter().map(|node| node.address.as_str()).collect();
    bail!(
        "{} has no live node ({}). Start one of them, or run `slotward cluster recover` to re-create the shard empty",
        shard.name,
        addresses.join(", ")
    )
}

/// Re-creates a lost shard if `id` is a prefix of its master's ID and that master's data directory
/// is gone. Returns whether that is the case; fails for any other lost shard.
pub(crate) fn remove_lost_master(
    access: &Access,
    id: &str,
    dry_run: bool,
    json: bool,
) -> anyhow::Result<bool> {
    let Some((status, probes)) = observe(access) else { return Ok(false) };
    let named: Vec<_> = status.nodes().filter(|node| node.id.starts_with(id)).collect();
    let shard = match named[..] {
        [node] if is_replaced(node, &status, &probes) => {
            status.shard_of(&node.id).filter(|it| it.master == node.id && is_lost(it, &probes))
        }
        _ => None,
    };
    let Some(shard) = shard else { return refuse_if_lost(&status, &probes).map(|()| false) };
    let step =
        plan::recreations(&status, &probes, &[shard]).remove(0).map_err(anyhow::Error::msg)?;
    print_line(&if json { json!({"steps": [step]}).to_string() } else { step.to_string() })?;
    if !dry_run {
        let (_, contact) = access.connect_any()?;
        note(&execute::execute(access, &contact, &step.action, false)?);
    }
    Ok(true)
}

/// Rebuilds the sentinel group if it is behind the nodes and all of them reply. Returns whether
/// that is the case.
pub(crate) fn rebuild_if_behind(
    access: &Access,
    deadline: Instant,
    dry_run: bool,
) -> anyhow::Result<bool> {
    let mut newer_since = None;
    let survey = loop {
        let survey = Survey::collect(access);
        let Some((_, newest)) = survey.newest() else { return Ok(false) };
        let is_newer = survey.has_quorum() && survey.is_newer(newest);
        newer_since = is_newer.then(|| newer_since.unwrap_or_else(Instant::now));
        let stays_newer = newer_since.is_some_and(|since| since.elapsed() > AHEAD_DELAY);
        if survey.is_ahead() || (stays_newer && plan::plan(&survey).rebuilds()) {
            break survey;
        }
        if !is_newer && (survey.has_quorum() || dry_run) {
            return Ok(false);
        }
        ensure!(
            Instant::now() < deadline,
            "gave up waiting for a majority of the sentinels. If it is lost, run `slotward cluster recover`"
        );
        thread::sleep(POLL_INTERVAL);
    };
    let (node, newest) = survey.newest().expect("survey has a topology");
    let is_unresponsive =
        |address: &String| survey.topologies.iter().all(|(other, _)| other != address);
    let endpoints = newest.nodes.iter().map(|node| node.endpoint(access));
    let unresponsive: Vec<String> = endpoints.filter(is_unresponsive).collect();
    ensure!(
        unresponsive.is_empty(),
        "the sentinels are behind the nodes, and these nodes return no topology: {}. Start them, or run \
         `slotward cluster recover`",
        unresponsive.join(", ")
    );
    note(&format!("The sentinels are behind the nodes: their group is rebuilt from {node}."));
    if !dry_run {
        note(&execute::rebuild(access, node)?);
    }
    Ok(true)
}
