//! Synchronous replication (`write-acks insync`): a reply is sent once every promotable replica has
//! the data it exposes.
//!
//! The control plane defines the in-sync set, replicas acknowledge the stream as they apply it, and
//! their minimum offset is the high-water mark. A connection waits only if its replies depend on a
//! later offset: its own write, or a recent write to a slot it read. So neither acknowledged writes
//! nor observed reads are rolled back. Other connections do not wait.
//!
//! **Invariant:** any data returned to a connection in this mode is in the log of whichever node is
//! promoted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use slotward_clients::held_replies::HeldReplies;
use slotward_failover::HighWater;
use slotward_proxy::Rejection;
use slotward_resp::decode_value;
use slotward_runtime::clock;
use slotward_topology::Member;
use slotward_types::{Epoch, Millis, ReplOffset};

use crate::connection::caller::Caller;
use crate::node::Node;
use crate::node::role::RoleWord;
use crate::output::successor_lag::SuccessorLag;
use crate::worker::Worker;

/// The error that replaces a reply after a timeout. The write may or may not survive.
const UNCONFIRMED: &str = "UNCONFIRMED it was executed, but not all in-sync replicas have it yet: it \
                           may be lost if this master fails";
/// The replacement for an `ASK` redirect, whose command was not executed.
const ASK_UNCONFIRMED: &str = "TRYAGAIN not all in-sync replicas know yet that the keys have moved";

/// The error for writes on an unmanaged node, which has no in-sync set.
pub const NO_IN_SYNC_SET: &str =
    "ERR insync needs sentinels: they know who may succeed this master, and must have its writes";

/// Which replies wait for the in-sync set (`CLIENT WRITE-ACKS`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum WriteAcks {
    /// Use the `write-acks` setting.
    #[default]
    Default,
    /// No reply waits.
    Async,
    /// All replies that expose data wait.
    InSync,
}

impl WriteAcks {
    /// The mode's name in `CLIENT WRITE-ACKS`.
    pub fn name(self) -> &'static str {
        match self {
            WriteAcks::Default => "DEFAULT",
            WriteAcks::Async => "ASYNC",
            WriteAcks::InSync => "INSYNC",
        }
    }

    /// The mode with this name, ignoring case.
    pub fn parse(word: &[u8]) -> Option<WriteAcks> {
        [WriteAcks::Default, WriteAcks::Async, WriteAcks::InSync]
            .into_iter()
            .find(|acks| word.eq_ignore_ascii_case(acks.name().as_bytes()))
    }
}

/// The node's view of its in-sync set.
pub struct InSync {
    high_water: Mutex<HighWater>,
    /// How far the possible successors are behind.
    pub successors: SuccessorLag,
    /// The high-water mark: replies that depend on the log up to here may be sent.
    acked_offset: AtomicU64,
    /// Number of connections in `insync` mode, plus other users of immediate acknowledgements.
    prompt_ack_users: AtomicUsize,
    /// Number of connections with held replies.
    waiters: AtomicUsize,
    /// Incremented to make waiters recheck their timeout and lease.
    ticks: AtomicU64,
    held_replies: Arc<HeldReplies>,
}

impl InSync {
    /// Creates an empty in-sync set. Advancing the high-water mark wakes `held_replies`.
    pub(crate) fn new(held_replies: Arc<HeldReplies>) -> InSync {
        InSync {
            high_water: Mutex::default(),
            successors: SuccessorLag::default(),
            acked_offset: AtomicU64::new(0),
            prompt_ack_users: AtomicUsize::new(0),
            waiters: AtomicUsize::new(0),
            ticks: AtomicU64::new(0),
            held_replies,
        }
    }

    /// Whether any connection or the settings use `insync` mode.
    #[inline]
    pub fn is_used(&self, node: &Node) -> bool {
        self.prompt_ack_users.load(Ordering::Relaxed) > 0 || node.live.load().waits_in_sync
    }

    /// Sets the members whose acknowledgements are required.
    pub fn set_awaited(&self, epoch: Epoch, members: Vec<Member>) {
        self.successors.set_members(epoch, members.clone());
        self.update(|high_water| high_water.set_required(epoch, members));
    }

    /// Records a replica's acknowledgement, received on a link of this epoch.
    pub fn on_ack(&self, epoch: Epoch, from: Member, offset: ReplOffset) {
        self.update(|high_water| high_water.on_ack(epoch, from, offset));
    }

