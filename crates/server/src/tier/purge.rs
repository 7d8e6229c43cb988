//! Decides when the memory that offloading has freed must return to the OS early.
//!
//! The allocator keeps freed pages for a second, and only for the threads that allocated them. While
//! other threads fill that room, as when the AOF is replayed after its base, both would be resident.

use std::time::{Duration, Instant};

/// Pages that were freed longer ago have been returned by the allocator itself.
const DECAY_TIME: Duration = Duration::from_secs(1);
/// The fraction of `maxmemory` that may wait for that.
const RETAINED_DIVISOR: u64 = 8;

/// Counts the memory that was freed recently.
pub(super) struct Purger {
    since: Instant,
    freed_bytes: u64,
}

impl Purger {
    pub(super) fn new(now: Instant) -> Purger {
        Purger { since: now, freed_bytes: 0 }
    }

    pub(super) fn on_freed(&mut self, bytes: u64) {
        self.freed_bytes += bytes;
    }

    /// Whether the caller must purge now. The count then starts again.
    pub(super) fn take_is_due(&mut self, maxmemory: u64, now: Instant) -> bool {
        let is_due = maxmemory > 0 && self.freed_bytes > maxmemory / RETAINED_DIVISOR;
        if is_due || now - self.since > DECAY_TIME {
            *self = Purger::new(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The purges while all of `maxmemory` is freed in 100 steps.
    fn purges(step_time: Duration) -> usize {
        let start = Instant::now();
        let mut purger = Purger::new(start);
        let is_due = |step: &u32| {
            purger.on_freed(10);
            purger.take_is_due(1000, start + step_time * *step)
        };
        (1..=100).filter(is_due).count()
    }

    #[test]
    fn only_fast_offloading_causes_purges() {
        assert_eq!(purges(Duration::from_millis(1)), 7);
        assert_eq!(purges(Duration::from_millis(200)), 0);
    }
}
