//! Exponential backoff for reconnecting to the master.

use std::time::Duration;

use slotward_types::Backoff;

/// The longest delay after a link failure.
const DISCONNECT_DELAY_MAX: Duration = Duration::from_secs(1);
const AFTER_DISCONNECT: Backoff = Backoff::new(Duration::from_millis(20), DISCONNECT_DELAY_MAX);
/// The delay after rejecting the master's data. Each retry costs the master a full sync and may
/// fail the same way.
const AFTER_REFUSAL: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(3600));

/// The next delay for each kind of failure.
#[derive(Debug)]
pub(super) struct ReconnectBackoff {
    after_disconnect: Backoff,
    after_refusal: Backoff,
}

impl Default for ReconnectBackoff {
    fn default() -> Self {
        ReconnectBackoff { after_disconnect: AFTER_DISCONNECT, after_refusal: AFTER_REFUSAL }
    }
}

impl ReconnectBackoff {
    /// The delay after a link failure. `was_up` is whether the link reached the streaming state;
    /// `elapsed` is the attempt's duration.
    pub(super) fn after_disconnect(&mut self, was_up: bool, elapsed: Duration) -> Duration {
        if was_up || elapsed > DISCONNECT_DELAY_MAX {
            self.after_disconnect.reset();
        }
        self.after_disconnect.next_delay()
    }

    /// The delay after rejecting the master's data, given the link's uptime.
    pub(super) fn after_refusal(&mut self, uptime: Duration) -> Duration {
        if uptime > self.after_refusal.peek() {
            self.after_refusal.reset();
        }
        self.after_refusal.next_delay()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn refusals_back_off_exponentially() {
        let mut backoff = ReconnectBackoff::default();
        let delays: Vec<u64> = (0..12).map(|_| backoff.after_refusal(SECOND).as_secs()).collect();
        assert_eq!(delays, [5, 10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600]);
        assert_eq!(
            backoff.after_refusal(4000 * SECOND),
            AFTER_REFUSAL.peek(),
            "a long uptime resets the delay"
        );
    }

    #[test]
    fn disconnects_are_retried_quickly() {
        let mut backoff = ReconnectBackoff::default();
        for _ in 0..9 {
            assert!(backoff.after_disconnect(false, Duration::ZERO) <= SECOND);
        }
        assert_eq!(backoff.after_disconnect(false, Duration::ZERO), SECOND);
        assert_eq!(backoff.after_disconnect(true, Duration::ZERO), AFTER_DISCONNECT.peek());
    }
}
