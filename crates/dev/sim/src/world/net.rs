//! Connections and messages.
//!
//! A connection preserves order. During a partition its messages are queued (TCP retransmits) and
//! delivered later, unless either end has closed. Messages between sentinels are datagrams: they
//! may be delayed, duplicated, reordered or lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use slotward_failover::{NodeEvent, SentinelEvent, SentinelId, StreamId};

use super::{Event, MS, Proc, Scheduled, World};

/// Identifies a connection. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConnId(pub(super) u64);

/// Connection traffic, as opposed to datagrams.
pub(super) struct Tcp;

/// Idle time after which a node drops its connection to a sentinel.
const IDLE_TIMEOUT: u64 = 2_000 * MS;

#[derive(Default)]
pub(super) struct Net {
    /// Blocked `(from, to)` pairs.
    pub(super) cuts: BTreeSet<(Proc, Proc)>,
    /// Powered-off machines, which do not even send resets.
    pub(super) powered_off: BTreeSet<Proc>,
    /// When the last message of a connection arrives, per direction.
    last_arrival: BTreeMap<(ConnId, Proc), u64>,
    /// Messages waiting for a partition to heal.
    held_messages: BTreeMap<(Proc, Proc), VecDeque<(u64, Event)>>,
    /// Earliest delivery time per direction (for scenarios).
    pub(super) delayed_until: BTreeMap<(Proc, Proc), u64>,
    /// Streams whose lifelines a proxy has closed.
    closed_by_proxy: BTreeSet<ConnId>,
    last_conn_id: u64,
}

impl Net {
    pub(super) fn is_reachable(&self, from: Proc, to: Proc) -> bool {
        !self.cuts.contains(&(from, to))
    }

    pub(super) fn is_connected(&self, one: Proc, other: Proc) -> bool {
        self.is_reachable(one, other) && self.is_reachable(other, one)
    }

    pub(super) fn hold_back(&mut self, from: Proc, to: Proc, run: u64, event: Event) {
        // Datagrams are not retransmitted.
        if Tcp::of(&event).is_some() {
            self.held_messages.entry((from, to)).or_default().push_back((run, event));
        }
    }

    pub(super) fn new_conn(&mut self) -> ConnId {
        self.last_conn_id += 1;
        ConnId(self.last_conn_id)
    }
}

impl World {
    fn delay(&mut self) -> u64 {
        if self.random.chance(self.faults.long_delay) {
            return 200 * MS + self.random.below(3000 * MS);
        }
        50 + self.random.below(self.faults.delay_max_us.max(MS))
    }

    /// Sends on a connection: reliable and in order.
    pub(super) fn send_on(&mut self, conn: ConnId, from: Proc, to: Proc, event: Event) {
        if let Some(meter) = &mut self.meter {
            meter.record_message(from, to, &event);
        }
        let mut after = self.delay();
        let on_stream = matches!(event, Event::ToSentinel(..) | Event::ToNode(..));
        let is_datagram = self.faults.datagrams && on_stream;
        if self.random.chance(self.faults.loss) {
            if is_datagram {
                return;
            }
            after += 200 * MS;
        }
        let mut at = self.not_before(from, to, self.now + after);
        if !is_datagram {
            let last = self.net.last_arrival.entry((conn, to)).or_default();
            at = at.max(*last);
            *last = at;
        } else if self.random.chance(self.faults.duplicate) {
            let later = at + self.delay() - self.now;
            self.schedule_arrival(later, from, to, event.clone());
        }
        self.schedule_arrival(at - self.now, from, to, event);
    }

    /// Sends a datagram between sentinels.
    pub(super) fn send_datagram(&mut self, from: Proc, to: Proc, event: Event) {
        if !self.net.is_reachable(from, to) || self.random.chance(self.faults.loss) {
            return;
        }
        if self.random.chance(self.faults.duplicate) {
            let after = self.delay();
            self.schedule_arrival(after, from, to, event.clone());
        }
        let after = self.delay();
        let at = self.not_before(from, to, self.now + after);
        self.schedule_arrival(at - self.now, from, to, event);
    }

    fn not_before(&self, from: Proc, to: Proc, at: u64) -> u64 {
        self.net.delayed_until.get(&(from, to)).map_or(at, |&until| at.max(until))
    }

    fn schedule_arrival(&mut self, after: u64, from: Proc, to: Proc, event: Event) {
        let run = self.procs[to].run;
        self.schedule(after, Scheduled::Arrive { from, to, run, event });
    }

    /// Delays new messages in this direction until `ms` milliseconds from now.
    pub(crate) fn delay_link(&mut self, from: Proc, to: Proc, ms: u64) {
        self.net.delayed_until.insert((from, to), self.now + ms * MS);
    }

    /// Receives a message. A message for an unknown connection triggers a reset.
    pub(super) fn receive(&mut self, from: Proc, to: Proc, run: u64, event: Event) {
        let Some(conn) = Tcp::of(&event) else {
            self.deliver(to, run, event);
            return;
        };
        if self.has_conn(to, from, conn) {
            if !self.procs[to].frozen {
                self.procs[to].last_received.insert(from, self.now);
            }
            self.deliver(to, run, event);
        } else if !matches!(event, Event::Closed(_)) && !self.net.powered_off.contains(&to) {
            self.send_close(to, from, conn);
        }
    }

