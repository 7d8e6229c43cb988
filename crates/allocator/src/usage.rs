//! Counts allocated bytes. Each thread publishes its changes in batches, to avoid contention.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};

/// Maximum unpublished change per thread.
const BATCH_BYTES: i64 = 8 << 10;

/// Padded to avoid false sharing.
#[repr(align(128))]
struct Total(AtomicI64);

static TOTAL: Total = Total(AtomicI64::new(0));

/// Publishes the thread's last changes when it exits.
struct ExitGuard;

thread_local! {
    static UNPUBLISHED: Cell<i64> = const { Cell::new(0) };
    static PUBLISHED: Cell<i64> = const { Cell::new(0) };
    /// Zero while no `ExitGuard` is registered: at first, and during thread exit.
    static BATCH: Cell<i64> = const { Cell::new(0) };
    static EXIT_GUARD: ExitGuard = const { ExitGuard };
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        publish();
    }
}

#[inline(always)]
pub(crate) fn record_alloc(bytes: usize) {
    let unpublished = UNPUBLISHED.get() + bytes as i64;
    UNPUBLISHED.set(unpublished);
    if unpublished > BATCH.get() {
        publish();
    }
}

#[inline(always)]
pub(crate) fn record_free(bytes: usize) {
    let unpublished = UNPUBLISHED.get() - bytes as i64;
    UNPUBLISHED.set(unpublished);
    if -unpublished > BATCH.get() {
        publish();
    }
}

#[cold]
fn publish() {
    let change = UNPUBLISHED.take();
    PUBLISHED.set(PUBLISHED.get() + change);
    TOTAL.0.fetch_add(change, Ordering::Relaxed);
    BATCH.set(EXIT_GUARD.try_with(|_| BATCH_BYTES).unwrap_or(0));
}

/// Bytes allocated and not yet freed, rounded up to their size classes. Exact for the calling
/// thread, and within 8 KiB for each other thread. Zero if another allocator is installed.
#[inline]
pub fn allocated_bytes() -> u64 {
    (TOTAL.0.load(Ordering::Relaxed) + UNPUBLISHED.get()).max(0) as u64
}

/// Bytes that the calling thread has allocated, minus those that it has freed.
#[inline]
pub fn thread_allocated_bytes() -> i64 {
    PUBLISHED.get() + UNPUBLISHED.get()
}
