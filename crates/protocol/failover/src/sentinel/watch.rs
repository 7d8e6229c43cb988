//! A sentinel's per-node failure detector: heartbeats, streams and probes.

use slotward_topology::{Member, Timing};
use slotward_types::{Incarnation, Millis};

use super::StreamId;
use crate::message::{DiskStatus, Heartbeat};
use crate::plant::{Plant, planted};

/// After this much silence, a broken lifeline says nothing: TCP's keepalive may have ended it.
const LIFELINE_SILENCE_MAX: Millis = Millis(60_000);

/// One node, as this sentinel sees it.
#[derive(Debug)]
pub(super) struct WatchedNode {
    /// The newest known incarnation.
    pub(super) incarnation: Incarnation,
    /// The time of the node's last heartbeat, or the start of monitoring.
    pub(super) last_seen: Millis,
    pub(super) heartbeat: Option<Heartbeat>,
    pub(super) stream: Option<StreamId>,
    closed: Option<ClosedStream>,
    /// The newest lifeline of this incarnation.
    lifeline: Option<Lifeline>,
    /// The round-trip time to the node.
    pub(super) round_trip: Millis,
    /// Whether `+sdown` has been published.
    pub(super) sdown: bool,
    /// The time since which every heartbeat has reported an unhealthy disk.
    pub(super) disk_unhealthy_since: Option<Millis>,
}

#[derive(Debug, Clone, Copy)]
struct Lifeline {
    is_direct: bool,
    state: LifelineState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LifelineState {
    Open,
    /// Closed by the kernel at its other end, for a process that died there.
    ClosedIdle,
    /// Reset, timed out or given up. The node may be running.
    Broken,
}

/// Why a node counts as down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DownCause {
    Exited,
    /// Its connections have closed, without proof that it has exited.
    CutOff,
    Silent,
}

/// A stream that ended and was not opened again.
#[derive(Debug)]
struct ClosedStream {
    at: Millis,
    probed_at: Millis,
    probe_connected: bool,
    /// The reconnect wait at the last probe. A longer one that is configured afterwards must not
    /// bring a node that has exited back to life.
    wait: Millis,
}

impl WatchedNode {
    /// Starts monitoring a node.
    pub(super) fn new(now: Millis, incarnation: Incarnation) -> Self {
        WatchedNode {
            incarnation,
            last_seen: now,
            heartbeat: None,
            stream: None,
            closed: None,
            lifeline: None,
            round_trip: Millis(0),
            sdown: false,
            disk_unhealthy_since: None,
        }
    }

    /// Registers a new stream. Returns false for streams of older incarnations, which are ignored.
    pub(super) fn on_opened(
        &mut self,
        now: Millis,
        stream: StreamId,
        incarnation: Incarnation,
    ) -> bool {
        if incarnation < self.incarnation {
            return false;
        }
        if incarnation > self.incarnation {
            let WatchedNode { sdown, round_trip, .. } = *self;
            *self = WatchedNode { sdown, round_trip, ..WatchedNode::new(now, incarnation) };
        }
        self.stream = Some(stream);
        self.closed = None;
        true
    }

    /// Records that a stream closed. Returns true if it was the current stream, so that a probe is
    /// due.
    pub(super) fn on_closed(&mut self, now: Millis, stream: StreamId, timing: &Timing) -> bool {
        if self.stream != Some(stream) {
            return false;
        }
        self.stream = None;
        let wait = self.reconnect_wait(timing);
        self.closed = Some(ClosedStream { at: now, probed_at: now, probe_connected: false, wait });
        true
    }

    pub(super) fn on_lifeline_opened(&mut self, is_direct: bool) {
        self.lifeline = Some(Lifeline { is_direct, state: LifelineState::Open });
    }

    pub(super) fn on_lifeline_closed(&mut self, now: Millis, was_idle: bool) {
        let Some(lifeline) = &mut self.lifeline else { return };
        if was_idle {
            lifeline.state = LifelineState::ClosedIdle;
        } else if now.since(self.last_seen) <= LIFELINE_SILENCE_MAX {
            lifeline.state = LifelineState::Broken;
        }
    }

    fn has_lifeline(&self) -> bool {
        self.lifeline.is_some_and(|lifeline| lifeline.state == LifelineState::Open)
    }

    /// Whether the last lifeline was direct. `None` if there has been none.
    pub(super) fn is_direct(&self) -> Option<bool> {
        self.lifeline.map(|lifeline| lifeline.is_direct)
    }

    /// Whether the process has a connection that it has not closed.
    pub(super) fn is_connected(&self) -> bool {
        self.stream.is_some() || self.has_lifeline()
    }

    /// Drops the evidence that the node has exited. It may have returned without connecting here.
    pub(super) fn forget_closed_stream(&mut self) {
        self.closed = None;
    }

    pub(super) fn on_heartbeat(&mut self, now: Millis, heartbeat: Heartbeat) {
        self.last_seen = now;
        self.disk_unhealthy_since = match heartbeat.disk {
            DiskStatus::Healthy => None,
            _ => self.disk_unhealthy_since.or(Some(now)),
        };
        self.heartbeat = Some(heartbeat);
    }

    /// The status of the node's disk, as last reported.
    pub(super) fn disk(&self) -> DiskStatus {
        self.heartbeat.as_ref().map(|beat| beat.disk).unwrap_or_default()
    }

