//! A reader of the log: a replica's sender, the AOF, a migration.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll};

use slotward_types::ReplOffset;

use crate::block::{Block, LogSlice};
use crate::log::Log;

/// Reader state shared with the log.
pub(crate) struct ReaderState {
    position: AtomicU64,
    lost: AtomicBool,
    is_lag_exempt: AtomicBool,
}

impl ReaderState {
    pub(crate) fn new(position: u64) -> ReaderState {
        ReaderState {
            position: AtomicU64::new(position),
            lost: AtomicBool::new(false),
            is_lag_exempt: AtomicBool::new(false),
        }
    }

    pub(crate) fn position(&self) -> u64 {
        self.position.load(Relaxed)
    }

    pub(crate) fn is_lag_exempt(&self) -> bool {
        self.is_lag_exempt.load(Relaxed)
    }

    pub(crate) fn mark_lost(&self) {
        self.lost.store(true, Release);
    }
}

/// The reader's position is no longer in the log: the reader fell too far behind, or the log was
/// reset. The consumer must resync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the reader's offset is no longer in the replication log")]
pub struct ReaderLost;

/// Lets another thread cut off a reader whose own thread is blocked.
pub struct ReaderHandle {
    log: Arc<Log>,
    shared: Arc<ReaderState>,
}

impl ReaderHandle {
    /// See [`LogReader::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.shared.lost.load(Acquire)
    }

    /// Frees the bytes that the log retains for the reader, which is lost from then on.
    pub fn abandon(&self) {
        self.shared.mark_lost();
        self.log.detach(&self.shared);
    }
}

/// A cursor into the log. Unread bytes are retained for it, up to the lag limit.
pub struct LogReader {
    log: Arc<Log>,
    shared: Arc<ReaderState>,
    at: u64,
    /// The cached block that contains `at`.
    block: Option<Arc<Block>>,
}

impl LogReader {
    pub(crate) fn new(log: Arc<Log>, shared: Arc<ReaderState>, at: u64) -> LogReader {
        LogReader { log, shared, at, block: None }
    }

    /// Offset of the next byte to read.
    pub fn position(&self) -> ReplOffset {
        ReplOffset(self.at)
    }

    /// Number of unread bytes.
    pub fn lag_bytes(&self) -> u64 {
        self.log.end().0.saturating_sub(self.at)
    }

    /// Exempts this reader from the lag limit. The caller must apply backpressure to writes when
    /// the lag grows too large.
    pub fn exempt_from_lag_limit(&self) {
        self.shared.is_lag_exempt.store(true, Relaxed);
    }

    /// A handle for other threads.
    pub fn handle(&self) -> ReaderHandle {
        ReaderHandle { log: Arc::clone(&self.log), shared: Arc::clone(&self.shared) }
    }

    /// Whether [`LogReader::read`] can only fail.
    pub fn is_lost(&self) -> bool {
        self.shared.lost.load(Acquire)
    }

    /// Appends up to `max` bytes to `out` and returns the count; 0 if caught up.
    ///
    /// # Errors
    /// If the log no longer retains the next byte.
    pub fn read(&mut self, max: usize, out: &mut Vec<u8>) -> Result<usize, ReaderLost> {
        let before = out.len();
        let result = self.read_slices(max, |slice| out.extend_from_slice(&slice));
        result.inspect(|_| self.release()).inspect_err(|_| out.truncate(before))
    }

    /// Like [`LogReader::read`], but passes the bytes to `consume` without copying them. The log
    /// retains them, and reports them as its memory, until [`LogReader::release`].
    ///
    /// # Errors
    /// If the log no longer retains the next byte. The slices of this call must then be discarded.
    pub fn read_slices(
        &mut self,
        max: usize,
        mut consume: impl FnMut(LogSlice),
    ) -> Result<usize, ReaderLost> {
        let start = self.at;
        // Load the end before checking whether the reader is lost: see `drop_bytes`.
        let end = self.log.end().0.min(start.saturating_add(max as u64));
        while self.at < end {
            // Fetch the block before checking `is_lost`: after a log reset, the block may not be
            // filled up to `end` yet.
            let block = self.block()?;
            if self.is_lost() {
                return Err(ReaderLost);
            }
            let to = end.min(block.end());
            let range = (self.at - block.start) as usize..(to - block.start) as usize;
            // SAFETY: the reader was not lost after it loaded the end and the block, so the log was
            // not reset in between, and the end was published after the bytes were stored.
            #[allow(unsafe_code)]
            consume(unsafe { LogSlice::new(block, range) });
            self.at = to;
        }
        if self.is_lost() {
            return Err(ReaderLost);
        }
        Ok((self.at - start) as usize)
    }

    /// Lets the log drop the bytes that were read.
    pub fn release(&self) {
        self.shared.position.store(self.at, Relaxed);
    }

    /// The block that contains the next byte.
    fn block(&mut self) -> Result<Arc<Block>, ReaderLost> {
        if self.block.as_ref().is_none_or(|block| block.end() <= self.at) {
            self.block = self.log.block_at(self.at);
        }
        self.block.clone().ok_or(ReaderLost)
    }

    /// Ready when there is something to read, or the reader is lost.
    pub fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        let ready = || self.is_lost() || self.lag_bytes() > 0;
        if ready() {
            return Poll::Ready(());
        }
        self.log.register_waker(context.waker());
        if ready() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        self.log.detach(&self.shared);
    }
}
