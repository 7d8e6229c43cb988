//! Backpressure on writers while snapshots buffer too much in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::clock;

/// Writers are delayed above this fraction of `maxmemory`, within these bounds.
const LIMIT_DIVISOR: u64 = 16;
const LIMIT_BYTES_MIN: u64 = 8 << 20;
const LIMIT_BYTES_MAX: u64 = 64 << 20;
/// Maximum delay per batch: a hung disk must not stall all clients.
const WAIT_MAX: Duration = Duration::from_millis(100);
const WAIT_STEP: Duration = Duration::from_millis(1);

/// Bytes that writers have encoded for running snapshots, ahead of the keyspace scan, and that are
/// not yet consumed.
#[derive(Debug)]
pub struct Pressure {
    bytes: AtomicU64,
    /// Above this, writers are delayed so that snapshots can catch up.
    limit_bytes: AtomicU64,
    /// Number of writers that wait for a snapshot to encode a large value.
    waiters: AtomicU64,
    /// Number of large values that snapshots have yet to encode.
    large_entries: AtomicU64,
    /// When a snapshot last made progress, on the monotonic clock.
    progress_at: AtomicU64,
}

/// Counts as a waiting writer until it is dropped.
pub struct Waiter<'p>(&'p Pressure);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts as a large value that a snapshot has yet to encode, until it is dropped.
pub struct PendingEntry(Arc<Pressure>);

impl Drop for PendingEntry {
    fn drop(&mut self) {
        self.0.large_entries.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for Pressure {
    fn default() -> Pressure {
        Pressure {
            bytes: AtomicU64::new(0),
            limit_bytes: AtomicU64::new(LIMIT_BYTES_MAX),
            waiters: AtomicU64::new(0),
            large_entries: AtomicU64::new(0),
            progress_at: AtomicU64::new(0),
        }
    }
}

impl Pressure {
    /// Keeps the backlog within the memory that a small node has to spare.
    pub fn set_maxmemory(&self, maxmemory: u64) {
        let limit_bytes = match maxmemory {
            0 => LIMIT_BYTES_MAX,
            _ => (maxmemory / LIMIT_DIVISOR).clamp(LIMIT_BYTES_MIN, LIMIT_BYTES_MAX),
        };
        self.limit_bytes.store(limit_bytes, Ordering::Relaxed);
    }

    /// The bytes above which writers wait.
    #[inline]
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes.load(Ordering::Relaxed)
    }

    /// Counts a large value until the result is dropped.
    pub fn add_large_entry(self: &Arc<Self>) -> PendingEntry {
        self.large_entries.fetch_add(1, Ordering::Relaxed);
        PendingEntry(self.clone())
    }

    /// Whether a snapshot has yet to encode a large value.
    pub fn has_large_entries(&self) -> bool {
        self.large_entries.load(Ordering::Relaxed) > 0
    }

    /// Counts bytes that a snapshot has buffered.
    pub fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that a snapshot has written.
    pub fn sub(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// The size of the backlog.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether writers are delayed by snapshots, or soon will be.
    pub fn is_urgent(&self) -> bool {
        self.bytes() > self.limit_bytes() / 2 || self.waiters.load(Ordering::Relaxed) > 0
    }

    /// Counts a waiting writer until the result is dropped.
    pub fn add_waiter(&self) -> Waiter<'_> {
        self.waiters.fetch_add(1, Ordering::Relaxed);
        Waiter(self)
    }

    /// Records that a snapshot has made progress.
    pub fn record_progress(&self) {
        // Avoid needless stores: all workers read `bytes`, which is in the same cache line.
        let now = clock::boot_now().0;
        if self.progress_at.load(Ordering::Relaxed) != now {
            self.progress_at.store(now, Ordering::Relaxed);
        }
    }

    /// The time since a snapshot last made progress.
    pub fn idle_time(&self) -> Duration {
        let progress_at = self.progress_at.load(Ordering::Relaxed);
        Duration::from_millis(clock::boot_now().0.saturating_sub(progress_at))
    }

    /// Whether the backlog exceeds the limit.
    #[inline]
    pub fn is_over_limit(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.limit_bytes()
    }

    /// Waits up to [`WAIT_MAX`] for the backlog to fall to the limit. Returns the time waited.
    pub async fn wait_for_capacity(&self) -> Duration {
        let mut waited = Duration::ZERO;
        while self.is_over_limit() && waited < WAIT_MAX {
            tokio::time::sleep(WAIT_STEP).await;
            waited += WAIT_STEP;
        }
        waited
    }
}
