//! A ring on which one thread reads files for the others.
//!
//! A worker's own ring would be cheaper. But submitting a read enters the disk's driver, which blocks
//! while the device's queue is full.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd};
use std::sync::{Arc, Mutex, MutexGuard};

use io_uring::types::Fd;
use io_uring::{IoUring, cqueue, opcode, squeue};

use crate::queues::enter;

/// Bounds the memory that a hung disk can hold.
const READS_MAX: usize = 511;
/// Every read and the poll for wakeups fit in the submission queue at once.
const ENTRIES: u32 = READS_MAX as u32 + 1;
/// The `user_data` of that poll. A read has its index.
const WAKEUP_TAG: u64 = u64::MAX;

/// A read, which owns its buffer and keeps its file open.
pub trait FileRead: Send {
    /// The file, the buffer to fill, and its position in the file. The borrow lasts until
    /// [`FileRead::finish`]: the ring neither moves nor uses the read meanwhile.
    fn target(&mut self) -> (BorrowedFd<'_>, &mut [u8], u64);

    /// Receives the outcome, on the ring's thread.
    fn finish(self: Box<Self>, is_filled: bool);
}

#[derive(Default)]
struct Pending {
    reads: Vec<Box<dyn FileRead>>,
    /// Whether the ring's thread may sleep without looking at `reads` again.
    needs_wakeup: bool,
}

/// Passes reads to a [`FileRing`].
pub struct FileQueue {
    pending: Mutex<Pending>,
    /// An `eventfd`. It is never read, because each write triggers the poll again.
    wakeup: File,
}

impl FileQueue {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().expect("nothing panics under this lock")
    }

    /// Adds a read. It may not start until the next [`FileQueue::flush`].
    pub fn push(&self, read: Box<dyn FileRead>) {
        self.pending().reads.push(read);
    }

    /// Whether any read waits for a flush.
    pub fn needs_flush(&self) -> bool {
        let pending = self.pending();
        pending.needs_wakeup && !pending.reads.is_empty()
    }

    /// Makes the ring start all reads. Never blocks.
    pub fn flush(&self) {
        let mut pending = self.pending();
        if pending.reads.is_empty() || !std::mem::take(&mut pending.needs_wakeup) {
            return;
        }
        drop(pending);
        (&self.wakeup).write_all(&1_u64.to_ne_bytes()).expect("the counter has 64 bits");
    }
}

/// A read that the kernel has, and the length of its buffer.
struct InFlight {
    read: Box<dyn FileRead>,
    bytes: usize,
}

/// Performs the reads of a [`FileQueue`].
pub struct FileRing {
    ring: IoUring,
    queue: Arc<FileQueue>,
    in_flight: Vec<Option<InFlight>>,
    vacant: Vec<usize>,
    is_polling: bool,
}

impl FileRing {
    /// Creates a ring with an empty queue.
    ///
    /// # Errors
    /// If the kernel is older than 5.19, or does not allow it.
    pub fn new() -> io::Result<FileRing> {
        let ring = IoUring::builder().setup_coop_taskrun().setup_submit_all().build(ENTRIES)?;
        // A seccomp filter may allow creating a ring but not entering it.
        ring.submit()?;
        // SAFETY: the call takes no pointer.
        let descriptor = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new, so nothing else owns it.
        let wakeup = unsafe { File::from_raw_fd(descriptor) };
        Ok(FileRing {
            ring,
            queue: Arc::new(FileQueue { pending: Mutex::default(), wakeup }),
            in_flight: (0..READS_MAX).map(|_| None).collect(),
            vacant: (0..READS_MAX).collect(),
            is_polling: false,
        })
    }

    /// Its queue.
    pub fn queue(&self) -> Arc<FileQueue> {
        self.queue.clone()
    }

