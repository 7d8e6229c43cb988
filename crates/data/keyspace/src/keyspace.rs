//! A node's databases, and the operations that need no slot lock.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use slotward_sketch::Sketch;
use slotward_types::{Slot, UnixMillis, prefetch, slot_of};

use crate::access::{AccessRule, RuleCell};
use crate::counters::{Counters, DbCounter};
use crate::entry::{Entry, EntryView};
use crate::expiry::ExpiryIndex;
use crate::field_expiry::FieldExpiry;
use crate::hash::{Key, hash_bytes, set_collection_seed};
use crate::lock::{LockByte, SlotGuard, WaitQueues};
use crate::series_index::SeriesIndex;
use crate::skew::SkewCache;
use crate::slots::Slots;
use crate::snapshot::Snapshots;
use crate::table::Table;
use crate::tiering::Tiering;
use crate::value::{Value, ValueRef};
use crate::watch::Watches;

/// A database number, as in `SELECT`. Valid if below [`Keyspace::databases`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct DbIndex(pub u16);

/// The databases that an operation applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DbSet {
    /// All databases.
    All,
    /// A single database.
    One(DbIndex),
}

/// The default number of databases. Each of these has a few kilobytes of state that is fast to use.
/// Further ones start with much less.
pub(crate) const DEFAULT_DATABASES: u16 = 16;

/// Maximum number of large values queued for [`Keyspace::take_lazy_free`]. Further values are freed
/// synchronously, so the queue stays bounded if it is not drained.
const LAZY_FREE_QUEUE_MAX: usize = 256;

/// All databases of a node, shared by its threads through slot locks.
pub struct Keyspace {
    pub(crate) slots: Slots,
    queues: WaitQueues,
    /// See [`Keyspace::try_lock_any_order`]. Boxed, away from the fields that every command reads.
    pub(crate) any_order: Box<LockByte>,
    pub(crate) counters: Counters,
    pub(crate) snapshots: Snapshots,
    pub(crate) watches: Arc<Watches>,
    pub(crate) access_rule: RuleCell,
    pub(crate) field_expiry: FieldExpiry,
    pub(crate) series: SeriesIndex,
    pub(crate) skew: SkewCache,
    pub(crate) tiering: OnceLock<Arc<dyn Tiering>>,
    lazy_free: Mutex<Vec<Value>>,
    /// Whether `lazy_free` has values. Eviction checks this for each key, without locking.
    has_lazy_free: AtomicBool,
}

impl Keyspace {
    /// Creates an empty keyspace with the given number of databases (at least one) and hash seed.
    pub fn new(databases: u16, seed: u64) -> Keyspace {
        let databases = databases.max(1);
        set_collection_seed(seed);
        Keyspace {
            slots: Slots::new(databases, seed),
            queues: WaitQueues::new(),
            any_order: Box::default(),
            counters: Counters::new(databases),
            snapshots: Snapshots::new(u32::from(databases)),
            watches: Arc::new(Watches::new()),
            access_rule: RuleCell::default(),
            field_expiry: FieldExpiry::new(),
            series: SeriesIndex::default(),
            skew: SkewCache::default(),
            tiering: OnceLock::new(),
            lazy_free: Mutex::default(),
            has_lazy_free: AtomicBool::new(false),
        }
    }

    /// Number of databases.
    pub fn databases(&self) -> u16 {
        self.slots.databases()
    }

    /// Sets the access rule. Existing access bits are reinterpreted under the new rule and converge
    /// as keys are accessed.
    pub fn set_access_rule(&self, rule: AccessRule) {
        self.access_rule.set(rule);
    }

