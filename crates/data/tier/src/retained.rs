//! Moves segments that only snapshots still need out of a full store.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::segment::Segment;
use crate::store::Store;

const CHUNK_BYTES: u32 = 256 << 10;

/// Room for one segment outside the store. Its records stay encrypted.
pub trait SegmentCopy: Send + Sync {
    /// Writes all bytes.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn write_at(&self, bytes: &[u8], offset: u32) -> io::Result<()>;

    /// Fills the buffer.
    ///
    /// # Errors
    /// If the disk fails.
    fn read_at(&self, buffer: &mut [u8], offset: u32) -> io::Result<()>;
}

/// A segment without live records, which a snapshot has yet to read.
pub struct Retained(Arc<Segment>);

impl Retained {
    /// Copies the segment, and frees its range of the file. Blocks.
    ///
    /// # Errors
    /// If the copy cannot be written. Nothing has changed then.
    pub fn move_to(self, copy: Arc<dyn SegmentCopy>) -> io::Result<()> {
        let segment = &self.0;
        let end = segment.written_end.load(Ordering::Acquire);
        for offset in (0..end).step_by(CHUNK_BYTES as usize) {
            let (bytes, start) = segment.read_range(offset, CHUNK_BYTES.min(end - offset) as usize);
            copy.write_at(&bytes, start)?;
        }
        // A reader of the old range looks for the copy afterwards, so it notices any reuse.
        if segment.copy.set(copy).is_ok() {
            segment.free_range();
        }
        Ok(())
    }
}

impl Store {
    /// The segment that snapshots will keep the longest, if the store needs its space.
    pub fn next_retained(&self) -> Option<Retained> {
        if !self.is_full() {
            return None;
        }
        let retained = self.closed_segments().into_iter().filter(|segment| {
            segment.live_bytes.load(Ordering::Relaxed) == 0
                && segment.selections.load(Ordering::Relaxed) > 0
                && segment.unwritten.lock().is_empty()
        });
        let segment = retained.max_by_key(|segment| segment.id)?;
        self.bases.lock().exclude(&segment);
        Some(Retained(segment))
    }
}