    /// Starts the queued reads, and sleeps until one has finished or the queue is flushed.
    pub fn turn(&mut self) {
        if !std::mem::replace(&mut self.is_polling, true) {
            let wakeup = Fd(self.queue.wakeup.as_raw_fd());
            let poll = opcode::PollAdd::new(wakeup, libc::POLLIN as u32).multi(true);
            self.enqueue(&poll.build().user_data(WAKEUP_TAG));
        }
        // Both change under one lock, so a read is either taken here, or its flush wakes the thread.
        let mut pending = self.queue.pending();
        let reads = std::mem::take(&mut pending.reads);
        pending.needs_wakeup = true;
        drop(pending);
        for read in reads {
            self.start(read);
        }
        enter(&self.ring, 1);
        // The next turn begins with the queue, so flushes can save their system call until then.
        self.queue.pending().needs_wakeup = false;
        self.reap();
    }

    fn start(&mut self, read: Box<dyn FileRead>) {
        let Some(index) = self.vacant.pop() else { return read.finish(false) };
        let in_flight = self.in_flight[index].insert(InFlight { read, bytes: 0 });
        let (file, buffer, position) = in_flight.read.target();
        in_flight.bytes = buffer.len();
        let request =
            opcode::Read::new(Fd(file.as_raw_fd()), buffer.as_mut_ptr(), buffer.len() as u32);
        self.enqueue(&request.offset(position).build().user_data(index as u64));
    }

    fn enqueue(&mut self, entry: &squeue::Entry) {
        // SAFETY: `in_flight` keeps the file and the buffer of a read until its completion, and the
        // queue keeps the descriptor that is polled.
        let outcome = unsafe { self.ring.submission().push(entry) };
        outcome.expect("the submission queue has an entry for every request");
    }

    fn reap(&mut self) {
        for completion in self.ring.completion() {
            if completion.user_data() == WAKEUP_TAG {
                self.is_polling = cqueue::more(completion.flags());
                continue;
            }
            let index = completion.user_data() as usize;
            let in_flight = self.in_flight[index].take().expect("a read completes once");
            self.vacant.push(index);
            in_flight.read.finish(usize::try_from(completion.result()) == Ok(in_flight.bytes));
        }
    }
}

impl Drop for FileRing {
    fn drop(&mut self) {
        // A read that has reached the disk cannot be cancelled, and may still fill its buffer.
        self.in_flight.drain(..).flatten().for_each(std::mem::forget);
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;
    use std::sync::mpsc;

    use super::*;

    /// Reports its position, and the bytes if it has got all of them.
    struct TestRead {
        file: Arc<File>,
        position: u64,
        buffer: Vec<u8>,
        results: mpsc::Sender<(u64, Option<Vec<u8>>)>,
    }

    impl FileRead for TestRead {
        fn target(&mut self) -> (BorrowedFd<'_>, &mut [u8], u64) {
            (self.file.as_fd(), &mut self.buffer, self.position)
        }

        fn finish(self: Box<Self>, is_filled: bool) {
            self.results.send((self.position, is_filled.then_some(self.buffer))).unwrap();
        }
    }

    #[test]
    fn every_read_finishes_once_with_its_bytes_or_as_failed() {
        // The kernel may not allow it.
        let Ok(mut ring) = FileRing::new() else { return };
        let queue = ring.queue();
        let path = std::env::current_exe().unwrap();
        let contents = std::fs::read(&path).unwrap();
        let file = Arc::new(File::open(path).unwrap());
        let (sender, results) = mpsc::channel();
        let push = |position: usize| {
            queue.push(Box::new(TestRead {
                file: file.clone(),
                position: position as u64,
                buffer: vec![0; 8],
                results: sender.clone(),
            }));
        };
        let is_filled = || {
            let (position, bytes) = results.recv().unwrap();
            bytes.inspect(|bytes| assert_eq!(*bytes, contents[position as usize..][..8])).is_some()
        };

        (0..READS_MAX + 10).for_each(push);
        std::thread::spawn(move || {
            loop {
                ring.turn();
            }
        });
        let filled = (0..READS_MAX + 10).filter(|_| is_filled()).count();
        assert_eq!(filled, READS_MAX, "the ring has no room for the others");

        // The thread is asleep, or about to be. A lost wakeup would hang the test.
        for position in 0..5000 {
            push(position);
            queue.flush();
            assert!(is_filled());
        }
        push(contents.len() - 4);
        queue.flush();
        assert!(!is_filled(), "a short read");
    }
}
