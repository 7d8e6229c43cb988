//! Whether data are being loaded, and how far that has come.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use slotward_runtime::clock;

/// Interval between progress log lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of skipped keys that are logged by name.
const LOGGED_SKIPS_MAX: u64 = 10;

/// The current or most recent load.
#[derive(Debug, Default)]
pub struct Loading {
    active: AtomicBool,
    is_data_dropped: AtomicBool,
    /// Whether the files had keys at startup.
    pub started_with_keys: AtomicBool,
    current: ArcSwap<CurrentLoad>,
}

/// The state of one load.
#[derive(Debug, Default)]
pub struct CurrentLoad {
    /// The start time, in Unix milliseconds.
    pub started_at_ms: i64,
    /// Total bytes to read.
    pub bytes_total: u64,
    /// Progress counters.
    pub progress: LoadProgress,
}

impl CurrentLoad {
    /// A load of this many bytes that starts now.
    pub fn new(bytes_total: u64) -> Arc<CurrentLoad> {
        let started_at_ms = clock::unix_now().0;
        Arc::new(CurrentLoad { started_at_ms, bytes_total, progress: LoadProgress::default() })
    }

    /// The fraction read, from 0 to 1.
    pub fn fraction_done(&self) -> f64 {
        let bytes = self.progress.bytes.load(Ordering::Relaxed);
        (bytes as f64 / self.bytes_total.max(1) as f64).min(1.0)
    }

    /// Estimated seconds remaining at the average rate so far.
    pub fn seconds_left(&self) -> u64 {
        let elapsed = (clock::unix_now().0 - self.started_at_ms).max(0) as f64 / 1000.0;
        let fraction_done = self.fraction_done();
        if fraction_done == 0.0 {
            0
        } else {
            (elapsed * (1.0 - fraction_done) / fraction_done) as u64
        }
    }

    /// Awaits one step of the load, logging progress periodically.
    pub async fn with_progress_log<F: Future>(&self, step: F) -> F::Output {
        let mut step = std::pin::pin!(step);
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        ticks.tick().await;
        loop {
            tokio::select! {
                outcome = &mut step => return outcome,
                _ = ticks.tick() => tracing::info!(
                    keys = self.progress.keys.load(Ordering::Relaxed),
                    "loading: {:.0} %, about {} s left", self.fraction_done() * 100.0, self.seconds_left()
                ),
            }
        }
    }
}

impl Loading {
    /// Whether a load is in progress.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.active.load(Ordering::Relaxed)
    }

    /// The current or most recent load.
    pub fn current(&self) -> Arc<CurrentLoad> {
        self.current.load_full()
    }

    /// Starts a load. Clients get `LOADING` until [`Loading::end`].
    pub fn begin(&self, bytes_total: u64) -> Arc<CurrentLoad> {
        let current = CurrentLoad::new(bytes_total);
        self.current.store(current.clone());
        self.active.store(true, Ordering::Release);
        current
    }

    /// Like [`Loading::begin`], for a full sync that has dropped the old data. Call in the barrier.
    pub fn begin_without_data(&self, current: Arc<CurrentLoad>) {
        self.current.store(current);
        self.is_data_dropped.store(true, Ordering::Release);
        self.active.store(true, Ordering::Release);
    }

    /// Whether the keyspace is empty, although the log's position and the files describe data.
    pub fn is_data_dropped(&self) -> bool {
        self.is_data_dropped.load(Ordering::Acquire)
    }

    /// Marks the load as finished, so that clients are served.
    pub fn end(&self) {
        self.is_data_dropped.store(false, Ordering::Release);
        self.active.store(false, Ordering::Release);
    }
}

/// Progress counters of a load.
#[derive(Debug, Default)]
pub struct LoadProgress {
    /// Bytes read.
    pub bytes: AtomicU64,
    /// Keys loaded.
    pub keys: AtomicU64,
    /// Keys dropped because they had expired.
    pub expired_keys: AtomicU64,
    /// Empty collections skipped.
    empty_keys: AtomicU64,
    /// Module values and auxiliary data skipped.
    pub module_records: AtomicU64,
    /// Whether the load was cancelled.
    pub stopped: AtomicBool,
}

impl LoadProgress {
    /// Whether any module data was skipped.
    pub fn has_skipped_modules(&self) -> bool {
        self.module_records.load(Ordering::Relaxed) > 0
    }

    /// Counts a key that is empty, or that has a value of this module type.
    #[cold]
    pub fn on_skipped(&self, key: &[u8], module: Option<&str>) {
        let count = if module.is_some() { &self.module_records } else { &self.empty_keys };
        if count.fetch_add(1, Ordering::Relaxed) >= LOGGED_SKIPS_MAX {
            return;
        }
        let key = String::from_utf8_lossy(key);
        match module {
            None => tracing::info!("skipping empty key: {key}"),
            Some(module) => {
                tracing::warn!("skipping {key}: its value has module type {module}");
            }
        }
    }

    /// Logs how many keys and records were skipped.
    pub fn log_skipped(&self) {
        let empty_keys = self.empty_keys.load(Ordering::Relaxed);
        if empty_keys > 0 {
            tracing::info!("empty keys skipped: {empty_keys}");
        }
        let module_records = self.module_records.load(Ordering::Relaxed);
        if module_records > 0 {
            tracing::warn!("module data records skipped: {module_records}");
        }
    }

    /// Cancels the load.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}
