//! Tracks the slots for which replication lag does not bound staleness, because of a slot move.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_topology::{SlotMap, SlotMarker, SlotRanges};
use slotward_types::{Millis, Slot};

/// State that a replica needs to serve reads during slot moves.
#[derive(Debug, Default)]
pub struct ReplicaSlots {
    slots: Mutex<Slots>,
    /// Time of the last contact with a sentinel.
    last_contact: AtomicU64,
    /// The topology version of the master's latest marker.
    marker_version: AtomicU64,
}

#[derive(Debug, Default)]
struct Slots {
    owned: SlotRanges,
    /// The shard's slots according to the master's latest marker.
    marked: SlotRanges,
    /// Slots that the shard gained recently, and the time of the latest gain.
    gained: SlotRanges,
    gained_at: Millis,
}

impl ReplicaSlots {
    /// Records contact with a sentinel, which means the topology is current.
    pub fn on_sentinel_contact(&self, now: Millis) {
        self.last_contact.store(now.0, Ordering::Relaxed);
    }

    /// Updates the shard's slots. `age` is the replica's current staleness. Returns whether the
    /// shard has gained any.
    pub fn on_topology(&self, now: Millis, age: Millis, owned: &SlotRanges) -> bool {
        let mut slots = self.slots.lock();
        let mut gained = owned.clone();
        gained.remove(&std::mem::replace(&mut slots.owned, owned.clone()));
        let has_gained = !gained.is_empty();
        if has_gained {
            if age > now.since(slots.gained_at) {
                gained.extend(&slots.gained);
            }
            slots.gained = gained;
            slots.gained_at = now;
        }
        has_gained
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

    /// Whether a slot move may have made this slot staler than `limit`, even though the replication
    /// lag is only `age`.
    pub fn may_lack_keys(
        &self,
        now: Millis,
        (age, limit): (Millis, Millis),
        map: &SlotMap,
        slot: Slot,
    ) -> bool {
        let topology = map.topology();
        let shard = map.me().and_then(|me| topology.shard_of(me));
        let is_migrating =
            shard.is_some_and(|shard| topology.moves.open.contains_key(&(shard.id, slot.get())));
        let since_contact = now.since(Millis(self.last_contact.load(Ordering::Relaxed)));
        let slots = self.slots.lock();
        let is_newly_gained = age > now.since(slots.gained_at) && slots.gained.contains(slot);
        is_migrating || is_newly_gained || since_contact > limit.max(topology.timing.down_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_slot_waits_for_newer_data_and_all_need_a_current_topology() {
        let (slots, map) = (ReplicaSlots::default(), SlotMap::new(Default::default(), None));
        let lacks = |now, age| {
            slots.may_lack_keys(Millis(now), (Millis(age), Millis(8000)), &map, Slot::ZERO)
        };
        slots.on_sentinel_contact(Millis(10_000));
        slots.on_topology(Millis(10_000), Millis(0), &SlotRanges::full());
        assert!(lacks(11_000, 1500), "the data are from before the slot came");
        assert!(!lacks(11_000, 500));
        assert!(lacks(19_000, 0), "the slot may have left");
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
