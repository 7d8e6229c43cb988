//! Index of the hashes with field TTLs, by slot and expiry time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use slotward_types::{Slot, UnixMillis};

use crate::keyspace::DbIndex;

/// Number of lock shards; enough that threads on different slots rarely contend.
const SHARDS: usize = 64;

/// (slot, earliest field expiry time, database, key), so that a slot's hashes sort together,
/// earliest first.
type HashDeadline = (u16, i64, u16, Box<[u8]>);

/// One shard of the index, with per-database counts.
#[derive(Default)]
struct IndexShard {
    deadlines: BTreeSet<HashDeadline>,
    counts: BTreeMap<u16, usize>,
}

impl IndexShard {
    /// Returns whether the hash was newly inserted.
    fn insert(&mut self, hash: HashDeadline) -> bool {
        let db = hash.2;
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
            *self.counts.get_mut(&hash.2).expect("counted on insert") -= 1;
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
        key: &[u8],
        old: Option<UnixMillis>,
        new: Option<UnixMillis>,
    ) {
        self.with_shard(slot, |hashes| {
            if let Some(at) = old {
                let existed = hashes.remove(&(slot.get(), at.0, db.0, key.into()));
                self.count.fetch_sub(usize::from(existed), Ordering::Relaxed);
            }
            if let Some(at) = new {
                let is_new = hashes.insert((slot.get(), at.0, db.0, key.into()));
                self.count.fetch_add(usize::from(is_new), Ordering::Relaxed);
            }
        });
    }

    /// Takes up to `count` of the slot's hashes with expired fields out of the index. The caller
    /// must re-index any that still have field TTLs.
    pub(crate) fn take_due(
        &self,
        slot: Slot,
        now: UnixMillis,
        count: usize,
    ) -> Vec<(DbIndex, Box<[u8]>)> {
        if self.is_empty() {
            return Vec::new();
        }
        self.with_shard(slot, |hashes| {
            let mut due = Vec::new();
            let from: HashDeadline = (slot.get(), i64::MIN, 0, Box::default());
            while due.len() < count {
                let Some(first) = hashes.deadlines.range(&from..).next().cloned() else { break };
                if first.0 != slot.get() || now.0 <= first.1 {
                    break;
                }
                hashes.remove(&first);
                self.count.fetch_sub(1, Ordering::Relaxed);
                due.push((DbIndex(first.2), first.3));
            }
            due
        })
    }

    /// Removes all entries of a flushed database.
    pub(crate) fn clear_db(&self, db: DbIndex) {
        for shard in &self.shards {
            let mut hashes = shard.lock().expect("lock is not poisoned");
            if let Some(count) = hashes.counts.remove(&db.0) {
                hashes.deadlines.retain(|(_, _, other, _)| *other != db.0);
                self.count.fetch_sub(count, Ordering::Relaxed);
            }
        }
    }

    /// Swaps the entries of two databases.
    pub(crate) fn swap(&self, a: DbIndex, b: DbIndex) {
        for shard in &self.shards {
            let mut hashes = shard.lock().expect("lock is not poisoned");
            for (slot, at, db, key) in std::mem::take(&mut *hashes).deadlines {
                let db = match DbIndex(db) {
                    db if db == a => b,
                    db if db == b => a,
                    db => db,
                };
                hashes.insert((slot, at, db.0, key));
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
        self.with_shard(slot, |hashes| {
            let from: HashDeadline = (slot.get(), i64::MIN, 0, Box::default());
            let first =
                hashes.deadlines.range(&from..).next().filter(|first| first.0 == slot.get());
            first.map(|first| UnixMillis(first.1))
        })
    }
}
