//! Writes that survive their master (`write-acks insync`): a reply leaves when everybody who may succeed
//! this node holds what it tells.
//!
//! The control plane says whose copies count, replicas acknowledge each piece of the stream as they have
//! applied it, and the least that all of them hold is the high-water mark. A connection waits only if its
//! replies tell of something above it: a write of its own, or what somebody else has just written to a slot
//! that it read. So what was answered is never taken back, nor what was read. Nobody else waits.
//!
//! **Invariant:** what was answered to a connection in this mode is in the log of whoever is promoted.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering, fence};

use parking_lot::Mutex;
use slotward_failover::HighWater;
use slotward_resp::decode_value;
use slotward_topology::Member;
use slotward_types::{Epoch, Millis, ReplOffset, Slot};

use crate::execution::conn::{Conn, End};
use crate::execution::worker::Worker;
use crate::node::Node;
use crate::node::role::RoleWord;
use crate::platform::clock;
use crate::services::gates::Gates;

/// What replies become whose time has run out. Nobody can say whether they will hold.
const UNCONFIRMED: &str = "UNCONFIRMED it was executed, but not all in-sync replicas have it yet: it \
                           may be lost if this master fails";
/// The same for an `ASK`, whose command was not executed.
const ASK_UNCONFIRMED: &[u8] =
    b"-TRYAGAIN not all in-sync replicas know yet that the keys have moved\r\n";

/// Why writes are refused where nobody could keep the promise.
pub(crate) const NO_SET: &str =
    "ERR insync needs sentinels: they know who may succeed this master, and must have its writes";
/// Everything that there is in the log.
const ALL: ReplOffset = ReplOffset(u64::MAX);

/// Which replies wait for the in-sync set (`CLIENT WRITE-ACKS`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum WriteAcks {
    /// As the settings say.
    #[default]
    Default,
    /// None.
    Async,
    /// All that tell of data.
    InSync,
}

/// What the node knows of its in-sync set.
pub(crate) struct InSync {
    water: Mutex<HighWater>,
    /// Replies may leave that tell of the log up to here.
    mark: AtomicU64,
    /// Connections that asked for the mode, and others who wait for acknowledgements.
    asked: AtomicUsize,
    /// Replies that wait.
    waiting: AtomicUsize,
    /// How often they were to look at their time and role.
    ticks: AtomicU64,
    gates: Arc<Gates>,
}

impl InSync {
    /// Nobody is known yet. Who waits is told at these gates.
    pub(crate) fn new(gates: Arc<Gates>) -> InSync {
        InSync {
            water: Mutex::default(),
            mark: AtomicU64::new(0),
            asked: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            ticks: AtomicU64::new(0),
            gates,
        }
    }

    /// Whether anybody's replies wait for the set.
    #[inline]
    pub(crate) fn is_used(&self, node: &Node) -> bool {
        self.asked.load(Ordering::Relaxed) > 0 || node.live.load().in_sync
    }

    /// From now on the copies of these members count.
    pub(crate) fn set_awaited(&self, epoch: Epoch, members: Vec<Member>) {
        self.change(|water| water.set_awaited(epoch, members));
    }

    /// A replica, on a link of this epoch, has the log up to here.
    pub(crate) fn on_ack(&self, epoch: Epoch, from: Member, offset: ReplOffset) {
        self.change(|water| water.on_ack(epoch, from, offset));
    }

    fn change(&self, change: impl FnOnce(&mut HighWater)) {
        let mut water = self.water.lock();
        change(&mut water);
        let mark = water.mark().0;
        if self.mark.swap(mark, Ordering::SeqCst) < mark && self.waiting.load(Ordering::SeqCst) > 0
        {
            self.gates.open();
        }
    }

    /// Up to where everybody holds the log, and how many others that are.
    pub(crate) fn status(&self, log_end: ReplOffset) -> (ReplOffset, usize) {
        let water = self.water.lock();
        (water.mark().min(log_end), water.awaited().len())
    }

    fn lacks(&self, reply_offset: ReplOffset) -> bool {
        self.mark.load(Ordering::SeqCst) < reply_offset.0
    }

    /// Has replicas acknowledge everything at once, whether or not clients wait.
    pub(crate) fn hurry(&self, wanted: bool) {
        if wanted {
            self.asked.fetch_add(1, Ordering::SeqCst);
        } else {
            self.asked.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Has those look again who wait: their time, or the lease, may have run out.
    pub(crate) fn tick(&self) {
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.ticks.fetch_add(1, Ordering::SeqCst);
            self.gates.open();
        }
    }
}

/// Where the log ended when each slot was last changed: what a reply from there tells of.
pub(crate) struct SlotEnds {
    of_slot: Box<[AtomicU64]>,
    /// The same for changes of several slots, and for what was there before.
    of_all: AtomicU64,
}

impl SlotEnds {
    /// Everything up to here was there before.
    pub(crate) fn new(end: ReplOffset) -> SlotEnds {
        let of_slot = (0..Slot::COUNT).map(|_| AtomicU64::new(0)).collect();
        SlotEnds { of_slot, of_all: AtomicU64::new(end.0) }
    }

    /// Notes a change. To be called under the lock of the slot, or of all of them.
    #[inline]
    pub(crate) fn note(&self, slot: Option<Slot>, end: ReplOffset) {
        match slot {
            Some(slot) => self.of_slot[slot.index()].store(end.0, Ordering::Relaxed),
            None => drop(self.of_all.fetch_max(end.0, Ordering::Relaxed)),
        }
    }

