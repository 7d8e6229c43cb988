//! The bytes of the next AOF write. Commands stay in the replication log's blocks, so only the
//! kernel copies them.

use std::io::{self, IoSlice};

use slotward_persistence::aof::Journal;
use slotward_replication::{LogReader, LogSlice, ReaderLost};
use slotward_types::ReplOffset;

/// Capacity retained after a write.
const RETAINED_PARTS: usize = 64;

enum Part {
    Commands(LogSlice),
    Annotation(String),
}

/// Commands and annotations that have not been written yet.
#[derive(Default)]
pub(super) struct PendingWrite {
    parts: Vec<Part>,
}

impl PendingWrite {
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.parts.clear();
        self.parts.shrink_to(RETAINED_PARTS);
    }

    pub(super) fn annotate(&mut self, line: String) {
        if !line.is_empty() {
            self.parts.push(Part::Annotation(line));
        }
    }

    /// Adds the log's bytes from the reader's position up to `end`. After an error, the caller must
    /// clear what is pending.
    pub(super) fn read(
        &mut self,
        reader: &mut LogReader,
        end: ReplOffset,
    ) -> Result<(), ReaderLost> {
        let add = |slice| self.parts.push(Part::Commands(slice));
        reader.read_slices(bytes_until(reader, end), add).map(drop)
    }

    /// Appends everything to the file. After an error the call can be repeated, unless the journal
    /// is broken.
    pub(super) fn write(&mut self, journal: &mut Journal, must_seal: bool) -> io::Result<()> {
        let slices = self.parts.iter().map(|part| match part {
            Part::Commands(slice) => IoSlice::new(slice),
            Part::Annotation(line) => IoSlice::new(line.as_bytes()),
        });
        journal.append_vectored(slices.collect(), must_seal)?;
        self.clear();
        Ok(())
    }
}

/// Advances the reader to `end`, discarding the bytes.
pub(super) fn skip(reader: &mut LogReader, end: ReplOffset) -> Result<(), ReaderLost> {
    reader.read_slices(bytes_until(reader, end), drop).map(drop)
}

fn bytes_until(reader: &LogReader, end: ReplOffset) -> usize {
    usize::try_from(end.0.saturating_sub(reader.position().0)).unwrap_or(usize::MAX)
}
