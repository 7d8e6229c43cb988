//! Keeps readers from seeing a stream's writes out of order.
//!
//! Several threads apply a batch in no order between slots. That is allowed only while no client
//! reads: a reader waits for the running batch, and the next ones are applied in order.
//!
//! **Invariant:** no read runs on slots that an unfinished unordered batch has changed. A reader
//! checks under its slot locks, so it finds any batch that has written to them.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// How long batches stay in order after a read, so that a steady reader waits only once.
const ORDERED_AFTER_READ: Duration = Duration::from_millis(500);

/// What readers and appliers know of each other.
#[derive(Debug, Default)]
pub(crate) struct ReadOrder {
    /// Whether a client has read since an applier last looked.
    has_read: AtomicBool,
    ordered_until: Mutex<Option<Instant>>,
    unordered_batches: AtomicUsize,
    on_batch_end: Notify,
}

/// Makes readers wait until it is dropped.
pub(crate) struct UnorderedBatch(Arc<ReadOrder>);

impl ReadOrder {
    /// Announces a read. Returns whether it may run now.
    #[inline]
    pub(crate) fn admit_read(&self) -> bool {
        // Most reads only load, so the workers share the cache line.
        if !self.has_read.load(Ordering::SeqCst) {
            self.has_read.store(true, Ordering::SeqCst);
        }
        self.unordered_batches.load(Ordering::SeqCst) == 0
    }

    /// Waits until [`ReadOrder::admit_read`] is worth another try.
    pub(crate) async fn wait(&self) {
        let mut batch_end = pin!(self.on_batch_end.notified());
        batch_end.as_mut().enable();
        if !self.admit_read() {
            batch_end.await;
        }
    }

    /// Permits one batch to be applied out of order, unless clients have been reading.
    pub(crate) fn begin_unordered(self: &Arc<Self>, now: Instant) -> Option<UnorderedBatch> {
        let mut ordered_until = self.ordered_until.lock();
        if ordered_until.is_some_and(|until| now < until) {
            return None;
        }
        // Each side writes before it reads, so at least one of them sees the other.
        self.unordered_batches.fetch_add(1, Ordering::SeqCst);
        let batch = UnorderedBatch(Arc::clone(self));
        if self.has_read.swap(false, Ordering::SeqCst) {
            *ordered_until = Some(now + ORDERED_AFTER_READ);
            return None;
        }
        Some(batch)
    }
}

impl Drop for UnorderedBatch {
    fn drop(&mut self) {
        self.0.unordered_batches.fetch_sub(1, Ordering::SeqCst);
        self.0.on_batch_end.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_waits_for_one_batch_and_keeps_later_ones_in_order() {
        let order = Arc::new(ReadOrder::default());
        let now = Instant::now();
        let batch = order.begin_unordered(now).expect("there is no reader");
        assert!(!order.admit_read());
        drop(batch);
        assert!(order.begin_unordered(now).is_none(), "the reader has yet to run");
        assert!(order.admit_read());
        assert!(order.begin_unordered(now + ORDERED_AFTER_READ).is_none(), "it has read again");
        assert!(order.begin_unordered(now + 2 * ORDERED_AFTER_READ).is_some());
    }
}
