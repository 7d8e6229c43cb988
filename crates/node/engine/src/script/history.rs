//! What a worker remembers of each script's recent runs. It affects only scheduling, so an entry may
//! be forgotten at any time.

use std::cell::Cell;
use std::time::Duration;

use slotward_resp::Args;
use xxhash_rust::xxh3::xxh3_64;

const ENTRIES: usize = 256;
/// After a speculation has needed the multi-slot lock, this many runs take that lock at once.
const EXCLUSIVE_RUNS: u8 = 16;
/// A script counts as short after this many runs in a row within [`SHORT_RUN`].
const SHORT_RUNS: u8 = 4;
/// While a barrier action is pending, a script runs for this long without being suspended.
pub(super) const SHORT_RUN: Duration = Duration::from_millis(10);

/// The recent runs of all scripts on one worker.
pub(crate) struct History([Cell<RecentRuns>; ENTRIES]);

/// The recent runs of one script.
#[derive(Default, Clone, Copy)]
pub(super) struct RecentRuns {
    /// The hash of the script's source, digest or function name.
    hash: u64,
    exclusive_runs_left: u8,
    short_runs: u8,
}

/// How a script has run.
pub(super) struct Run {
    pub(super) has_speculated: bool,
    /// It has needed the multi-slot lock, or has started with it.
    pub(super) is_exclusive: bool,
    pub(super) is_short: bool,
}

impl Default for History {
    fn default() -> History {
        History(std::array::from_fn(|_| Cell::default()))
    }
}

impl History {
    /// The runs of the script that this command names.
    #[inline]
    pub(super) fn of(&self, argv: Args<'_>) -> RecentRuns {
        let hash = xxh3_64(&argv[1]);
        let entry = self.0[hash as usize % ENTRIES].get();
        if entry.hash == hash { entry } else { RecentRuns { hash, ..RecentRuns::default() } }
    }

    /// Records a run of the script that this command names.
    #[inline]
    pub(super) fn record(&self, argv: Args<'_>, run: &Run) {
        let mut recent = self.of(argv);
        recent.short_runs = if run.is_short { recent.short_runs.saturating_add(1) } else { 0 };
        recent.exclusive_runs_left = if run.is_exclusive && run.has_speculated {
            EXCLUSIVE_RUNS
        } else {
            recent.exclusive_runs_left.saturating_sub(1)
        };
        self.0[recent.hash as usize % ENTRIES].set(recent);
    }
}

impl RecentRuns {
    /// Whether the next run is likely to complete without the multi-slot lock.
    pub(super) fn should_speculate(self) -> bool {
        self.exclusive_runs_left == 0
    }

    /// Whether the next run is likely to be short.
    pub(super) fn are_short(self) -> bool {
        self.short_runs >= SHORT_RUNS
    }
}
