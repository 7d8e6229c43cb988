//! What a caller's unwritten replies depend on, and so when they may be sent.
//!
//! Commands record it here. [`writing`] waits for the [delays](delay) that
//! follow from it, and then clears it.

pub(crate) mod aof_release;
pub mod delay;
pub mod in_sync;
pub mod output_buffer;
pub(crate) mod pending_replies;
pub mod replica_lag;
pub(crate) mod replies;
pub(crate) mod successor_lag;
pub mod writing;

use std::sync::atomic::{Ordering, fence};

use slotward_runtime::working_memory::WorkingMemory;
use slotward_types::ReplOffset;

use crate::node::Node;
use crate::node::role::RoleWord;
use crate::output::in_sync::WriteAcks;
use crate::output::output_buffer::OutputBuffer;
use crate::output::pending_replies::{PendingReplies, PendingReplyCount};

/// An offset that stands for the whole log.
const WHOLE_LOG: ReplOffset = ReplOffset(u64::MAX);

/// The state of the replies that have not been written yet.
#[derive(Default)]
pub struct Output {
    /// Set while the replies expose data. They may be sent only under the role, epoch and lease
    /// they were produced in. Other replies (`INFO`, errors, role changes) can always be sent.
    pub(crate) pending_replies: Option<PendingReplies>,
    /// The worker's count of connections with such replies. Only those with a socket count.
    count: Option<PendingReplyCount>,
    /// Whether replies wait for the in-sync set.
    pub(crate) awaits_in_sync: bool,
    /// The log offset that the replies depend on.
    pub(crate) reply_offset: ReplOffset,
    /// Whether they acknowledge a write. Only these wait for a slow disk, unless `appendfsync` is
    /// `always`.
    pub has_written: bool,
    /// The last write that has passed the check for replica lag.
    pub(crate) paced_write: ReplOffset,
    /// The replies have waited for the in-sync set in vain.
    pub(crate) is_unconfirmed: bool,
    /// Whether they acknowledge a published message.
    pub has_published: bool,
    /// The last reply is a push message, which is never suppressed.
    pub is_push_reply: bool,
    /// The memory of large replies.
    pub(crate) reply_memory: WorkingMemory,
    /// Replies that the socket has not accepted yet.
    pub buffer: Option<Box<OutputBuffer>>,
}

impl Output {
    /// The output of a socket, for whose replies a handover waits.
    pub(crate) fn counted(count: PendingReplyCount) -> Output {
        Output { count: Some(count), ..Output::default() }
    }

    /// Records that the current reply exposes data of this role and epoch. It may be sent only while
    /// they hold, because a successor may have changed the data since.
    ///
    /// # Panics
    /// If replies from another role or epoch are pending in the batch, since one lease check cannot
    /// cover both.
    #[inline]
    pub(crate) fn pin_role(&mut self, role: RoleWord) {
        self.pin_role_in_slot(role);
        self.depend_on_log(None);
    }

    /// Like `pin_role`, for a single-slot reply. The caller records the log offset it depends on.
    #[inline]
    pub(crate) fn pin_role_in_slot(&mut self, role: RoleWord) {
        if self.role() != Some(role) {
            self.mark_pending(role);
        }
    }

    fn mark_pending(&mut self, role: RoleWord) {
        let before = self.pending_replies.replace(PendingReplies::new(role, self.count.clone()));
        assert!(
            before.is_none_or(|before| !before.role.is_managed()),
            "a batch must not mix replies of different roles or epochs"
        );
    }

    /// The role in which the replies were produced, if they expose data.
    #[inline]
    pub(crate) fn role(&self) -> Option<RoleWord> {
        self.pending_replies.as_ref().map(|pending| pending.role)
    }

    /// Recomputes whether replies wait for the in-sync set.
    #[inline]
    pub fn refresh_ack_mode(&mut self, acks: WriteAcks, role: RoleWord, default_in_sync: bool) {
        let enabled = match acks {
            WriteAcks::Default => default_in_sync,
            WriteAcks::Async => false,
            WriteAcks::InSync => true,
        };
        // A replica may expose writes that its master has not acknowledged yet.
        self.awaits_in_sync = enabled && role.is_in_shard() && role.is_master();
    }

    /// Records that a reply depends on the log up to `end`; `None` means all of it.
    #[inline]
    pub(crate) fn depend_on_log(&mut self, end: Option<ReplOffset>) {
        self.reply_offset = self.reply_offset.max(end.unwrap_or(WHOLE_LOG));
    }

    /// Records that an async command's reply depends on the whole log, in this role. Earlier
    /// dependencies were cleared when the preceding replies were flushed. In async mode such a
    /// reply may outlast the role.
    pub fn depend_on_whole_log(&mut self, role: RoleWord) {
        if self.awaits_in_sync {
            self.pin_role_in_slot(role);
        }
        self.depend_on_log(None);
    }

    /// Whether the replies expose data, unlike those of `PING` or `INFO`.
    #[inline]
    pub(crate) fn exposes_data(&self) -> bool {
        self.pending_replies.is_some() || self.reply_offset > ReplOffset(0)
    }

    /// Fixes the offset that the in-sync set must reach, so that later writes do not prolong a wait.
    #[inline]
    pub(crate) fn seal(&mut self, node: &Node) {
        if self.awaits_in_sync && self.reply_offset > ReplOffset(0) {
            // A joining replica must catch up to the log end read after it was registered. Either
            // we see its registration, or that read sees our write.
            fence(Ordering::SeqCst);
            self.reply_offset = self.reply_offset.min(node.replication.offset());
        }
    }

    /// Forgets the dependencies after their delays. Keep the result until the kernel has the replies,
    /// because a handover waits for it.
    #[inline]
    pub(crate) fn release(&mut self, last_write: ReplOffset) -> Option<PendingReplies> {
        self.has_written = false;
        self.reply_offset = ReplOffset(0);
        self.paced_write = last_write;
        self.pending_replies.take()
    }
}
