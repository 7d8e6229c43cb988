//! A device in memory that can be full, fail or lose writes, and a cipher without secrecy.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::{
    AUTH_TAG_BYTES, AppendError, Cipher, Device, Geometry, NONCE_BYTES, PAGE_BYTES, ReadRequest,
    Store,
};

const SECTOR_BYTES: usize = 512;

/// Panics on an unaligned call, as direct I/O would fail.
#[derive(Default)]
pub struct MockDevice {
    /// The file.
    pub bytes: Mutex<Vec<u8>>,
    /// The requests that no test has performed yet.
    pub requests: Mutex<Vec<ReadRequest>>,
    /// Fails allocations.
    pub is_full: AtomicBool,
    /// Fails reads and writes.
    pub is_failing: AtomicBool,
    /// Acknowledges writes without making them.
    pub loses_writes: AtomicBool,
}

impl MockDevice {
    /// A store of this many segments of 64 KiB.
    pub fn store(self: &Arc<Self>, segments: u64) -> Store {
        let geometry =
            Geometry { segment_bytes: 64 << 10, block_bytes: 8 << 10, queued_bytes_max: 32 << 10 };
        let store = Store::new(self.clone(), Box::new(MockCipher), geometry, segments * (64 << 10));
        store.set_memory_bytes(1 << 20);
        store
    }

    fn check(&self, buffer: &[u8], position: u64, alignment: usize) -> io::Result<Range<usize>> {
        let start = position as usize;
        assert!(buffer.as_ptr().addr().is_multiple_of(PAGE_BYTES));
        assert!(start.is_multiple_of(alignment) && buffer.len().is_multiple_of(alignment));
        if self.is_failing.load(Ordering::Relaxed) {
            return Err(io::Error::other("the mock is failing"));
        }
        Ok(start..start + buffer.len())
    }
}

/// Calls `append` until it is not busy, and does the writer's work in between.
///
/// # Errors
/// Any other error of `append`.
pub fn when_ready<T>(
    store: &Store,
    mut append: impl FnMut() -> Result<T, AppendError>,
) -> Result<T, AppendError> {
    loop {
        match append() {
            Err(AppendError::Busy) => run_writer(store),
            outcome => return outcome,
        }
    }
}

/// Does all the writer's pending work.
pub fn run_writer(store: &Store) {
    // A full disk shows in the next append.
    let _result = store.maintain_space();
    while store.write_next().expect("the device works") {}
}

impl Device for MockDevice {
    fn read_alignment(&self) -> usize {
        SECTOR_BYTES
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        let range = self.check(buffer, position, SECTOR_BYTES)?;
        buffer.copy_from_slice(&self.bytes.lock()[range]);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        let range = self.check(bytes, position, PAGE_BYTES)?;
        if !self.loses_writes.load(Ordering::Relaxed) {
            self.bytes.lock()[range].copy_from_slice(bytes);
        }
        Ok(())
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut bytes = self.bytes.lock();
        let len = bytes.len().max(range.end as usize);
        bytes.resize(len, 0);
        Ok(())
    }

    fn release(&self, range: Range<u64>) {
        if let Some(bytes) = self.bytes.lock().get_mut(range.start as usize..range.end as usize) {
            bytes.fill(0);
        }
    }

    fn submit(&self, request: ReadRequest) {
        self.requests.lock().push(request);
    }

    fn wake_writer(&self) {}

    fn fail(&self, cause: &str) -> ! {
        panic!("{cause}")
    }
}

struct MockCipher;

fn tag_of(nonce: [u8; NONCE_BYTES], text: &[u8]) -> [u8; AUTH_TAG_BYTES] {
    let mut hasher = DefaultHasher::new();
    (nonce, text).hash(&mut hasher);
    u128::from(hasher.finish()).to_le_bytes()
}

fn invert(text: &mut [u8]) {
    text.iter_mut().for_each(|byte| *byte = !*byte);
}

impl Cipher for MockCipher {
    fn seal(&self, nonce: [u8; NONCE_BYTES], text: &mut [u8]) -> [u8; AUTH_TAG_BYTES] {
        invert(text);
        tag_of(nonce, text)
    }

    fn open(&self, nonce: [u8; NONCE_BYTES], text_and_tag: &mut [u8]) -> bool {
        let (text, tag) = text_and_tag.split_at_mut(text_and_tag.len() - AUTH_TAG_BYTES);
        let is_authentic = tag_of(nonce, text) == *tag;
        invert(text);
        is_authentic
    }
}
