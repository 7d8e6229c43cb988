//! The slots that are `MIGRATING` or `IMPORTING`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use parking_lot::Mutex;
use slotward_keyspace::DbIndex;
use slotward_topology::SlotRanges;
use slotward_types::{NodeId, Slot};

use crate::state::migration_gate::MigrationGate;

/// A slot's migration state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenSlotState {
    /// Migrating to the given node.
    Migrating(NodeId),
    /// Importing from the given node.
    Importing(NodeId),
}

/// The migrating and importing slots.
#[derive(Debug, Default)]
pub struct OpenSlots {
    /// The state of each open slot.
    pub open: Mutex<BTreeMap<Slot, (OpenSlotState, Origin)>>,
    /// Slots of another shard that were passed to the last `DELSLOTS` on this node.
    pub disowned: Mutex<SlotRanges>,
    /// The last slot that changed its owner while it was migrating.
    pub last_migrated: Mutex<Option<Slot>>,
    /// The keys that `MIGRATE` is sending.
    pub in_flight: Mutex<BTreeSet<(DbIndex, Vec<u8>)>>,
    /// Keeps keys from moving during a fan-out query.
    pub gate: MigrationGate,
}

/// Where the state of a slot is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// In the sentinels' log.
    Topology,
    /// Only in this node's memory.
    ThisNode,
}

impl OpenSlots {
    pub(crate) fn get(&self, slot: Slot) -> Option<OpenSlotState> {
        self.open.lock().get(&slot).map(|(open, _)| *open)
    }

    /// The node that the slot is migrating to.
    pub(crate) fn migration_target(&self, slot: Slot) -> Option<NodeId> {
        if let OpenSlotState::Migrating(to) = self.get(slot)? { Some(to) } else { None }
    }

    /// Whether the slot is migrating or importing.
    pub fn is_open(&self, slot: Slot) -> bool {
        self.get(slot).is_some()
    }

    /// Whether the slot is migrating or importing, or was the last to migrate away.
    pub fn is_or_was_open(&self, slot: Slot) -> bool {
        self.is_open(slot) || *self.last_migrated.lock() == Some(slot)
    }

    /// Lets the next `ADDSLOTS` take these slots from their owner.
    pub fn disown(&self, slots: &SlotRanges) {
        *self.disowned.lock() = slots.clone();
    }

    /// Whether an `ADDSLOTS` may take these slots from their owner. Consumes the permission.
    pub fn take_disowned(&self, slots: &SlotRanges) -> bool {
        !slots.is_empty() && std::mem::take(&mut *self.disowned.lock()).includes(slots)
    }

    /// Whether no slot is migrating or importing.
    pub fn is_empty(&self) -> bool {
        self.open.lock().is_empty()
    }

    /// The migrating slots by target, and the importing slots.
    pub fn by_direction(&self) -> (BTreeMap<NodeId, SlotRanges>, SlotRanges) {
        let mut migrating = BTreeMap::<_, SlotRanges>::new();
        let mut importing = SlotRanges::new();
        for (slot, (open, _)) in self.open.lock().iter() {
            match open {
                OpenSlotState::Migrating(to) => migrating.entry(*to).or_default().insert(*slot),
                OpenSlotState::Importing(_) => importing.insert(*slot),
            }
        }
        (migrating, importing)
    }

    /// The suffix of this node's own line in `CLUSTER NODES`.
    pub fn nodes_suffix(&self) -> String {
        let mut text = String::new();
        for (slot, (open, _)) in self.open.lock().iter() {
            let result = match open {
                OpenSlotState::Migrating(to) => write!(text, " [{slot}->-{to}]"),
                OpenSlotState::Importing(from) => write!(text, " [{slot}-<-{from}]"),
            };
            result.expect("writing to a String cannot fail");
        }
        text
    }
}
