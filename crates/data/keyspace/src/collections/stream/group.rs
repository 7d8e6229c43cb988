//! Consumer groups and their pending entries lists (PELs).

use std::collections::{BTreeMap, BTreeSet};

use slotward_types::UnixMillis;

use super::id::StreamId;

/// Estimated memory per pending entry in the group and consumer PELs, including overhead.
const PENDING_BYTES: usize = 96;
/// Estimated memory per entry in the redelivery queue.
const QUEUE_ENTRY_BYTES: usize = 40;
/// Estimated memory per consumer, excluding its name.
const CONSUMER_BYTES: usize = 160;

/// The owner of a pending entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    /// The consumer at this index.
    Consumer(u32),
    /// Released by `XNACK`, for any consumer to claim in FIFO order.
    Released {
        /// Release sequence number within the group.
        order: u32,
    },
}

/// An entry that was delivered and not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingEntry {
    owner: Owner,
    /// Time of the last delivery.
    pub delivered_at: UnixMillis,
    /// Delivery count.
    pub deliveries: u64,
}

impl PendingEntry {
    /// Index of the owning consumer, if any.
    fn consumer(&self) -> Option<u32> {
        match self.owner {
            Owner::Consumer(index) => Some(index),
            Owner::Released { .. } => None,
        }
    }

    /// Sort key in the redelivery queue: released entries first, then the least recently delivered.
    fn redelivery_key(&self, id: StreamId) -> DeliveryOrder {
        match self.owner {
            Owner::Released { order } => (i64::MIN, order, id),
            Owner::Consumer(_) => (self.delivered_at.0, 0, id),
        }
    }
}

/// Delivery time, release sequence number and ID.
type DeliveryOrder = (i64, u32, StreamId);

/// A consumer of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamConsumer {
    name: Box<[u8]>,
    /// Time of the last attempted read.
    pub seen_at: UnixMillis,
    /// Time of the last successful read.
    pub active_at: Option<UnixMillis>,
    pending: BTreeSet<StreamId>,
}

impl StreamConsumer {
    /// The consumer's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Number of pending entries.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The pending IDs, starting at `start`.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = StreamId> + '_ {
        self.pending.range(start..).copied()
    }
}

/// A consumer group.
///
/// **Invariant:** an ID is in a consumer's PEL if and only if that consumer owns it in the group's
/// PEL.
#[derive(Debug, Clone, Default)]
pub struct StreamGroup {
    /// The group's last delivered ID.
    pub last_id: StreamId,
    /// Number of entries read up to `last_id`, if known.
    pub entries_read: Option<u64>,
    pending: BTreeMap<StreamId, PendingEntry>,
    /// Pending entries in redelivery order, built on first use.
    redelivery_queue: Option<BTreeSet<DeliveryOrder>>,
    release_seq: u32,
    /// Indexed by `Owner::Consumer`; `None` marks a free index.
    consumers: Vec<Option<StreamConsumer>>,
    free_indexes: Vec<u32>,
    names: BTreeMap<Box<[u8]>, u32>,
    name_bytes: usize,
}

impl StreamGroup {
    /// A group that begins after `last_id`.
    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> StreamGroup {
        StreamGroup { last_id, entries_read, ..StreamGroup::default() }
    }

