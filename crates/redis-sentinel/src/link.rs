//! Connection state and ping-based liveness tracking.

use slotward_types::Millis;

use crate::monitor::{Destination, Effect, LinkId, MonitorShared, RequestKind, Target};

/// Delay before reconnecting.
const RECONNECT_AFTER: Millis = Millis(250);
/// Maximum number of outstanding requests. Beyond it, the peer is assumed not to be reading.
const PENDING_MAX: u32 = 100;

/// A connection that is open, connecting or closed.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    id: Option<LinkId>,
    /// When it was established.
    pub(crate) open_since: Option<Millis>,
    retry_at: Millis,
}

impl Connection {
    pub(crate) fn is_open(&self) -> bool {
        self.open_since.is_some()
    }

    /// Connects if disconnected and the retry delay has passed.
    pub(crate) fn ensure_connected(
        &mut self,
        common: &mut MonitorShared,
        connect: impl FnOnce() -> (Target, Destination),
    ) {
        if self.id.is_none() && common.now >= self.retry_at {
            let (target, to) = connect();
            self.id = Some(common.connect(target, to));
        }
    }

    pub(crate) fn on_open(&mut self, now: Millis) {
        self.open_since = Some(now);
    }

    /// Records that the connection was closed, by either side.
    pub(crate) fn on_closed(&mut self, now: Millis) {
        *self = Connection { retry_at: now + RECONNECT_AFTER, ..Connection::default() };
    }

    /// Closes the connection. The next attempt is not delayed.
    pub(crate) fn close(&mut self, common: &mut MonitorShared) {
        if let Some(id) = self.id {
            common.disconnect(id);
        }
        *self = Connection::default();
    }
}

/// The command connection and its ping state.
#[derive(Debug)]
pub(crate) struct CommandLink {
    pub(crate) link: Connection,
    /// Our address, as the other end sees it.
    pub(crate) local_host: String,
    /// Number of outstanding requests.
    pub(crate) pending: u32,
    /// Time of the oldest ping since the last valid reply.
    pub(crate) unanswered: Option<Millis>,
    pinged: Option<Millis>,
    /// Time of the last ping reply, valid or not.
    pub(crate) replied: Millis,
    /// Time of the last valid ping reply.
    pub(crate) last_valid_reply: Millis,
}

impl CommandLink {
    /// Starts with an outstanding ping, so that an instance that never replies is considered down.
    pub(crate) fn new(now: Millis) -> CommandLink {
        CommandLink {
            link: Connection::default(),
            local_host: String::new(),
            pending: 0,
            unanswered: Some(now),
            pinged: None,
            replied: now,
            last_valid_reply: now,
        }
    }

    /// Returns how long a valid reply has been outstanding.
    pub(crate) fn silence(&self, now: Millis) -> Millis {
        match self.unanswered {
            Some(since) => now.since(since),
            None if self.link.is_open() => Millis(0),
            None => now.since(self.last_valid_reply),
        }
    }

    /// Closes a connection that has had no reply for half of `down_after`: a new one may take
    /// another route, or fail fast.
    pub(crate) fn close_if_stalled(&mut self, common: &mut MonitorShared, down_after: Millis) {
        let now = common.now;
        let old_enough =
            self.link.open_since.is_some_and(|at| now.since(at) > common.periods.reconnect);
        let half = Millis(down_after.0 / 2);
        let stuck = self.unanswered.is_some_and(|at| now.since(at) > half);
        if old_enough && stuck && now.since(self.replied) > half {
            self.close(common);
        }
    }

    /// Sends a ping if one is due. `ping` is the command's name on the server.
    pub(crate) fn ping(&mut self, common: &mut MonitorShared, down_after: Millis, ping: &str) {
        let now = common.now;
        let period = down_after.min(common.periods.ping);
        let waited = self.pinged.is_none_or(|at| now.since(at) >= Millis(period.0 / 2));
        let due = self.pinged.is_none() || now.since(self.replied) >= period;
        if due && waited && self.send(common, RequestKind::Ping, &[ping]) {
            self.pinged = Some(now);
            self.unanswered.get_or_insert(now);
        }
    }

    pub(crate) fn on_pong(&mut self, now: Millis, is_good: bool) {
        self.replied = now;
        if is_good {
            self.last_valid_reply = now;
            self.unanswered = None;
        }
    }

    /// Sends a request. Returns whether it was sent.
    pub(crate) fn send<T: AsRef<str>>(
        &mut self,
        common: &mut MonitorShared,
        request: RequestKind,
        words: &[T],
    ) -> bool {
        let (Some(link), true) = (self.link.id, self.link.is_open()) else { return false };
        if self.pending >= PENDING_MAX {
            return false;
        }
        self.pending += 1;
        let words = words.iter().map(|word| word.as_ref().to_owned()).collect();
        common.effects.push(Effect::Request { link, request, words });
        true
    }

    pub(crate) fn on_open(&mut self, now: Millis, local_host: String) {
        self.link.on_open(now);
        self.local_host = local_host;
        self.pinged = None;
    }

    pub(crate) fn on_closed(&mut self, now: Millis) {
        self.link.on_closed(now);
        self.pending = 0;
    }

    pub(crate) fn close(&mut self, common: &mut MonitorShared) {
        self.link.close(common);
        self.pending = 0;
    }
}
