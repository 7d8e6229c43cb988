//! The cluster history: a human-readable event log.
//!
//! Every sentinel observes events, and the leader stores its observations in the Raft log. Events
//! are informational only.

mod changes;
mod regions;

use serde::{Deserialize, Serialize};
use slotward_topology::{Node, Shard, SlotRanges, Topology};
use slotward_types::{Epoch, Millis};

pub(crate) use changes::changes;

/// The event type. The serialized names are a stable interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// A node or sentinel became unreachable.
    Silent,
    /// A node or sentinel is reachable again.
    Heard,
    /// A node's disk became unhealthy, or works again.
    Disk,
    /// A master is unreachable from a majority of sentinels.
    Down,
    /// Sentinels stopped renewing an epoch's lease.
    Revoked,
    /// A shard has a new master.
    Promoted,
    /// A shard's master was confirmed in a new epoch.
    Confirmed,
    /// A new master accepts writes.
    Serving,
    /// A new master has executed its first write.
    FirstWrite,
    /// The old master reported how many bytes of its writes were not replicated.
    Lost,
    /// A manual failover was requested.
    Requested,
    /// A replica became promotable.
    Promotable,
    /// A replica is no longer promotable.
    NotPromotable,
    /// A node is registered for the first time.
    Joined,
    /// A node restarted.
    Restarted,
    /// A node's address changed.
    Readdressed,
    /// A node joined a shard.
    Placed,
    /// A node has left its shard.
    Left,
    /// A node was removed from the cluster.
    Forgotten,
    /// A slot move started.
    SlotsMoving,
    /// Slots changed owner.
    SlotsMoved,
    /// A slot move was cancelled.
    SlotsStayed,
    /// Cluster-wide settings have changed.
    Settings,
    /// Users have changed.
    Users,
    /// Functions have changed.
    Functions,
    /// Search indexes were created, altered or dropped.
    Indexes,
    /// The sentinel leader changed.
    Leader,
    /// A node has written data that it had to discard to a rollback file.
    Rollback,
    /// The sentinel group was rebuilt from the topology that the nodes keep.
    Rebuilt,
    /// `slotward cluster apply` was started.
    Apply,
    /// A second region was added.
    RegionPaired,
    /// A switch between regions has started.
    RegionSwitching,
    /// The primary role has passed to or from this region.
    RegionSwitched,
    /// A switch was abandoned.
    RegionSwitchCancelled,
    /// The second region was removed.
    RegionUnpaired,
    /// An event type from a newer version.
    #[serde(untagged)]
    Other(String),
}

/// An event in the cluster history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterEvent {
    /// An increasing id, identical on all sentinels; 0 until the event is in the log.
    #[serde(default)]
    pub id: u64,
    /// Unix time in milliseconds, by the observing sentinel's clock.
    #[serde(default)]
    pub at_ms: u64,
    /// The event type.
    pub kind: EventKind,
    /// The shard's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// The node's address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The shard's epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// A human-readable description.
    pub text: String,
    /// Bytes of the old master's log known to be lost in a failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_bytes: Option<u64>,
    /// The time the condition had already lasted when it was detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// Who asked for the change, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The topology version that produced the event; 0 for observations.
    #[serde(skip)]
    pub version: u64,
    /// The slots that changed owner, with their old and new owners.
    #[serde(skip)]
    pub moved: Option<SlotTransfer>,
}

/// A change of slot ownership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotTransfer {
    slots: SlotRanges,
    from: Option<String>,
    to: Option<String>,
}

/// Maximum length of an event's text. Lists of settings or users can be long.
const TEXT_CHARS_MAX: usize = 400;

impl ClusterEvent {
    /// Creates an event. The id and timestamp are assigned later.
    pub fn new(kind: EventKind, text: impl Into<String>) -> ClusterEvent {
        let mut text: String = text.into();
        if let Some((cut, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
            text.truncate(cut);
            text.push('…');
        }
        ClusterEvent {
            id: 0,
            at_ms: 0,
            kind,
            shard: None,
            node: None,
            epoch: None,
            text,
            lost_bytes: None,
            for_ms: None,
            by: None,
            version: 0,
            moved: None,
        }
    }

    /// Sets the address of the node or sentinel concerned.
    #[must_use]
    pub fn with_address(self, address: impl Into<String>) -> ClusterEvent {
        ClusterEvent { node: Some(address.into()), ..self }
    }

    /// Sets the node concerned.
    #[must_use]
    pub(crate) fn with_node(self, node: &Node) -> ClusterEvent {
        self.with_address(address(node))
    }

    /// Sets the shard and its epoch.
    #[must_use]
    pub(crate) fn with_shard(self, shard: &Shard) -> ClusterEvent {
        let Epoch(epoch) = shard.epoch;
        ClusterEvent { shard: Some(shard.name.clone()), epoch: Some(epoch), ..self }
    }

    /// Sets the time the condition had already lasted.
    #[must_use]
    pub(crate) fn with_duration(self, Millis(time): Millis) -> ClusterEvent {
        ClusterEvent { for_ms: Some(time), ..self }
    }

    /// Whether two sentinels' reports describe the same event. Timestamps may differ.
    pub fn is_same(&self, other: &ClusterEvent) -> bool {
        let subject = |event: &ClusterEvent| (event.shard.clone(), event.node.clone(), event.epoch);
        // These occur once per epoch, so the text is irrelevant.
        let is_unique =
            matches!(self.kind, EventKind::Promoted | EventKind::Confirmed | EventKind::Lost);
        let is_decision = (self.version > 0 || other.version > 0) && !is_unique;
        self.kind == other.kind
            && subject(self) == subject(other)
            && (!is_decision || self.text == other.text)
    }

    /// Merges `next` into this event if it continues the same transfer: tools reassign slots one at
    /// a time.
    pub fn try_merge(&mut self, next: &ClusterEvent) -> bool {
        let (Some(transfer), Some(next_transfer)) = (&mut self.moved, &next.moved) else {
            return false;
        };
        if (&transfer.from, &transfer.to) != (&next_transfer.from, &next_transfer.to)
            || self.by != next.by
        {
            return false;
        }
        transfer.slots.extend(&next_transfer.slots);
        let merged = ClusterEvent::slots_moved(transfer.clone());
        self.text = merged.text;
        self.version = next.version;
        true
    }

    fn slots_moved(moved: SlotTransfer) -> ClusterEvent {
        let SlotTransfer { slots, from, to } = &moved;
        let text = match (from, to) {
            (Some(from), Some(to)) => format!("slots {slots} moved from {from} to {to}"),
            (None, Some(to)) => format!("{to} was assigned slots {slots}"),
            (Some(from), None) => format!("{from} released slots {slots}"),
            (None, None) => format!("slots {slots} changed owner"),
        };
        ClusterEvent { moved: Some(moved), ..ClusterEvent::new(EventKind::SlotsMoved, text) }
    }
}

/// Formats the node's address as `host:port`.
pub(crate) fn address(node: &Node) -> String {
    format!("{}:{}", node.host, node.port)
}

/// Returns the node's address, or its id if the node is unknown.
fn address_of(topology: &Topology, node: slotward_types::NodeId) -> String {
    topology.nodes.get(&node).map_or_else(|| node.to_string(), address)
}