    /// Computes the key's slot and hash.
    #[inline]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        Key { bytes, slot: slot_of(bytes), hash: hash_bytes(self.slots.seed(), bytes) }
    }

    /// Prefetches the slot's header.
    #[inline]
    pub fn prefetch_slot(&self, _db: DbIndex, key: &Key<'_>) {
        self.slots.prefetch_slot(key.slot);
    }

    /// Prefetches the key's group (database 0 only). Useful once the header is cached.
    #[inline]
    pub fn prefetch_group(&self, db: DbIndex, key: &Key<'_>) {
        if db.0 == 0 {
            self.slots.prefetch_group(key.slot, key.hash);
        }
    }

    /// Prefetches the key's likely entry. Useful once the group is cached. Does nothing if the slot
    /// is held.
    #[inline]
    #[allow(unsafe_code)]
    pub fn prefetch_entry(&self, db: DbIndex, key: &Key<'_>) {
        if !self.lock_byte(key.slot).try_acquire() {
            return;
        }
        if let Some(table) = self.slots.table(db, key.slot) {
            // SAFETY: the slot is locked above and unlocked below.
            unsafe { (*table).prefetch_entry(key.hash) };
        }
        self.unlock(key.slot);
    }

    /// Prefetches members of a large hash, set, sorted set or Bloom filter. Useful once the entry
    /// is cached. Does nothing if the slot is held.
    #[allow(unsafe_code)]
    pub fn prefetch_members(&self, db: DbIndex, key: &Key<'_>, members: &[&[u8]]) {
        if !self.lock_byte(key.slot).try_acquire() {
            return;
        }
        if let Some(table) = self.slots.table(db, key.slot) {
            // SAFETY: the slot is locked above and unlocked below.
            let found = unsafe { (*table).find(key.hash, key.bytes) };
            match found.filter(|entry| !entry.is_offloaded()).map(EntryView::value) {
                Some(ValueRef::Hash(hash)) => hash.prefetch(members),
                Some(ValueRef::Set(set)) => set.prefetch(members),
                Some(ValueRef::ZSet(zset)) => zset.prefetch(members),
                Some(ValueRef::Sketch(Sketch::Bloom(filter))) => {
                    filter.for_each_probe(members, |byte| prefetch(byte));
                }
                _ => {}
            }
        }
        self.unlock(key.slot);
    }

    /// Prefetches for a scan that visits slots in order and has reached `slot`.
    #[allow(unsafe_code)]
    pub fn prefetch_for_scan(&self, db: DbIndex, slot: Slot) {
        let ahead = |distance: u64| {
            let slot = Slot::new(u64::from(slot.get()) + distance).ok()?;
            self.slots.is_used(db, slot).then_some(slot)
        };
        ahead(4).into_iter().for_each(|slot| self.slots.prefetch_group(slot, 0));
        if let Some(guard) = ahead(2).and_then(|slot| self.try_lock(slot))
            && let Some(table) = self.slots.table(db, guard.slot())
        {
            // SAFETY: the slot is locked.
            unsafe { (*table).prefetch_entries(0) };
        }
    }

    /// Number of keys in the database.
    pub fn dbsize(&self, db: DbIndex) -> u64 {
        self.counters.get(db, DbCounter::Keys)
    }

    /// Number of keys with a TTL in the database.
    pub fn volatile_keys(&self, db: DbIndex) -> u64 {
        self.counters.get(db, DbCounter::Volatile)
    }

    /// Number of keys in all databases.
    pub fn total_keys(&self) -> u64 {
        self.counters.total(DbCounter::Keys)
    }

    /// Number of keys with a TTL in all databases.
    pub fn total_volatile_keys(&self) -> u64 {
        self.counters.total(DbCounter::Volatile)
    }

    /// The slots that have keys with a TTL in `db`, starting at `from` and wrapping around.
    pub fn volatile_slots(&self, db: DbIndex, from: Slot) -> impl Iterator<Item = Slot> + '_ {
        let next = move |slot: &Slot| self.slots.next_volatile(db, slot.index() + 1);
        let after = std::iter::successors(self.slots.next_volatile(db, from.index()), next);
        let before = std::iter::successors(self.slots.next_volatile(db, 0), next);
        after.chain(before.take_while(move |slot| *slot < from))
    }

    /// Whether any hash has field TTLs.
    pub fn has_expiring_fields(&self) -> bool {
        !self.field_expiry.is_empty()
    }

    /// Number of hashes with field TTLs.
    pub fn hashes_with_expiring_fields(&self) -> usize {
        self.field_expiry.len()
    }

    /// Number of hashes with field TTLs in `db`.
    pub fn hashes_with_expiring_fields_in(&self, db: DbIndex) -> usize {
        self.field_expiry.count(db)
    }

    /// The non-empty slots of `db` in ascending order, evaluated lazily.
    pub fn used_slots(&self, db: DbIndex) -> impl Iterator<Item = Slot> + '_ {
        let next = move |slot: &Slot| self.slots.next_used(db, slot.index() + 1);
        std::iter::successors(self.slots.next_used(db, 0), next)
    }

    /// Whether the slot has keys in this database.
    pub fn is_slot_used(&self, db: DbIndex, slot: Slot) -> bool {
        self.slots.is_used(db, slot)
    }

    /// The first slot at or after `from` that has keys in `db`.
    pub fn next_used_slot(&self, db: DbIndex, from: Slot) -> Option<Slot> {
        self.slots.next_used(db, from.index())
    }

    /// Memory used by keys and values, estimated from allocation sizes.
    pub fn memory_used(&self) -> u64 {
        self.counters.total(DbCounter::Bytes)
    }

    /// Whether any slot may have expired keys or fields. Usually constant time; rarely up to 100 ms
    /// out of date.
    pub fn may_have_due_slots(&self, now: UnixMillis) -> bool {
        self.slots.may_have_due(now.0)
    }

    /// The first slot in `range` that may have expired keys or fields.
    pub fn next_due_slot(&self, now: UnixMillis, range: Range<u16>) -> Option<Slot> {
        self.slots.next_due(now.0, range)
    }

    /// All slots in `range` that may have expired keys or fields, ascending. Prefetches their
    /// locks.
    pub fn due_slots(&self, now: UnixMillis, range: Range<u16>) -> impl Iterator<Item = Slot> + '_ {
        let next = move |from| {
            let slot = self.slots.next_due(now.0, from..range.end)?;
            self.slots.prefetch_slot(slot);
            Some(slot)
        };
        std::iter::successors(next(range.start), move |slot| next(slot.get() + 1))
    }

    /// Prefetches the memory needed to remove each slot's first expired key. The loads depend on
    /// each other, so each stage is batched across all slots.
    #[allow(unsafe_code)]
    pub fn prefetch_due(&self, held: &[SlotGuard<'_>]) {
        assert!(held.iter().all(|guard| guard.belongs_to(self)), "slots of another keyspace");
        let index = |guard: &SlotGuard<'_>| -> Option<&ExpiryIndex> {
            let expiry_index = self.slots.expiry_index(DbIndex(0), guard.slot())?;
            // SAFETY: the slot is locked, and the reference ends before this function does.
            unsafe { &*expiry_index }.as_deref()
        };
        let table = |guard: &SlotGuard<'_>| -> Option<(&Table<Entry>, u64)> {
            let first = index(guard)?.first()?;
            let table = self.slots.table(DbIndex(0), guard.slot())?;
            // SAFETY: the slot is locked, and the reference ends before this function does.
            Some((unsafe { &*table }, first.hash()))
        };
        held.iter().filter_map(index).for_each(ExpiryIndex::prefetch);
        held.iter().filter_map(index).for_each(ExpiryIndex::prefetch_first);
        held.iter().filter_map(table).for_each(|(table, hash)| table.prefetch_bucket(hash));
        held.iter().filter_map(table).for_each(|(table, hash)| table.prefetch_entry(hash));
    }

    /// Whether the slot may have expired keys or fields.
    pub fn is_due(&self, slot: Slot, now: UnixMillis) -> bool {
        self.slots.is_due(slot, now.0)
    }

    /// Takes the lazy-free queue: removed large values, to be dropped off the hot path.
    pub fn take_lazy_free(&self) -> Vec<Value> {
        if !self.has_lazy_free.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let mut lazy_free = self.lazy_free.lock();
        self.has_lazy_free.store(false, Ordering::Relaxed);
        std::mem::take(&mut *lazy_free)
    }

    /// Length of the lazy-free queue.
    pub fn lazy_free_len(&self) -> usize {
        self.lazy_free.lock().len()
    }

    pub(crate) fn push_lazy_free(&self, value: Value) {
        let mut lazy_free = self.lazy_free.lock();
        if lazy_free.len() < LAZY_FREE_QUEUE_MAX {
            lazy_free.push(value);
            self.has_lazy_free.store(true, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn lock_byte(&self, slot: Slot) -> &LockByte {
        self.slots.lock(slot)
    }

    pub(crate) fn queues(&self) -> &WaitQueues {
        &self.queues
    }
}
