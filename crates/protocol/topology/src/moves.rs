//! Slot moves in the topology: the running moves, and the move that brought each slot to its owner.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use slotward_types::{Epoch, Slot};

use crate::ranges::SlotRanges;
use crate::topology::ShardId;

/// Identifies a slot move. Never reused, so a message for one move cannot commit or cancel another.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct MoveId(pub u64);

impl fmt::Display for MoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A move that is neither committed nor cancelled yet. Both shards are still in their starting
/// epochs: an entry that changes either epoch cancels the move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The slots being moved.
    pub slots: SlotRanges,
    /// The shard that owns the slots until the commit.
    pub source: ShardId,
    /// The source's epoch.
    pub source_epoch: Epoch,
    /// The shard that owns the slots after the commit.
    pub target: ShardId,
    /// The target's epoch.
    pub target_epoch: Epoch,
}

/// Slots that a shard received in a committed move and still owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedMove {
    /// The owning shard.
    pub shard: ShardId,
    /// The slots.
    pub slots: SlotRanges,
}

/// A shard's role in a key-by-key migration (`CLUSTER SETSLOT`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpenSlot {
    /// The slot's keys are migrating to the given shard.
    Migrating(ShardId),
    /// The slot's keys are being imported from the given shard.
    Importing(ShardId),
}

/// Maximum number of concurrent moves.
pub const MOVES_MAX: usize = 256;

/// The moves of a topology.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Moves {
    /// Total number of moves started, and therefore the next move's id.
    pub ever: u64,
    /// Moves in progress: at most [`MOVES_MAX`], and at most one per slot.
    pub running: BTreeMap<MoveId, Move>,
    /// Committed moves. Lets a node that missed the outcome determine whether the move behind a
    /// staged copy was committed or cancelled. Contains each slot at most once.
    pub arrived: BTreeMap<MoveId, CommittedMove>,
    /// Slots migrating key by key, by shard and slot number. Stored separately, like
    /// `Topology::unmanaged`.
    #[serde(skip)]
    pub open: BTreeMap<(ShardId, u16), OpenSlot>,
}

impl Moves {
    /// The slots that this shard migrates or imports key by key.
    pub fn open_slots_of(&self, shard: ShardId) -> impl Iterator<Item = (Slot, OpenSlot)> + '_ {
        let entries = self.open.range((shard, 0)..=(shard, u16::MAX));
        entries.filter_map(|((_, slot), open)| Some((Slot::new(u64::from(*slot)).ok()?, *open)))
    }
    /// Returns a running move that includes any of `slots`.
    pub fn overlapping(&self, slots: &SlotRanges) -> Option<MoveId> {
        self.running
            .iter()
            .find(|(_, slot_move)| slot_move.slots.intersects(slots))
            .map(|(&id, _)| id)
    }

    /// Returns the slots that `shard` received in this move and still owns.
    pub fn received_slots(&self, id: MoveId, shard: ShardId) -> Option<&SlotRanges> {
        self.arrived.get(&id).filter(|commit| commit.shard == shard).map(|commit| &commit.slots)
    }
}
