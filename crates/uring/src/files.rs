//! Reads of files, which share a round's submission with its replies.

use std::os::fd::{AsRawFd, BorrowedFd};

use io_uring::types::Fd;
use io_uring::{opcode, squeue};

/// Bounds the memory that a hung disk can hold.
const READS_MAX: usize = 256;

/// A read, which owns its buffer and keeps its file open.
pub trait FileRead {
    /// The file, the buffer to fill, and its position in the file. The borrow lasts until
    /// [`FileRead::finish`]: the ring neither moves nor uses the read meanwhile.
    fn target(&mut self) -> (BorrowedFd<'_>, &mut [u8], u64);

    /// Receives the outcome. Must not use the ring.
    fn finish(self: Box<Self>, is_filled: bool);
}

/// The reads in flight, each with the length of its buffer.
#[derive(Default)]
pub(crate) struct FileReads {
    reads: Vec<Option<(Box<dyn FileRead>, usize)>>,
    vacant: Vec<usize>,
}

impl FileReads {
    pub(crate) fn is_full(&self) -> bool {
        self.vacant.is_empty() && self.reads.len() == READS_MAX
    }

    /// Keeps a read untouched until [`FileReads::finish`]. Returns its index and its request.
    pub(crate) fn insert(&mut self, read: Box<dyn FileRead>) -> (usize, squeue::Entry) {
        let index = self.vacant.pop().unwrap_or_else(|| {
            self.reads.push(None);
            self.reads.len() - 1
        });
        let (read, len) = self.reads[index].insert((read, 0));
        let (file, buffer, position) = read.target();
        *len = buffer.len();
        let request = opcode::Read::new(Fd(file.as_raw_fd()), buffer.as_mut_ptr(), *len as u32);
        (index, request.offset(position).build())
    }

    pub(crate) fn finish(&mut self, index: usize, result: i32) {
        let (read, len) = self.reads[index].take().expect("a read completes once");
        self.vacant.push(index);
        read.finish(usize::try_from(result) == Ok(len));
    }
}

impl Drop for FileReads {
    fn drop(&mut self) {
        // A read that has reached the disk cannot be cancelled, and may still fill its buffer.
        self.reads.drain(..).flatten().for_each(std::mem::forget);
    }
}
