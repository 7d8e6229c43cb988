//! Tracks the slots for which replication lag does not bound staleness, because of a slot move.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_topology::{ShardId, SlotMap, SlotMarker, SlotRanges};
use slotward_types::{Millis, Slot};

/// State that a replica needs to serve reads during slot moves.
#[derive(Debug, Default)]
pub struct ReplicaSlots {
    slots: Mutex<Slots>,
    /// Time of the last contact with a sentinel.
    last_contact: AtomicU64,
    /// The topology version of the master's latest marker.
    marker_version: AtomicU64,
    /// The time at which the shard last gained slots.
    gained_at: AtomicU64,
}

#[derive(Debug, Default)]
struct Slots {
    shard: Option<ShardId>,
    owned: SlotRanges,
    /// The shard's slots according to the master's latest marker.
    marked: SlotRanges,
    /// Slots that the shard gained recently.
    gained: SlotRanges,
}

impl ReplicaSlots {
    /// Records contact with a sentinel, which means the topology is current.
    pub fn on_sentinel_contact(&self, now: Millis) {
        self.last_contact.store(now.0, Ordering::Relaxed);
    }

    /// Updates the shard's slots. The replica's data are current as of `fresh_as_of`. Returns whether
    /// this node has any new slots.
    pub fn on_topology(
        &self,
        now: Millis,
        fresh_as_of: Millis,
        shard: ShardId,
        owned: &SlotRanges,
    ) -> bool {
        let mut slots = self.slots.lock();
        let mut gained = owned.clone();
        gained.remove(&std::mem::replace(&mut slots.owned, owned.clone()));
        let has_gained = !gained.is_empty();
        if slots.shard.replace(shard) != Some(shard) {
            // The slots of a new shard come with its first sync.
            slots.gained = SlotRanges::new();
        } else if has_gained {
            if fresh_as_of.0 < self.gained_at.swap(now.0, Ordering::Release) {
                gained.extend(&slots.gained);
            }
            slots.gained = gained;
        }
        has_gained
    }

    /// Whether the shard has gained the slot since `fresh_as_of`, so that the replica may have only a
    /// part of its keys.
    pub fn is_arriving(&self, fresh_as_of: Millis, slot: Slot) -> bool {
        fresh_as_of.0 < self.gained_at.load(Ordering::Acquire)
            && self.slots.lock().gained.contains(slot)
    }

    /// Records a marker from the replication stream.
    pub fn on_marker(&self, marker: SlotMarker) {
        self.slots.lock().marked = marker.owned;
        self.marker_version.store(marker.version, Ordering::Release);
    }

    /// Whether the slot has left the shard in a topology that this node has not received yet. Its
    /// keys may already be deleted here.
    pub fn has_left(&self, map: &SlotMap, slot: Slot) -> bool {
        self.marker_version.load(Ordering::Acquire) > map.topology().version
            && !self.slots.lock().marked.contains(slot)
    }

    /// Whether a slot move may have made this slot staler than `limit`, whatever the replication lag.
    pub fn may_lack_keys(&self, now: Millis, limit: Millis, map: &SlotMap, slot: Slot) -> bool {
        let topology = map.topology();
        let shard = map.me().and_then(|me| topology.shard_of(me));
        let is_migrating =
            shard.is_some_and(|shard| topology.moves.open.contains_key(&(shard.id, slot.get())));
        let since_contact = now.since(Millis(self.last_contact.load(Ordering::Relaxed)));
        is_migrating || since_contact > limit.max(topology.timing.down_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_slot_waits_for_newer_data_and_all_need_a_current_topology() {
        let (slots, map) = (ReplicaSlots::default(), SlotMap::new(Default::default(), None));
        slots.on_topology(Millis(5000), Millis(0), ShardId(1), &SlotRanges::new());
        slots.on_topology(Millis(10_000), Millis(9900), ShardId(1), &SlotRanges::full());
        assert!(slots.is_arriving(Millis(9900), Slot::ZERO), "the data are from before it came");
        assert!(!slots.is_arriving(Millis(10_100), Slot::ZERO));
        slots.on_sentinel_contact(Millis(10_000));
        let lacks = |now| slots.may_lack_keys(Millis(now), Millis(8000), &map, Slot::ZERO);
        assert!(!lacks(11_000));
        assert!(lacks(19_000), "the slot may have left");
    }

    #[test]
    fn a_marker_counts_only_while_it_is_ahead_of_the_topology() {
        let (slots, map) = (ReplicaSlots::default(), SlotMap::new(Default::default(), None));
        let has_left = |ahead, owned| {
            let version = map.topology().version + ahead;
            slots.on_marker(SlotMarker { version, owned, ..SlotMarker::default() });
            slots.has_left(&map, Slot::ZERO)
        };
        assert!(has_left(1, SlotRanges::new()));
        assert!(!has_left(1, SlotRanges::full()));
        assert!(!has_left(0, SlotRanges::new()));
    }
}