    /// Whether this end has the connection. A listening socket accepts new links.
    fn has_conn(&self, proc: Proc, other: Proc, conn: ConnId) -> bool {
        self.is_alive(proc)
            && (self.procs[proc].streams.get(&other) == Some(&conn)
                || self.procs[proc].plane.has_conn(conn))
    }

    /// Notifies the peer that this end has closed.
    pub(super) fn send_close(&mut self, from: Proc, to: Proc, conn: ConnId) {
        self.send_on(conn, from, to, Event::Closed(conn));
    }

    /// The node's proxy fails: the other processes see their connections close, while the node's own
    /// ends stay open and receive nothing.
    pub(crate) fn fail_proxy(&mut self, node: Proc) {
        assert!(self.plan.has_proxies, "nothing closes a direct connection for a live node");
        self.trace_line(|world| format!("the proxy of {} fails", world.name(node)));
        let streams = self.procs[node].streams.clone();
        self.net.closed_by_proxy.extend(streams.values());
        for (other, conn) in streams.into_iter().chain(self.procs[node].plane.links()) {
            let delay = self.delay();
            self.schedule_local(delay, other, Event::Closed(conn));
        }
        self.isolate(node);
    }

    /// The other end of a connection has closed.
    pub(super) fn on_closed(&mut self, proc: Proc, conn: ConnId) {
        let stream = self.procs[proc].streams.iter().find(|(_, known)| **known == conn);
        if let Some((&other, _)) = stream {
            self.procs[proc].streams.remove(&other);
            self.on_stream_closed(proc, other, conn);
        } else {
            self.link_closed(proc, conn);
        }
    }

    fn on_stream_closed(&mut self, proc: Proc, other: Proc, conn: ConnId) {
        if self.is_sentinel(proc) {
            self.step_sentinel(proc, SentinelEvent::StreamClosed(StreamId(conn.0)));
            // The kernel closes the lifeline along with the stream, and so does a failing proxy.
            let has_exited = !self.is_alive(other) && !self.net.powered_off.contains(&other);
            if has_exited || self.net.closed_by_proxy.remove(&conn) || !self.plan.has_lifelines {
                let of = self.member(other);
                self.step_sentinel(proc, SentinelEvent::LifelineClosed { of, was_idle: true });
            }
        } else {
            self.step_node(proc, NodeEvent::SentinelDown(SentinelId(other as u64)));
        }
    }

    pub(super) fn release_held(&mut self, from: Proc, to: Proc) {
        let Some(messages) = self.net.held_messages.remove(&(from, to)) else { return };
        for (run, event) in messages {
            // Deliver immediately, so that later messages cannot overtake this one.
            self.receive(from, to, run, event);
        }
    }

    /// Keeps a stream open from every node to every sentinel, and drops those that time out.
    pub(super) fn open_streams(&mut self) {
        for node in self.nodes() {
            if !self.is_running(node) {
                continue;
            }
            for sentinel in self.sentinels() {
                match self.procs[node].streams.get(&sentinel).copied() {
                    Some(conn) => {
                        let received_at =
                            self.procs[node].last_received.get(&sentinel).copied().unwrap_or(0);
                        let timed_out = self.now - received_at > IDLE_TIMEOUT;
                        if timed_out || self.random.chance(self.faults.reset) {
                            self.procs[node].streams.remove(&sentinel);
                            self.send_close(node, sentinel, conn);
                            self.on_stream_closed(node, sentinel, conn);
                        }
                    }
                    None => self.open_stream(node, sentinel, false),
                }
            }
        }
    }

    /// Makes the node dial its sentinels now, instead of after a random delay.
    pub fn reconnect(&mut self, node: Proc) {
        for sentinel in self.sentinels() {
            if !self.procs[node].streams.contains_key(&sentinel) {
                self.open_stream(node, sentinel, true);
            }
        }
    }

    fn open_stream(&mut self, node: Proc, sentinel: Proc, is_due: bool) {
        let connects_now = is_due || self.random.chance(600);
        if !connects_now || !self.is_running(sentinel) || !self.net.is_connected(node, sentinel) {
            return;
        }
        let conn = self.net.new_conn();
        self.procs[node].streams.insert(sentinel, conn);
        self.procs[sentinel].streams.insert(node, conn);
        self.procs[node].last_received.insert(sentinel, self.now);
        let opened = SentinelEvent::StreamOpened(StreamId(conn.0), self.member(node));
        self.step_sentinel(sentinel, opened);
        let is_direct = !self.plan.has_proxies;
        self.step_sentinel(
            sentinel,
            SentinelEvent::LifelineOpened { of: self.member(node), is_direct },
        );
        self.step_node(node, NodeEvent::SentinelUp(SentinelId(sentinel as u64)));
    }
}
