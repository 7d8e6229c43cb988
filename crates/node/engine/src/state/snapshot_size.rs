//! Estimates how many bytes a running snapshot will have.
//!
//! The size of the data in memory is known beforehand, and the rest is assumed to encode like the part
//! that was read. A count of keys would not do: one key can hold most of the data.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use slotward_keyspace::EntryRef;

/// About the least memory that a key takes besides its name and contents.
const ENTRY_BYTES: usize = 16;

/// The counters, which the snapshot's thread and writers update.
#[derive(Debug, Default)]
pub struct SnapshotSize {
    data_bytes: AtomicU64,
    read_bytes: AtomicU64,
    encoded_bytes: AtomicU64,
    is_complete: AtomicBool,
}

impl SnapshotSize {
    /// An entry's share of the data, for [`SnapshotSize::on_read`].
    #[inline]
    pub fn of_entry(entry: &EntryRef<'_>) -> usize {
        ENTRY_BYTES + entry.key.len() + entry.value.content_bytes()
    }

    /// Sets the memory that all of the snapshot's entries take.
    pub fn set_data_bytes(&self, bytes: u64) {
        self.data_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Counts data that were read.
    pub fn on_read(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts a value of this size in memory as it is encoded.
    pub fn begin_large(&self, bytes: usize) -> LargeRead<'_> {
        LargeRead { size: self, unread_bytes: bytes }
    }

    /// Counts output.
    pub fn on_encoded(&self, bytes: usize) {
        self.encoded_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Records that no more output follows.
    pub fn on_complete(&self) {
        self.is_complete.store(true, Ordering::Relaxed);
    }

    /// The expected size of the whole output.
    pub fn expected_bytes(&self) -> u64 {
        let encoded = self.encoded_bytes.load(Ordering::Relaxed);
        let data = self.data_bytes.load(Ordering::Relaxed);
        let read = self.read_bytes.load(Ordering::Relaxed);
        if self.is_complete.load(Ordering::Relaxed) {
            encoded
        } else if encoded == 0 || read == 0 {
            data
        } else {
            (encoded as f64 * (data as f64 / read as f64).max(1.0)) as u64
        }
    }
}

/// A large value that is being encoded. It counts as read once this is dropped.
pub struct LargeRead<'s> {
    size: &'s SnapshotSize,
    unread_bytes: usize,
}

impl LargeRead<'_> {
    /// Counts a piece of the value's output as that much of its memory.
    pub fn on_piece(&mut self, bytes: usize) {
        let bytes = bytes.min(self.unread_bytes);
        self.unread_bytes -= bytes;
        self.size.on_read(bytes);
    }
}

impl Drop for LargeRead<'_> {
    fn drop(&mut self) {
        self.size.on_read(self.unread_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_output_of_a_large_value() {
        let size = SnapshotSize::default();
        size.set_data_bytes(1000);
        assert_eq!(size.expected_bytes(), 1000);
        let mut large = size.begin_large(800);
        large.on_piece(200);
        size.on_encoded(200);
        assert_eq!(size.expected_bytes(), 1000);
        drop(large);
        assert_eq!(size.expected_bytes(), 250);
        size.on_encoded(70);
        size.on_complete();
        assert_eq!(size.expected_bytes(), 270);
    }
}
