//! Reads through a worker's `io_uring`, which saves the wakeups of a reader thread and of the worker.
//!
//! A read that fails or is overdue goes to the threads as well, so only they need to judge the disk.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_tier::{AsyncRead, Location, PAGE_BYTES, Prefetch};
use slotward_uring::FileRead;

use super::file::TierFile;

/// Decrypting a larger record would delay the worker's other clients.
const RECORD_BYTES_MAX: usize = 64 << 10;
/// A ring keeps the buffer of a hung read after its client has given up, so permits do not bound these.
const IN_FLIGHT_BYTES_MAX: u64 = 2 << 20;
/// By this time, the disk may hang, or the worker that has started the read may be busy.
const OVERDUE_AFTER: Duration = Duration::from_millis(100);

struct RingRead {
    file: Arc<TierFile>,
    read: AsyncRead,
    /// Its share of [`TierFile::ring_bytes`].
    bytes: u64,
}

impl FileRead for RingRead {
    fn target(&mut self) -> (BorrowedFd<'_>, &mut [u8], u64) {
        let (buffer, position) = self.read.target();
        (self.file.file.as_fd(), buffer, position)
    }

    fn finish(self: Box<Self>, is_filled: bool) {
        self.file.ring_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.read.finish(is_filled);
    }
}

/// Starts a read, on this thread's ring if it is suitable.
pub(super) fn prefetch(file: &Arc<TierFile>, location: &Location) -> Prefetch {
    let is_suitable = file.uses_ring
        && location.bytes() <= RECORD_BYTES_MAX
        && file.ring_bytes.load(Ordering::Relaxed) < IN_FLIGHT_BYTES_MAX
        && slotward_uring::has_ring();
    if !is_suitable {
        return location.prefetch();
    }
    location.prefetch_with(|read| {
        // Aligning the buffer takes another page.
        let bytes = (location.bytes() + PAGE_BYTES) as u64;
        file.ring_bytes.fetch_add(bytes, Ordering::Relaxed);
        slotward_uring::read_file(Box::new(RingRead { file: file.clone(), read, bytes }));
    })
}

/// Waits for a read, whichever thread has started it.
pub(super) async fn wait(file: &TierFile, read: &mut Prefetch) {
    if file.uses_ring && tokio::time::timeout(OVERDUE_AFTER, &mut *read).await.is_err() {
        read.resubmit();
    }
    read.await;
}
