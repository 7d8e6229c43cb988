//! Keeps index memory in step with the keyspace under `maxmemory`.
//!
//! An index allocates and frees later than the write or eviction that causes it. Both delays are
//! bounded here. Otherwise eviction would see too little effect and empty the cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use slotward_runtime::memory;
use slotward_types::Defrag;

use super::Search;
use super::feed::{STEPS_PER_LOCK, TIME_SLICE};
use super::index::SearchIndex;

// Thresholds, as divisors of the memory in use.
/// Writers wait while the inbox stands for this much index memory.
const BACKLOG_THROTTLE_DIVISOR: u64 = 64;
/// Eviction waits at twice that.
const BACKLOG_PAUSE_DIVISOR: u64 = 32;
/// A full node sweeps when this much belongs to deleted documents.
const GARBAGE_SWEEP_DIVISOR: u64 = 24;
/// Eviction waits for the sweep at this much.
const GARBAGE_PAUSE_DIVISOR: u64 = 16;

/// Memory of a key in the inbox.
const QUEUED_KEY_BYTES: u64 = 96;
/// The moving average covers about this many keys.
const AVERAGED_KEYS: u64 = 32;
/// IDs defragmented per acquisition of an index's lock.
const DEFRAG_IDS_PER_STEP: u32 = 128;

/// In a full cache, one document's terms may displace this fraction of it, and at least this much.
const DOCUMENT_SHARE_DIVISOR: u64 = 16;
const DOCUMENT_BYTES_MIN: u64 = 1 << 20;

/// `maxmemory` if the node evicts keys; otherwise 0.
static CACHE_BYTES: AtomicU64 = AtomicU64::new(0);

/// The index memory that one document may take. Its terms can need 30 times its size, for which a
/// cache would evict all other keys.
pub(super) fn document_bytes_max() -> Option<usize> {
    let limit = CACHE_BYTES.load(Ordering::Relaxed);
    let free = limit.saturating_sub(memory::allocated());
    let bytes = free.max(limit / DOCUMENT_SHARE_DIVISOR).max(DOCUMENT_BYTES_MIN);
    (limit > 0).then_some(bytes as usize)
}

/// Estimates of the memory that the indexes are about to allocate or free.
#[derive(Debug, Default)]
pub(super) struct IndexMemory {
    maxmemory: AtomicU64,
    /// The average change in memory per indexed key, times [`AVERAGED_KEYS`].
    change_sum: AtomicU64,
    /// Bytes that sweeping would free.
    garbage_bytes: AtomicU64,
    /// The average garbage that deleting a document leaves.
    garbage_per_key: AtomicU64,
    /// Keys evicted since the indexes fell behind.
    early_evictions: AtomicU64,
}

