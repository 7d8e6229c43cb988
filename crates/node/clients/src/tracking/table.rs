//! The tracking table: the readers of each key, by slot.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use slotward_types::Slot;
use smallvec::SmallVec;

/// Number of lock shards.
const SHARDS: usize = 64;
/// Reader count per key at which disconnected clients are pruned.
const PRUNE_THRESHOLD: usize = 32;
/// The approximate memory of a key, apart from its name.
const KEY_OVERHEAD_BYTES: usize = 64;

/// IDs of the clients that have read a key.
pub(super) type Readers = SmallVec<u64, 2>;

type Keys = HashMap<Box<[u8]>, Readers>;
type Shard = HashMap<Slot, Keys>;

/// The tracking table. Slots without tracked keys have no entry.
#[derive(Debug)]
pub(super) struct Table {
    shards: Box<[Mutex<Shard>]>,
    keys: AtomicUsize,
    items: AtomicUsize,
    name_bytes: AtomicUsize,
    /// The next shard to evict a key from.
    eviction_cursor: AtomicUsize,
}

impl Default for Table {
    fn default() -> Self {
        Table {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            keys: AtomicUsize::new(0),
            items: AtomicUsize::new(0),
            name_bytes: AtomicUsize::new(0),
            eviction_cursor: AtomicUsize::new(0),
        }
    }
}

impl Table {
    fn shard(&self, slot: Slot) -> &Mutex<Shard> {
        &self.shards[slot.index() % SHARDS]
    }

    pub(super) fn keys(&self) -> usize {
        self.keys.load(Ordering::Relaxed)
    }

    pub(super) fn items(&self) -> usize {
        self.items.load(Ordering::Relaxed)
    }

    /// The approximate memory usage.
    pub(super) fn bytes(&self) -> usize {
        self.name_bytes.load(Ordering::Relaxed) + self.keys() * KEY_OVERHEAD_BYTES
    }

    fn subtract_key(&self, key: &[u8], readers: &Readers) {
        self.keys.fetch_sub(1, Ordering::Relaxed);
        self.items.fetch_sub(readers.len(), Ordering::Relaxed);
        self.name_bytes.fetch_sub(key.len(), Ordering::Relaxed);
    }

    /// Adds a reader. `is_connected` is used to prune other readers; `on_first_key` is called if
    /// the slot had no keys.
    pub(super) fn add(
        &self,
        slot: Slot,
        key: &[u8],
        reader: u64,
        is_connected: impl Fn(u64) -> bool,
        on_first_key: impl FnOnce(),
    ) {
        let mut shard = self.shard(slot).lock();
        let keys = shard.entry(slot).or_insert_with(|| {
            on_first_key();
            Keys::default()
        });
        if let Some(readers) = keys.get_mut(key) {
            if readers.contains(&reader) {
                return;
            }
            // Prune only at powers of two, to amortize the cost.
            if readers.len() >= PRUNE_THRESHOLD && readers.len().is_power_of_two() {
                let before = readers.len();
                readers.retain(|reader| is_connected(*reader));
                self.items.fetch_sub(before - readers.len(), Ordering::Relaxed);
            }
            readers.push(reader);
        } else {
            keys.insert(key.into(), Readers::from([reader]));
            self.keys.fetch_add(1, Ordering::Relaxed);
            self.name_bytes.fetch_add(key.len(), Ordering::Relaxed);
        }
        self.items.fetch_add(1, Ordering::Relaxed);
    }

    /// Removes a key and returns its readers.
    pub(super) fn take(&self, slot: Slot, key: &[u8]) -> Option<Readers> {
        let mut shard = self.shard(slot).lock();
        let keys = shard.get_mut(&slot)?;
        let readers = keys.remove(key)?;
        if keys.is_empty() {
            shard.remove(&slot);
        }
        self.subtract_key(key, &readers);
        Some(readers)
    }

