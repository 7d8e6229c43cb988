//! Which of a replica's data clients may read.
//!
//! **Invariant:** a replica never answers from data that are not a state of its shard, however old.
//! Existing keys would look missing.

use std::sync::atomic::Ordering;

use slotward_topology::{Route, SlotMap};
use slotward_types::Slot;

use crate::node::Node;
use crate::node::role::RoleWord;
use crate::state::master_link::LinkPhase;
use crate::state::replication::NO_EPOCH;

impl Node {
    /// Whether this is a replica that has yet to receive its master's data.
    #[inline]
    pub(crate) fn awaits_data(&self, role: RoleWord) -> bool {
        !role.is_master() && !self.replication.is_link_up() && self.is_unsynced(role)
    }

    #[cold]
    fn is_unsynced(&self, role: RoleWord) -> bool {
        let replication = &self.replication;
        let was_current = replication.was_current.load(Ordering::Relaxed);
        if !role.is_managed() {
            // Without sentinels, nothing says whose keys these are.
            return !was_current && self.keyspace.total_keys() == 0;
        }
        let map = self.cluster.slot_map.load();
        let shard = map.me().and_then(|me| map.topology().shard_of(me));
        match replication.shard_epoch() {
            Some((origin, _)) if shard.is_some_and(|shard| shard.id != origin) => true,
            _ if was_current => false,
            None | Some((_, NO_EPOCH)) => true,
            // Files may be days old. They are served only if the master cannot provide better.
            Some(_) => {
                let link = &replication.link;
                link.phase() != LinkPhase::None
                    && (replication.is_linked() || link.error().is_none())
            }
        }
    }

    /// Whether a slot move has deleted the slot's keys on this replica, or has yet to complete them.
    pub(crate) fn replica_lacks_slot(&self, map: &SlotMap, slot: Slot) -> bool {
        let slots = &self.cluster.moves.replica_slots;
        slots.has_left(map, slot) || slots.is_arriving(self.replication.link.fresh_as_of(), slot)
    }

    /// Whether commands that list keys must skip the slot, because a move copies or deletes it.
    pub fn hides_slot(&self, slot: Slot) -> bool {
        if self.role.load().is_master() || !self.is_cluster() {
            return self.cluster.moves.hides(slot);
        }
        let map = self.cluster.slot_map.load();
        let topology = map.topology();
        // Keys that arrive one by one are complete, and exist only in this shard.
        let is_open = || {
            let shard = map.me().and_then(|me| topology.shard_of(me));
            shard.is_some_and(|shard| topology.moves.open.contains_key(&(shard.id, slot.get())))
        };
        match map.route(slot, true, false) {
            Route::Moved { .. } => !is_open(),
            Route::Serve | Route::Down(_) => self.replica_lacks_slot(&map, slot),
        }
    }
}
