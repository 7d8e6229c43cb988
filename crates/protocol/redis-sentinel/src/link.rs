//! Connection state and ping-based liveness tracking.

use slotward_types::Millis;

use crate::monitor::{Destination, Effect, LinkId, LinkOwner, MonitorShared, RequestKind};

/// Delay before reconnecting.
const RECONNECT_AFTER: Millis = Millis(250);
/// Maximum number of outstanding requests. Beyond it, the peer is assumed not to be reading.
const PENDING_MAX: u32 = 100;

/// A connection that is open, connecting or closed.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    id: Option<LinkId>,
    /// When the connection was established.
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
        shared: &mut MonitorShared,
        connect: impl FnOnce() -> (LinkOwner, Destination),
    ) {
        if self.id.is_none() && shared.now >= self.retry_at {
            let (target, to) = connect();
            self.id = Some(shared.connect(target, to));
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
    pub(crate) fn close(&mut self, shared: &mut MonitorShared) {
        if let Some(id) = self.id {
            shared.disconnect(id);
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
    pub(crate) pending_requests: u32,
    /// Time of the oldest ping since the last valid reply.
    pub(crate) ping_pending_since: Option<Millis>,
    last_ping: Option<Millis>,
    /// Time of the last ping reply, valid or not.
    pub(crate) last_reply: Millis,
    /// Time of the last valid ping reply.
    pub(crate) last_valid_reply: Millis,
}

impl CommandLink {
    /// Starts with an outstanding ping, so that an instance that never replies is considered down.
    pub(crate) fn new(now: Millis) -> CommandLink {
        CommandLink {
            link: Connection::default(),
            local_host: String::new(),
            pending_requests: 0,
            ping_pending_since: Some(now),
            last_ping: None,
            last_reply: now,
            last_valid_reply: now,
        }
    }

    /// Returns how long a valid reply has been outstanding.
    pub(crate) fn unresponsive_for(&self, now: Millis) -> Millis {
        match self.ping_pending_since {
            Some(since) => now.since(since),
            None if self.link.is_open() => Millis(0),
            None => now.since(self.last_valid_reply),
        }
    }

    /// Closes a connection that has had no reply for half of `down_after`: a new one may take
    /// another route, or fail fast.
    pub(crate) fn close_if_stalled(&mut self, shared: &mut MonitorShared, down_after: Millis) {
        let now = shared.now;
        let old_enough =
            self.link.open_since.is_some_and(|at| now.since(at) > shared.periods.reconnect);
        let half = Millis(down_after.0 / 2);
        let stuck = self.ping_pending_since.is_some_and(|at| now.since(at) > half);
        if old_enough && stuck && now.since(self.last_reply) > half {
            self.close(shared);
        }
    }

    /// Sends a ping if one is due. `ping` is the command's name on the server.
    pub(crate) fn ping(&mut self, shared: &mut MonitorShared, down_after: Millis, ping: &str) {
        let now = shared.now;
        let period = down_after.min(shared.periods.ping);
        let may_resend = self.last_ping.is_none_or(|at| now.since(at) >= Millis(period.0 / 2));
        let due = self.last_ping.is_none() || now.since(self.last_reply) >= period;
        if due && may_resend && self.send(shared, RequestKind::Ping, &[ping]) {
            self.last_ping = Some(now);
            self.ping_pending_since.get_or_insert(now);
        }
    }

    pub(crate) fn on_pong(&mut self, now: Millis, is_valid: bool) {
        self.last_reply = now;
        if is_valid {
            self.last_valid_reply = now;
            self.ping_pending_since = None;
        }
    }

    /// Sends a request. Returns whether it was sent.
    pub(crate) fn send<T: AsRef<str>>(
        &mut self,
        shared: &mut MonitorShared,
        request: RequestKind,
        words: &[T],
    ) -> bool {
        let (Some(link), true) = (self.link.id, self.link.is_open()) else { return false };
        if self.pending_requests >= PENDING_MAX {
            return false;
        }
        self.pending_requests += 1;
        let words = words.iter().map(|word| word.as_ref().to_owned()).collect();
        shared.effects.push(Effect::Request { link, request, words });
        true
    }

    pub(crate) fn on_open(&mut self, now: Millis, local_host: String) {
        self.link.on_open(now);
        self.local_host = local_host;
        self.last_ping = None;
    }

    pub(crate) fn on_closed(&mut self, now: Millis) {
        self.link.on_closed(now);
        self.pending_requests = 0;
    }

    pub(crate) fn close(&mut self, shared: &mut MonitorShared) {
        self.link.close(shared);
        self.pending_requests = 0;
    }
}
