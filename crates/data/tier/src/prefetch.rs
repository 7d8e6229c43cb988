//! Reads a record ahead of its use, without blocking its user.
//!
//! The result stays with its segment while anyone holds a [`Prefetch`], and [`crate::Record::read`] finds
//! it there. A location never has other contents, so a prefetched value cannot be out of date: a key
//! that has changed meanwhile no longer leads to it.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::device::AlignedBuffer;
use crate::plants::{Plant, planted};
use crate::segment::Location;

/// One read, shared by all who need the record.
pub(crate) struct Read {
    location: Location,
    record: OnceLock<Vec<u8>>,
    /// Whether [`ReadRequest::perform`] has been called. A second thread would only wait as well.
    has_thread: AtomicBool,
    waiters: Mutex<Vec<Waker>>,
}

impl Read {
    /// Stores the record, unless another attempt was faster.
    fn publish(&self, record: Vec<u8>) {
        self.record.get_or_init(|| {
            let counter = &self.location.segment.shared.counters.prefetched_bytes;
            counter.fetch_add(record.len() as u64, Ordering::Relaxed);
            record
        });
        let waiters = std::mem::take(&mut *self.waiters.lock());
        waiters.into_iter().for_each(Waker::wake);
    }

    fn submit(self: &Arc<Self>) {
        self.location.segment.shared.device.submit(ReadRequest(Arc::downgrade(self)));
    }
}

impl Drop for Read {
    fn drop(&mut self) {
        let bytes = self.record.get().map_or(0, Vec::len) as u64;
        self.location.segment.shared.counters.prefetched_bytes.fetch_sub(bytes, Ordering::Relaxed);
        let mut reads = self.location.segment.reads.lock();
        // A newer read may have taken its place.
        if reads.get(&self.location.offset).is_some_and(|read| read.strong_count() == 0) {
            reads.remove(&self.location.offset);
        }
    }
}

/// Keeps a record in memory once it has been read. Completes at that time.
pub struct Prefetch(Arc<Read>);

impl Prefetch {
    /// Whether [`crate::Record::read`] would not block.
    pub fn is_done(&self) -> bool {
        self.record().is_some()
    }

    /// Has the device's threads read the record too, because an [`AsyncRead`] is overdue.
    pub fn resubmit(&self) {
        self.0.submit();
    }

    pub(crate) fn record(&self) -> Option<&[u8]> {
        self.0.record.get().map(Vec::as_slice)
    }
}

impl Future for Prefetch {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        // The reader stores the record before it takes this lock, so no wakeup is missed.
        let mut waiters = self.0.waiters.lock();
        if self.is_done() {
            return Poll::Ready(());
        }
        if !waiters.iter().any(|waiter| waiter.will_wake(context.waker())) {
            waiters.push(context.waker().clone());
        }
        Poll::Pending
    }
}

/// The work of a [`Prefetch`].
pub struct ReadRequest(Weak<Read>);

impl ReadRequest {
    /// Reads the record, unless it is no longer wanted. Blocks.
    pub fn perform(self) {
        let Some(read) = self.0.upgrade() else { return };
        if read.record.get().is_some() || read.has_thread.swap(true, Ordering::Relaxed) {
            return;
        }
        let location = &read.location;
        // The record's memory counts as prefetched while the disk fills it.
        let counter = &location.segment.shared.counters.prefetched_bytes;
        counter.fetch_add(location.bytes() as u64, Ordering::Relaxed);
        let buffered = location.segment.read_buffered(location.offset);
        read.publish(buffered.unwrap_or_else(|| location.read_from_disk()));
        counter.fetch_sub(location.bytes() as u64, Ordering::Relaxed);
    }
}

/// The work of a [`Prefetch`], for a caller that has the kernel fill the buffer.
pub struct AsyncRead {
    read: Arc<Read>,
    buffer: AlignedBuffer,
    /// The buffer's offset in the segment.
    start: u32,
}

impl AsyncRead {
    /// The buffer to fill, and its position in the file.
    pub fn target(&mut self) -> (&mut [u8], u64) {
        (&mut self.buffer, self.read.location.segment.position + u64::from(self.start))
    }

    /// Ends the attempt. If it has failed, the device's threads try again, and judge the disk.
    pub fn finish(self, is_filled: bool) {
        // A segment that has been moved may have lost its range during the read.
        let is_moved =
            self.read.location.segment.copy.get().is_some() && !planted(Plant::TrustsFreedRange);
        if is_filled && !is_moved {
            self.read.publish(self.read.location.open_in(&self.buffer, self.start));
        } else {
            self.read.submit();
        }
    }
}

impl Location {
    /// Starts to read the record, or joins a read that has started.
    pub fn prefetch(&self) -> Prefetch {
        self.join_or(Read::submit)
    }

    /// Like [`Location::prefetch`], but leaves a new read of the disk to `start_read`.
    pub fn prefetch_with(&self, start_read: impl FnOnce(AsyncRead)) -> Prefetch {
        self.join_or(|read| match self.segment.read_buffered(self.offset) {
            Some(record) => read.publish(record),
            None => {
                let (buffer, start) = self.segment.begin_read(self.offset, self.bytes());
                start_read(AsyncRead { read: read.clone(), buffer, start });
            }
        })
    }

    fn join_or(&self, start: impl FnOnce(&Arc<Read>)) -> Prefetch {
        let mut reads = self.segment.reads.lock();
        if let Some(read) = reads.get(&self.offset).and_then(Weak::upgrade) {
            return Prefetch(read);
        }
        let read = Arc::new(Read {
            location: self.clone(),
            record: OnceLock::new(),
            has_thread: AtomicBool::new(false),
            waiters: Mutex::default(),
        });
        reads.insert(self.offset, Arc::downgrade(&read));
        drop(reads);
        start(&read);
        Prefetch(read)
    }

    /// Joins a read that has started, if there is one.
    pub fn find_prefetch(&self) -> Option<Prefetch> {
        self.segment.reads.lock().get(&self.offset).and_then(Weak::upgrade).map(Prefetch)
    }
}
