//! Parallel loading: one thread splits the stream into batches of whole entries, and others decode
//! them.

use std::io::Read;

use slotward_keyspace::EncodingLimits;

use crate::error::RdbError;
use crate::input::{Input, ReadLimits};
use crate::reader::{Event, Reader};
use crate::skip;

/// Approximate batch size.
const BATCH_BYTES: usize = 256 << 10;
/// Larger entries are decoded as they arrive, so that they are not in memory twice.
const ENTRY_BYTES_MAX: usize = 4 << 20;

/// A batch of whole, undecoded entries. They belong to the most recently selected database.
#[derive(Debug)]
pub struct RawEntries {
    bytes: Vec<u8>,
    version: u32,
    /// Stream offset of the batch.
    position: u64,
    skips_modules: bool,
}

/// The next item from a stream that is being split.
#[derive(Debug)]
pub enum RdbItem {
    /// Entries for [`RawEntries::into_reader`].
    RawEntries(RawEntries),
    /// Any other event, or an entry too large to defer.
    Event(Event),
}

impl RawEntries {
    /// The size of the buffer.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Returns a reader that yields the entries, then [`Event::End`].
    pub fn into_reader(
        self,
        limits: &EncodingLimits,
        read_limits: ReadLimits,
    ) -> Reader<'_, std::io::Empty> {
        let input = Input::from_buffer(self.bytes, self.position, read_limits);
        let version = Some(self.version);
        let skips_modules = self.skips_modules;
        Reader { input, limits, version, is_batch: true, skips_modules }
    }
}

impl<R: Read> Reader<'_, R> {
    /// Returns the next batch of undecoded entries, or the next event.
    ///
    /// # Errors
    /// As for [`Reader::next_event`]. Corruption inside a batch is detected when it is decoded.
    pub fn next_item(&mut self) -> Result<RdbItem, RdbError> {
        let version = self.version()?;
        while self.input.buffered().len() < BATCH_BYTES && self.input.read_more(BATCH_BYTES)? {}
        loop {
            let buffered = self.input.buffered().len();
            let (len, needs_input) = skip::entries(self.input.buffered(), version, BATCH_BYTES);
            if len > 0 {
                let position = self.input.position();
                let bytes = self.input.take_buffered(len);
                let skips_modules = self.skips_modules;
                return Ok(RdbItem::RawEntries(RawEntries {
                    bytes,
                    version,
                    position,
                    skips_modules,
                }));
            }
            let can_defer = needs_input && buffered <= ENTRY_BYTES_MAX;
            if !can_defer || !self.input.read_more(buffered)? {
                return self.next_event().map(RdbItem::Event);
            }
        }
    }
}
