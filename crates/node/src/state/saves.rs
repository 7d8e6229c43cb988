//! The status of RDB saves, and the progress of a snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_config::Settings;
use slotward_node_base::platform::clock;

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
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}

/// The node's save state.
#[derive(Debug)]
pub struct Saves {
    pub(crate) state: Mutex<SaveStatus>,
    /// The number of saves that have failed since the last success.
    pub failures: AtomicU64,
    /// Whether an empty snapshot is being written after `FLUSHALL`.
    pub(crate) saving_after_flush: AtomicBool,
}

/// The save status reported by `INFO`.
#[derive(Debug, Clone)]
pub struct SaveStatus {
    /// The save in progress.
    pub running: Option<ActiveSave>,
    /// Unix time in seconds of the last successful save, or of startup if there was none.
    pub last_save_s: i64,
    /// Start time of the last attempt.
    pub(crate) last_attempt_s: i64,
    /// Duration of the last save; negative if there was none.
    pub last_duration_s: i64,
    /// Number of successful saves.
    pub count: u64,
    /// The node's change count as of the saved snapshot.
    pub(crate) saved_changes: u64,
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

impl Default for Saves {
    fn default() -> Self {
        let state = SaveStatus {
            running: None,
            last_save_s: now_s(),
            last_attempt_s: 0,
            last_duration_s: -1,
            count: 0,
            saved_changes: 0,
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

pub(crate) fn now_s() -> i64 {
    clock::unix_now().0 / 1000
}

impl Saves {
    /// Waits for the empty snapshot after `FLUSHALL`, so that a crash after the reply restores no
    /// data.
    pub(crate) async fn wait_for_flush_save(&self) {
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
    pub(crate) fn mark_saved(&self, changes: u64) {
        self.state.lock().saved_changes = changes;
    }
}
