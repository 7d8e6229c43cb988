//! The status of RDB saves, and the progress of a snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_config::{SavePoint, Settings};
use slotward_runtime::clock;

use crate::state::snapshot_size::SnapshotSize;

/// Seconds after a failure before save points trigger again.
const RETRY_DELAY_S: i64 = 5;
/// Poll interval while `FLUSHALL` waits for the empty snapshot.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Progress counters of a snapshot.
#[derive(Debug, Default)]
pub struct Progress {
    /// Total keys to write.
    pub keys_total: AtomicU64,
    /// Keys written.
    pub keys: AtomicU64,
    /// Bytes encoded by copy-on-write, before the scan reached them.
    pub cow_bytes: AtomicU64,
    /// The size of the output.
    pub size: SnapshotSize,
    stopped: AtomicBool,
}

impl Progress {
    /// Cancels the snapshot.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// The fraction done, from 0 to 1.
    pub fn fraction_done(&self) -> f64 {
        let total = self.keys_total.load(Ordering::Relaxed).max(1);
        (self.keys.load(Ordering::Relaxed) as f64 / total as f64).min(1.0)
    }

    /// Whether the snapshot was cancelled.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}

/// The node's save state.
#[derive(Debug)]
pub struct Saves {
    /// The status of the current and the last save.
    pub state: Mutex<SaveStatus>,
    /// The number of saves that have failed since the last success.
    pub failures: AtomicU64,
    /// Whether an empty snapshot is being written after `FLUSHALL`.
    pub saving_after_flush: AtomicBool,
}

/// The save status reported by `INFO`.
#[derive(Debug, Clone)]
pub struct SaveStatus {
    /// The save in progress.
    pub running: Option<ActiveSave>,
    /// Unix time in seconds of the last successful save, or of startup if there was none.
    pub last_save_s: i64,
    /// Start time of the last attempt.
    last_attempt_s: i64,
    /// Duration of the last save; negative if there was none.
    pub last_duration_s: i64,
    /// Number of successful saves.
    pub count: u64,
    /// The node's change count as of the saved snapshot.
    saved_changes: u64,
    /// The change count that must be saved without waiting for a save point.
    requested_changes: u64,
    /// Bytes encoded by copy-on-write during the last save.
    pub last_cow_bytes: u64,
    /// Free space in the data directory at the last measurement.
    pub disk_free_bytes: Option<u64>,
}

/// A save in progress.
#[derive(Debug, Clone)]
pub struct ActiveSave {
    /// The start time, in Unix seconds.
    pub started_at_s: i64,
    /// Progress counters.
    pub progress: Arc<Progress>,
}

/// How a save has ended.
#[derive(Debug, Clone, Copy)]
pub enum SaveOutcome {
    /// The file is complete.
    Saved {
        /// The node's change count at the start of the snapshot.
        changes: u64,
    },
    /// The save was cancelled.
    Cancelled,
    /// The file could not be written.
    Failed,
}

impl Default for Saves {
    fn default() -> Self {
        let state = SaveStatus {
            running: None,
            last_save_s: now_s(),
            last_attempt_s: 0,
            last_duration_s: -1,
            count: 0,
            saved_changes: 0,
            requested_changes: 0,
            last_cow_bytes: 0,
            disk_free_bytes: None,
        };
        Saves {
            state: Mutex::new(state),
            failures: AtomicU64::new(0),
            saving_after_flush: AtomicBool::new(false),
        }
    }
}

fn now_s() -> i64 {
    clock::unix_now().0 / 1000
}

impl Saves {
    /// Waits for the empty snapshot after `FLUSHALL`, so that a crash after the reply restores no
    /// data.
    pub async fn wait_for_flush_save(&self) {
        while self.saving_after_flush.load(Ordering::Acquire) {
            tokio::time::sleep(FLUSH_POLL_INTERVAL).await;
        }
    }

    /// The current status.
    pub fn state(&self) -> SaveStatus {
        self.state.lock().clone()
    }

    /// Whether the last save failed.
    pub fn has_failed(&self) -> bool {
        self.failures.load(Ordering::Relaxed) > 0
    }

    /// Whether writes are refused because the last save failed.
    #[inline]
    pub fn refuses_writes(&self, settings: &Settings) -> bool {
        self.has_failed() && settings.stop_writes_on_bgsave_error && !settings.save.is_empty()
    }

    /// The number of unsaved changes, given the node's total change count.
    pub fn unsaved_changes(&self, changes: u64) -> u64 {
        changes.saturating_sub(self.state.lock().saved_changes)
    }

