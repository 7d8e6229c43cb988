//! Small reads through `io_uring`. Those of a worker's round share the wakeup of one thread and its
//! system call, where each blocking read needs a thread of its own.
//!
//! A read that fails or is overdue goes to the blocking threads as well, so only they need to judge
//! the disk.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_config::Settings;
use slotward_runtime::threads::pin_to_cpus;
use slotward_tier::{AsyncRead, Location, PAGE_BYTES, Prefetch};
use slotward_uring::{FileQueue, FileRead, FileRing};

use super::file::TierFile;

/// Decrypting a larger record would delay the other reads.
const RECORD_BYTES_MAX: usize = 64 << 10;
/// A ring keeps the buffer of a hung read after its client has given up, so permits do not bound these.
const IN_FLIGHT_BYTES_MAX: u64 = 2 << 20;
/// By this time, the disk may hang.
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

/// Starts the ring's thread, unless the settings or the kernel rule that out.
pub(super) fn start(settings: &Settings) -> io::Result<Option<Arc<FileQueue>>> {
    if !settings.tier_io_uring || settings.io_uring == "no" {
        return Ok(None);
    }
    // The workers log why the kernel refuses.
    let Ok(mut ring) = FileRing::new() else { return Ok(None) };
    let queue = ring.queue();
    let cpus = settings.bio_cpulist.clone();
    std::thread::Builder::new().name("tier-ring".into()).spawn(move || {
        pin_to_cpus(&cpus);
        loop {
            ring.turn();
        }
    })?;
    Ok(Some(queue))
}

/// Queues a read, on the ring if it is suitable. The caller must [`wait`] for it.
pub(super) fn prefetch(file: &Arc<TierFile>, location: &Location) -> Prefetch {
    let is_suitable = location.bytes() <= RECORD_BYTES_MAX
        && file.ring_bytes.load(Ordering::Relaxed) < IN_FLIGHT_BYTES_MAX;
    let Some(queue) = file.ring.as_ref().filter(|_| is_suitable) else {
        return location.prefetch();
    };
    location.prefetch_with(|read| {
        // Aligning the buffer takes another page.
        let bytes = (location.bytes() + PAGE_BYTES) as u64;
        file.ring_bytes.fetch_add(bytes, Ordering::Relaxed);
        queue.push(Box::new(RingRead { file: file.clone(), read, bytes }));
    })
}

/// Flushes the queue even if the wait is cancelled. A forgotten read would keep its segment alive.
struct FlushOnDrop<'a>(&'a FileQueue);

impl Drop for FlushOnDrop<'_> {
    fn drop(&mut self) {
        self.0.flush();
    }
}

/// Waits for a read, whichever thread has started it.
pub(super) async fn wait(file: &TierFile, read: &mut Prefetch) {
    let Some(queue) = &file.ring else { return read.await };
    if queue.needs_flush() {
        let _flush = FlushOnDrop(queue);
        // The worker's other clients add their reads meanwhile.
        tokio::task::yield_now().await;
    }
    if tokio::time::timeout(OVERDUE_AFTER, &mut *read).await.is_err() {
        read.resubmit();
        read.await;
    }
}
