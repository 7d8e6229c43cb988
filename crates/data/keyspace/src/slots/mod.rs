//! Table storage: one cache line per slot, which contains database 0's table and leads to those of
//! the other databases.
#![allow(unsafe_code)]

mod other_tables;
mod slot_set;

use std::cell::UnsafeCell;
use std::ops::Range;
use std::sync::atomic::{AtomicPtr, AtomicU8, AtomicU32, AtomicU64, Ordering};

use slotward_types::{Slot, UnixMillis, prefetch};
use smallvec::SmallVec;

use self::other_tables::{DbTable, Directory, OtherTables};
pub(crate) use self::slot_set::SlotSet;
use crate::entry::Entry;
use crate::expiry::ExpiryIndex;
use crate::keyspace::{DEFAULT_DATABASES, DbIndex};
use crate::lock::LockByte;
use crate::table::{self, Bucket, Table};

const EARLIEST_HINT_TTL_MS: u64 = 100;
/// See [`Slots::is_contended`].
const CONTENTION_WINDOW: u8 = 64;

/// A table's expiry index; `None` while no key has a TTL.
pub(crate) type TableExpiry = Option<Box<ExpiryIndex>>;

/// Per-slot state, in one cache line.
#[repr(C, align(64))]
struct Header {
    lock: LockByte,
    /// Remaining `is_contended` calls that return `true` since the last contention.
    contention: AtomicU8,
    /// The table's bucket count and group array, for prefetching without the slot lock. An
    /// inconsistent pair only wastes a prefetch.
    buckets: AtomicU32,
    groups: AtomicPtr<u8>,
    first: DbTable,
    others: UnsafeCell<Option<Box<OtherTables>>>,
}

const _: () = assert!(size_of::<Header>() == 64);

/// Per-database state.
struct Database {
    /// Slots with keys.
    used_slots: SlotSet,
    /// Slots that have keys with a TTL.
    volatile_slots: SlotSet,
    /// Content ID: identifies the data independently of the database number. Changes on flush and
    /// swap.
    content_id: AtomicU32,
}

/// All tables of a keyspace.
pub(crate) struct Slots {
    headers: Box<[Header]>,
    databases: Box<[Database]>,
    /// Lower bound on each slot's earliest expiry time; 0 means none.
    expiry_hints: Box<[AtomicU64]>,
    /// Cached minimum of `expiry_hints`.
    earliest_hint: AtomicU64,
    /// The number of buckets of each slot, in all databases.
    bucket_counts: Box<[AtomicU32]>,
    /// Slots that have keys, and keys with a TTL, in any database but 0.
    used_by_others: SlotSet,
    volatile_in_others: SlotSet,
    seed: u64,
}

// SAFETY: a cell is only accessed while its slot is held, as the accessors require.
unsafe impl Sync for Slots {}
// SAFETY: all fields own their data, which is `Send`.
unsafe impl Send for Slots {}

impl Slots {
    pub(crate) fn new(databases: u16, seed: u64) -> Self {
        let header = || Header {
            lock: LockByte::default(),
            contention: AtomicU8::new(0),
            buckets: AtomicU32::new(0),
            groups: AtomicPtr::default(),
            first: DbTable::new(seed),
            others: UnsafeCell::default(),
        };
        let slot_set =
            |index| if index < DEFAULT_DATABASES { SlotSet::bitmap() } else { SlotSet::default() };
        let database = |index| Database {
            used_slots: slot_set(index),
            volatile_slots: slot_set(index),
            content_id: AtomicU32::new(u32::from(index)),
        };
        Self {
            headers: Slot::all().map(|_| header()).collect(),
            databases: (0..databases).map(database).collect(),
            expiry_hints: Slot::all().map(|_| AtomicU64::new(0)).collect(),
            earliest_hint: AtomicU64::new(0),
            bucket_counts: Slot::all().map(|_| AtomicU32::new(0)).collect(),
            used_by_others: SlotSet::bitmap(),
            volatile_in_others: SlotSet::bitmap(),
            seed,
        }
    }

