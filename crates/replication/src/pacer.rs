//! Decides how far a master's writers may run ahead of one replica.
//!
//! The result is a log offset. A write beyond it is executed and sent as usual, but its reply waits.
//! The offset advances with the replica's own progress, so no rate has to be estimated, and writers
//! slow down instead of stopping.

use slotward_types::{Millis, ReplOffset};

use crate::timeline::Timeline;

/// The bounds that a [`Pacer`] keeps a replica within.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacerLimits {
    /// Unsent bytes at which writers slow down.
    pub window_bytes: u64,
    /// The bytes that may pile up during a full sync.
    pub sync_bytes: u64,
    /// The age that the replica's oldest missing write should stay well below.
    pub lag_max: Option<Millis>,
}

impl PacerLimits {
    /// The bytes that may be written in the first `elapsed` of a full sync, during which the replica
    /// reads none of them. Its duration is unknown, so the rate falls with time, but never to zero.
    pub fn sync_allowance(&self, elapsed: Millis) -> u64 {
        const RAMP_SECONDS: f64 = 2.0;
        const FLOOR_SECONDS: f64 = 1024.0;
        let seconds = elapsed.0 as f64 / 1000.0;
        let window = self.window_bytes as f64;
        // An eighth is left for the floor, and for the writes whose replies wait.
        let budget = (self.sync_bytes as f64 * 0.875).max(window);
        let reserve = (budget - window) * (RAMP_SECONDS / (RAMP_SECONDS + seconds)).sqrt();
        let floor = self.sync_bytes as f64 * seconds / FLOOR_SECONDS;
        (budget - reserve + floor) as u64
    }
}

/// The write limit for a replica that streams the log.
#[derive(Debug, Default)]
pub struct Pacer {
    timeline: Timeline,
    sent: u64,
    acked: u64,
    /// Keeps the unsent bytes within the window.
    byte_limit: u64,
    /// Set while the replica is too far behind in time.
    lag_limit: Option<u64>,
}

impl Pacer {
    /// Starts with a replica that needs the log from `position`.
    pub fn new(position: ReplOffset, end: ReplOffset) -> Pacer {
        Pacer { sent: position.0, acked: position.0, byte_limit: end.0, ..Pacer::default() }
    }

    /// The offset up to which writes may be acknowledged.
    pub fn limit(&self, limits: &PacerLimits) -> ReplOffset {
        let byte_limit = self.byte_limit.max(self.sent.saturating_add(limits.window_bytes));
        ReplOffset(self.lag_limit.map_or(byte_limit, |limit| limit.min(byte_limit)))
    }

    /// Accepts what was written while the replica was ignored. Writers would otherwise stop until it
    /// has made up for all of that.
    pub fn resume(&mut self, end: ReplOffset) {
        self.byte_limit = self.byte_limit.max(end.0);
        self.lag_limit = None;
    }

    /// Records that the log was sent up to `position`. Beyond the window, writers get half of that
    /// progress, and the other half shrinks the buffer.
    pub fn on_sent(&mut self, now: Millis, position: ReplOffset, end: ReplOffset) {
        self.timeline.record(now, end);
        self.byte_limit += position.0.saturating_sub(self.sent) / 2;
        self.sent = position.0;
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
        self.timeline.record(now, end);
        self.timeline.advance(acked);
        let lag = self.timeline.lag(now).0;
        // The lag keeps growing for a while after writers have slowed down, so the target is low.
        let target = limits.lag_max.map(|lag_max| lag_max.0 / 4);
        self.lag_limit = target.filter(|target| lag > target / 2).map(|target| {
            let share = (target as f64 / lag as f64).clamp(0.5, 2.0);
            // Unused credit does not add up, and a write that the replica has is never held.
            let before = self.lag_limit.map_or(end.0, |limit| limit.min(end.0));
            (before + (progress as f64 * share) as u64).max(self.acked)
        });
        progress > 0 || acked >= end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: PacerLimits =
        PacerLimits { window_bytes: 32 << 20, sync_bytes: 256 << 20, lag_max: Some(Millis(5000)) };
    /// What the sockets hold between the master and the replica.
    const IN_FLIGHT_BYTES: u64 = 4 << 20;

    #[derive(Debug, Default)]
    struct Run {
        written: u64,
        unsent_max: u64,
        lag_max_ms: u64,
        stall_max_ms: u64,
    }

    /// A minute of a closed-loop writer and a replica, with rates in bytes per millisecond.
    fn run(write_rate: u64, apply_rate: u64, backlog: u64) -> Run {
        let mut pacer = Pacer::new(ReplOffset(0), ReplOffset(backlog));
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
            ends.push(end);
            let sent = end.min(applied + IN_FLIGHT_BYTES);
            pacer.on_sent(Millis(now), ReplOffset(sent), ReplOffset(end));
            applied = sent.min(applied + apply_rate);
            if now % 25 == 0 {
                pacer.on_ack(Millis(now), ReplOffset(applied), ReplOffset(end), &LIMITS);
            }
            let oldest_missing = ends.partition_point(|end| *end <= applied);
            run.lag_max_ms = run.lag_max_ms.max((ends.len() - oldest_missing) as u64);
            run.unsent_max = run.unsent_max.max(end - sent);
            run.stall_max_ms = run.stall_max_ms.max(now - written_at);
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

    #[test]
    fn a_full_sync_always_allows_more_and_fills_the_buffer_only_after_minutes() {
        let allowed = |seconds: u64| LIMITS.sync_allowance(Millis(seconds * 1000));
        assert_eq!(allowed(0), LIMITS.window_bytes);
        assert!((0..3600).all(|second| allowed(second + 1) > allowed(second)));
        assert!(allowed(180) < LIMITS.sync_bytes);
    }
}