    pub(super) fn on_probed(&mut self, reached: bool) {
        if let Some(closed) = &mut self.closed {
            closed.probe_connected = reached;
        }
    }

    /// The time allowed for reopening a closed stream: the close must reach the node, and a new
    /// connection and its first message must arrive here.
    pub(super) fn reconnect_wait(&self, timing: &Timing) -> Millis {
        timing.reconnect_wait.max(Millis(self.round_trip.0 * 3))
    }

    /// Whether to probe again: the last probe connected, but no stream has been opened.
    pub(super) fn probe_due(&mut self, now: Millis, timing: &Timing) -> bool {
        let wait = self.reconnect_wait(timing);
        match &mut self.closed {
            Some(closed)
                if closed.probe_connected
                    && now.since(closed.probed_at) >= probe_interval(wait) =>
            {
                closed.probed_at = now;
                closed.probe_connected = false;
                closed.wait = wait;
                true
            }
            _ => false,
        }
    }

    /// Whether the process is known to have exited. Closed connections alone do not show that: a
    /// proxy closes them for a live node, whose own ends stay open and whose lease runs on.
    pub(super) fn has_exited(&self, now: Millis) -> bool {
        let is_proof = |lifeline: Lifeline| {
            lifeline.state == LifelineState::ClosedIdle
                && (lifeline.is_direct || planted(Plant::ProxyTakenForDirect))
        };
        self.is_cut_off(now) && self.lifeline.is_some_and(is_proof)
    }

    /// Whether its stream and its lifeline closed, no new stream opened within the reconnect wait,
    /// and the last probe did not connect in time.
    pub(super) fn is_cut_off(&self, now: Millis) -> bool {
        self.closed.as_ref().is_some_and(|closed| {
            !self.has_lifeline()
                && !closed.probe_connected
                && now.since(closed.at) >= closed.wait
                && now.since(closed.probed_at) >= probe_interval(closed.wait)
        })
    }

    /// Returns the time the node has been unreachable, and why.
    pub(super) fn downtime(&self, now: Millis, listening_since: Millis) -> (Millis, DownCause) {
        match &self.closed {
            Some(closed) if self.has_exited(now) => (now.since(closed.at), DownCause::Exited),
            Some(closed) => (now.since(closed.at), DownCause::CutOff),
            None => (now.since(self.last_seen.max(listening_since)), DownCause::Silent),
        }
    }

    /// The time at which heartbeats time out. `listening_since` is the time this sentinel started or
    /// last resumed from a stall.
    pub(super) fn timeout(&self, listening_since: Millis, timing: &Timing) -> Millis {
        self.last_seen.max(listening_since) + timing.down_after
    }

    /// Whether this incarnation is connected and has sent a recent heartbeat.
    pub(super) fn is_reachable(
        &self,
        now: Millis,
        incarnation: Incarnation,
        timing: &Timing,
    ) -> bool {
        self.incarnation == incarnation
            && self.stream.is_some()
            && self.heartbeat.is_some()
            && now.since(self.last_seen) <= Millis(timing.heartbeat.0 * 3)
    }

    /// Like `is_reachable`, for a member.
    pub(super) fn is_member_reachable(&self, now: Millis, member: Member, timing: &Timing) -> bool {
        self.is_reachable(now, member.incarnation, timing)
    }
}

fn probe_interval(reconnect_wait: Millis) -> Millis {
    Millis((reconnect_wait.0 / 2).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_direct_lifeline_that_closes_idle_proves_an_exit() {
        let now = Millis(300_000);
        for (why, is_direct, close, is_cut_off, has_exited) in [
            ("a crash", Some(true), Some((5_000, true)), true, true),
            ("a firewall that rejects packets", Some(true), None, false, false),
            (
                "a firewall that resets all connections",
                Some(true),
                Some((5_000, false)),
                true,
                false,
            ),
            ("a keepalive that fails", Some(true), Some((300_000, false)), false, false),
            ("a proxy that stops", Some(false), Some((5_000, true)), true, false),
            ("no lifeline yet", None, None, true, false),
        ] {
            let mut node = WatchedNode::new(Millis(0), Incarnation(1));
            node.on_opened(Millis(0), StreamId(1), Incarnation(1));
            if let Some(is_direct) = is_direct {
                node.on_lifeline_opened(is_direct);
            }
            node.on_closed(Millis(0), StreamId(1), &Timing::default());
            if let Some((at, was_idle)) = close {
                node.on_lifeline_closed(Millis(at), was_idle);
            }
            assert_eq!(
                (node.is_cut_off(now), node.has_exited(now)),
                (is_cut_off, has_exited),
                "{why}"
            );
        }
    }

    #[test]
    fn a_longer_reconnect_wait_does_not_revive_a_node() {
        let short = Timing { reconnect_wait: Millis(50), ..Timing::default() };
        let long = Timing { reconnect_wait: Millis(300), ..Timing::default() };
        let mut node = WatchedNode::new(Millis(0), Incarnation(1));
        node.on_opened(Millis(0), StreamId(1), Incarnation(1));
        node.on_closed(Millis(0), StreamId(1), &short);
        assert!(!node.is_cut_off(Millis(49)));
        assert!(!node.probe_due(Millis(60), &long));
        assert!(node.is_cut_off(Millis(60)));

        // The next probe has the new wait.
        node.on_probed(true);
        assert!(node.probe_due(Millis(150), &long));
        assert!(!node.is_cut_off(Millis(299)));
        assert!(node.is_cut_off(Millis(300)));
    }
}
