//! Table storage: one cache line per slot, containing database 0's table, and lazily allocated
//! arrays for the other databases.
#![allow(unsafe_code)]

use std::cell::UnsafeCell;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicPtr, AtomicU8, AtomicU16, AtomicU32, AtomicU64, Ordering};

use slotward_types::{Slot, UnixMillis, prefetch};

use crate::entry::Entry;
use crate::expiry::ExpiryIndex;
use crate::keyspace::DbIndex;
use crate::lock::LockByte;
use crate::table::{self, Table};

const BITMAP_WORDS: usize = Slot::COUNT as usize / 64;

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
    table: UnsafeCell<Table<Entry>>,
    expiry_index: UnsafeCell<TableExpiry>,
}

const _: () = assert!(size_of::<Header>() == 64);

type Tables = Box<[UnsafeCell<Table<Entry>>]>;
type ExpiryIndexes = Box<[UnsafeCell<TableExpiry>]>;

/// Per-database state.
struct Database {
    /// Slots with keys, one bit each.
    used_slots: SlotBitmap,
    /// Slots that have keys with a TTL.
    volatile_slots: SlotBitmap,
    /// The tables. Database 0 stores them in the headers instead.
    tables: OnceLock<Tables>,
    /// The expiry indexes. Database 0 stores them in the headers instead.
    expiry_index: OnceLock<ExpiryIndexes>,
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
    /// One past the highest database that may have keys with a TTL.
    volatile_databases: AtomicU16,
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
            table: UnsafeCell::new(Table::new(seed)),
            expiry_index: UnsafeCell::default(),
        };
        let database = |index| Database {
            used_slots: [const { AtomicU64::new(0) }; BITMAP_WORDS],
            volatile_slots: [const { AtomicU64::new(0) }; BITMAP_WORDS],
            tables: OnceLock::new(),
            expiry_index: OnceLock::new(),
            content_id: AtomicU32::new(u32::from(index)),
        };
        Self {
            headers: Slot::all().map(|_| header()).collect(),
            databases: (0..databases).map(database).collect(),
            expiry_hints: Slot::all().map(|_| AtomicU64::new(0)).collect(),
            earliest_hint: AtomicU64::new(0),
            volatile_databases: AtomicU16::new(1),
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

    /// The table, if allocated. May be used only while the slot is held.
    #[inline]
    pub(crate) fn table(&self, db: DbIndex, slot: Slot) -> Option<*mut Table<Entry>> {
        if db.0 == 0 {
            return Some(self.headers[slot.index()].table.get());
        }
        self.database(db).tables.get().map(|tables| tables[slot.index()].get())
    }

    /// The table, allocated if necessary. May be used only while the slot is held.
    #[inline]
    pub(crate) fn table_or_new(&self, db: DbIndex, slot: Slot) -> *mut Table<Entry> {
        if db.0 == 0 {
            return self.headers[slot.index()].table.get();
        }
        let make = || Slot::all().map(|_| UnsafeCell::new(Table::new(self.seed))).collect();
        self.database(db).tables.get_or_init(make)[slot.index()].get()
    }

    /// The databases that may have keys with a TTL.
    pub(crate) fn volatile_databases(&self) -> impl Iterator<Item = DbIndex> + use<> {
        (0..self.volatile_databases.load(Ordering::Relaxed)).map(DbIndex)
    }

    /// The table's expiry index cell, if allocated. May be used only while the slot is held.
    #[inline]
    pub(crate) fn expiry_index(&self, db: DbIndex, slot: Slot) -> Option<*mut TableExpiry> {
        if db.0 == 0 {
            return Some(self.headers[slot.index()].expiry_index.get());
        }
        self.database(db).expiry_index.get().map(|expiry_index| expiry_index[slot.index()].get())
    }

    /// The table's expiry index cell, allocated if necessary. May be used only while the slot is
    /// held.
    #[inline]
    pub(crate) fn expiry_index_or_new(&self, db: DbIndex, slot: Slot) -> *mut TableExpiry {
        if db.0 == 0 {
            return self.headers[slot.index()].expiry_index.get();
        }
        let make = || {
            self.volatile_databases.fetch_max(db.0 + 1, Ordering::Relaxed);
            Slot::all().map(|_| UnsafeCell::default()).collect()
        };
        self.database(db).expiry_index.get_or_init(make)[slot.index()].get()
    }

    /// Updates the prefetch hint after the table was resized or replaced. The caller holds the
    /// slot.
    #[inline]
    pub(crate) fn update_prefetch_hint(&self, db: DbIndex, slot: Slot, table: &Table<Entry>) {
        if db.0 == 0 {
            let header = &self.headers[slot.index()];
            let (groups, buckets) = table.prefetch_hint();
            header.groups.store(groups.cast_mut(), Ordering::Relaxed);
            header.buckets.store(buckets, Ordering::Relaxed);
        }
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

    /// Records whether the slot has keys. The caller holds the slot.
    pub(crate) fn set_used(&self, db: DbIndex, slot: Slot, used: bool) {
        set_bit(&self.database(db).used_slots, slot, used);
    }

    pub(crate) fn is_used(&self, db: DbIndex, slot: Slot) -> bool {
        let word = self.database(db).used_slots[slot.index() / 64].load(Ordering::Relaxed);
        word & (1 << (slot.index() % 64)) != 0
    }

    /// The first non-empty slot at or after `from`.
    pub(crate) fn next_used(&self, db: DbIndex, from: usize) -> Option<Slot> {
        next_set_bit(&self.database(db).used_slots, from)
    }

    /// Records whether the slot has keys with a TTL. The caller holds the slot.
    pub(crate) fn set_volatile(&self, db: DbIndex, slot: Slot, volatile: bool) {
        set_bit(&self.database(db).volatile_slots, slot, volatile);
    }

    /// The first slot at or after `from` that has keys with a TTL.
    pub(crate) fn next_volatile(&self, db: DbIndex, from: usize) -> Option<Slot> {
        next_set_bit(&self.database(db).volatile_slots, from)
    }

    /// Number of slots that have keys, or keys with a TTL.
    pub(crate) fn count_used(&self, db: DbIndex, volatile_only: bool) -> u64 {
        let Database { used_slots, volatile_slots, .. } = self.database(db);
        let bitmap = if volatile_only { volatile_slots } else { used_slots };
        bitmap.iter().map(|word| u64::from(word.load(Ordering::Relaxed).count_ones())).sum()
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
                    expiry_hints.fetch_update(Ordering::Relaxed, Ordering::Relaxed, earlier);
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

    /// The database that currently has this content ID.
    pub(crate) fn db_of(&self, content_id: u32) -> Option<DbIndex> {
        (0..self.databases()).map(DbIndex).find(|db| self.content_id(*db) == content_id)
    }
}

/// A bit for each slot.
type SlotBitmap = [AtomicU64; BITMAP_WORDS];

fn set_bit(bitmap: &SlotBitmap, slot: Slot, is_marked: bool) {
    let (word, bit) = (&bitmap[slot.index() / 64], 1u64 << (slot.index() % 64));
    if is_marked {
        word.fetch_or(bit, Ordering::Relaxed);
    } else {
        word.fetch_and(!bit, Ordering::Relaxed);
    }
}

/// The first slot at or after `from` whose bit is set.
fn next_set_bit(bitmap: &SlotBitmap, from: usize) -> Option<Slot> {
    let mut mask = u64::MAX << (from % 64);
    for (index, word) in bitmap.iter().enumerate().skip(from / 64) {
        let found = word.load(Ordering::Relaxed) & mask;
        if found != 0 {
            let number = index as u64 * 64 + u64::from(found.trailing_zeros());
            return Some(Slot::new(number).expect("slot number is in range"));
        }
        mask = u64::MAX;
    }
    None
}
