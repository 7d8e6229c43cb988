//! Counts allocated bytes. Each thread publishes its changes in batches, to avoid contention.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicI64, Ordering};

/// Maximum unpublished change per thread.
const BATCH_BYTES: i64 = 8 << 10;

/// Padded to avoid false sharing.
#[repr(align(128))]
struct Total(AtomicI64);

static TOTAL: Total = Total(AtomicI64::new(0));
/// The sum of what all threads have allocated inside their [`TransientScope`].
static TRANSIENT_TOTAL: Total = Total(AtomicI64::new(0));
/// Smaller amounts are left out, so that small commands write to no further shared counter.
const TRANSIENT_BYTES_MIN: i64 = 64 << 10;

/// Publishes the thread's last changes when it exits.
struct ExitGuard;

thread_local! {
    static UNPUBLISHED: Cell<i64> = const { Cell::new(0) };
    static PUBLISHED: Cell<i64> = const { Cell::new(0) };
    /// Zero while no `ExitGuard` is registered: at first, and during thread exit.
    static BATCH: Cell<i64> = const { Cell::new(0) };
    /// Inside a [`TransientScope`], the value of `PUBLISHED` at its start.
    static TRANSIENT_FROM: Cell<Option<i64>> = const { Cell::new(None) };
    /// This thread's share of `TRANSIENT_TOTAL`.
    static TRANSIENT: Cell<i64> = const { Cell::new(0) };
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
    if let Some(from) = TRANSIENT_FROM.get() {
        let bytes = PUBLISHED.get() - from;
        set_transient(if bytes < TRANSIENT_BYTES_MIN { 0 } else { bytes });
    }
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

#[inline]
fn set_transient(bytes: i64) {
    let change = bytes - TRANSIENT.replace(bytes);
    if change != 0 {
        TRANSIENT_TOTAL.0.fetch_add(change, Ordering::Relaxed);
    }
}

/// While it exists, what this thread allocates also counts as [`transient_bytes`]. Other threads
/// can then tell temporary memory from data while the work is still running. Scopes do not nest.
#[derive(Debug)]
pub struct TransientScope(PhantomData<*const ()>);

impl TransientScope {
    /// Starts a scope on this thread.
    #[inline]
    pub fn enter() -> TransientScope {
        TRANSIENT_FROM.set(Some(PUBLISHED.get()));
        TransientScope(PhantomData)
    }
}

impl Drop for TransientScope {
    #[inline]
    fn drop(&mut self) {
        TRANSIENT_FROM.set(None);
        set_transient(0);
    }
}

/// Bytes allocated in all current [`TransientScope`]s.
#[inline]
pub fn transient_bytes() -> u64 {
    TRANSIENT_TOTAL.0.load(Ordering::Relaxed).max(0) as u64
}
