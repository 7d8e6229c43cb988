//! What the store needs from its host.

use std::io;
use std::ops::{Deref, DerefMut, Range};

use crate::prefetch::ReadRequest;

/// The alignment of writes, and of all buffers that are passed to a [`Device`].
pub const PAGE_BYTES: usize = 4096;
/// The size of a [`Cipher`]'s nonce.
pub const NONCE_BYTES: usize = 12;
/// The size of a [`Cipher`]'s authentication tag.
pub const AUTH_TAG_BYTES: usize = 16;

/// A file, and the threads that serve it.
pub trait Device: Send + Sync {
    /// The alignment of a read's position and length. Divides [`PAGE_BYTES`].
    fn read_alignment(&self) -> usize;

    /// Fills the buffer.
    ///
    /// # Errors
    /// If the disk fails.
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()>;

    /// Writes all bytes.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()>;

    /// Reserves disk space for this range.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn allocate(&self, range: Range<u64>) -> io::Result<()>;

    /// Returns the range's disk space to the file system, if possible.
    fn release(&self, range: Range<u64>);

    /// Has another thread call [`ReadRequest::perform`].
    fn submit(&self, request: ReadRequest);

    /// Has another thread call [`Store::write_next`](crate::Store::write_next) and
    /// [`Store::maintain_space`](crate::Store::maintain_space).
    fn wake_writer(&self);

    /// Reports that a value is lost. The node must not go on as if its key did not exist.
    fn fail(&self, cause: &str) -> !;
}

/// Authenticated encryption. The store never uses one nonce for two different texts.
pub trait Cipher: Send + Sync {
    /// Encrypts the text in place, and returns its tag.
    fn seal(&self, nonce: [u8; NONCE_BYTES], text: &mut [u8]) -> [u8; AUTH_TAG_BYTES];

    /// Decrypts a text that is followed by its tag. Returns whether it is authentic.
    fn open(&self, nonce: [u8; NONCE_BYTES], text_and_tag: &mut [u8]) -> bool;
}

/// Bytes at an address that direct I/O accepts.
#[derive(Default)]
pub(crate) struct AlignedBuffer {
    bytes: Vec<u8>,
    start: usize,
}

impl AlignedBuffer {
    pub(crate) fn zeroed(len: usize) -> AlignedBuffer {
        let mut bytes = vec![0; len + PAGE_BYTES];
        let start = bytes.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
        bytes.truncate(start + len);
        AlignedBuffer { bytes, start }
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..]
    }
}