    /// Iterates over the consumers, sorted by name.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &StreamConsumer> {
        self.names.values().map(|index| self.consumer_at(*index))
    }

    fn consumer_at(&self, index: u32) -> &StreamConsumer {
        self.consumers[index as usize].as_ref().expect("consumer index is valid")
    }

    fn consumer_at_mut(&mut self, index: u32) -> &mut StreamConsumer {
        self.consumers[index as usize].as_mut().expect("consumer index is valid")
    }

    /// Looks up a consumer by name.
    pub fn consumer(&self, name: &[u8]) -> Option<&StreamConsumer> {
        self.names.get(name).map(|index| self.consumer_at(*index))
    }

    /// Looks up a consumer by name, mutably.
    pub fn consumer_mut(&mut self, name: &[u8]) -> Option<&mut StreamConsumer> {
        let index = *self.names.get(name)?;
        Some(self.consumer_at_mut(index))
    }

    /// Adds a consumer. Returns `false` if it already exists.
    pub fn add_consumer(&mut self, name: &[u8], seen_at: UnixMillis) -> bool {
        if self.names.contains_key(name) {
            return false;
        }
        let consumer = StreamConsumer {
            name: name.into(),
            seen_at,
            active_at: None,
            pending: BTreeSet::new(),
        };
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.consumers.push(None);
            u32::try_from(self.consumers.len() - 1).expect("fewer than 2^32 consumers")
        });
        self.consumers[index as usize] = Some(consumer);
        self.names.insert(name.into(), index);
        self.name_bytes += name.len();
        true
    }

    /// Removes a consumer and its pending entries, and returns their count.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let index = self.names.remove(name)?;
        self.name_bytes -= name.len();
        let consumer = self.consumers[index as usize].take().expect("consumer index is valid");
        self.free_indexes.push(index);
        for id in &consumer.pending {
            let pending =
                self.pending.remove(id).expect("consumer PEL is a subset of the group PEL");
            if let Some(redelivery_queue) = &mut self.redelivery_queue {
                redelivery_queue.remove(&pending.redelivery_key(*id));
            }
        }
        Some(consumer.pending.len())
    }

    /// Number of pending entries.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Looks up a pending entry.
    pub fn pending(&self, id: StreamId) -> Option<&PendingEntry> {
        self.pending.get(&id)
    }

    /// The pending entries, starting at `start`.
    pub fn pending_from(
        &self,
        start: StreamId,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &PendingEntry)> {
        self.pending.range(start..).map(|(id, pending)| (*id, pending))
    }

    /// The consumer that owns a pending entry.
    pub fn owner(&self, pending: &PendingEntry) -> Option<&StreamConsumer> {
        pending.consumer().map(|index| self.consumer_at(index))
    }

    /// The pending entries that were released or last delivered at or before `until`: released
    /// entries first, then the least recently delivered.
    pub fn claimable(&mut self, until: UnixMillis) -> impl Iterator<Item = StreamId> + '_ {
        let pending = &self.pending;
        let redelivery_queue = self.redelivery_queue.get_or_insert_with(|| {
            pending.iter().map(|(id, pending)| pending.redelivery_key(*id)).collect()
        });
        redelivery_queue.iter().take_while(move |(at, ..)| *at <= until.0).map(|(.., id)| *id)
    }

    /// Inserts or replaces a pending entry and returns the previous one.
    fn put(&mut self, id: StreamId, new: PendingEntry) -> Option<PendingEntry> {
        let old = self.pending.insert(id, new);
        if let Some(redelivery_queue) = &mut self.redelivery_queue {
            if let Some(old) = old {
                redelivery_queue.remove(&old.redelivery_key(id));
            }
            redelivery_queue.insert(new.redelivery_key(id));
            assert_eq!(
                redelivery_queue.len(),
                self.pending.len(),
                "redelivery queue matches the PEL"
            );
        }
        old
    }

    /// Assigns an entry to a consumer, regardless of its previous owner.
    ///
    /// # Panics
    /// When there is no such consumer.
    pub fn assign(&mut self, id: StreamId, name: &[u8], at: UnixMillis, deliveries: u64) {
        let index = *self.names.get(name).expect("the consumer exists");
        // Clamp, because replies and `XCLAIM … RETRYCOUNT` use signed integers.
        let deliveries = deliveries.min(i64::MAX as u64);
        let new = PendingEntry { owner: Owner::Consumer(index), delivered_at: at, deliveries };
        let old = self.put(id, new).and_then(|old| old.consumer());
        if old == Some(index) {
            return;
        }
        if let Some(old) = old {
            self.consumer_at_mut(old).pending.remove(&id);
        }
        self.consumer_at_mut(index).pending.insert(id);
    }

    /// Releases an entry for any consumer to claim, queued after earlier releases.
    pub fn release(&mut self, id: StreamId, at: UnixMillis, deliveries: u64) {
        // Saturation only loses the release order.
        self.release_seq = self.release_seq.saturating_add(1);
        let owner = Owner::Released { order: self.release_seq };
        let new = PendingEntry { owner, delivered_at: at, deliveries };
        let old = self.put(id, new).and_then(|old| old.consumer());
        if let Some(old) = old {
            self.consumer_at_mut(old).pending.remove(&id);
        }
    }

    /// The number of pending entries that no consumer owns.
    pub fn released_count(&self) -> usize {
        self.pending_count() - self.consumers().map(StreamConsumer::pending_count).sum::<usize>()
    }

    /// The pending entries that no consumer owns, in release order.
    pub fn released(&self) -> Vec<StreamId> {
        let released = self.pending.iter().filter(|(_, pending)| pending.consumer().is_none());
        let mut keys: Vec<_> = released.map(|(id, pending)| pending.redelivery_key(*id)).collect();
        keys.sort_unstable();
        keys.into_iter().map(|(.., id)| id).collect()
    }

    /// Removes a pending entry. Returns whether it existed.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        if let Some(redelivery_queue) = &mut self.redelivery_queue {
            redelivery_queue.remove(&pending.redelivery_key(id));
        }
        if let Some(index) = pending.consumer() {
            self.consumer_at_mut(index).pending.remove(&id);
        }
        true
    }

    /// Estimated heap usage in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.pending.len() * PENDING_BYTES
            + self
                .redelivery_queue
                .as_ref()
                .map_or(0, |redelivery_queue| redelivery_queue.len() * QUEUE_ENTRY_BYTES)
            + self.consumers.len() * CONSUMER_BYTES
            + 2 * self.name_bytes
    }
}
