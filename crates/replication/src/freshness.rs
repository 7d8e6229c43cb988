//! How old a replica's data are, by its own clock.

use slotward_types::{Millis, ReplOffset};

/// Clocks drift apart by at most one part in so many. Stamps that come later than that explains were held up.
const DRIFT: u64 = 1000;

/// What the master's stamps tell of the age of a replica's data.
///
/// A stamp names a moment of the master's clock and where its log ended then. Clocks begin anywhere; the
/// stamp that took the shortest way tells how far apart they are. One that waited in a socket, because the
/// replica or the network stood still, is found to be old.
#[derive(Debug, Default)]
pub struct Freshness {
    /// The stamp whose log end has not been applied yet.
    awaited: Option<(u64, ReplOffset)>,
    /// How far our clock was ahead when the stamp with the shortest way came, and when that was.
    shortest: Option<(i64, Millis)>,
    /// How far our clock is ahead at most, as of the last stamp.
    ahead: i64,
}

impl Freshness {
    /// Stands for the end of the log in the stamps of a master without a lease, which may have a successor. No log ends
    /// there, and older replicas read it as an offset that they have reached.
    pub const NO_LEASE: ReplOffset = ReplOffset(1);
    /// At `now`, a stamp came: its master's clock, and the end of its log then.
    pub fn on_stamp(&mut self, now: Millis, sent: u64, log_end: ReplOffset) {
        let ahead = now.0 as i64 - sent as i64;
        let drifted = self.shortest.map(|(then, at)| then + (now.since(at).0 / DRIFT) as i64);
        self.ahead = drifted.map_or(ahead, |drifted| drifted.min(ahead));
        if self.ahead == ahead {
            self.shortest = Some((ahead, now));
        }
        if log_end != Freshness::NO_LEASE {
            self.awaited.get_or_insert((sent, log_end));
        }
    }

    /// The replica has applied the log up to here. Gives the moment, by our clock, whose data it has for
    /// certain, if that is news.
    pub fn on_applied(&mut self, end: ReplOffset) -> Option<Millis> {
        let (sent, _) = self.awaited.take_if(|(_, log_end)| *log_end <= end)?;
        Some(Millis((sent as i64 + self.ahead).max(0) as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_are_as_old_as_the_stamp_that_they_reach() {
        let mut fresh = Freshness::default();
        // Our clock is 5,000 ahead, and the way takes 1 to 3.
        for (now, sent, end, applied, want) in [
            (6_003, 1_000, 10, 10, Some(6_003)),
            (6_101, 1_100, 20, 10, None),
            // The first of the two is still awaited.
            (6_202, 1_200, 30, 20, Some(6_101)),
            (6_302, 1_300, 40, 45, Some(6_301)),
            // We stood still for a minute: this lay in the socket. Clocks may have drifted by 60.
            (66_302, 1_400, 50, 50, Some(6_461)),
            (66_303, 61_300, 50, 50, Some(66_303)),
        ] {
            fresh.on_stamp(Millis(now), sent, ReplOffset(end));
            assert_eq!(fresh.on_applied(ReplOffset(applied)), want.map(Millis), "at {now}");
        }
        assert_eq!(fresh.on_applied(ReplOffset(99)), None, "no news");
    }

    #[test]
    fn a_delay_that_grows_is_not_taken_for_drift() {
        let mut fresh = Freshness::default();
        // The link carries half of what is written, for two minutes.
        for now in (0..=120_000).step_by(200) {
            fresh.on_stamp(Millis(now), now / 2, ReplOffset(now));
            let as_of = fresh.on_applied(ReplOffset(now)).expect("it has applied what came");
            assert!(as_of.0 - now / 2 <= 120, "at {now} it claims the data of {as_of:?}");
        }
    }
}
