//! The state of the AOF that its writer thread shares with the rest of the node.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use slotward_node_base::services::held_replies::HeldReplies;
use slotward_node_base::services::saves::Progress;
use slotward_persistence::aof::RewriteBackoff;
use slotward_replication::ReaderHandle;
use slotward_types::{Backoff, Millis, ReplOffset};
use tokio::sync::Notify;

/// Writers are held once the AOF lags this many bytes behind the replication log.
pub(crate) const LAG_BYTES_MAX: u64 = 64 << 20;
/// The error reply for writes while the disk hangs.
const HUNG: &str = "MISCONF Errors writing to the AOF file: the disk does not respond";
/// Release offset that holds no replies.
pub(crate) const RELEASE_ALL: u64 = u64::MAX;
/// The value of `unsynced_since` while no byte awaits an fsync. Real times are stored above it.
pub(crate) const ALL_SYNCED: u64 = 0;

/// The state of the AOF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Disabled.
    Off,
    /// Being written, but not valid until its base is complete.
    Starting,
    /// Enabled and complete.
    On,
}

/// A task that runs on the writer thread, between reads of the log. It gets that thread's own state.
pub(crate) type WriterTask = Box<dyn FnOnce(&mut dyn Any) + Send>;

/// Handle to the writer thread.
pub(crate) struct WriterHandle {
    pub(crate) tasks: Mutex<Vec<WriterTask>>,
    pub(crate) thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    pub(crate) waker: std::task::Waker,
}

/// AOF state shared with the rest of the node.
pub struct Aof {
    phase: AtomicU8,
    /// Replies that depend on the log up to this offset may be sent.
    pub(crate) release_offset: AtomicU64,
    /// The offset written to the file.
    pub(crate) written_offset: AtomicU64,
    /// The fsynced offset.
    pub(crate) durable_offset: AtomicU64,
    /// The write time of the oldest unsynced byte, or [`ALL_SYNCED`].
    pub(crate) unsynced_since: AtomicU64,
    pub(crate) has_failed: AtomicBool,
    pub(crate) write_error: Mutex<&'static str>,
    /// Whether the writer is blocked on a hung disk. Unlike `has_failed`, a timer sets and clears it.
    pub(crate) is_hung: AtomicBool,
    /// The writer's reader of the log, and the time since which it has lagged too far.
    pub(crate) reader: Mutex<Option<(ReaderHandle, Option<Millis>)>>,
    pub(crate) outdated: Mutex<Option<OutdatedAof>>,
    pub(crate) held_replies: Arc<HeldReplies>,
    /// The total number of fsync waiters so far, and the total at which to wake the writer.
    arrivals: AtomicU64,
    wake_at_arrivals: AtomicU64,
    /// Notified after an fsync, or when the AOF is closed.
    pub(crate) synced: Notify,
    pub(crate) writer_handle: OnceLock<WriterHandle>,
    pub(crate) stats: AofStats,
    pub(crate) rewrites: Mutex<Rewrites>,
    /// `DEBUG AOF-FLUSH-SLEEP`: microseconds before each write.
    pub flush_sleep_us: AtomicU64,
}

impl Aof {
    /// Creates a disabled AOF. Progress wakes the given held replies.
    pub(crate) fn new(held_replies: Arc<HeldReplies>) -> Aof {
        Aof {
            phase: AtomicU8::new(Phase::Off as u8),
            release_offset: AtomicU64::new(RELEASE_ALL),
            written_offset: AtomicU64::new(0),
            durable_offset: AtomicU64::new(0),
            unsynced_since: AtomicU64::new(ALL_SYNCED),
            has_failed: AtomicBool::new(false),
            write_error: Mutex::new(""),
            is_hung: AtomicBool::new(false),
            reader: Mutex::default(),
            outdated: Mutex::default(),
            held_replies,
            arrivals: AtomicU64::new(0),
            wake_at_arrivals: AtomicU64::new(0),
            synced: Notify::new(),
            writer_handle: OnceLock::new(),
            stats: AofStats::default(),
            rewrites: Mutex::default(),
            flush_sleep_us: AtomicU64::new(0),
        }
    }

