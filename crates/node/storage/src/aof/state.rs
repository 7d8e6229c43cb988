//! The state of the AOF that no command reads. The rest is the engine's [`Aof`].

use std::any::Any;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use slotward_engine::Node;
use slotward_engine::state::aof::Aof;
use slotward_engine::state::saves::Progress;
use slotward_persistence::aof::RewriteBackoff;
use slotward_types::{Backoff, Millis};

use crate::Storage;

/// The AOF's writer, files and rewrites.
#[derive(Default)]
pub(crate) struct AofState {
    pub(crate) writer_handle: OnceLock<WriterHandle>,
    pub(crate) stats: AofStats,
    pub(crate) rewrites: Mutex<Rewrites>,
    pub(crate) outdated: Mutex<Option<OutdatedAof>>,
    /// `DEBUG AOF-FLUSH-SLEEP`: microseconds before each write.
    pub(crate) flush_sleep_us: AtomicU64,
}

impl AofState {
    pub(crate) fn of(node: &Node) -> &AofState {
        &node.subsystem::<Storage>().aof
    }

    /// Whether a rewrite is in progress.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.rewrites.lock().running.is_some()
    }

    /// Schedules a restart of the AOF from scratch.
    pub(crate) fn schedule_restart(&self) {
        self.rewrites.lock().needs_restart = true;
    }
}

/// A task that runs on the writer thread, between reads of the log. It gets that thread's own state.
pub(crate) type WriterTask = Box<dyn FnOnce(&mut dyn Any) + Send>;

/// Handle to the writer thread.
pub(crate) struct WriterHandle {
    pub(crate) tasks: Mutex<Vec<WriterTask>>,
    pub(crate) thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    pub(crate) waker: std::task::Waker,
}

/// Rewrite state and statistics.
#[derive(Debug, Default)]
pub(crate) struct Rewrites {
    pub(crate) running: Option<RunningRewrite>,
    /// The AOF must be restarted from scratch.
    pub(crate) needs_restart: bool,
    pub(crate) restart_at: Millis,
    /// Set while restarts fail.
    pub(crate) restart_backoff: Option<Backoff>,
    pub(crate) backoff: RewriteBackoff,
    /// Number of rewrites started.
    pub(crate) count: u64,
    /// Whether the last rewrite failed.
    pub(crate) has_failed: bool,
    /// Duration of the last rewrite.
    pub(crate) last_duration_s: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct RunningRewrite {
    pub(crate) started_at: Instant,
    pub(crate) progress: Arc<Progress>,
}

impl Rewrites {
    /// Elapsed time of the current rewrite.
    pub(crate) fn running_seconds(&self) -> Option<u64> {
        self.running.as_ref().map(|running| running.started_at.elapsed().as_secs())
    }

    /// Whether a rewrite is waiting to start.
    pub(crate) fn is_scheduled(&self, aof: &Aof) -> bool {
        aof.is_rewrite_scheduled.load(Ordering::SeqCst)
            || (self.needs_restart && self.running.is_none())
    }

    /// Number of consecutive failures.
    pub(crate) fn failures(&self) -> u32 {
        self.backoff.failures()
    }
}

/// AOF file sizes and counters.
#[derive(Debug, Default)]
pub(crate) struct AofStats {
    /// Size of the open incremental file.
    pub(crate) increment_bytes: AtomicU64,
    /// Total size of the base and the closed incremental files.
    pub(crate) closed_bytes: AtomicU64,
    /// Size of the AOF after the last rewrite.
    pub(crate) base_bytes: AtomicU64,
    /// Number of fsyncs slow enough to stall writes.
    pub(crate) delayed_syncs: AtomicU64,
}

impl AofStats {
    /// The size of all the AOF's files.
    pub(crate) fn current_size(&self) -> u64 {
        self.closed_bytes.load(Ordering::Relaxed) + self.increment_bytes.load(Ordering::Relaxed)
    }

    /// The size after the last rewrite, from which growth is measured.
    pub(crate) fn base_size(&self) -> u64 {
        self.base_bytes.load(Ordering::Relaxed)
    }
}

/// An AOF that the data set has left behind.
#[derive(Debug)]
pub(crate) struct OutdatedAof {
    /// The value of the auxiliary field.
    pub(crate) label: String,
    /// The number of changes before which a snapshot is not newer than the AOF.
    pub(crate) changes_min: u64,
}
