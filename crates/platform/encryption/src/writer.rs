//! Turns writes into frames. Nothing is held back: every write ends a frame.

use std::io::{self, IoSlice, Write};
use std::sync::{LazyLock, mpsc};
use std::thread;

use crate::format::{Boundary, FRAME_HEADER_BYTES, FileCipher, Header};
use crate::keys::MasterKey;

/// A chunk ends after the frame that reaches this size, so that a huge value needs no huge buffer.
const CHUNK_BYTES: u64 = 192 << 10;
/// From this size, a write is worth starting helper threads for.
pub(crate) const PARALLEL_BYTES_MIN: usize = 4 << 20;
/// More helpers would only wait for the kernel to take their chunks.
const HELPERS_MAX: usize = 4;

/// Appends frames to one file.
pub(crate) struct FrameWriter {
    pub(crate) cipher: FileCipher,
    /// The end of the last write that succeeded.
    pub(crate) end: Boundary,
    /// The number of threads that encrypt a large write.
    pub(crate) helpers: usize,
    buffer: Vec<u8>,
}

impl FrameWriter {
    /// Writes the header of a new file.
    pub(crate) fn begin(key: &MasterKey, out: &mut dyn Write) -> io::Result<FrameWriter> {
        let header = Header::generate(key)?;
        out.write_all(&header.encode())?;
        Ok(FrameWriter::resume(FileCipher::new(key, &header), Boundary::FIRST))
    }

    pub(crate) fn resume(cipher: FileCipher, end: Boundary) -> FrameWriter {
        static CORES: LazyLock<usize> =
            LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));
        FrameWriter { cipher, end, helpers: (*CORES - 1).min(HELPERS_MAX), buffer: Vec::new() }
    }

    /// Writes a prefix of `parts`, and returns its length. After an error, `out` may hold bytes
    /// beyond [`FrameWriter::end`].
    pub(crate) fn write(
        &mut self,
        parts: &[IoSlice<'_>],
        out: &mut dyn Write,
    ) -> io::Result<usize> {
        let mut chunks = Chunks::new(parts, self.end);
        let is_large = chunks.bytes_left >= PARALLEL_BYTES_MIN;
        let mut end = None;
        if is_large && self.helpers > 0 {
            end = write_in_parallel(&self.cipher, chunks.clone(), self.helpers, out)?;
        }
        let end = match end {
            Some(end) => end,
            None => {
                chunks.seal_next(&mut self.cipher, &mut self.buffer)?;
                out.write_all(&self.buffer)?;
                chunks.end
            }
        };
        let written = end.offset - self.end.offset;
        self.end = end;
        Ok(written as usize)
    }

    pub(crate) fn write_all(&mut self, mut bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        while !bytes.is_empty() {
            bytes = &bytes[self.write(&[IoSlice::new(bytes)], out)?..];
        }
        Ok(())
    }
}

/// The plaintext of a write that is not in a chunk yet.
#[derive(Clone)]
struct Chunks<'p> {
    part: &'p [u8],
    later_parts: &'p [IoSlice<'p>],
    bytes_left: usize,
    /// The end of the last chunk.
    end: Boundary,
}

impl<'p> Chunks<'p> {
    fn new(parts: &'p [IoSlice<'p>], start: Boundary) -> Chunks<'p> {
        let bytes_left = parts.iter().map(|part| part.len()).sum();
        Chunks { part: &[], later_parts: parts, bytes_left, end: start }
    }

    /// The start and plaintext length of the next frame, if the chunk from `first` has room for it.
    /// This depends only on lengths, so each helper finds the same chunks.
    fn next_frame(&mut self, first: Boundary) -> Option<(Boundary, usize)> {
        if self.bytes_left == 0 || self.end.position - first.position >= CHUNK_BYTES {
            return None;
        }
        let start = self.end.padded();
        let length = self.bytes_left.min(start.room());
        self.bytes_left -= length;
        self.end = start.after(length);
        Some((start, length))
    }

    /// Passes the next `length` bytes to `consume`.
    fn take(&mut self, mut length: usize, mut consume: impl FnMut(&[u8])) {
        while length > 0 {
            if self.part.is_empty() {
                let (next, later) = self.later_parts.split_first().expect("the frame has bytes");
                self.part = next;
                self.later_parts = later;
            }
            let (taken, rest) = self.part.split_at(self.part.len().min(length));
            consume(taken);
            length -= taken.len();
            self.part = rest;
        }
    }

    fn skip_next(&mut self) {
        let first = self.end;
        while let Some((_, length)) = self.next_frame(first) {
            self.take(length, |_| {});
        }
    }

    /// Replaces the contents of `buffer` with the next chunk, as it is stored.
    fn seal_next(&mut self, cipher: &mut FileCipher, buffer: &mut Vec<u8>) -> io::Result<()> {
        let first = self.end;
        buffer.clear();
        while let Some((start, length)) = self.next_frame(first) {
            let from = (start.position - first.position) as usize;
            buffer.resize(from + FRAME_HEADER_BYTES, 0);
            self.take(length, |bytes| buffer.extend_from_slice(bytes));
            cipher.seal(start, buffer, from)?;
        }
        Ok(())
    }
}

/// Lets helper threads copy and encrypt the chunks in turn, while this thread only writes them in
/// order. Returns the end of the last one, or `None` if a helper cannot start and nothing is written.
fn write_in_parallel(
    cipher: &FileCipher,
    mut chunks: Chunks<'_>,
    helpers: usize,
    out: &mut dyn Write,
) -> io::Result<Option<Boundary>> {
    // Any return drops the receivers, which ends the helpers before the scope waits for them.
    thread::scope(|scope| {
        let mut receivers = Vec::new();
        for _ in 0..helpers {
            // Without a queue, each helper holds one chunk at most.
            let (sender, receiver) = mpsc::sync_channel(0);
            let mut own_chunks = chunks.clone();
            let mut cipher = cipher.clone();
            let run = move || {
                while own_chunks.bytes_left > 0 {
                    let mut buffer = Vec::with_capacity(CHUNK_BYTES as usize * 4 / 3);
                    let sealed = own_chunks.seal_next(&mut cipher, &mut buffer);
                    if sender.send(sealed.map(|()| (buffer, own_chunks.end))).is_err() {
                        return;
                    }
                    (1..helpers).for_each(|_| own_chunks.skip_next());
                }
            };
            if thread::Builder::new().name("encrypt".into()).spawn_scoped(scope, run).is_err() {
                return Ok(None);
            }
            receivers.push(receiver);
            chunks.skip_next();
        }
        let mut end = None;
        // The first helper that has ended is the one whose turn comes after the last chunk.
        for sealed in receivers.iter().cycle().map_while(|receiver| receiver.recv().ok()) {
            let (buffer, chunk_end) = sealed?;
            out.write_all(&buffer)?;
            end = Some(chunk_end);
        }
        Ok(end)
    })
}
