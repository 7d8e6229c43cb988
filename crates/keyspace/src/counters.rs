//! Write-heavy counters, sharded by thread to avoid cache line contention and summed on read.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU16, AtomicUsize, Ordering};

use crate::keyspace::DbIndex;

/// Threads share a shard only if there are more threads than shards.
const SHARDS: usize = 64;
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

/// All counters of a keyspace.
pub(crate) struct Counters {
    values: Box<[AtomicI64]>,
    /// One past the highest database ever counted, so that unused databases cost nothing to read.
    databases: AtomicU16,
    stride: usize,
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
        let stride = (usize::from(databases) * ALL_COUNTERS.len()).next_multiple_of(STRIDE_ALIGN);
        let values = (0..SHARDS * stride).map(|_| AtomicI64::new(0)).collect();
        Self { values, databases: AtomicU16::new(0), stride }
    }

    fn index(db: DbIndex, counter: DbCounter) -> usize {
        usize::from(db.0) * ALL_COUNTERS.len() + counter as usize
    }

    /// Adds to a count.
    #[inline]
    pub(crate) fn add(&self, db: DbIndex, counter: DbCounter, delta: i64) {
        if delta != 0 {
            if db.0 >= self.databases.load(Ordering::Relaxed) {
                self.databases.fetch_max(db.0 + 1, Ordering::Relaxed);
            }
            let index = shard() * self.stride + Self::index(db, counter);
            self.values[index].fetch_add(delta, Ordering::Relaxed);
        }
    }

    fn sum(&self, db: DbIndex, counter: DbCounter) -> i64 {
        if db.0 >= self.databases.load(Ordering::Relaxed) {
            return 0;
        }
        let index = Self::index(db, counter);
        let shards = self.values.chunks_exact(self.stride).take(THREADS.load(Ordering::Relaxed));
        shards.map(|shard| shard[index].load(Ordering::Relaxed)).sum()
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
