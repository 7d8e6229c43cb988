//! Write-heavy counters, sharded by thread to avoid cache line contention and summed on read.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU16, AtomicUsize, Ordering};

use crate::keyspace::{DEFAULT_DATABASES, DbIndex};

/// Threads share a shard only if there are more threads than shards.
const SHARDS: usize = 64;
/// Each database beyond the default number has only this many shards, since there may be thousands.
const EXTRA_SHARDS: usize = 4;
/// Shards are padded to a multiple of two cache lines, because the CPU fetches lines in pairs.
const STRIDE_ALIGN: usize = 16;

/// The per-database counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DbCounter {
    /// Keys.
    Keys,
    /// Keys with an expiry.
    Volatile,
    /// Bytes used by entries, their values and table groups.
    Bytes,
}

const ALL_COUNTERS: [DbCounter; 3] = [DbCounter::Keys, DbCounter::Volatile, DbCounter::Bytes];

/// The sums over all extra databases are stored like the counts of one more database.
const ALL_EXTRA: DbIndex = DbIndex(DEFAULT_DATABASES);
const STRIDE: usize =
    ((ALL_EXTRA.0 as usize + 1) * ALL_COUNTERS.len()).next_multiple_of(STRIDE_ALIGN);

/// All counters of a keyspace.
pub(crate) struct Counters {
    /// The shards of the default databases.
    values: Box<[AtomicI64]>,
    /// One past the highest of them ever counted, so that unused databases cost nothing to read.
    databases: AtomicU16,
    /// The shards of the databases beyond those.
    extra: [Box<[AtomicI64]>; EXTRA_SHARDS],
}

thread_local! {
    static SHARD: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// The number of threads that have been assigned a shard.
static THREADS: AtomicUsize = AtomicUsize::new(0);

fn shard() -> usize {
    SHARD.with(|shard| {
        if shard.get() == usize::MAX {
            shard.set(THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
        }
        shard.get()
    })
}

impl Counters {
    pub(crate) fn new(databases: u16) -> Self {
        let zeros = |len: usize| (0..len).map(|_| AtomicI64::new(0)).collect();
        let extra_len = usize::from(databases.saturating_sub(ALL_EXTRA.0)) * ALL_COUNTERS.len();
        let extra = std::array::from_fn(|_| zeros(extra_len));
        Self { values: zeros(SHARDS * STRIDE), databases: AtomicU16::new(0), extra }
    }

    fn index(db: u16, counter: DbCounter) -> usize {
        usize::from(db) * ALL_COUNTERS.len() + counter as usize
    }

    /// Adds to a count.
    #[inline]
    pub(crate) fn add(&self, db: DbIndex, counter: DbCounter, delta: i64) {
        if delta == 0 {
            return;
        }
        let row = db.min(ALL_EXTRA).0;
        let shard = shard();
        if row >= self.databases.load(Ordering::Relaxed) {
            self.databases.fetch_max(row + 1, Ordering::Relaxed);
        }
        self.values[shard * STRIDE + Self::index(row, counter)].fetch_add(delta, Ordering::Relaxed);
        if let Some(extra) = db.0.checked_sub(ALL_EXTRA.0) {
            let values = &self.extra[shard % EXTRA_SHARDS];
            values[Self::index(extra, counter)].fetch_add(delta, Ordering::Relaxed);
        }
    }

    fn sum_row(&self, row: u16, counter: DbCounter) -> i64 {
        if row >= self.databases.load(Ordering::Relaxed) {
            return 0;
        }
        let shards =
            self.values.as_chunks::<STRIDE>().0.iter().take(THREADS.load(Ordering::Relaxed));
        shards.map(|shard| shard[Self::index(row, counter)].load(Ordering::Relaxed)).sum()
    }

    fn sum(&self, db: DbIndex, counter: DbCounter) -> i64 {
        let Some(extra) = db.0.checked_sub(ALL_EXTRA.0) else { return self.sum_row(db.0, counter) };
        let index = Self::index(extra, counter);
        self.extra.iter().map(|shard| shard[index].load(Ordering::Relaxed)).sum()
    }

    /// The sum of a count over all databases.
    pub(crate) fn total(&self, counter: DbCounter) -> u64 {
        let rows = 0..self.databases.load(Ordering::Relaxed);
        rows.map(|row| self.sum_row(row, counter).max(0) as u64).sum()
    }

    /// Returns the count, which may miss concurrent updates.
    pub(crate) fn get(&self, db: DbIndex, counter: DbCounter) -> u64 {
        // The sum can be negative if it includes a removal but misses the earlier insertion on
        // another shard.
        self.sum(db, counter).max(0) as u64
    }

    /// Sets all counts of a database to zero.
    pub(crate) fn reset(&self, db: DbIndex) {
        for counter in ALL_COUNTERS {
            self.add(db, counter, -self.sum(db, counter));
        }
    }

    /// Replaces a database's counts with those of `other`, and resets them in `other`.
    pub(crate) fn move_from(&self, other: &Counters, db: DbIndex) {
        for counter in ALL_COUNTERS {
            self.add(db, counter, other.sum(db, counter) - self.sum(db, counter));
        }
        other.reset(db);
    }

    /// Exchanges the counts of two databases.
    pub(crate) fn swap(&self, a: DbIndex, b: DbIndex) {
        for counter in ALL_COUNTERS {
            let difference = self.sum(b, counter) - self.sum(a, counter);
            self.add(a, counter, difference);
            self.add(b, counter, -difference);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_sum_across_threads_and_swap() {
        let counters = Counters::new(7);
        let (a, b) = (DbIndex(0), DbIndex(6));
        std::thread::scope(|scope| {
            for _ in 0..20 {
                scope.spawn(|| counters.add(a, DbCounter::Keys, 3));
                scope.spawn(|| counters.add(b, DbCounter::Keys, 1));
            }
        });
        assert_eq!((counters.get(a, DbCounter::Keys), counters.get(b, DbCounter::Keys)), (60, 20));
        counters.swap(a, b);
        assert_eq!((counters.get(a, DbCounter::Keys), counters.get(b, DbCounter::Keys)), (20, 60));
        counters.reset(b);
        assert_eq!((counters.get(a, DbCounter::Keys), counters.get(b, DbCounter::Keys)), (20, 0));
        assert_eq!(counters.get(a, DbCounter::Bytes), 0);
    }
}
