//! Memory that a command in progress frees when it ends. No keys are evicted for it.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};

use slotward_allocator::TransientScope;

/// Sizes are rounded down to this, so that small commands write to no shared counter.
const GRANULE_BYTES: i64 = 64 << 10;

static TOTAL: AtomicI64 = AtomicI64::new(0);

thread_local! {
    /// Bytes that other threads allocated for this thread's commands.
    static ADOPTED: Cell<i64> = const { Cell::new(0) };
    /// While [`track`] polls a command, the value of [`allocated`] without that command's memory.
    static BASELINE: Cell<Option<i64>> = const { Cell::new(None) };
}

fn allocated() -> i64 {
    slotward_allocator::thread_allocated_bytes() + ADOPTED.get()
}

/// One command's share of the total.
#[derive(Debug, Default)]
pub struct WorkingMemory(i64);

impl WorkingMemory {
    /// The sum over all commands.
    pub fn total() -> u64 {
        TOTAL.load(Ordering::Relaxed).max(0) as u64 + slotward_allocator::transient_bytes()
    }

    /// A share as large as that of the running command, for state that outlives it.
    pub fn of_this_command() -> WorkingMemory {
        let mut share = WorkingMemory::default();
        share.add(BASELINE.get().map_or(0, |baseline| allocated() - baseline).max(0));
        share
    }

    /// Replaces the amount.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        self.publish(bytes as i64);
    }

    /// Changes the amount.
    pub fn add(&mut self, bytes: i64) {
        self.publish(self.0 + bytes);
    }

    /// Adds what `work` allocates on this thread, minus what it frees.
    pub fn measure<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let before = allocated();
        let result = work();
        self.add(allocated() - before);
        result
    }

    /// Passes this share to the measurement in progress on this thread.
    pub fn transfer(&mut self) {
        ADOPTED.set(ADOPTED.get() + self.0);
        self.publish(0);
    }

    fn publish(&mut self, bytes: i64) {
        let granules = bytes / GRANULE_BYTES - self.0 / GRANULE_BYTES;
        if granules != 0 {
            TOTAL.fetch_add(granules * GRANULE_BYTES, Ordering::Relaxed);
        }
        self.0 = bytes;
    }
}

impl Drop for WorkingMemory {
    fn drop(&mut self) {
        self.publish(0);
    }
}

/// Runs a command, and treats what it allocates as working memory until it completes.
pub fn track<F: Future + Unpin>(mut command: F) -> impl Future<Output = F::Output> {
    let mut working = WorkingMemory::default();
    std::future::poll_fn(move |context| {
        // One poll can build a whole reply, and other threads must not evict for it meanwhile.
        let _transient = TransientScope::enter();
        BASELINE.set(Some(allocated() - working.0));
        let poll = working.measure(|| std::pin::Pin::new(&mut command).poll(context));
        BASELINE.set(None);
        poll
    })
}
