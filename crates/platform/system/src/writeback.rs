//! Writes dirty pages to the disk ahead of an fsync. Nothing here makes data durable.

use std::fs::File;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Weak, mpsc};

use rustix::fs::{Advice, fadvise};

/// The end of a log that stays in the page cache.
const CACHED_BYTES: u64 = 16 << 20;

/// Starts asynchronous writeback of the whole file.
#[allow(unsafe_code)]
pub(crate) fn start(file: &File) {
    // SAFETY: the descriptor is open and no memory is passed. Any error resurfaces at the next
    // fsync.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// A file, and its place in the queue of the `writeback` thread.
pub(crate) struct SharedFile {
    pub(crate) file: File,
    is_queued: AtomicBool,
}

impl SharedFile {
    pub(crate) fn new(file: File) -> Arc<SharedFile> {
        Arc::new(SharedFile { file, is_queued: AtomicBool::new(false) })
    }

    /// Lets the `writeback` thread start writeback and free the cached pages of older data.
    ///
    /// A log is read only at the next start. If it filled the page cache, its writer would spend
    /// most of its time getting new pages from the kernel or the hypervisor.
    pub(crate) fn write_behind(self: &Arc<Self>) {
        static QUEUE: LazyLock<mpsc::Sender<Weak<SharedFile>>> = LazyLock::new(start_thread);
        // A file is queued once at most, so a slow disk cannot make the queue grow.
        if self.is_queued.swap(true, Ordering::Relaxed) {
            return;
        }
        if QUEUE.send(Arc::downgrade(self)).is_err() {
            self.flush_cache();
        }
    }

    fn flush_cache(&self) {
        self.is_queued.store(false, Ordering::Relaxed);
        start(&self.file);
        let bytes = self.file.metadata().map_or(0, |metadata| metadata.len());
        if let Some(old_bytes) = NonZeroU64::new(bytes.saturating_sub(CACHED_BYTES)) {
            // The kernel keeps the pages that are not on the disk yet.
            let _only_advice = fadvise(&self.file, 0, Some(old_bytes), Advice::DontNeed);
        }
    }
}

/// If the thread cannot start, the queue is closed.
fn start_thread() -> mpsc::Sender<Weak<SharedFile>> {
    let (sender, queue) = mpsc::channel::<Weak<SharedFile>>();
    let run = move || {
        for file in queue.iter().filter_map(|file| file.upgrade()) {
            file.flush_cache();
        }
    };
    let _detached = std::thread::Builder::new().name("writeback".into()).spawn(run);
    sender
}
