//! Index of the hashes with field TTLs, by slot and expiry time. Sets and sorted sets with member
//! TTLs count as hashes here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use slotward_types::{Slot, UnixMillis};

use crate::entry::{Entry, EntryView};
use crate::keyspace::{DbIndex, DbSet};
use crate::table::Table;

/// Number of lock shards; enough that threads on different slots rarely contend.
const SHARDS: usize = 64;

/// An indexed hash. Sorts by slot, then by its earliest field expiry time.
///
/// The key is identified by 56 bits of its seeded hash. If two keys of a slot collided and had the
/// same time, the fields of one would expire only on access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HashDeadline(u128);

// From the high bits: slot within its shard (8), time (48), database (16), key hash (56).
const SLOT_SHIFT: u32 = 120;
const TIME_SHIFT: u32 = 72;
const DB_SHIFT: u32 = 56;
const TIME_MAX: i64 = (1 << 48) - 1;
const KEY_HASH_MASK: u64 = (1 << DB_SHIFT) - 1;

const _: () = assert!(Slot::COUNT as usize / SHARDS == 1 << (u128::BITS - SLOT_SHIFT));

impl HashDeadline {
    fn new(slot: Slot, at: UnixMillis, db: DbIndex, key_hash: u64) -> HashDeadline {
        let slot = ((slot.index() / SHARDS) as u128) << SLOT_SHIFT;
        let time = (at.0.clamp(0, TIME_MAX) as u128) << TIME_SHIFT;
        HashDeadline(slot | time | u128::from(key_hash & KEY_HASH_MASK)).with_db(db)
    }

    fn with_db(self, db: DbIndex) -> HashDeadline {
        HashDeadline(self.0 ^ u128::from(self.db().0 ^ db.0) << DB_SHIFT)
    }

    fn at(self) -> UnixMillis {
        UnixMillis((self.0 >> TIME_SHIFT) as i64 & TIME_MAX)
    }

    pub(crate) fn db(self) -> DbIndex {
        DbIndex((self.0 >> DB_SHIFT) as u16)
    }

    /// Looks up the hash's key in its table.
    pub(crate) fn key(self, table: &Table<Entry>) -> Option<&[u8]> {
        let key_hash = self.0 as u64 & KEY_HASH_MASK;
        let mut keys = table.entries(table.bucket(key_hash)?).map(EntryView::key);
        keys.find(|key| table.hash(key) & KEY_HASH_MASK == key_hash)
    }
}

/// One shard of the index, with per-database counts.
#[derive(Default)]
struct IndexShard {
    deadlines: BTreeSet<HashDeadline>,
    counts: BTreeMap<u16, usize>,
}

impl IndexShard {
    /// The slot's hash that is due first.
    fn first(&self, slot: Slot) -> Option<HashDeadline> {
        let from = HashDeadline::new(slot, UnixMillis(0), DbIndex(0), 0);
        let first = self.deadlines.range(from..).next().copied();
        first.filter(|first| first.0 >> SLOT_SHIFT == from.0 >> SLOT_SHIFT)
    }

    /// Returns whether the hash was newly inserted.
    fn insert(&mut self, hash: HashDeadline) -> bool {
        let db = hash.db().0;
        let is_new = self.deadlines.insert(hash);
        if is_new {
            *self.counts.entry(db).or_default() += 1;
        }
        is_new
    }

    /// Returns whether the hash was present.
    fn remove(&mut self, hash: &HashDeadline) -> bool {
        let existed = self.deadlines.remove(hash);
        if existed {
            *self.counts.get_mut(&hash.db().0).expect("counted on insert") -= 1;
        }
        existed
    }
}

/// The earliest field expiry time of each hash with field TTLs. Stored outside the tables because,
/// unlike a key's TTL, it changes with the value.
pub(crate) struct FieldExpiry {
    shards: Box<[Mutex<IndexShard>]>,
    /// Number of indexed hashes. Usually zero, which lets readers skip the locks.
    count: AtomicUsize,
}

