//! Tells a run that takes long from one that repeats itself.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use slotward_admin_client::copies::CopyStatus;

/// The time of a run's last progress.
pub(super) struct ProgressClock {
    progressed_at: Instant,
    actions: BTreeSet<String>,
    /// The most that the running copies had sent since the last new action.
    sent_bytes_max: u64,
}

impl ProgressClock {
    pub(super) fn new(now: Instant) -> ProgressClock {
        ProgressClock { progressed_at: now, actions: BTreeSet::new(), sent_bytes_max: 0 }
    }

    /// An action is progress only the first time.
    pub(super) fn on_action(&mut self, now: Instant, action: &str) {
        if self.actions.insert(action.to_owned()) {
            self.progressed_at = now;
            self.sent_bytes_max = 0;
        }
    }

    /// A copy that starts over has to get further than before.
    pub(super) fn on_copies(&mut self, now: Instant, copies: &[CopyStatus]) {
        let gaining = copies.iter().filter(|copy| !copy.falling_behind);
        let sent_bytes = gaining.map(|copy| copy.sent_bytes).sum();
        if sent_bytes > self.sent_bytes_max {
            self.progressed_at = now;
            self.sent_bytes_max = sent_bytes;
        }
    }

    pub(super) fn idle_time(&self, now: Instant) -> Duration {
        now - self.progressed_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_attempt_is_progress_only_beyond_the_last() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let sent = |bytes: u64| {
            CopyStatus::from_info(&format!(
                "slotward_copy0:kind=slot-move,peer=h:1,phase=snapshot,sent_bytes={bytes},left_bytes=1,\
                 spooled_bytes=0,send_rate=1,write_rate=0,seconds_left=1,falling_behind=0"
            ))
        };
        let mut clock = ProgressClock::new(start);
        clock.on_action(at(1), "move");
        clock.on_copies(at(2), &sent(50));
        clock.on_action(at(3), "move");
        clock.on_copies(at(4), &sent(40));
        assert_eq!(clock.idle_time(at(5)).as_secs(), 3);
        clock.on_copies(at(5), &sent(60));
        assert_eq!(clock.idle_time(at(5)).as_secs(), 0);
    }
}
