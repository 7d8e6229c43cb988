//! What a worker remembers of each script's recent runs. It affects only scheduling, so scripts may
//! share an entry.

use std::cell::Cell;

use slotward_resp::Args;
use xxhash_rust::xxh3::xxh3_64;

const ENTRIES: usize = 256;
/// After a speculation has needed the multi-slot lock, this many runs take that lock at once.
const EXCLUSIVE_RUNS: u8 = 16;

/// The recent runs of all scripts on one worker.
pub(crate) struct History([RecentRuns; ENTRIES]);

/// The recent runs of one script.
#[derive(Default)]
pub(crate) struct RecentRuns {
    exclusive_runs_left: Cell<u8>,
    /// Whether the last run was suspended.
    pub(super) was_slow: Cell<bool>,
}

impl Default for History {
    fn default() -> History {
        History(std::array::from_fn(|_| RecentRuns::default()))
    }
}

impl History {
    /// The entry for the script, digest or function that this command names.
    #[inline]
    pub(super) fn of(&self, argv: Args<'_>) -> &RecentRuns {
        &self.0[xxh3_64(&argv[1]) as usize % ENTRIES]
    }
}

impl RecentRuns {
    /// Whether the next run is likely to complete without the multi-slot lock.
    pub(super) fn should_speculate(&self) -> bool {
        self.exclusive_runs_left.get() == 0
    }

    /// Records a run that has needed the multi-slot lock, or has started with it.
    pub(super) fn on_exclusive_run(&self, has_speculated: bool) {
        let left = self.exclusive_runs_left.get().saturating_sub(1);
        self.exclusive_runs_left.set(if has_speculated { EXCLUSIVE_RUNS } else { left });
    }
}