impl FieldExpiry {
    pub(crate) fn new() -> FieldExpiry {
        FieldExpiry {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            count: AtomicUsize::new(0),
        }
    }

    fn with_shard<R>(&self, slot: Slot, act: impl FnOnce(&mut IndexShard) -> R) -> R {
        let shard = &self.shards[slot.index() % SHARDS];
        act(&mut shard.lock().expect("lock is not poisoned"))
    }

    /// Changes a hash's earliest field expiry time from `old` to `new`.
    pub(crate) fn update(
        &self,
        slot: Slot,
        db: DbIndex,
        key_hash: u64,
        old: Option<UnixMillis>,
        new: Option<UnixMillis>,
    ) {
        self.with_shard(slot, |hashes| {
            if let Some(at) = old {
                let existed = hashes.remove(&HashDeadline::new(slot, at, db, key_hash));
                self.count.fetch_sub(usize::from(existed), Ordering::Relaxed);
            }
            if let Some(at) = new {
                let is_new = hashes.insert(HashDeadline::new(slot, at, db, key_hash));
                self.count.fetch_add(usize::from(is_new), Ordering::Relaxed);
            }
        });
    }

    /// Takes one of the slot's hashes with expired fields out of the index. The caller must
    /// re-index it if it still has field TTLs.
    pub(crate) fn take_due(&self, slot: Slot, now: UnixMillis) -> Option<HashDeadline> {
        if self.is_empty() {
            return None;
        }
        self.with_shard(slot, |hashes| {
            let first = hashes.first(slot).filter(|first| now > first.at())?;
            hashes.remove(&first);
            self.count.fetch_sub(1, Ordering::Relaxed);
            Some(first)
        })
    }

    /// Removes all entries of flushed databases.
    pub(crate) fn clear(&self, dbs: DbSet) {
        for shard in &self.shards {
            let mut hashes = shard.lock().expect("lock is not poisoned");
            let before = hashes.deadlines.len();
            match dbs {
                DbSet::All => *hashes = IndexShard::default(),
                DbSet::One(db) if hashes.counts.remove(&db.0).is_some() => {
                    hashes.deadlines.retain(|hash| hash.db() != db);
                }
                DbSet::One(_) => {}
            }
            self.count.fetch_sub(before - hashes.deadlines.len(), Ordering::Relaxed);
        }
    }

    /// Swaps the entries of two databases.
    pub(crate) fn swap(&self, a: DbIndex, b: DbIndex) {
        for shard in &self.shards {
            let mut hashes = shard.lock().expect("lock is not poisoned");
            for hash in std::mem::take(&mut *hashes).deadlines {
                let db = match hash.db() {
                    db if db == a => b,
                    db if db == b => a,
                    db => db,
                };
                hashes.insert(hash.with_db(db));
            }
        }
    }

    /// Replaces this index with the contents of `other`.
    pub(crate) fn move_from(&self, other: &FieldExpiry) {
        for (dest, source) in self.shards.iter().zip(&other.shards) {
            let source = std::mem::take(&mut *source.lock().expect("lock is not poisoned"));
            *dest.lock().expect("lock is not poisoned") = source;
        }
        self.count.store(other.count.swap(0, Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Number of hashes with field TTLs.
    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether no hash has field TTLs.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of hashes with field TTLs in `db`.
    pub(crate) fn count(&self, db: DbIndex) -> usize {
        if self.is_empty() {
            return 0;
        }
        let count = |shard: &Mutex<IndexShard>| {
            let hashes = shard.lock().expect("lock is not poisoned");
            hashes.counts.get(&db.0).copied().unwrap_or(0)
        };
        self.shards.iter().map(count).sum()
    }

    /// The slot's earliest field expiry time.
    pub(crate) fn first(&self, slot: Slot) -> Option<UnixMillis> {
        if self.is_empty() {
            return None;
        }
        self.with_shard(slot, |hashes| hashes.first(slot).map(HashDeadline::at))
    }
}
