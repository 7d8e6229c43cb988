//! What commands must know of the AOF: how far it has got, and whether it has failed.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use parking_lot::Mutex;
use slotward_clients::held_replies::HeldReplies;
use slotward_replication::ReaderHandle;
use slotward_types::{Millis, ReplOffset};
use tokio::sync::Notify;

/// Writers are held once the AOF lags this many bytes behind the replication log.
pub const LAG_BYTES_MAX: u64 = 64 << 20;
/// The error reply for writes while the disk hangs.
const HUNG: &str = "MISCONF Errors writing to the AOF file: the disk does not respond";
/// Release offset that holds no replies.
pub const RELEASE_ALL: u64 = u64::MAX;
/// The value of `unsynced_since` while no byte awaits an fsync. Real times are stored above it.
pub const ALL_SYNCED: u64 = 0;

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

/// The state that the AOF's writer shares with commands.
pub struct Aof {
    phase: AtomicU8,
    /// Replies that depend on the log up to this offset may be sent.
    pub release_offset: AtomicU64,
    /// The offset written to the file.
    pub written_offset: AtomicU64,
    /// The fsynced offset.
    pub durable_offset: AtomicU64,
    /// The write time of the oldest unsynced byte, or [`ALL_SYNCED`].
    pub unsynced_since: AtomicU64,
    /// Whether the last write or fsync has failed.
    pub has_failed: AtomicBool,
    /// The error reply for that failure.
    pub write_error: Mutex<&'static str>,
    /// Whether the writer is blocked on a hung disk. Unlike `has_failed`, a timer sets and clears it.
    pub(crate) is_hung: AtomicBool,
    /// The writer's reader of the log, and the time since which it has lagged too far.
    pub reader: Mutex<Option<(ReaderHandle, Option<Millis>)>>,
    /// The connections that wait for it.
    pub held_replies: Arc<HeldReplies>,
    /// The total number of fsync waiters so far, and the total at which to wake the writer.
    arrivals: AtomicU64,
    wake_at_arrivals: AtomicU64,
    /// Notified after an fsync, or when the AOF is closed.
    pub synced: Notify,
    /// Wakes the writer, once it has started.
    pub writer_waker: OnceLock<Waker>,
    /// A rewrite is wanted, and has not started yet.
    pub is_rewrite_scheduled: AtomicBool,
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
            held_replies,
            arrivals: AtomicU64::new(0),
            wake_at_arrivals: AtomicU64::new(0),
            synced: Notify::new(),
            writer_waker: OnceLock::new(),
            is_rewrite_scheduled: AtomicBool::new(false),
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

    /// Records what the AOF is doing.
    pub fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// The fsynced offset: `None` if the AOF is off, and 0 until the first base is complete.
    ///
    /// Without its base, a restart would not load the new increment, however much of it is on disk.
    pub fn durable_offset(&self) -> Option<ReplOffset> {
        match self.phase() {
            Phase::Off => None,
            Phase::Starting => Some(ReplOffset(0)),
            Phase::On => Some(ReplOffset(self.durable_offset.load(Ordering::Acquire))),
        }
    }

    /// Notified after each fsync, and when the AOF is closed.
    pub fn synced(&self) -> &Notify {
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
    pub fn set_hung(&self, is_hung: bool) {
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
    pub fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::SeqCst)
    }

    /// Sets the arrival count at which to wake the writer.
    pub fn wake_writer_at(&self, arrivals: u64) {
        self.wake_at_arrivals.store(arrivals, Ordering::SeqCst);
    }

    pub(crate) fn on_arrival(&self) {
        let arrivals = self.arrivals.fetch_add(1, Ordering::SeqCst) + 1;
        if arrivals == self.wake_at_arrivals.load(Ordering::SeqCst)
            && let Some(writer) = self.writer_waker.get()
        {
            writer.wake_by_ref();
        }
    }

    /// Releases replies that depend on the log up to `offset`.
    pub fn release_to(&self, offset: u64) {
        if self.release_offset.swap(offset, Ordering::SeqCst) != offset {
            self.held_replies.wake_all();
        }
    }

    /// Rewrites the AOF soon, if it is on.
    pub fn schedule_rewrite(&self) {
        self.is_rewrite_scheduled.fetch_or(!self.is_off(), Ordering::SeqCst);
    }
}
