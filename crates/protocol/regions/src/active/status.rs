//! The status document of an active region.

use serde::{Deserialize, Serialize};
use slotward_topology::SlotRanges;

use super::Membership;

/// How far behind another region's writes are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerLag {
    /// The other region's name.
    pub name: String,
    /// Like [`ActiveMaster::lag_ms`], for that region alone.
    pub lag_ms: Option<u64>,
}

/// The state of an active region's master.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActiveMaster {
    /// The client address.
    pub address: String,
    /// The shard's name.
    pub shard: String,
    /// The number of slots of the shard.
    pub slots: usize,
    /// The number of slots that receive another region's changes.
    pub receiving: usize,
    /// The number of slots that wait for a copy.
    pub copying: usize,
    /// The number of slots whose last changes could not be merged.
    pub stopped: usize,
    /// The age up to which the master has all of the other regions' writes, if it has any.
    pub lag_ms: Option<u64>,
    /// The age of the oldest metadata that must be kept, once anything has become stable.
    pub stable_age_ms: Option<u64>,
    /// An estimate of the memory that metadata uses.
    pub metadata_bytes: u64,
    /// The number of values that have lost against a concurrent one since the node started.
    pub conflicts: u64,
    /// In a leaving region: the slots whose last writes the other regions have.
    pub drained: SlotRanges,
    /// The current problem, if any.
    pub error: Option<String>,
}

/// The member `active` in the reply of `SLOTWARD REGIONS`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveStatus {
    /// The state in the Raft log, or `None` if the region is not active.
    pub region: Option<Membership>,
    /// The masters that own slots.
    pub masters: Vec<ActiveMaster>,
    /// The highest lag of any master, by region.
    pub lags: Vec<PeerLag>,
}

impl ActiveStatus {
    /// Whether every slot has its copy, and receives changes.
    pub fn has_joined(&self) -> bool {
        let has_joined = |master: &ActiveMaster| {
            master.receiving == master.slots && master.stable_age_ms.is_some()
        };
        !self.masters.is_empty() && self.masters.iter().all(has_joined)
    }

    /// Whether the other regions have every write of this leaving one.
    pub fn is_drained(&self) -> bool {
        let mut pending = SlotRanges::full();
        self.masters.iter().for_each(|master| pending.remove(&master.drained));
        pending.is_empty() && self.masters.iter().all(|master| !master.drained.is_empty())
    }
}
