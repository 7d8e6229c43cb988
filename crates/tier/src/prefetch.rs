//! Reads a record ahead of its use, on another thread.
//!
//! The result stays with its segment while anyone holds a [`Prefetch`], and [`Location::read`] finds
//! it there. A location never has other contents, so a prefetched value cannot be out of date: a key
//! that has changed meanwhile no longer leads to it.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::segment::Location;

/// One read, shared by all who need the record.
pub(crate) struct Read {
    location: Location,
    record: OnceLock<Vec<u8>>,
    waiters: Mutex<Vec<Waker>>,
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
    /// Whether [`Location::read`] would not block.
    pub fn is_done(&self) -> bool {
        self.record().is_some()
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
        let location = &read.location;
        read.record.get_or_init(|| {
            let counter = &location.segment.shared.counters.prefetched_bytes;
            counter.fetch_add(location.bytes() as u64, Ordering::Relaxed);
            let buffered = location.segment.read_buffered(location.offset);
            buffered.unwrap_or_else(|| location.read_from_disk())
        });
        let waiters = std::mem::take(&mut *read.waiters.lock());
        waiters.into_iter().for_each(Waker::wake);
    }
}

impl Location {
    /// Starts to read the record, or joins a read that has started.
    pub fn prefetch(&self) -> Prefetch {
        let mut reads = self.segment.reads.lock();
        if let Some(read) = reads.get(&self.offset).and_then(Weak::upgrade) {
            return Prefetch(read);
        }
        let read = Arc::new(Read {
            location: self.clone(),
            record: OnceLock::new(),
            waiters: Mutex::default(),
        });
        reads.insert(self.offset, Arc::downgrade(&read));
        drop(reads);
        self.segment.shared.device.submit(ReadRequest(Arc::downgrade(&read)));
        Prefetch(read)
    }

    /// Joins a read that has started, if there is one.
    pub fn find_prefetch(&self) -> Option<Prefetch> {
        self.segment.reads.lock().get(&self.offset).and_then(Weak::upgrade).map(Prefetch)
    }
}
