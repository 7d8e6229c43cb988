//! Fsync policy and automatic rewrite scheduling for the AOF.

use slotward_types::Millis;

/// Consecutive failures after which automatic rewrites back off.
const FAILURES_BEFORE_BACKOFF: u32 = 3;
const MINUTE_MS: u64 = 60_000;

/// The fsync policy (`appendfsync`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Before the write is acknowledged.
    Always,
    /// Once a second.
    EverySecond,
    /// Left to the operating system.
    Never,
}

impl SyncPolicy {
    /// Parses the setting's value.
    pub fn from_setting(word: &str) -> SyncPolicy {
        match word {
            "always" => SyncPolicy::Always,
            "no" => SyncPolicy::Never,
            _ => SyncPolicy::EverySecond,
        }
    }
}

/// Thresholds that trigger an automatic rewrite.
#[derive(Debug, Clone, Copy)]
pub struct GrowthLimits {
    /// Growth as a percentage of the size after the last rewrite; 0 disables rewrites.
    pub percentage: u64,
    /// Minimum size for an automatic rewrite.
    pub bytes_min: u64,
}

impl GrowthLimits {
    /// Whether an AOF of this size needs a rewrite. `bytes_before` is the size after the last
    /// rewrite.
    pub fn are_exceeded(&self, bytes: u64, bytes_before: u64) -> bool {
        let growth = bytes.saturating_sub(bytes_before.max(1));
        self.percentage > 0
            && bytes > self.bytes_min
            && u128::from(growth) * 100 / u128::from(bytes_before.max(1))
                >= u128::from(self.percentage)
    }
}

/// Exponential backoff for automatic rewrites, since each failure leaves another increment behind.
#[derive(Debug, Clone, Copy, Default)]
pub struct RewriteBackoff {
    failures: u32,
    next_at: Option<Millis>,
    delay_minutes: u64,
}

/// Whether an automatic rewrite may begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// The rewrite may start.
    Allowed,
    /// Still backing off.
    TooEarly,
    /// A backoff period starts now.
    Delayed {
        /// The length of the backoff.
        minutes: u64,
    },
}

impl RewriteBackoff {
    /// Records the outcome of a rewrite.
    pub fn on_end(&mut self, succeeded: bool) {
        if succeeded {
            *self = RewriteBackoff::default();
        } else {
            self.failures += 1;
        }
    }

    /// Number of consecutive failures.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Checks whether a due rewrite may start.
    pub fn check(&mut self, now: Millis) -> Retry {
        if self.failures < FAILURES_BEFORE_BACKOFF {
            return Retry::Allowed;
        }
        match self.next_at {
            Some(at) if now < at => Retry::TooEarly,
            Some(_) => {
                self.next_at = None;
                Retry::Allowed
            }
            None => {
                self.delay_minutes = (self.delay_minutes * 2).clamp(1, 60);
                self.next_at = Some(Millis(now.0 + self.delay_minutes * MINUTE_MS));
                Retry::Delayed { minutes: self.delay_minutes }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_counts_from_the_last_rewrite() {
        let limits = GrowthLimits { percentage: 100, bytes_min: 1000 };
        for (why, bytes, before, want) in [
            ("twice as large", 4000, 2000, true),
            ("not quite", 3999, 2000, false),
            ("small", 1000, 10, false),
            ("nothing before", 1001, 0, true),
            ("it has shrunk", 2000, 4000, false),
        ] {
            assert_eq!(limits.are_exceeded(bytes, before), want, "{why}");
        }
        assert!(!GrowthLimits { percentage: 0, ..limits }.are_exceeded(u64::MAX, 1));
    }

    #[test]
    fn rewrites_back_off_after_three_failures() {
        let mut retries = RewriteBackoff::default();
        for _ in 0..2 {
            retries.on_end(false);
            assert_eq!(retries.check(Millis(0)), Retry::Allowed);
        }
        retries.on_end(false);
        let mut now = 0;
        for minutes in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(retries.check(Millis(now)), Retry::Delayed { minutes });
            assert_eq!(retries.check(Millis(now + 1)), Retry::TooEarly);
            now += minutes * MINUTE_MS;
            assert_eq!(retries.check(Millis(now)), Retry::Allowed);
            retries.on_end(false);
        }
        retries.on_end(true);
        assert_eq!(retries.check(Millis(now)), Retry::Allowed);
    }
}
