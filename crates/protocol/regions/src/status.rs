//! The status document of `SLOTWARD REGIONS`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotward_topology::SlotRanges;

use crate::receiver::{DIVERGED, UNSAVED};
use crate::region::Region;

/// The slots of a follower's master, by state. The others wait for a link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of slots that receive units.
    pub streaming: usize,
    /// The number of slots that wait for a copy.
    pub copying: usize,
    /// Stopped slots, by reason.
    pub stopped: BTreeMap<String, SlotRanges>,
}

impl Progress {
    /// Whether slots have stopped because the primary lacks their writes.
    pub fn has_diverged(&self) -> bool {
        self.stopped.contains_key(DIVERGED)
    }

    /// The number of stopped slots.
    pub fn stopped_count(&self) -> usize {
        self.stopped.values().map(SlotRanges::count).sum()
    }
}

/// The state of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    /// The client address.
    pub address: String,
    /// The shard's name.
    pub shard: String,
    /// The number of slots of the shard. A non-clustered group counts as one slot.
    pub slots: usize,
    /// The number of those slots without a complete copy.
    pub incomplete: usize,
    /// The term that the node has applied. Terms start at 1, so 0 is free to mean that it [did not
    /// reply](NodeStatus::has_replied).
    pub term: u64,
    /// In a follower: an upper bound on the age of the data, if known.
    pub lag_ms: Option<u64>,
    /// In a follower's master: the states of the slots.
    pub progress: Progress,
    /// In a primary's master: the number of links.
    pub links: usize,
    /// In a primary's master: the bytes yet to send. An estimate while the follower catches up.
    pub behind_bytes: u64,
    /// The size of the region log.
    pub log_bytes: u64,
    /// The age of the oldest unit in the region log.
    pub log_seconds: u64,
    /// The current problem, if any.
    pub error: Option<String>,
}

impl NodeStatus {
    /// Whether the other fields come from the node.
    pub fn has_replied(&self) -> bool {
        self.term > 0
    }
}

/// The state of one region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionStatus {
    /// The state in the Raft log, or `None` without a second region.
    pub region: Option<Region>,
    /// The masters that own slots.
    pub masters: Vec<NodeStatus>,
}

impl RegionStatus {
    /// Whether every slot receives units and has caught up at least once.
    pub fn is_following(&self) -> bool {
        let follows = |master: &NodeStatus| {
            master.progress.streaming == master.slots && master.lag_ms.is_some()
        };
        !self.masters.is_empty() && self.masters.iter().all(follows)
    }

    /// Whether no slot is left to replace. Slots that stopped for another reason, such as memory, must
    /// not keep a resync open for a later divergence.
    pub fn has_resynced(&self) -> bool {
        let has_resynced = |NodeStatus { progress, slots, lag_ms, .. }: &NodeStatus| {
            let stopped = progress.stopped_count();
            progress.streaming + stopped == *slots
                && (lag_ms.is_some() || stopped > 0)
                && progress.copying == 0
                && !progress.has_diverged()
                && !progress.stopped.keys().any(|why| why.starts_with(UNSAVED))
        };
        !self.masters.is_empty() && self.masters.iter().all(has_resynced)
    }
}
