//! Holds replies until the data they expose is durable.
//!
//! Under `always`, that applies to every reply with data. Under the other policies, holding only
//! bounds what a crash loses and what the log retains, so only writers wait.

use std::sync::atomic::Ordering;

use slotward_types::ReplOffset;

use super::{Aof, LAG_BYTES_MAX};
use crate::execution::conn::CloseReason;
use crate::execution::worker::Worker;
use crate::node::Node;

impl Aof {
    /// Whether the AOF lags so far behind the log that publishers need backpressure too.
    pub fn is_far_behind(&self, log_end: ReplOffset) -> bool {
        self.holds_replies(log_end)
            && log_end.0.saturating_sub(self.written_offset.load(Ordering::Relaxed)) > LAG_BYTES_MAX
    }

    /// Whether replies that depend on the log up to `log_end` must be held.
    #[inline]
    pub fn holds_replies(&self, log_end: ReplOffset) -> bool {
        self.release_offset.load(Ordering::Relaxed) < log_end.0
    }

    /// Total number of times a connection has started waiting for the AOF.
    pub(super) fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::SeqCst)
    }

    /// Sets the arrival count at which to wake the writer.
    pub(super) fn wake_writer_at(&self, arrivals: u64) {
        self.wake_at_arrivals.store(arrivals, Ordering::SeqCst);
    }

    /// Waits until the replies produced so far may be sent.
    ///
    /// # Errors
    /// If the durability of the connection's last write is unknown. The connection is then closed
    /// without a reply.
    pub async fn wait_until_released(
        &self,
        worker: &Worker,
        last_write: ReplOffset,
    ) -> Result<(), CloseReason> {
        let node = &worker.node;
        // The whole log counts, and not only the writes of this connection: a read may have seen
        // those of others.
        let reply_offset = node.replication.offset().0;
        if self.check_release(node, reply_offset, last_write.0).is_none() {
            self.on_arrival();
        }
        node.held_replies
            .wait_for(&worker.reply_waiters, || {
                self.check_release(node, reply_offset, last_write.0)
            })
            .await
    }

    fn on_arrival(&self) {
        let arrivals = self.arrivals.fetch_add(1, Ordering::SeqCst) + 1;
        if arrivals == self.wake_at_arrivals.load(Ordering::SeqCst)
            && let Some(writer) = self.writer_handle.get()
        {
            writer.waker.wake_by_ref();
        }
    }

    /// Releases replies that depend on the log up to `offset`.
    pub(super) fn release_to(&self, offset: u64) {
        if self.release_offset.swap(offset, Ordering::SeqCst) != offset {
            self.held_replies.wake_all();
        }
    }

    /// Whether replies that depend on the log up to `reply_offset` may be sent; `None` if
    /// undecided. `last_write` is the end offset of the connection's last write.
    fn check_release(
        &self,
        node: &Node,
        reply_offset: u64,
        last_write: u64,
    ) -> Option<Result<(), CloseReason>> {
        if self.release_offset.load(Ordering::SeqCst) >= reply_offset {
            return Some(Ok(()));
        }
        // A replica's data is already on its master.
        if node.replication.is_following() {
            return Some(Ok(()));
        }
        // The writer releases the replies when it closes the AOF, which a hung disk prevents.
        if self.is_off() && !node.persistence.disk.status().is_healthy() {
            return Some(Ok(()));
        }
        if !self.has_failed.load(Ordering::SeqCst) && !self.is_hung.load(Ordering::SeqCst) {
            return None;
        }
        // No reply is correct for a write of unknown durability.
        let is_durable = last_write <= self.durable_offset.load(Ordering::SeqCst);
        Some(if is_durable { Ok(()) } else { Err(CloseReason::Dropped) })
    }
}
