//! Decides when a master with an unhealthy disk hands over.

use std::collections::BTreeMap;

use slotward_topology::{Member, Node, Shard, ShardId};
use slotward_types::{Millis, NodeId};

use super::leader::{LeaderView, best_replica};
use crate::history::{ClusterEvent, EventKind, address};
use crate::message::DiskStatus;

/// The time for which a master's disk must be unhealthy. Nodes probe their disks once a second, so
/// a replica that shares the fault has reported it by then.
const GRACE: Millis = Millis(2_000);
/// Minimum time between two attempts for the same master. A failed handover pauses its clients.
const RETRY_INTERVAL: Millis = Millis(15_000);

/// The last attempt in each shard: the master, and the time.
#[derive(Debug, Default)]
pub(super) struct DiskHandovers(BTreeMap<ShardId, (Member, Millis)>);

impl DiskHandovers {
    /// Returns the replica that should take over now, if any, and records the attempt. Only a
    /// replica with a healthy disk qualifies, so equally affected nodes do not take turns.
    pub(super) fn begin(
        &mut self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
    ) -> Option<NodeId> {
        let unhealthy_since = view.nodes.get(&shard.master.node)?.disk_unhealthy_since?;
        self.0.retain(|_, (_, at)| now.since(*at) < RETRY_INTERVAL);
        let was_tried = self.0.get(&shard.id).is_some_and(|(master, _)| *master == shard.master);
        if now.since(unhealthy_since) < GRACE || was_tried || !view.is_reachable(now, shard.master)
        {
            return None;
        }
        let to = best_replica(now, view, shard).filter(|to| view.has_healthy_disk(*to))?;
        self.0.insert(shard.id, (shard.master, now));
        Some(to)
    }
}

/// The history event for a change in the status of a node's disk.
pub(super) fn disk_event(node: &Node, shard: Option<&Shard>, disk: DiskStatus) -> ClusterEvent {
    let name = address(node);
    let text = match disk {
        DiskStatus::Healthy => format!("the disk of {name} works again"),
        _ => format!("the disk of {name} is {}", disk.name()),
    };
    let event = ClusterEvent::new(EventKind::Disk, text).with_address(name);
    if let Some(shard) = shard { event.with_shard(shard) } else { event }
}
