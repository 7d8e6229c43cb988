//! What a replica's link has yet to write, and how often it may write.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::time::{Duration, Instant};

use slotward_replication::{LogReader, LogSlice, ReaderLost};
use slotward_runtime::stream::Stream;
use smallvec::SmallVec;

/// From this size, the kernel copies straight from the log's blocks.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// The interval between the sends of a busy link. Each send wakes the replica, which costs both
/// nodes more than a few commands do.
const SEND_INTERVAL: Duration = Duration::from_millis(1);
/// The number of sends that need not keep that interval after a quiet time.
const BURST_SENDS: u32 = 64;

enum Part {
    Copied(Vec<u8>),
    Shared(LogSlice),
}

impl Part {
    fn bytes(&self) -> &[u8] {
        match self {
            Part::Copied(bytes) => bytes,
            Part::Shared(slice) => slice,
        }
    }
}

/// The bytes of one send: `parts`, and then `tail`.
#[derive(Default)]
pub(super) struct Output {
    parts: VecDeque<Part>,
    /// Frames are added here.
    pub(super) tail: Vec<u8>,
    /// The bytes at the front that have been written.
    written: usize,
}

impl Output {
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.tail.is_empty()
    }

    /// The memory that the log does not account for.
    pub(super) fn memory_bytes(&self) -> usize {
        self.tail.capacity()
    }

    /// Adds the next `bytes` of the log. The caller releases the reader once they are written.
    ///
    /// # Errors
    /// If the log does not have them. The output must then be discarded.
    pub(super) fn add_log(
        &mut self,
        reader: &mut LogReader,
        bytes: usize,
        stream: &Stream,
    ) -> Result<(), ReaderLost> {
        // Encryption copies anyway, and would make a record of each part.
        let read = if bytes < SHARED_BYTES_MIN || matches!(stream, Stream::Tls(_)) {
            reader.read(bytes, &mut self.tail)?
        } else {
            if !self.tail.is_empty() {
                self.parts.push_back(Part::Copied(std::mem::take(&mut self.tail)));
            }
            reader.read_slices(bytes, |slice| self.parts.push_back(Part::Shared(slice)))?
        };
        // A frame's header has announced this length. The log shrinks only when it is replaced.
        if read == bytes { Ok(()) } else { Err(ReaderLost) }
    }

    /// Writes as much as the socket accepts, and returns the count.
    pub(super) fn write_to(&mut self, stream: &Stream) -> io::Result<usize> {
        let written = if self.parts.is_empty() {
            stream.try_write(&self.tail[self.written..])?
        } else {
            let parts = self.parts.iter().map(Part::bytes).chain([&self.tail[..]]);
            let mut slices: SmallVec<IoSlice<'_>, 8> = parts.map(IoSlice::new).collect();
            slices[0].advance(self.written);
            stream.try_write_vectored(&slices)?
        };
        self.advance(written);
        Ok(written)
    }

    fn advance(&mut self, bytes: usize) {
        self.written += bytes;
        while let Some(part) = self.parts.pop_front_if(|part| part.bytes().len() <= self.written) {
            self.written -= part.bytes().len();
        }
        if self.parts.is_empty() && self.written == self.tail.len() {
            self.tail.clear();
            self.written = 0;
        }
    }
}

/// Limits a link to one send per [`SEND_INTERVAL`], after a burst.
pub(super) struct SendRate {
    /// The time at which the sends so far would have ended, had they kept the interval.
    busy_until: Instant,
}

impl SendRate {
    pub(super) fn new(now: Instant) -> SendRate {
        SendRate { busy_until: now }
    }

    /// Records a send. One that could not wait does not delay later ones by more than the interval.
    pub(super) fn on_send(&mut self, now: Instant) {
        let latest = now + SEND_INTERVAL * BURST_SENDS;
        self.busy_until = (self.busy_until.max(now) + SEND_INTERVAL).min(latest);
    }

    /// The time of the next send, unless that may be now.
    pub(super) fn next_send(&self, now: Instant) -> Option<Instant> {
        let wait =
            self.busy_until.checked_duration_since(now + SEND_INTERVAL * (BURST_SENDS - 1))?;
        (!wait.is_zero()).then(|| now + wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_stream_of_sends_waits() {
        let start = Instant::now();
        let mut rate = SendRate::new(start);
        for _ in 0..BURST_SENDS {
            assert_eq!(rate.next_send(start), None);
            rate.on_send(start);
        }
        assert_eq!(rate.next_send(start), Some(start + SEND_INTERVAL));
        for _ in 0..1000 {
            rate.on_send(start);
        }
        assert_eq!(
            rate.next_send(start),
            Some(start + SEND_INTERVAL),
            "urgent sends leave no debt"
        );
        for count in 1..1000 {
            let now = start + SEND_INTERVAL * count;
            assert_eq!(rate.next_send(now), None);
            rate.on_send(now);
        }
    }
}