    /// What a reply tells of that was made under the lock of this slot.
    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> ReplOffset {
        let of_slot = self.of_slot[slot.index()].load(Ordering::Relaxed);
        ReplOffset(of_slot.max(self.of_all.load(Ordering::Relaxed)))
    }
}

impl Conn {
    /// Chooses the mode of the connection.
    pub(crate) fn set_write_acks(&mut self, node: &Node, acks: WriteAcks) {
        let is_in_sync = acks == WriteAcks::InSync;
        if is_in_sync != (self.write_acks == WriteAcks::InSync) {
            node.in_sync.hurry(is_in_sync);
        }
        self.write_acks = acks;
    }

    /// Looks anew whether its replies wait for the in-sync set.
    #[inline]
    pub(crate) fn look_at_acks(&mut self, word: RoleWord, by_default: bool) {
        let wanted = match self.write_acks {
            WriteAcks::Default => by_default,
            WriteAcks::Async => false,
            WriteAcks::InSync => true,
        };
        // A replica shows what its master may have told nobody yet.
        self.awaits_set = wanted && word.is_managed() && word.is_master();
    }

    /// Notes that a reply tells of data as they were when the log ended there.
    #[inline]
    pub(crate) fn tell_up_to(&mut self, end: Option<ReplOffset>) {
        self.reply_offset = self.reply_offset.max(end.unwrap_or(ALL));
    }

    /// Notes that a command which may wait has told of any data, in this role. What was noted before it began has
    /// left with the replies of that time. In the other mode such a reply may outlast the role.
    pub(crate) fn tell_of_all(&mut self, word: RoleWord) {
        if self.awaits_set {
            self.guard(word);
        }
    }

    /// What the in-sync set has to hold before the replies made so far may leave, if it does not yet.
    #[inline]
    pub(crate) fn awaited_offset(&mut self, node: &Node) -> Option<ReplOffset> {
        let reply_offset = std::mem::take(&mut self.reply_offset);
        if !self.awaits_set || reply_offset == ReplOffset(0) {
            return None;
        }
        // Whoever joins the set is asked for what the log held after he was announced here. Either this sees
        // the announcement, or that sees our write.
        fence(Ordering::SeqCst);
        Some(reply_offset.min(node.replication.offset()))
            .filter(|reply_offset| node.in_sync.lacks(*reply_offset))
    }
}

/// Waits until the whole in-sync set holds the log up to `told`, and gives the replies that may leave then:
/// errors, if that takes too long. `made_in` is the role in which they were made; if it is over, the caller
/// finds that out.
///
/// # Errors
/// When no true reply can be made any more.
pub(crate) async fn confirmed<'r>(
    worker: &Worker,
    reply_offset: ReplOffset,
    made_in: Option<RoleWord>,
    replies: &'r [u8],
) -> Result<Cow<'r, [u8]>, End> {
    let (node, begun) = (&worker.node, clock::boot_now());
    node.in_sync.waiting.fetch_add(1, Ordering::SeqCst);
    let ticks = node.in_sync.ticks.load(Ordering::SeqCst);
    let verdict = || {
        if !node.in_sync.lacks(reply_offset) || made_in.is_some_and(|word| node.role.load() != word)
        {
            return Some(true);
        }
        // Few wait so long that the time matters.
        if node.in_sync.ticks.load(Ordering::SeqCst) == ticks {
            return None;
        }
        if made_in.is_some_and(|word| !node.role.may_reply(word)) {
            return Some(true);
        }
        let patience = Millis(node.live.load().settings.insync_timeout);
        (clock::boot_now().since(begun) >= patience).then_some(false)
    };
    let is_held = node.gates.pass(&worker.held, verdict).await;
    node.in_sync.waiting.fetch_sub(1, Ordering::SeqCst);
    if is_held {
        return Ok(Cow::Borrowed(replies));
    }
    unconfirmed(replies).map(Cow::Owned).ok_or(End::Dropped)
}

/// The replies with an error in place of each that is none; messages stay as they are.
fn unconfirmed(mut replies: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while !replies.is_empty() {
        let (_, len) = decode_value(replies).ok()??;
        let (reply, rest) = replies.split_at(len);
        match reply[0] {
            b'-' if reply.starts_with(b"-ASK ") => out.extend_from_slice(ASK_UNCONFIRMED),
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
    fn what_was_not_confirmed_becomes_as_many_errors() {
        let replies = b"+OK\r\n-WRONGTYPE x\r\n>1\r\n+m\r\n*2\r\n:1\r\n$1\r\na\r\n$-1\r\n";
        let error = format!("-{UNCONFIRMED}\r\n");
        let want = format!("{error}-WRONGTYPE x\r\n>1\r\n+m\r\n{error}{error}");
        assert_eq!(unconfirmed(replies), Some(want.into_bytes()));
        assert_eq!(unconfirmed(b"+half"), None);
    }

    #[test]
    fn a_slots_end_covers_changes_of_all() {
        let ends = SlotEnds::new(ReplOffset(5));
        let [a, b] = [1, 2].map(|slot| Slot::new(slot).expect("there is one"));
        ends.note(Some(a), ReplOffset(9));
        assert_eq!((ends.get(a), ends.get(b)), (ReplOffset(9), ReplOffset(5)));
        ends.note(None, ReplOffset(12));
        assert_eq!((ends.get(a), ends.get(b)), (ReplOffset(12), ReplOffset(12)));
    }
}