    /// What the AOF is doing.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Off,
            1 => Phase::Starting,
            _ => Phase::On,
        }
    }

    /// Whether the AOF is disabled.
    pub fn is_off(&self) -> bool {
        self.phase() == Phase::Off
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// The fsynced offset: `None` if the AOF is off, and 0 until the first base is complete.
    ///
    /// Without its base, a restart would not load the new increment, however much of it is on disk.
    pub(crate) fn durable_offset(&self) -> Option<ReplOffset> {
        match self.phase() {
            Phase::Off => None,
            Phase::Starting => Some(ReplOffset(0)),
            Phase::On => Some(ReplOffset(self.durable_offset.load(Ordering::Acquire))),
        }
    }

    /// Notified after each fsync, and when the AOF is closed.
    pub(crate) fn synced(&self) -> &Notify {
        &self.synced
    }

    /// The error reply for writes, if the disk has failed.
    #[inline]
    pub fn write_error(&self) -> Option<&'static str> {
        if self.is_hung.load(Ordering::Relaxed) {
            return Some(HUNG);
        }
        self.has_failed.load(Ordering::Relaxed).then(|| *self.write_error.lock())
    }

    /// Treats a hung disk like a failed one for as long as it hangs.
    pub(crate) fn set_hung(&self, is_hung: bool) {
        // `appendonly no` is how an operator goes on without the disk.
        let is_hung = is_hung && !self.is_off();
        if self.is_hung.load(Ordering::Relaxed) != is_hung {
            self.is_hung.store(is_hung, Ordering::SeqCst);
            self.held_replies.wake_all();
        }
    }

    /// Whether the log retains more than this for a writer that is at work.
    #[inline]
    pub(crate) fn lags_by(&self, log_end: ReplOffset, bytes: u64) -> bool {
        self.phase() != Phase::Off
            && log_end.0.saturating_sub(self.written_offset.load(Ordering::Relaxed)) > bytes
            && self.write_error().is_none()
            && self.reader.lock().as_ref().is_some_and(|(handle, _)| !handle.is_lost())
    }

    /// Whether the AOF lags so far behind the log that publishers need backpressure too.
    pub fn is_far_behind(&self, log_end: ReplOffset) -> bool {
        self.holds_replies(log_end)
            && log_end.0.saturating_sub(self.written_offset.load(Ordering::Relaxed)) > LAG_BYTES_MAX
    }

    /// Whether replies that depend on the log up to `log_end` must be held.
    #[inline]
    pub fn holds_replies(&self, log_end: ReplOffset) -> bool {
        self.release_offset.load(Ordering::Relaxed) < log_end.0
    }

    /// Total number of times a connection has started waiting for the AOF.
    pub(crate) fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::SeqCst)
    }

    /// Sets the arrival count at which to wake the writer.
    pub(crate) fn wake_writer_at(&self, arrivals: u64) {
        self.wake_at_arrivals.store(arrivals, Ordering::SeqCst);
    }

    pub(crate) fn on_arrival(&self) {
        let arrivals = self.arrivals.fetch_add(1, Ordering::SeqCst) + 1;
        if arrivals == self.wake_at_arrivals.load(Ordering::SeqCst)
            && let Some(writer) = self.writer_handle.get()
        {
            writer.waker.wake_by_ref();
        }
    }

    /// Releases replies that depend on the log up to `offset`.
    pub(crate) fn release_to(&self, offset: u64) {
        if self.release_offset.swap(offset, Ordering::SeqCst) != offset {
            self.held_replies.wake_all();
        }
    }

    /// Whether a rewrite is in progress.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.rewrites.lock().running.is_some()
    }

    /// Schedules a restart of the AOF from scratch.
    pub(crate) fn schedule_restart(&self) {
        self.rewrites.lock().needs_restart = true;
    }

    /// Rewrites the AOF soon, if it is on.
    pub(crate) fn schedule_rewrite(&self) {
        self.rewrites.lock().is_scheduled |= !self.is_off();
    }
}

/// Rewrite state and statistics.
#[derive(Debug, Default)]
pub(crate) struct Rewrites {
    pub(crate) running: Option<RunningRewrite>,
    /// A rewrite was requested but could not start immediately.
    pub(crate) is_scheduled: bool,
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
    pub(crate) fn is_scheduled(&self) -> bool {
        self.is_scheduled || (self.needs_restart && self.running.is_none())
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
