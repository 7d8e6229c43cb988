//! Which clients share a sync under `always`.
//!
//! Those whose replies have just left send their next commands at once. If the next sync began before
//! these arrive, two groups of clients would take turns, and each would wait for the other's sync, too.

use std::time::{Duration, Instant};

use super::Aof;

/// The writer waits for so much of the time that a sync takes, and never longer than this.
const SHARE: u32 = 2;
const PATIENCE_MAX: Duration = Duration::from_millis(3);
/// After so many times in vain it does not wait, except now and then.
const MISSES_MAX: u32 = 3;
const TRY_AGAIN: u32 = 64;

/// Who is to come before the next sync.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    begun: Option<Instant>,
    /// Connections that had begun to wait when the last two syncs began.
    before: [u64; 2],
    /// Until when the writer waits for how many.
    expected: Option<(Instant, u64)>,
    misses: u32,
}

impl GroupCommit {
    /// A sync begins: it serves all who wait now.
    pub(super) fn on_begin(&mut self, aof: &Aof) {
        self.before = [self.before[1], aof.arrivals()];
        self.begun = Some(Instant::now());
    }

    /// It has ended: those whom it served will be back soon.
    pub(super) fn on_end(&mut self, aof: &Aof) {
        let served = self.before[1] - self.before[0];
        let took = self.begun.take().map_or(Duration::ZERO, |begun| begun.elapsed());
        let is_worth_it = self.misses < MISSES_MAX || self.misses.is_multiple_of(TRY_AGAIN);
        if served > 1 && is_worth_it {
            let patience = (took / SHARE).min(PATIENCE_MAX);
            self.expected = Some((Instant::now() + patience, aof.arrivals() + served));
        } else {
            self.misses = self.misses.wrapping_add(u32::from(!is_worth_it));
        }
    }

    /// Waits for those who are expected, if anybody is.
    pub(super) fn gather(&mut self, aof: &Aof) {
        let Some((until, count)) = self.expected.take() else { return };
        aof.call_at(count);
        while aof.arrivals() < count {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                self.misses = self.misses.wrapping_add(1);
                return;
            }
            std::thread::park_timeout(left);
        }
        self.misses = 0;
    }
}
