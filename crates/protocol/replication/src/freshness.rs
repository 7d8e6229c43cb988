//! Estimates the staleness of a replica's data, using its own clock.

use slotward_types::{Millis, ReplOffset};

/// Clocks drift by at most 1 part in `DRIFT_DIVISOR`. Any further lateness of a stamp counts as
/// delay.
const DRIFT_DIVISOR: u64 = 1000;

/// Derives the age of a replica's data from the master's stamps.
///
/// A stamp holds the master's clock reading and its log end offset. The clocks have arbitrary
/// origins, so their offset is estimated from the lowest-latency stamp. A stamp that sat in a
/// socket buffer during a replica or network stall is thus recognized as old.
#[derive(Debug, Default)]
pub struct Freshness {
    /// The stamp whose log end has not been applied yet.
    pending_stamp: Option<Stamp>,
    /// The measurement of the lowest-latency stamp.
    best_sample: Option<Sample>,
    /// Upper bound on how far our clock is ahead, as of the last stamp.
    clock_offset: i64,
}

#[derive(Debug, Clone, Copy)]
struct Stamp {
    /// The master's clock.
    sent_ms: u64,
    log_end: ReplOffset,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    /// Our clock at the stamp's arrival, minus the master's when it was sent.
    clock_offset: i64,
    received_at: Millis,
}

impl Freshness {
    /// Placeholder log end, sent by a master that has no lease and so may have been replaced. No
    /// log ends at this offset, and replicas of older versions treat it as already reached.
    pub const NO_LEASE: ReplOffset = ReplOffset(1);

    /// Records a stamp received at `now`, with the master's clock reading and log end.
    pub fn on_stamp(&mut self, now: Millis, sent_ms: u64, log_end: ReplOffset) {
        let clock_offset = now.0 as i64 - sent_ms as i64;
        // A measurement includes the stamp's delay, so each is an upper bound and the lowest is the
        // best. An old one is loosened by the drift that is possible since.
        self.clock_offset = match self.best_sample {
            Some(best) => {
                let drift_ms = (now.since(best.received_at).0 / DRIFT_DIVISOR) as i64;
                clock_offset.min(best.clock_offset + drift_ms)
            }
            None => clock_offset,
        };
        if self.clock_offset == clock_offset {
            self.best_sample = Some(Sample { clock_offset, received_at: now });
        }
        if log_end != Freshness::NO_LEASE {
            // The older stamp is kept. A replica that always lags would never reach the newest.
            self.pending_stamp.get_or_insert(Stamp { sent_ms, log_end });
        }
    }

    /// Records the applied offset. If it reaches the pending stamp, returns the local time as of
    /// which the data is known to be current.
    pub fn on_applied(&mut self, end: ReplOffset) -> Option<Millis> {
        let stamp = self.pending_stamp.take_if(|stamp| stamp.log_end <= end)?;
        Some(Millis((stamp.sent_ms as i64 + self.clock_offset).max(0) as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staleness_follows_the_last_applied_stamp() {
        let mut fresh = Freshness::default();
        // Our clock is 5,000 ahead, and the latency is 1 to 3.
        for (now, sent_ms, end, applied, want) in [
            (6_003, 1_000, 10, 10, Some(6_003)),
            (6_101, 1_100, 20, 10, None),
            // The earlier of the two stamps is still pending.
            (6_202, 1_200, 30, 20, Some(6_101)),
            (6_302, 1_300, 40, 45, Some(6_301)),
            // This stamp sat in the socket during a one-minute stall. Clocks may have drifted by
            // 60.
            (66_302, 1_400, 50, 50, Some(6_461)),
            (66_303, 61_300, 50, 50, Some(66_303)),
        ] {
            fresh.on_stamp(Millis(now), sent_ms, ReplOffset(end));
            assert_eq!(fresh.on_applied(ReplOffset(applied)), want.map(Millis), "at {now}");
        }
        assert_eq!(fresh.on_applied(ReplOffset(99)), None, "no news");
    }

    #[test]
    fn growing_delay_is_not_mistaken_for_drift() {
        let mut fresh = Freshness::default();
        // For two minutes, the link's throughput is half the write rate.
        for now in (0..=120_000).step_by(200) {
            fresh.on_stamp(Millis(now), now / 2, ReplOffset(now));
            let as_of = fresh.on_applied(ReplOffset(now)).expect("it has applied what came");
            assert!(as_of.0 - now / 2 <= 120, "at {now} it claims the data of {as_of:?}");
        }
    }
}
