//! Replies that wait until what they tell of is on disk.

use std::sync::atomic::Ordering;

use slotward_types::ReplOffset;

use super::Aof;
use crate::execution::conn::End;
use crate::execution::worker::Worker;
use crate::node::Node;

impl Aof {
    /// Whether replies made now have to wait.
    #[inline]
    pub(crate) fn holds(&self, log_end: ReplOffset) -> bool {
        self.released.load(Ordering::Relaxed) < log_end.0
    }

    /// How many connections have begun to wait, ever.
    pub(super) fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::SeqCst)
    }

    /// Has the writer woken when so many have begun to wait.
    pub(super) fn call_at(&self, arrivals: u64) {
        self.called_at.store(arrivals, Ordering::SeqCst);
    }

    /// Waits until replies made up to now may leave.
    ///
    /// # Errors
    /// When that will never be known of a write of the connection: it ends without an answer.
    pub(crate) async fn wait_until_released(
        &self,
        worker: &Worker,
        last_write: ReplOffset,
    ) -> Result<(), End> {
        let node = &worker.node;
        let reply_offset = node.replication.offset().0;
        if self.verdict(node, reply_offset, last_write.0).is_none() {
            self.on_arrival();
        }
        node.gates.pass(&worker.held, || self.verdict(node, reply_offset, last_write.0)).await
    }

    fn on_arrival(&self) {
        let arrivals = self.arrivals.fetch_add(1, Ordering::SeqCst) + 1;
        if arrivals == self.called_at.load(Ordering::SeqCst)
            && let Some(desk) = self.desk.get()
        {
            desk.waker.wake_by_ref();
        }
    }

    /// From now on replies may leave that tell of the log up to here.
    pub(super) fn release_to(&self, offset: u64) {
        if self.released.swap(offset, Ordering::SeqCst) != offset {
            self.gates.open();
        }
    }

    /// Whether replies that tell of the log up to `told` may leave, if that is decided. `written` is
    /// where the connection's own last write ended.
    fn verdict(&self, node: &Node, reply_offset: u64, written: u64) -> Option<Result<(), End>> {
        if self.released.load(Ordering::SeqCst) >= reply_offset {
            return Some(Ok(()));
        }
        // What a replica has, its master had first.
        if node.replication.is_following() {
            return Some(Ok(()));
        }
        if !self.has_failed.load(Ordering::SeqCst) {
            return None;
        }
        // A write that may or may not be on disk has no true answer.
        let is_known = written <= self.durable.load(Ordering::SeqCst);
        Some(if is_known { Ok(()) } else { Err(End::Dropped) })
    }
}