impl IndexMemory {
    /// Runs `index_key`, and records how much it allocates or frees. Has one caller at a time.
    pub(super) fn measure(&self, index_key: impl FnOnce()) {
        let before = slotward_allocator::thread_allocated_bytes();
        index_key();
        let change = slotward_allocator::thread_allocated_bytes().abs_diff(before);
        let sum = self.change_sum.load(Ordering::Relaxed);
        self.change_sum.store(sum - sum / AVERAGED_KEYS + change, Ordering::Relaxed);
        // Assume a deletion until the garbage is measured again.
        self.garbage_bytes
            .fetch_add(self.garbage_per_key.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Updates the garbage estimates, and returns the total.
    fn measure_garbage(&self, indexes: &[Arc<SearchIndex>]) -> u64 {
        let mut garbage = 0;
        let mut sweepable = 0;
        let mut documents = 0;
        for index in indexes {
            index.read(|content| {
                garbage += content.index.garbage_bytes() as u64;
                sweepable += content.index.sweepable_bytes() as u64;
                documents = documents.max(content.index.len() as u64);
            });
        }
        self.garbage_per_key
            .store(sweepable.checked_div(documents).unwrap_or(0), Ordering::Relaxed);
        self.garbage_bytes.store(garbage, Ordering::Relaxed);
        garbage
    }
}

impl Search {
    /// Sets the memory limit; 0 for none.
    pub fn set_maxmemory(&self, bytes: u64, evicts: bool) {
        self.memory.maxmemory.store(bytes, Ordering::Relaxed);
        CACHE_BYTES.store(if evicts { bytes } else { 0 }, Ordering::Relaxed);
    }

    #[inline]
    fn bytes_per_key(&self) -> u64 {
        let per_key = self.memory.change_sum.load(Ordering::Relaxed) / AVERAGED_KEYS;
        per_key.max(self.memory.garbage_per_key.load(Ordering::Relaxed)) + QUEUED_KEY_BYTES
    }

    #[inline]
    fn backlog_bytes(&self) -> u64 {
        self.inbox.approximate_len() * self.bytes_per_key()
    }

    /// Whether writers should wait for the indexer, on a node of this size.
    #[inline]
    pub fn throttles_writers(&self, node_bytes: u64) -> bool {
        self.backlog_bytes() > node_bytes / BACKLOG_THROTTLE_DIVISOR
    }

    /// Whether eviction should wait until the indexes have freed the keys evicted so far.
    pub fn delays_eviction(&self, node_bytes: u64) -> bool {
        let is_behind = self.backlog_bytes() > node_bytes / BACKLOG_PAUSE_DIVISOR
            || self.memory.garbage_bytes.load(Ordering::Relaxed)
                > node_bytes / GARBAGE_PAUSE_DIVISOR;
        if !is_behind && self.memory.early_evictions.load(Ordering::Relaxed) > 0 {
            self.memory.early_evictions.store(0, Ordering::Relaxed);
        }
        is_behind
    }

    /// Records that keys are evicted although the indexes are behind.
    pub fn record_early_evictions(&self, count: u32) {
        self.memory.early_evictions.fetch_add(count.into(), Ordering::Relaxed);
    }

    /// The index memory that those evictions have yet to free.
    pub fn pending_release_bytes(&self) -> u64 {
        let expected = self.memory.early_evictions.load(Ordering::Relaxed) * self.bytes_per_key();
        expected.min(self.backlog_bytes() + self.memory.garbage_bytes.load(Ordering::Relaxed))
    }

    /// Wakes the indexer for a caller that waits for it.
    pub fn wake(&self) {
        self.wakeup.notify();
    }

    /// Frees deleted documents for one time slice. Returns whether more remain.
    pub(super) fn reclaim(&self) -> bool {
        let indexes = self.all();
        let started_at = Instant::now();
        let garbage =
            |index: &SearchIndex| index.read(|content| content.index.garbage_bytes() as u64);
        let total = self.memory.measure_garbage(&indexes);
        let used = memory::allocated();
        let limit = self.memory.maxmemory.load(Ordering::Relaxed);
        let is_full = limit > 0 && used > limit - limit / GARBAGE_PAUSE_DIVISOR;
        let is_urgent = is_full && total > limit / GARBAGE_SWEEP_DIVISOR;
        let mut has_more = false;
        for index in &indexes {
            if is_full {
                self.close_costly_cursors(index, used / GARBAGE_PAUSE_DIVISOR);
            }
            if is_urgent && garbage(index) >= total / indexes.len() as u64 {
                index.content.write().index.start_sweep();
            }
            // Release the lock between steps, so that readers can run.
            while index.content.write().index.reclaim(STEPS_PER_LOCK) {
                has_more = true;
                if started_at.elapsed() > TIME_SLICE {
                    break;
                }
            }
        }
        has_more
    }

    /// Closes an index's cursors if they keep more than `bytes_max` of deleted documents alive.
    fn close_costly_cursors(&self, index: &SearchIndex, bytes_max: u64) {
        let is_costly = index.read(|content| {
            let retained = content.index.retained_documents();
            let share = retained as f64 / (retained + content.index.len()).max(1) as f64;
            // Measuring is slow, so rule out a small share first.
            share * GARBAGE_PAUSE_DIVISOR as f64 > 1.0
                && share * content.index.sizes().total() as f64 > bytes_max as f64
        });
        if is_costly {
            drop(self.cursors.take_all(&index.name));
        }
    }
}

impl SearchIndex {
    /// Runs one step of defragmentation, counted from 0. Returns whether more steps are needed.
    pub fn defragment(&self, step: u32, defrag: &mut Defrag) -> bool {
        let ids = step * DEFRAG_IDS_PER_STEP..(step + 1) * DEFRAG_IDS_PER_STEP;
        let mut content = self.content.write();
        let has_more =
            content.index.defragment(&ids, defrag) | content.keys.defragment(&ids, defrag);
        has_more && !self.dropped.load(Ordering::Relaxed)
    }
}