    pub(crate) fn databases(&self) -> u16 {
        self.databases.len() as u16
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    #[inline]
    pub(crate) fn lock(&self, slot: Slot) -> &LockByte {
        &self.headers[slot.index()].lock
    }

    /// Records contention on the slot.
    pub(crate) fn mark_contended(&self, slot: Slot) {
        self.headers[slot.index()].contention.store(CONTENTION_WINDOW, Ordering::Relaxed);
    }

    /// See [`crate::Keyspace::is_contended`].
    #[inline]
    pub(crate) fn is_contended(&self, slot: Slot) -> bool {
        let contention = &self.headers[slot.index()].contention;
        let remaining = contention.load(Ordering::Relaxed);
        if remaining > 0 {
            contention.store(remaining - 1, Ordering::Relaxed);
        }
        remaining > 0
    }

    fn database(&self, db: DbIndex) -> &Database {
        &self.databases[usize::from(db.0)]
    }

    // --- tables. The caller holds the slot, for as long as it uses a result.

    #[inline]
    fn others(&self, slot: Slot) -> Option<&OtherTables> {
        // SAFETY: the slot is held. The box is freed only once it has no tables.
        unsafe { &*self.headers[slot.index()].others.get() }.as_deref()
    }

    fn with_directory<R>(&self, slot: Slot, act: impl FnOnce(&mut Directory) -> R) -> Option<R> {
        // SAFETY: the slot is held, and no reference to a directory outlives a method.
        Some(act(unsafe { &mut *self.others(slot)?.directory() }))
    }

    #[inline]
    fn db_table(&self, db: DbIndex, slot: Slot) -> Option<&DbTable> {
        if db.0 == 0 {
            return Some(&self.headers[slot.index()].first);
        }
        // SAFETY: the slot is held.
        unsafe { self.others(slot)?.get(db) }
    }

    /// The table, if it exists.
    #[inline]
    pub(crate) fn table(&self, db: DbIndex, slot: Slot) -> Option<*mut Table<Entry>> {
        Some(self.db_table(db, slot)?.table.get())
    }

    /// The expiry index cell of the table, if that exists.
    #[inline]
    pub(crate) fn expiry_index(&self, db: DbIndex, slot: Slot) -> Option<*mut TableExpiry> {
        Some(self.db_table(db, slot)?.expiry_index.get())
    }

    /// The table, created if necessary. If it stays empty, call [`Slots::remove_if_empty`].
    #[inline]
    pub(crate) fn table_or_new(&self, db: DbIndex, slot: Slot) -> *mut Table<Entry> {
        self.table(db, slot).unwrap_or_else(|| self.add_table(db, slot))
    }

    #[cold]
    fn add_table(&self, db: DbIndex, slot: Slot) -> *mut Table<Entry> {
        if self.others(slot).is_none() {
            let others = Some(Box::new(OtherTables::new(self.seed)));
            // SAFETY: the slot is held, and nothing refers to the empty cell.
            unsafe { *self.headers[slot.index()].others.get() = others };
            self.used_by_others.set(slot, true);
        }
        self.with_directory(slot, |directory| directory.add(db, self.seed));
        self.table(db, slot).expect("added above")
    }

    /// Frees an empty table.
    ///
    /// # Safety
    /// The slot must be held, and no reference to the table or its expiry index may be used again.
    #[inline]
    pub(crate) unsafe fn remove_if_empty(&self, db: DbIndex, slot: Slot) {
        // SAFETY: guaranteed by the caller.
        if db.0 == 0 || self.table(db, slot).is_none_or(|table| unsafe { !(*table).is_empty() }) {
            return;
        }
        let is_last = self.with_directory(slot, |directory| {
            directory.remove(db);
            directory.is_empty()
        });
        if is_last == Some(true) {
            // SAFETY: the slot is held, and the box has no tables that anything could refer to.
            unsafe { *self.headers[slot.index()].others.get() = None };
            self.used_by_others.set(slot, false);
        }
    }

    /// The databases that may have keys in the slot.
    pub(crate) fn databases_in(&self, slot: Slot) -> SmallVec<DbIndex, 8> {
        let mut databases = SmallVec::from([DbIndex(0)]);
        self.with_directory(slot, |directory| databases.extend(directory.databases()));
        databases
    }

    /// Finds the bucket at this position among all of the slot's buckets.
    #[inline]
    pub(crate) fn locate(&self, slot: Slot, position: u32) -> Option<(DbIndex, Bucket)> {
        match position.checked_sub(self.headers[slot.index()].buckets.load(Ordering::Relaxed)) {
            None => Some((DbIndex(0), position)),
            Some(position) => self.with_directory(slot, |directory| directory.locate(position))?,
        }
    }

    /// Call after a table may have been resized, moved or replaced.
    #[inline]
    pub(crate) fn record_size(&self, db: DbIndex, slot: Slot, table: &Table<Entry>) {
        let (groups, buckets) = table.prefetch_hint();
        let before = if db.0 == 0 {
            let header = &self.headers[slot.index()];
            let before = header.buckets.load(Ordering::Relaxed);
            header.groups.store(groups.cast_mut(), Ordering::Relaxed);
            header.buckets.store(buckets, Ordering::Relaxed);
            before
        } else {
            self.with_directory(slot, |directory| directory.record_buckets(db, buckets))
                .expect("the table exists")
        };
        if buckets != before {
            let count = self.bucket_count(slot) - before + buckets;
            self.bucket_counts[slot.index()].store(count, Ordering::Relaxed);
        }
    }

    // --- no lock is needed to read the following

    /// The slot's number of buckets in all databases.
    #[inline]
    pub(crate) fn bucket_count(&self, slot: Slot) -> u32 {
        self.bucket_counts[slot.index()].load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn prefetch_slot(&self, slot: Slot) {
        prefetch((&raw const self.headers[slot.index()]).cast());
    }

    #[inline]
    pub(crate) fn prefetch_group(&self, slot: Slot, hash: u64) {
        let header = &self.headers[slot.index()];
        let buckets = header.buckets.load(Ordering::Relaxed);
        if buckets > 0 {
            let groups = header.groups.load(Ordering::Relaxed);
            prefetch(table::head_address(groups, buckets, hash));
        }
    }

    // --- which slots hold keys

    /// The slots that have keys.
    pub(crate) fn used_slots(&self, db: DbIndex) -> &SlotSet {
        &self.database(db).used_slots
    }

    /// Records whether the slot has keys. The caller holds the slot.
    pub(crate) fn set_used(&self, db: DbIndex, slot: Slot, used: bool) {
        self.used_slots(db).set(slot, used);
    }

    pub(crate) fn is_used(&self, db: DbIndex, slot: Slot) -> bool {
        self.used_slots(db).contains(slot)
    }

    /// The first non-empty slot at or after `from`.
    pub(crate) fn next_used(&self, db: DbIndex, from: usize) -> Option<Slot> {
        self.used_slots(db).next(from)
    }

    /// Records whether an existing table has keys with a TTL. The caller holds the slot.
    pub(crate) fn set_volatile(&self, db: DbIndex, slot: Slot, volatile: bool) {
        if self.database(db).volatile_slots.set(slot, volatile) && db.0 != 0 {
            self.with_directory(slot, |directory| {
                let count = &mut directory.volatile_tables;
                *count = if volatile { *count + 1 } else { *count - 1 };
                self.volatile_in_others.set(slot, *count > 0);
            });
        }
    }

    /// The first slot at or after `from` that has keys with a TTL.
    pub(crate) fn next_volatile(&self, db: DbIndex, from: usize) -> Option<Slot> {
        self.database(db).volatile_slots.next(from)
    }

    /// Whether the slot has keys with a TTL in any database.
    pub(crate) fn has_volatile_keys(&self, slot: Slot) -> bool {
        self.database(DbIndex(0)).volatile_slots.contains(slot)
            || self.volatile_in_others.contains(slot)
    }

    /// The first slot at or after `from` that has keys, or keys with a TTL, in any database.
    pub(crate) fn next_in_any_db(&self, volatile_only: bool, from: usize) -> Option<Slot> {
        let first = self.database(DbIndex(0));
        if volatile_only {
            first.volatile_slots.next_in_either(&self.volatile_in_others, from)
        } else {
            first.used_slots.next_in_either(&self.used_by_others, from)
        }
    }

    // --- expiry hints

    /// See [`crate::Keyspace::may_have_due_slots`].
    pub(crate) fn may_have_due(&self, now: i64) -> bool {
        let now = now.max(0) as u64;
        if self.earliest_hint.load(Ordering::Relaxed) >= now {
            return false;
        }
        // A hint that is lowered during the scan may be missed, so the result expires.
        let hints = self.expiry_hints.iter().map(|hint| hint.load(Ordering::Relaxed));
        let mut earliest = now + EARLIEST_HINT_TTL_MS;
        for hint in hints.filter(|hint| *hint != 0) {
            if hint < now {
                return true;
            }
            earliest = earliest.min(hint);
        }
        self.earliest_hint.store(earliest, Ordering::Relaxed);
        false
    }

    /// Lowers the slot's expiry hint to `at`, if that is earlier. The caller holds the slot.
    pub(crate) fn lower_expiry_hint(&self, slot: Slot, at: i64) {
        let at = at.max(1) as u64;
        let expiry_hints = &self.expiry_hints[slot.index()];
        let current = expiry_hints.load(Ordering::Relaxed);
        if current == 0 || at < current {
            expiry_hints.store(at, Ordering::Relaxed);
            if at < self.earliest_hint.load(Ordering::Relaxed) {
                self.earliest_hint.fetch_min(at, Ordering::Relaxed);
            }
        }
    }

    /// Sets the hint to the slot's earliest key or field expiry time. The caller holds the slot.
    pub(crate) fn set_expiry_hint(&self, slot: Slot, earliest: Option<UnixMillis>) {
        let earliest = earliest.map_or(0, |at| at.0.max(1) as u64);
        self.expiry_hints[slot.index()].store(earliest, Ordering::Relaxed);
    }

    /// Whether the slot may have expired keys.
    pub(crate) fn is_due(&self, slot: Slot, now: i64) -> bool {
        let expiry_hints = self.expiry_hints[slot.index()].load(Ordering::Relaxed);
        expiry_hints != 0
            && i64::try_from(expiry_hints).is_ok_and(|expiry_hints| expiry_hints < now)
    }

    /// The first slot in `range` that may have expired keys.
    pub(crate) fn next_due(&self, now: i64, range: Range<u16>) -> Option<Slot> {
        let expiry_hints = &self.expiry_hints[usize::from(range.start)..usize::from(range.end)];
        // 0 means none; the subtraction wraps it to the maximum.
        let now = now.max(0) as u64;
        let is_due = |expiry_hints: &AtomicU64| {
            expiry_hints.load(Ordering::Relaxed).wrapping_sub(1) < now.wrapping_sub(1)
        };
        let found = if now == 0 { None } else { expiry_hints.iter().position(is_due) };
        found.map(|at| {
            Slot::new(u64::from(range.start) + at as u64).expect("slot number is in range")
        })
    }

    /// Merges in the expiry hints of another keyspace whose keys have moved here.
    pub(crate) fn merge_expiry_hints(&self, other: &Slots) {
        for (expiry_hints, new) in self.expiry_hints.iter().zip(&other.expiry_hints) {
            let new = new.swap(0, Ordering::Relaxed);
            if new != 0 {
                let earlier = |current: u64| (current == 0 || new < current).then_some(new);
                let _unchanged =
                    expiry_hints.try_update(Ordering::Relaxed, Ordering::Relaxed, earlier);
            }
        }
    }

    // --- contents

    pub(crate) fn content_id(&self, db: DbIndex) -> u32 {
        self.database(db).content_id.load(Ordering::Relaxed)
    }

    pub(crate) fn set_content_id(&self, db: DbIndex, content_id: u32) {
        self.database(db).content_id.store(content_id, Ordering::Relaxed);
    }

    /// The database that currently has this content ID. That is usually still `likely`.
    pub(crate) fn db_of(&self, content_id: u32, likely: DbIndex) -> Option<DbIndex> {
        let mut databases = [likely].into_iter().chain((0..self.databases()).map(DbIndex));
        databases.find(|db| self.content_id(*db) == content_id)
    }
}
