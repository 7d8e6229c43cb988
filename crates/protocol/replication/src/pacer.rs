//! Decides how far a master's writers may run ahead of one replica.
//!
//! The result is a log offset. A write beyond it is executed and sent as usual, but its reply waits.
//! The offset advances with the replica's own progress, so no rate has to be estimated, and writers
//! slow down instead of stopping.

use std::collections::VecDeque;

use slotward_types::{Millis, ReplOffset};

use crate::timeline::Timeline;

/// A bulk writer may queue what the replica applies in this time, which delays no client.
const BULK_LAG: Millis = Millis(250);
/// It may always queue this much more, so that its rate can grow.
const BULK_BYTES_MIN: u64 = 512 << 10;

/// The bounds that a [`Pacer`] keeps a replica within.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacerLimits {
    /// Unsent bytes at which writers slow down.
    pub window_bytes: u64,
    /// The age that the replica's oldest missing write should stay well below.
    pub lag_max: Option<Millis>,
}

/// The write limit for a replica that streams the log.
#[derive(Debug, Default)]
pub struct Pacer {
    timeline: Timeline,
    sent: u64,
    acked: u64,
    /// The acknowledgements of the last [`BULK_LAG`], and the one before them.
    recent_acks: VecDeque<(Millis, u64)>,
    /// Keeps the unsent bytes within the window.
    byte_limit: u64,
    /// Set while the replica is too far behind in time.
    lag_limit: Option<u64>,
    /// The end of the log when a full sync ended, until the replica has caught up. No failover
    /// depends on it yet, so writers give way only as far as it needs to gain on them.
    catching_up_to: Option<u64>,
}

impl Pacer {
    /// Starts with a replica that needs the log from `position`.
    pub fn new(position: ReplOffset, end: ReplOffset) -> Pacer {
        Pacer { sent: position.0, acked: position.0, byte_limit: end.0, ..Pacer::default() }
    }

    /// Starts with a replica that has loaded a snapshot of `position`.
    pub fn after_full_sync(position: ReplOffset, end: ReplOffset, limits: &PacerLimits) -> Pacer {
        let byte_limit = end.0 + limits.window_bytes / 4;
        Pacer { byte_limit, catching_up_to: Some(end.0), ..Pacer::new(position, end) }
    }

    /// The offset up to which writes may be acknowledged.
    pub fn limit(&self, limits: &PacerLimits) -> ReplOffset {
        if self.catching_up_to.is_some() {
            return ReplOffset(self.byte_limit.max(self.acked));
        }
        let byte_limit = self.byte_limit.max(self.sent.saturating_add(limits.window_bytes));
        ReplOffset(self.lag_limit.map_or(byte_limit, |limit| limit.min(byte_limit)))
    }

    /// The offset up to which a copy, or the deletion of one, may fill the log. It is below
    /// [`Pacer::limit`], so such a writer stops before clients have to.
    pub fn bulk_limit(&self, limits: &PacerLimits) -> ReplOffset {
        let before_clients = self.limit(limits).0.saturating_sub(limits.window_bytes / 8);
        if self.catching_up_to.is_some() || limits.lag_max.is_none() {
            return ReplOffset(before_clients);
        }
        let recent = self.recent_acks.front().map_or(0, |(_, acked)| self.acked - acked);
        ReplOffset(before_clients.min(self.acked + recent + BULK_BYTES_MIN))
    }

    /// Accepts what was written while the replica was ignored. Writers would otherwise stop until it
    /// has made up for all of that.
    pub fn resume(&mut self, end: ReplOffset) {
        self.byte_limit = self.byte_limit.max(end.0);
        self.lag_limit = None;
    }

    /// Records that the log was sent up to `position`. Beyond the window, writers get a share of that
    /// progress, and the rest shrinks the buffer.
    pub fn on_sent(
        &mut self,
        now: Millis,
        position: ReplOffset,
        end: ReplOffset,
        limits: &PacerLimits,
    ) {
        self.timeline.record(now, end);
        let progress = position.0.saturating_sub(self.sent);
        self.sent = position.0;
        self.byte_limit += match self.catching_up_to {
            Some(_) => progress * 3 / 4,
            None => progress / 2,
        };
        self.byte_limit = self.byte_limit.min(end.0.saturating_add(limits.window_bytes));
    }

    /// Records an acknowledgement. Returns whether the replica has made progress, or has nothing to do.
    pub fn on_ack(
        &mut self,
        now: Millis,
        acked: ReplOffset,
        end: ReplOffset,
        limits: &PacerLimits,
    ) -> bool {
        let progress = acked.0.saturating_sub(self.acked);
        self.acked += progress;
        self.record_ack(now);
        self.timeline.record(now, end);
        self.timeline.advance(acked);
        let lag = self.timeline.lag(now).0;
        // The lag keeps growing for a while after writers have slowed down, so the target is low.
        let target = limits.lag_max.map(|lag_max| lag_max.0 / 4);
        let is_close = end.0.saturating_sub(self.sent) <= limits.window_bytes
            && target.is_none_or(|target| lag <= target);
        if self.catching_up_to.take_if(|to| self.acked >= *to && is_close).is_some() {
            self.byte_limit = self.byte_limit.min(end.0);
        }
        let is_lagging = |target: &u64| lag > target / 2 && self.catching_up_to.is_none();
        self.lag_limit = target.filter(is_lagging).map(|target| {
            let share = (target as f64 / lag as f64).clamp(0.5, 2.0);
            // Unused credit does not add up, and a write that the replica has is never held.
            let before = self.lag_limit.map_or(end.0, |limit| limit.min(end.0));
            (before + (progress as f64 * share) as u64).max(self.acked)
        });
        progress > 0 || acked >= end
    }

