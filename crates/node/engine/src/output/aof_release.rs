//! Holds replies until the data they expose is durable.
//!
//! Under `always`, that applies to every reply with data. Under the other policies, holding only
//! bounds what a crash loses and what the log retains, so only writers wait.

use std::sync::atomic::Ordering;

use slotward_types::ReplOffset;

use crate::connection::CloseReason;
use crate::node::Node;
use crate::state::aof::Aof;
use crate::worker::Worker;

impl Aof {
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
