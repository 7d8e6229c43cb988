//! `INFO regions` and `SLOTWARD REGIONS` in an active region.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Context;
use slotward_regions::active::{ActiveMaster, ActiveStatus, Membership};
use slotward_types::Slot;
use tokio::time::timeout;

use super::membership::{NOT_ACTIVE, committed};
use super::protocol::ActiveRequest;
use crate::node::Node;
use crate::platform::clock;
use crate::regions::members;
use crate::regions::protocol::Request;
use crate::regions::status::{PEER_TIMEOUT, UNKNOWN_LAG, problem, write_field};

const OUT_OF_MEMORY: &str = "the other region's writes do not fit: raise maxmemory, or delete keys";

pub(super) fn node_status(node: &Node) -> ActiveMaster {
    let active = &node.regions.active;
    let age = |time: &AtomicI64| {
        let time = time.load(Ordering::Relaxed);
        (time > 0).then(|| (clock::unix_now().0 - time).max(0).unsigned_abs())
    };
    let slots = active.status.lock().clone();
    ActiveMaster {
        lag_ms: age(&active.heard_at),
        stable_age_ms: age(&active.stable_at),
        metadata_bytes: active.metadata_bytes(),
        conflicts: active.conflicts.load(Ordering::Relaxed),
        error: (slots.stopped > 0).then(|| OUT_OF_MEMORY.to_owned()).or_else(|| problem(node)),
        ..slots
    }
}

/// Collects the state of this region's masters.
pub(crate) async fn region_status(node: &Arc<Node>) -> ActiveStatus {
    let Some(region) = committed(node) else { return ActiveStatus::default() };
    let me = node.cluster.slot_map.load().me();
    let members = members::masters(node);
    let others: Vec<_> = members.iter().filter(|member| Some(member.id) != me).cloned().collect();
    let request = Request::Active(ActiveRequest::NodeStatus);
    let mut replies = members::call_each(node, &others, request).await.into_iter();
    let mut masters = Vec::new();
    for member in members {
        let reply = if Some(member.id) == me { None } else { replies.next() };
        let status = match reply {
            None => node_status(node),
            Some(Ok(status)) => status,
            Some(Err(error)) => {
                ActiveMaster { error: Some(format!("{error:#}")), ..ActiveMaster::default() }
            }
        };
        let slots = if node.is_cluster() { member.slots.count() } else { Slot::COUNT.into() };
        masters.push(ActiveMaster {
            address: member.address,
            shard: member.shard,
            slots,
            ..status
        });
    }
    ActiveStatus { region: Some(region), masters }
}

/// Asks the other region for its state.
pub(crate) async fn peer_status(node: &Arc<Node>) -> anyhow::Result<ActiveStatus> {
    let own = committed(node).context(NOT_ACTIVE)?;
    let request = Request::Active(ActiveRequest::RegionStatus);
    let call = async { super::connect(node, &own, None, None).await?.call(&request).await };
    timeout(PEER_TIMEOUT, call).await.ok().context("the request timed out")?
}

/// Writes the `regions` section of `INFO`.
pub(in crate::regions) fn info(node: &Node, own: &Membership, out: &mut String) {
    let status = node_status(node);
    let stats = &node.regions.stats;
    let mut field = |name: &str, value: &dyn ToString| write_field(out, name, value);
    field("role", &own.phase.name());
    field("name", &own.name);
    field("peer", &own.peer_name);
    field("port", &node.live.load().settings.region_port);
    if node.role.load().is_master() && !node.shard_slots().is_empty() {
        field("lag_ms", &status.lag_ms.map_or(UNKNOWN_LAG, |lag| lag as i64));
        field("stable_age_ms", &status.stable_age_ms.map_or(UNKNOWN_LAG, |age| age as i64));
    }
    field("metadata_bytes", &status.metadata_bytes);
    field("conflicts", &status.conflicts);
    field("sent_bytes", &stats.sent_bytes.load(Ordering::Relaxed));
    field("wire_bytes", &stats.wire_bytes.load(Ordering::Relaxed));
    field("slots_copied", &stats.slots_copied.load(Ordering::Relaxed));
    field("slots_copying", &status.copying);
    field("slots_stopped", &status.stopped);
    field("error", &status.error.unwrap_or_default());
}
