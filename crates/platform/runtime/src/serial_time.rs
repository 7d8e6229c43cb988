//! Measures the time that a thread spends in sections which all workers share, for benchmarks.

use std::cell::Cell;

use super::clock::Ticks;

thread_local! {
    /// The ticks so far, while this thread measures.
    static TOTAL: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Runs a section under a global lock. Its time includes any wait for that lock.
#[inline]
pub fn timed<R>(section: impl FnOnce() -> R) -> R {
    let started_at = TOTAL.get().map(|_| Ticks::now());
    let result = section();
    if let Some(started_at) = started_at {
        TOTAL.set(TOTAL.get().map(|total| total + Ticks::now().since(started_at)));
    }
    result
}

/// Starts measuring on this thread.
pub fn start() {
    TOTAL.set(Some(0));
}

/// Stops measuring, and returns the ticks since [`start`].
pub fn stop() -> u64 {
    TOTAL.take().unwrap_or(0)
}