    /// Removes an arbitrary key.
    pub(super) fn take_any(&self) -> Option<(Slot, Box<[u8]>, Readers)> {
        for _ in 0..SHARDS {
            let at = self.eviction_cursor.fetch_add(1, Ordering::Relaxed) % SHARDS;
            let mut shard = self.shards[at].lock();
            let Some((slot, keys)) = shard.iter_mut().next() else { continue };
            let slot = *slot;
            let key = keys.keys().next().expect("empty slots are removed").clone();
            let readers = keys.remove(&key).expect("the key exists");
            if keys.is_empty() {
                shard.remove(&slot);
            }
            self.subtract_key(&key, &readers);
            return Some((slot, key, readers));
        }
        None
    }

    /// Removes all keys of a slot.
    pub(super) fn take_slot(&self, slot: Slot) -> Vec<(Box<[u8]>, Readers)> {
        let keys = self.shard(slot).lock().remove(&slot).unwrap_or_default();
        keys.iter().for_each(|(key, readers)| self.subtract_key(key, readers));
        keys.into_iter().collect()
    }

    /// The slots with keys.
    pub(super) fn slots(&self) -> Vec<Slot> {
        self.shards
            .iter()
            .flat_map(|shard| shard.lock().keys().copied().collect::<Vec<_>>())
            .collect()
    }

    /// Calls `close` under the shard lock if the slot has no keys.
    pub(super) fn close_if_empty(&self, slot: Slot, close: impl FnOnce()) {
        let shard = self.shard(slot).lock();
        if !shard.contains_key(&slot) {
            close();
        }
    }

    /// Removes all keys.
    pub(super) fn clear(&self) {
        for shard in self.shards.iter().take_while(|_| self.keys() > 0) {
            let shard = std::mem::take(&mut *shard.lock());
            shard.values().flatten().for_each(|(key, readers)| self.subtract_key(key, readers));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(table: &Table, slot: Slot, key: &str, reader: u64) -> bool {
        let mut on_first_key = false;
        table.add(slot, key.as_bytes(), reader, |reader| reader >= 100, || on_first_key = true);
        on_first_key
    }

    #[test]
    fn a_key_is_removed_with_all_its_readers() {
        let table = Table::default();
        let slot = Slot::new(7).expect("a slot");
        assert!(add(&table, slot, "a", 1), "the first of the slot");
        assert!(!add(&table, slot, "a", 2));
        assert!(!add(&table, slot, "a", 2), "again");
        assert!(!add(&table, slot, "b", 2));
        assert_eq!((table.keys(), table.items()), (2, 3));
        assert_eq!(table.take(slot, b"a").as_deref(), Some(&[1, 2][..]));
        assert_eq!(table.take(slot, b"a"), None);
        let mut closed = false;
        table.close_if_empty(slot, || closed = true);
        assert!(!closed, "one is left");
        assert_eq!(table.take_any().map(|(_, key, _)| key), Some(b"b".as_slice().into()));
        table.close_if_empty(slot, || closed = true);
        assert!(closed);
        assert_eq!((table.keys(), table.items()), (0, 0));
        assert_eq!(table.take_any(), None);
    }

    #[test]
    fn disconnected_readers_are_pruned() {
        let table = Table::default();
        for reader in 0..1000 {
            add(&table, Slot::ZERO, "a", reader % 90);
        }
        assert!(table.items() <= 2 * PRUNE_THRESHOLD, "{} readers", table.items());
        for reader in 100..200 {
            add(&table, Slot::ZERO, "a", reader);
        }
        assert!(table.items() >= 100, "those that are there stay");
        table.clear();
        assert_eq!((table.keys(), table.items(), table.slots().len()), (0, 0, 0));
    }

    #[test]
    fn take_slot_removes_all_its_keys() {
        let table = Table::default();
        let (one, other) = (Slot::new(1).expect("a slot"), Slot::new(65).expect("a slot"));
        for (slot, key) in [(one, "a"), (one, "b"), (other, "c")] {
            add(&table, slot, key, 1);
        }
        assert_eq!(table.slots().len(), 2);
        assert_eq!(table.take_slot(one).len(), 2);
        assert_eq!((table.keys(), table.slots()), (1, vec![other]));
    }
}