    fn update(&self, update: impl FnOnce(&mut HighWater)) {
        let mut high_water = self.high_water.lock();
        update(&mut high_water);
        let acked_offset = high_water.mark().0;
        if self.acked_offset.swap(acked_offset, Ordering::SeqCst) < acked_offset
            && self.waiters.load(Ordering::SeqCst) > 0
        {
            self.held_replies.wake_all();
        }
    }

    /// Returns the high-water mark and the number of awaited replicas.
    pub fn status(&self, log_end: ReplOffset) -> (ReplOffset, usize) {
        let high_water = self.high_water.lock();
        (high_water.mark().min(log_end), high_water.required_replicas().len())
    }

    pub(crate) fn is_behind(&self, reply_offset: ReplOffset) -> bool {
        self.acked_offset.load(Ordering::SeqCst) < reply_offset.0
    }

    /// Registers or unregisters a request for immediate acknowledgements, even with no waiting
    /// clients.
    pub fn request_prompt_acks(&self, enabled: bool) {
        if enabled {
            self.prompt_ack_users.fetch_add(1, Ordering::SeqCst);
        } else {
            self.prompt_ack_users.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Wakes the waiters to check for a timeout or an expired lease.
    pub fn tick(&self) {
        if self.waiters.load(Ordering::SeqCst) > 0 {
            self.ticks.fetch_add(1, Ordering::SeqCst);
            self.held_replies.wake_all();
        }
    }
}

impl Caller {
    /// Sets the connection's `CLIENT WRITE-ACKS` mode.
    pub fn set_write_acks(&mut self, node: &Node, acks: WriteAcks) {
        let is_in_sync = acks == WriteAcks::InSync;
        if is_in_sync != (self.write_acks == WriteAcks::InSync) {
            node.in_sync.request_prompt_acks(is_in_sync);
        }
        self.write_acks = acks;
    }
}

/// Waits until the in-sync set reaches `reply_offset`. Returns `false` after a timeout. `reply_role` is
/// the role that the replies were produced in; the caller checks that it still holds.
pub(crate) async fn wait_confirmed(
    worker: &Worker,
    reply_offset: ReplOffset,
    reply_role: Option<RoleWord>,
) -> bool {
    let node = &worker.node;
    let started_at = clock::boot_now();
    node.in_sync.waiters.fetch_add(1, Ordering::SeqCst);
    let ticks = node.in_sync.ticks.load(Ordering::SeqCst);
    let verdict = || {
        if !node.in_sync.is_behind(reply_offset)
            || reply_role.is_some_and(|role| node.role.load() != role)
        {
            return Some(true);
        }
        // Most waits end before the next tick, so skip reading the clock.
        if node.in_sync.ticks.load(Ordering::SeqCst) == ticks {
            return None;
        }
        if reply_role.is_some_and(|role| !node.role.may_reply(role)) {
            return Some(true);
        }
        let timeout = Millis(node.live.load().settings.insync_timeout);
        (clock::boot_now().since(started_at) >= timeout).then_some(false)
    };
    let is_confirmed = node.held_replies.wait_for(&worker.reply_waiters, verdict).await;
    node.in_sync.waiters.fetch_sub(1, Ordering::SeqCst);
    is_confirmed
}

/// Replaces each non-error reply with an error. Push messages are unchanged.
pub(crate) fn replace_with_errors(mut replies: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while !replies.is_empty() {
        let (_, len) = decode_value(replies).ok()??;
        let (reply, rest) = replies.split_at(len);
        match reply[0] {
            b'-' if reply.starts_with(b"-ASK ") => {
                out.extend_from_slice(format!("-{ASK_UNCONFIRMED}\r\n").as_bytes())
            }
            b'!' if matches!(Rejection::decode(reply), Some(Rejection::Ask(_))) => {
                Rejection::Unavailable(ASK_UNCONFIRMED.into()).encode(&mut out)
            }
            b'-' | b'!' | b'>' => out.extend_from_slice(reply),
            _ => out.extend_from_slice(format!("-{UNCONFIRMED}\r\n").as_bytes()),
        }
        replies = rest;
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unconfirmed_reply_becomes_an_error() {
        let replies = b"+OK\r\n-WRONGTYPE x\r\n>1\r\n+m\r\n*2\r\n:1\r\n$1\r\na\r\n$-1\r\n";
        let error = format!("-{UNCONFIRMED}\r\n");
        let want = format!("{error}-WRONGTYPE x\r\n>1\r\n+m\r\n{error}{error}");
        assert_eq!(replace_with_errors(replies), Some(want.into_bytes()));
        assert_eq!(replace_with_errors(b"+half"), None);
    }
}
