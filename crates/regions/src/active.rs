//! A region's membership in a pair of active regions, and its status document.
//!
//! ```text
//! founder:           Active ----------------------------> none
//! other:   Joining -> Active -> Leaving -> Left -> none
//! ```
//!
//! Either region may be the one that leaves. No transaction spans the two Raft logs, so a region
//! first commits its intent, and then asks the other until that has followed. The operator's
//! command can therefore be interrupted at any point.

use serde::{Deserialize, Serialize};
use slotward_topology::SlotRanges;

/// A step in a region's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Records its writes, and asks the other region to admit it.
    Joining,
    /// Exchanges writes.
    Active,
    /// Refuses writes, and waits until the other region has all earlier ones.
    Leaving,
    /// Asks the other region to forget it.
    Left,
}

impl Phase {
    /// Whether clients may write.
    pub fn is_writable(self) -> bool {
        matches!(self, Phase::Joining | Phase::Active)
    }

    /// The name in `INFO` and in the tools.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Joining => "joining",
            Phase::Active => "active",
            Phase::Leaving | Phase::Left => "leaving",
        }
    }
}

/// One region's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    /// A random ID that both regions share.
    pub group: u64,
    /// Whether this is the region that the other has joined.
    pub is_founder: bool,
    /// How far the region is in joining or leaving.
    pub phase: Phase,
    /// This region's name.
    pub name: String,
    /// The other region's name.
    pub peer_name: String,
    /// The addresses that the operator gave for the other region.
    pub seeds: Vec<String>,
    /// The addresses that the other region's nodes announced.
    pub peer_addresses: Vec<String>,
}

impl Membership {
    /// Whether `other` is a state of the other region of this group.
    pub fn is_peer(&self, other: &Membership) -> bool {
        self.group == other.group && self.is_founder != other.is_founder
    }

    /// The state of the founder that admits this region, whose nodes have these addresses.
    pub fn founder(&self, peer_addresses: Vec<String>) -> Membership {
        Membership {
            group: self.group,
            is_founder: true,
            phase: Phase::Active,
            name: self.peer_name.clone(),
            peer_name: self.name.clone(),
            seeds: Vec::new(),
            peer_addresses,
        }
    }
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
    /// The number of slots that receive the other region's changes.
    pub receiving: usize,
    /// The number of slots that wait for a copy.
    pub copying: usize,
    /// The number of slots whose last changes could not be merged.
    pub stopped: usize,
    /// The age up to which the master has all of the other region's writes, if it has any.
    pub lag_ms: Option<u64>,
    /// The age of the oldest metadata that must be kept, once anything has become stable.
    pub stable_age_ms: Option<u64>,
    /// An estimate of the memory that metadata uses.
    pub metadata_bytes: u64,
    /// The number of values that have lost against a concurrent one since the node started.
    pub conflicts: u64,
    /// In a leaving region: the slots whose last writes the other region has.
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
}

impl ActiveStatus {
    /// Whether writes have crossed in both directions in every slot.
    pub fn has_joined(&self) -> bool {
        let has_joined = |master: &ActiveMaster| {
            master.receiving == master.slots && master.stable_age_ms.is_some()
        };
        !self.masters.is_empty() && self.masters.iter().all(has_joined)
    }

    /// Whether the other region has every write of this leaving one.
    pub fn is_drained(&self) -> bool {
        let mut pending = SlotRanges::full();
        self.masters.iter().for_each(|master| pending.remove(&master.drained));
        pending.is_empty() && self.masters.iter().all(|master| !master.drained.is_empty())
    }
}