    fn record_ack(&mut self, now: Millis) {
        if self.recent_acks.back().is_none_or(|(at, _)| *at < now) {
            self.recent_acks.push_back((now, self.acked));
        }
        while self.recent_acks.get(1).is_some_and(|(at, _)| now.since(*at) >= BULK_LAG) {
            self.recent_acks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: PacerLimits = PacerLimits { window_bytes: 32 << 20, lag_max: Some(Millis(5000)) };
    /// What the sockets hold between the master and the replica.
    const IN_FLIGHT_BYTES: u64 = 4 << 20;

    #[derive(Debug, Default)]
    struct Run {
        written: u64,
        unsent_max: u64,
        lag_max_ms: u64,
        stall_max_ms: u64,
        last_lag_bytes: u64,
    }

    /// A minute of a closed-loop writer and a replica, with rates in bytes per millisecond.
    fn run(write_rate: u64, apply_rate: u64, backlog: u64) -> Run {
        let pacer = Pacer::new(ReplOffset(0), ReplOffset(backlog));
        run_with(pacer, (write_rate, 0), apply_rate, backlog)
    }

    fn run_with(
        mut pacer: Pacer,
        (write_rate, bulk_rate): (u64, u64),
        apply_rate: u64,
        backlog: u64,
    ) -> Run {
        let mut run = Run::default();
        let mut ends = Vec::new();
        let mut end = backlog;
        let mut applied = 0;
        let mut written_at = 0;
        for now in 0..60_000 {
            if end <= pacer.limit(&LIMITS).0 {
                end += write_rate;
                run.written += write_rate;
                written_at = now;
            }
            if end <= pacer.bulk_limit(&LIMITS).0 {
                end += bulk_rate;
            }
            ends.push(end);
            let sent = end.min(applied + IN_FLIGHT_BYTES);
            pacer.on_sent(Millis(now), ReplOffset(sent), ReplOffset(end), &LIMITS);
            applied = sent.min(applied + apply_rate);
            if now % 25 == 0 {
                pacer.on_ack(Millis(now), ReplOffset(applied), ReplOffset(end), &LIMITS);
            }
            let oldest_missing = ends.partition_point(|end| *end <= applied);
            run.lag_max_ms = run.lag_max_ms.max((ends.len() - oldest_missing) as u64);
            run.unsent_max = run.unsent_max.max(end - sent);
            run.stall_max_ms = run.stall_max_ms.max(now - written_at);
            run.last_lag_bytes = end - applied;
        }
        run
    }

    #[test]
    fn a_replica_that_keeps_up_delays_nothing() {
        for rate in [1, 1000, 500_000] {
            assert_eq!(run(rate, rate * 2, 0).stall_max_ms, 0, "{rate} bytes per ms");
        }
    }

    #[test]
    fn writers_slow_down_to_the_speed_of_the_replica() {
        for apply_rate in [10, 1000, 200_000] {
            for factor in [2, 5] {
                let run = run(apply_rate * factor, apply_rate, 0);
                assert!(run.lag_max_ms < 5000, "{run:?}");
                assert!(run.unsent_max <= LIMITS.window_bytes + apply_rate * factor, "{run:?}");
                assert!(run.written >= apply_rate * 59_000, "the replica is kept busy: {run:?}");
                assert!(run.stall_max_ms <= 100, "{run:?}");
            }
        }
    }

    #[test]
    fn writers_go_on_while_a_large_backlog_shrinks() {
        let backlog = 200 << 20;
        let run = run(40_000, 20_000, backlog);
        assert!(run.unsent_max <= backlog + 40_000, "{run:?}");
        assert!(run.stall_max_ms <= 100, "{run:?}");
    }

    fn after_full_sync(write_rate: u64, apply_rate: u64, backlog: u64) -> Run {
        let pacer = Pacer::after_full_sync(ReplOffset(0), ReplOffset(backlog), &LIMITS);
        run_with(pacer, (write_rate, 0), apply_rate, backlog)
    }

    #[test]
    fn a_replica_that_catches_up_over_a_faster_link_delays_nothing() {
        for rate in [100, 2000, 200_000] {
            let run = after_full_sync(rate, rate * 3 / 2, rate * 20_000);
            assert!(run.written >= rate * 59_500, "{run:?}");
            assert!(run.last_lag_bytes <= rate, "{run:?}");
        }
    }

    #[test]
    fn a_replica_catches_up_with_writers_that_are_faster_than_its_link() {
        let run = after_full_sync(50_000, 10_000, 100_000_000);
        assert!(run.written >= 7500 * 59_000, "{run:?}");
        assert!(run.stall_max_ms <= 100, "{run:?}");
        assert!(run.last_lag_bytes <= 10_000 * 2000, "{run:?}");
    }

    #[test]
    fn a_bulk_writer_fills_the_link_without_delaying_clients() {
        for apply_rate in [2000, 10_000, 100_000] {
            let pacer = Pacer::new(ReplOffset(0), ReplOffset(0));
            let run = run_with(pacer, (apply_rate / 4, 256 << 10), apply_rate, 0);
            assert_eq!(run.stall_max_ms, 0, "{run:?}");
            assert!(run.last_lag_bytes > 0 && run.lag_max_ms < 1000, "{run:?}");
        }
    }
}
