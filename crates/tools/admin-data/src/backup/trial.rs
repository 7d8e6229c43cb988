//! Validates a non-Slotward server's snapshot while it is copied.
//!
//! It may contain data that Slotward cannot load, such as module values. Finding out at restore
//! time would be too late.

use std::io::{self, BufReader, PipeWriter, Read, Write};
use std::thread::{self, JoinHandle};

use anyhow::{Context, anyhow};
use slotward_keyspace::EncodingLimits;
use slotward_rdb::{Event, ReadLimits, Reader};

/// Parses a snapshot on a background thread.
pub(super) struct SnapshotValidator {
    /// Feeds the parser thread until it exits.
    pipe: Option<PipeWriter>,
    thread: JoinHandle<anyhow::Result<()>>,
}

impl SnapshotValidator {
    /// Starts the thread.
    pub(super) fn begin() -> io::Result<SnapshotValidator> {
        let (mut source, pipe) = io::pipe()?;
        let thread = thread::Builder::new().spawn(move || check_data_set(&mut source))?;
        Ok(SnapshotValidator { pipe: Some(pipe), thread })
    }

    /// Passes more bytes to the parser.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        if self.pipe.as_mut().is_some_and(|pipe| pipe.write_all(bytes).is_err()) {
            // The thread has exited; `finish` returns its result.
            self.pipe = None;
        }
    }

    /// Fails unless the whole snapshot can be restored.
    pub(super) fn finish(mut self) -> anyhow::Result<()> {
        self.pipe = None;
        let read = self.thread.join().map_err(|_| anyhow!("the thread that reads it panicked"))?;
        read.context("the data set of this server is not understood")
    }
}

/// Reads a data set to its end.
fn check_data_set(source: &mut impl Read) -> anyhow::Result<()> {
    let limits = EncodingLimits::default();
    let source = BufReader::with_capacity(1 << 20, source);
    let mut reader = Reader::new(source, &limits, ReadLimits::NONE);
    loop {
        let from = reader.position();
        match reader.next_event() {
            Ok(Event::End) => return Ok(()),
            Ok(_) => {}
            Err(error) => {
                let to = reader.position();
                if !error.is_corruption() {
                    return Err(error).context("it cannot be restored");
                }
                return Err(error)
                    .with_context(|| format!("damaged between the bytes {from} and {to}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrestorable_data_is_detected_during_copy() {
        let key = |kind: &[u8]| [b"REDIS0010", kind, b"\x01k\x01v\xff\0\0\0\0\0\0\0\0"].concat();
        for (why, bytes, want) in [
            ("a string", key(b"\0"), true),
            ("an unknown type", key(b"\x63"), false),
            ("a part", b"REDIS0010\0\x01k".to_vec(), false),
        ] {
            let mut trial = SnapshotValidator::begin().unwrap();
            bytes.chunks(5).for_each(|piece| trial.feed(piece));
            assert_eq!(trial.finish().is_ok(), want, "{why}");
        }
    }
}
