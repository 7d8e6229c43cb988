//! Checks an operator's `switch`, and commits its first step.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use slotward_cluster::control;
use slotward_engine::Node;
use slotward_regions::status::NodeStatus;
use slotward_regions::{Region, Resync, Role};
use slotward_runtime::clock;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::dial::{self, MEMBER_TIMEOUT};
use super::pairing::{self, CHANGED_MEANWHILE, NO_REGION};
use super::{TICK, members, status};

/// Maximum lag at which a planned switch starts, since writes pause for at least as long.
const SWITCH_LAG_MS_MAX: u64 = 2000;
/// How long a forced switch waits for a copy that is being loaded.
const LOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long no further copy is loaded. Covers the checks and the commit of a forced switch.
const HOLD_TIME: Duration = Duration::from_secs(15);
/// How often a forced switch checks the masters, if the regions keep changing meanwhile.
const ATTEMPTS_MAX: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SwitchKind {
    Planned,
    Forced,
    /// Forced, even if slots are not copied or a shard is down.
    ForcedIncomplete,
}

/// Starts a planned switch, or performs a forced one.
///
/// A planned switch only commits the claim here, and [`super::exchange`] drives the rest. A forced
/// one is complete with this commit, and the old primary accepts writes until it hears of the term.
pub(crate) async fn switch(node: &Arc<Node>, by: String, kind: SwitchKind) -> anyhow::Result<()> {
    pairing::ensure_not_active(node)?;
    // A step that is proposed without a majority stays in the leader's log, and would switch the
    // regions whenever the majority returns.
    ensure!(
        pairing::committed(node).is_none() || control::has_quorum(node).await,
        "a majority of this region's sentinels is unreachable: start them, or run slotward cluster recover"
    );
    for _ in 0..ATTEMPTS_MAX {
        if kind != SwitchKind::Planned {
            hold_all_copies(node).await;
        }
        let version = regions_version(node);
        if check_and_commit(node, by.clone(), kind, version).await? {
            return Ok(());
        }
        if kind == SwitchKind::Planned || regions_version(node) == version {
            break;
        }
    }
    bail!(CHANGED_MEANWHILE)
}

fn regions_version(node: &Node) -> u64 {
    node.cluster.slot_map.load().topology().regions.version
}

/// Returns whether the switch is committed. `version` is that of the regions before the checks.
async fn check_and_commit(
    node: &Arc<Node>,
    by: String,
    kind: SwitchKind,
    version: u64,
) -> anyhow::Result<bool> {
    let is_forced = kind != SwitchKind::Planned;
    let status = status::region_status(node).await;
    let region = status.region.context(NO_REGION)?;
    ensure!(
        is_forced || region.role != Role::Primary,
        "region {} is already the primary",
        region.name
    );
    ensure!(is_forced || region.role == Role::Following, "a switch is already in progress");
    for master in &status.masters {
        // A primary that is forced has all of its data.
        if region.role.is_follower() && kind != SwitchKind::ForcedIncomplete {
            ensure_complete(master)?;
        }
        if !is_forced {
            ensure_caught_up(master)?;
        }
    }
    // After a forced switch, the other region normally just rewinds to the last common unit. If
    // slots have already diverged, there may be none, and the operator has chosen this region's
    // data.
    let has_diverged = status.masters.iter().any(|master| master.progress.has_diverged());
    let peer_resync = if has_diverged { Resync::Replace } else { Resync::Rewind };
    let step = |own: &Region| {
        // The checks above were made in this term, and say nothing about the data of a later one.
        if own.term != region.term {
            return None;
        }
        // A master changes the version before it empties slots for a copy.
        if kind == SwitchKind::Forced && own.role.is_follower() && regions_version(node) != version
        {
            return None;
        }
        if is_forced { Some(own.force(clock::unix_now(), peer_resync)) } else { own.claim() }
    };
    // A commit may succeed without a confirmation, or another operator may have asked for the same.
    let is_reached =
        |own: Region| own.role == Role::Primary || (own.role == Role::Claiming && !is_forced);
    Ok(pairing::transition_by(node, by, step).await?
        || pairing::committed(node).is_some_and(is_reached))
}

/// Lets running loads finish, and delays new ones, each of which would fail the switch.
async fn hold_all_copies(node: &Arc<Node>) {
    let mut calls = JoinSet::new();
    for master in members::masters(node) {
        let node = node.clone();
        calls.spawn_local(async move {
            if node.cluster.slot_map.load().me() == Some(master.id) {
                return hold_copies(&node).await;
            }
            let call =
                dial::call_client_port(&node, master.id, &["SLOTWARD", "REGIONS", "NODE", "HOLD"]);
            // A master that is down fails the checks. An older one must not prevent the switch.
            let _held = timeout(LOAD_TIMEOUT + MEMBER_TIMEOUT, call).await;
        });
    }
    calls.join_all().await;
}

/// Keeps this node from starting to load a copy, and waits for one that has started.
pub(crate) async fn hold_copies(node: &Node) {
    let state = &node.regions;
    let Some(region) = state.region().filter(|region| region.role.is_follower()) else { return };
    *state.copy_hold.lock() = Some((region.term, Instant::now() + HOLD_TIME));
    let deadline = Instant::now() + LOAD_TIMEOUT;
    while state.is_loading_copy.load(Ordering::SeqCst) && Instant::now() < deadline {
        sleep(TICK).await;
    }
}

/// Fails unless each of the master's slots has a position. A
/// slot with a position holds the primary's data as of some write, whereas one without may be empty
/// or half copied.
fn ensure_complete(master: &NodeStatus) -> anyhow::Result<()> {
    let NodeStatus { shard, incomplete, .. } = master;
    ensure!(
        master.has_replied(),
        "{shard} does not reply, so its copy may be incomplete: retry after its failover, or accept its data as it is with --force --allow-incomplete"
    );
    ensure!(
        *incomplete == 0,
        "{shard} has not copied {incomplete} slots yet: wait, or accept incomplete data with --force --allow-incomplete"
    );
    Ok(())
}

/// Fails if a planned switch would pause writes for long, or in vain. Safety does not depend on
/// this check: the takeover compares checkpoints.
fn ensure_caught_up(master: &NodeStatus) -> anyhow::Result<()> {
    let NodeStatus { shard, lag_ms, progress, error, slots, .. } = master;
    let is_close = lag_ms.is_some_and(|lag| lag <= SWITCH_LAG_MS_MAX);
    if progress.streaming == *slots && is_close {
        return Ok(());
    }
    let problem = progress.stopped.keys().next().or(error.as_ref());
    let why = problem.map_or("it lags, or slots are moving; try again later", String::as_str);
    bail!("{shard} has not caught up with the primary ({why})")
}
