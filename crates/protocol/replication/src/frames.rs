//! Reads the log batch by batch, for consumers that filter by slot.

use std::sync::Arc;

use slotward_types::ReplOffset;

use crate::log::{Frame, Log};
use crate::reader::{LogReader, ReaderLost};

/// Maximum number of frames fetched per read.
const FRAMES_PER_READ: usize = 4096;

/// Reads whole batches, each with its target.
pub struct FrameReader {
    log: Arc<Log>,
    reader: LogReader,
    frames: Vec<Frame>,
    bytes: Vec<u8>,
}

impl FrameReader {
    /// Attaches at the end of a master's log. The caller holds the worker barrier.
    pub fn attach(log: &Arc<Log>) -> FrameReader {
        let (reader, _) = log.attach_at_end(true);
        log.record_frames(true);
        FrameReader { log: Arc::clone(log), reader, frames: Vec::new(), bytes: Vec::new() }
    }

    /// The current read offset.
    pub fn position(&self) -> ReplOffset {
        self.reader.position()
    }

    /// Visits the next batches: up to `bytes_max` bytes, but at least one. Returns the new offset.
    ///
    /// # Errors
    /// If the log no longer retains the next batch.
    pub fn read(
        &mut self,
        bytes_max: usize,
        mut visit: impl FnMut(&Frame, &[u8]),
    ) -> Result<ReplOffset, ReaderLost> {
        let from = self.position();
        let end_of = |frame: &Frame| ReplOffset(frame.start.0 + frame.bytes);
        self.frames.clear();
        self.log.frames(from, FRAMES_PER_READ, &mut self.frames);
        let within_budget = |frame: &&Frame| (end_of(frame).0 - from.0) as usize <= bytes_max;
        // A batch above the budget is read alone, or the reader would never get past it.
        let count = self.frames.iter().take_while(within_budget).count().max(1);
        self.frames.truncate(count);
        let Some(to) = self.frames.last().map(end_of) else { return Ok(from) };
        self.bytes.clear();
        while self.position() < to {
            let remaining = (to.0 - self.position().0) as usize;
            self.reader.read(remaining, &mut self.bytes)?;
        }
        for frame in &self.frames {
            let at = (frame.start.0 - from.0) as usize;
            visit(frame, &self.bytes[at..at + frame.bytes as usize]);
        }
        Ok(to)
    }

    /// Ready when data is available or the reader's offset is no longer in the log.
    pub fn poll_ready(&self, context: &mut std::task::Context<'_>) -> std::task::Poll<()> {
        self.reader.poll_ready(context)
    }
}

impl Drop for FrameReader {
    fn drop(&mut self) {
        self.log.record_frames(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{Batch, Target};
    use crate::log::Retention;
    use slotward_types::{ReplId, Slot};

    #[test]
    fn reads_whole_batches_within_limits() {
        let id = |byte| ReplId::from_bytes([byte; 20]);
        let log = Arc::new(Log::new(id(1), Retention::default()));
        log.activate(id(2));
        let mut reader = FrameReader::attach(&log);
        let slot = |number| Target::Slot(Slot::new(number).expect("there is one"));
        let append = |db, target, words: &[&[u8]]| {
            let mut batch = Batch::new();
            batch.command(db, target, words.iter().copied());
            log.append(&batch)
        };
        append(0, slot(1), &[b"SET", b"a", b"1"]);
        let middle = append(3, slot(2), &[b"SET", b"b", b"2"]);
        let end = append(3, Target::Barrier, &[b"FLUSHALL"]);
        let mut read = |bytes_max| {
            let mut seen = Vec::new();
            let to = reader.read(bytes_max, |frame, bytes| {
                let text = String::from_utf8_lossy(bytes);
                let name = text.split("\r\n").nth(2).unwrap_or_default().to_owned();
                seen.push((frame.db, frame.target, name));
            });
            (to.expect("everything is there"), seen)
        };
        let (first, seen) = read(1);
        assert_eq!(seen, [(0, slot(1), "SET".to_owned())]);
        assert!(first < middle);
        assert_eq!(read(1), (middle, vec![(3, slot(2), "SET".to_owned())]));
        assert_eq!(read(1 << 20), (end, vec![(3, Target::Barrier, "FLUSHALL".to_owned())]));
        assert_eq!(read(1 << 20), (end, vec![]));
    }
}