    /// Cancels the save in progress, if any.
    pub fn stop(&self) {
        if let Some(running) = &self.state.lock().running {
            running.progress.stop();
        }
    }

    /// Records the change count that has been persisted.
    pub fn mark_saved(&self, changes: u64) {
        self.state.lock().saved_changes = changes;
    }

    /// Asks for a snapshot with this many changes, ahead of the save points. They bound the loss of
    /// recent writes, but do not suit older data that arrives at once, as in a full sync.
    pub fn request(&self, changes: u64) {
        let mut state = self.state.lock();
        state.requested_changes = state.requested_changes.max(changes);
    }

    /// The change count of a request that no snapshot has fulfilled yet.
    pub fn pending_request(&self) -> Option<u64> {
        let state = self.state.lock();
        Some(state.requested_changes).filter(|requested| *requested > state.saved_changes)
    }

    /// Whether no save is running, and none has just failed.
    pub fn may_start(&self) -> bool {
        let state = self.state.lock();
        state.running.is_none()
            && (!self.has_failed() || now_s() - state.last_attempt_s > RETRY_DELAY_S)
    }

    /// Registers a new save. Returns `None` if one is running.
    pub fn reserve(&self) -> Option<Arc<Progress>> {
        let mut state = self.state.lock();
        if state.running.is_some() {
            return None;
        }
        let progress = Arc::<Progress>::default();
        state.last_attempt_s = now_s();
        state.running =
            Some(ActiveSave { started_at_s: state.last_attempt_s, progress: progress.clone() });
        Some(progress)
    }

    /// Records the end of the running save.
    pub fn on_ended(&self, outcome: SaveOutcome) {
        let mut state = self.state.lock();
        let Some(save) = state.running.take() else { return };
        state.last_cow_bytes = save.progress.cow_bytes.load(Ordering::Relaxed);
        match outcome {
            SaveOutcome::Saved { changes } => {
                state.last_save_s = now_s();
                state.last_duration_s = state.last_save_s - save.started_at_s;
                state.count += 1;
                // The count at the start of the snapshot: writes since then are not in the file.
                state.saved_changes = changes;
                self.failures.store(0, Ordering::Relaxed);
            }
            SaveOutcome::Cancelled => {}
            SaveOutcome::Failed => _ = self.failures.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// The save point that is due, given the node's total change count.
    pub fn due_save_point(&self, points: &[SavePoint], changes: u64) -> Option<SavePoint> {
        if !self.may_start() {
            return None;
        }
        let last_save_s = self.state.lock().last_save_s;
        due_save_point(points, self.unsaved_changes(changes), now_s() - last_save_s)
    }
}

/// The first save point reached by `changes` and `seconds`.
fn due_save_point(points: &[SavePoint], changes: u64, seconds: i64) -> Option<SavePoint> {
    let reached = |point: &&SavePoint| changes >= point.changes && seconds > point.seconds as i64;
    points.iter().find(reached).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn save_point_needs_both_time_and_changes() {
        let points =
            [SavePoint { seconds: 3600, changes: 1 }, SavePoint { seconds: 60, changes: 100 }];
        for (why, changes, seconds, want) in [
            ("nothing changed", 0, 10_000, None),
            ("few changes, old save", 1, 3601, Some(3600)),
            ("few changes, recent save", 99, 3600, None),
            ("much, lately", 100, 61, Some(60)),
            ("many changes, just saved", 1_000_000, 60, None),
        ] {
            assert_eq!(
                due_save_point(&points, changes, seconds).map(|point| point.seconds),
                want,
                "{why}"
            );
        }
    }

    #[test]
    fn saves_are_exclusive_and_failure_is_recorded() {
        let saves = Saves::default();
        let settings = slotward_config::Config::new().settings().clone();
        saves.reserve().unwrap();
        assert!(saves.reserve().is_none());
        saves.on_ended(SaveOutcome::Cancelled);
        assert!(!saves.refuses_writes(&settings), "the save was cancelled");
        saves.reserve().unwrap();
        saves.on_ended(SaveOutcome::Failed);
        assert!(saves.refuses_writes(&settings));
        assert_eq!(
            saves.due_save_point(&[SavePoint { seconds: 0, changes: 0 }], 1),
            None,
            "not at once"
        );
        saves.reserve().unwrap();
        saves.on_ended(SaveOutcome::Saved { changes: 7 });
        assert!(!saves.refuses_writes(&settings));
        assert_eq!(saves.unsaved_changes(10), 3);
    }
}
