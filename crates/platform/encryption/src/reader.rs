//! Reads an encrypted file, one block at a time.
//!
//! A last frame that was not written to its end is a torn tail, and reads as zeros. Every other
//! invalid frame is a [`DamagedRange`]. The caller decides about both, as it does without
//! encryption.

use std::io::{self, Read, Seek, SeekFrom};

use slotward_persistence::{DamagedRange, FileSource};

use crate::format::{
    BLOCK_BYTES, Boundary, FRAME_OVERHEAD, FileCipher, HEADER_BYTES, LENGTH_BYTES, frame_length,
    has_only_zeros,
};

/// A valid frame of the current block.
#[derive(Clone, Copy)]
struct Frame {
    start: Boundary,
    length: usize,
}

impl Frame {
    fn end(self) -> Boundary {
        self.start.after(self.length)
    }
}

/// The plaintext of a file, as it was when it was opened.
pub(crate) struct Reader {
    inner: Box<dyn FileSource>,
    cipher: FileCipher,
    stored_bytes: u64,
    /// The end of the last valid frame.
    valid_end: Boundary,
    /// The plaintext length, including an estimate for an invalid tail.
    len: u64,
    is_torn: bool,
    offset: u64,
    /// The number of the block that the following fields hold.
    block: Option<u64>,
    stored: Vec<u8>,
    /// Each frame's plaintext, at the index that the frame has in `stored`.
    plaintext: Vec<u8>,
    frames: Vec<Frame>,
}

impl Reader {
    pub(crate) fn new(inner: Box<dyn FileSource>, cipher: FileCipher) -> io::Result<Reader> {
        let mut reader = Reader {
            stored_bytes: inner.len()?,
            inner,
            cipher,
            valid_end: Boundary::FIRST,
            len: 0,
            is_torn: false,
            offset: 0,
            block: None,
            stored: Vec::new(),
            plaintext: Vec::new(),
            frames: Vec::new(),
        };
        for block in (0..reader.stored_bytes.div_ceil(BLOCK_BYTES)).rev() {
            reader.load(block)?;
            if let Some(last) = reader.frames.last() {
                reader.valid_end = last.end();
                break;
            }
        }
        reader.len = reader.valid_end.offset;
        if reader.stored_bytes > reader.valid_end.position {
            reader.inspect_tail()?;
        }
        Ok(reader)
    }

    /// Classifies the bytes after the last valid frame.
    fn inspect_tail(&mut self) -> io::Result<()> {
        let start = self.valid_end.padded().position;
        let frames_min = self.stored_bytes.div_ceil(BLOCK_BYTES) - start / BLOCK_BYTES;
        let overhead = frames_min * FRAME_OVERHEAD as u64;
        self.len += self.stored_bytes.saturating_sub(start + overhead).max(1);

        let mut head = Vec::new();
        self.inner.seek(SeekFrom::Start(start))?;
        self.inner.by_ref().take(LENGTH_BYTES as u64).read_to_end(&mut head)?;
        // An interrupted write has not reached the last byte of the frame, or of its length.
        let expected = frame_length(&head).map_or(LENGTH_BYTES, |length| length + FRAME_OVERHEAD);
        let last = start + expected as u64 - 1;
        self.inner.seek(SeekFrom::Start(last))?;
        let mut rest = self.inner.by_ref().take(self.stored_bytes.saturating_sub(last));
        self.is_torn = has_only_zeros(&mut rest)?;
        Ok(())
    }

    pub(crate) fn valid_end(&self) -> Boundary {
        self.valid_end
    }

    /// The last boundary that is not after `offset`, and the plaintext between the two.
    pub(crate) fn split_at(&mut self, offset: u64) -> io::Result<(Boundary, Vec<u8>)> {
        let Some(last_kept) = offset.checked_sub(1) else {
            return Ok((Boundary::FIRST, Vec::new()));
        };
        let boundary = if offset >= self.valid_end.offset {
            self.valid_end
        } else {
            let frame = self.find(last_kept)?;
            if frame.end().offset == offset { frame.end() } else { frame.start }
        };
        let mut rest = vec![0; (offset - boundary.offset) as usize];
        self.offset = boundary.offset;
        self.read_exact(&mut rest)?;
        Ok((boundary, rest))
    }

    /// Decrypts the valid frames of a block.
    fn load(&mut self, block: u64) -> io::Result<()> {
        if self.block == Some(block) {
            return Ok(());
        }
        self.block = None;
        self.frames.clear();
        let block_start = block * BLOCK_BYTES;
        let bytes = self.stored_bytes.saturating_sub(block_start).min(BLOCK_BYTES) as usize;
        self.stored.resize(bytes, 0);
        self.plaintext.resize(bytes, 0);
        self.inner.seek(SeekFrom::Start(block_start))?;
        self.inner.read_exact(&mut self.stored)?;
        let mut index = if block == 0 { HEADER_BYTES } else { 0 };
        while index < bytes {
            let position = block_start + index as u64;
            match self.cipher.open(position, &self.stored[index..], &mut self.plaintext[index..]) {
                Some((offset, length)) => {
                    self.frames.push(Frame { start: Boundary { offset, position }, length });
                    index += length + FRAME_OVERHEAD;
                }
                // The length may be damaged too, so the next frame can start anywhere.
                None => index += 1,
            }
        }
        self.block = Some(block);
        Ok(())
    }

    /// The current block's first frame that ends after `offset`.
    fn first_frame_after(&self, offset: u64) -> Option<Frame> {
        self.frames.get(self.frames.partition_point(|frame| frame.end().offset <= offset)).copied()
    }

    /// Finds the frame that holds `offset`, and loads its block.
    fn find(&mut self, offset: u64) -> io::Result<Frame> {
        let holds_offset = |frame: &Frame| frame.start.offset <= offset;
        // Most reads are sequential.
        let current = self.block.unwrap_or(0);
        for block in [current, current + 1] {
            self.load(block)?;
            if let Some(frame) = self.first_frame_after(offset).filter(holds_offset) {
                return Ok(frame);
            }
        }
        let mut low = 0;
        let mut high = self.valid_end.position.div_ceil(BLOCK_BYTES);
        let mut next_valid = self.len;
        while low < high {
            let middle = low.midpoint(high);
            // A block without valid frames shows no direction.
            let mut block = middle;
            self.load(block)?;
            while self.frames.is_empty() && block + 1 < high {
                block += 1;
                self.load(block)?;
            }
            match self.first_frame_after(offset) {
                Some(frame) if holds_offset(&frame) => return Ok(frame),
                Some(frame) => {
                    next_valid = frame.start.offset;
                    high = middle;
                }
                None if self.frames.is_empty() => high = middle,
                None => low = block + 1,
            }
        }
        Err(DamagedRange { start: offset, end: next_valid }.into())
    }

    /// Reads from one frame, or from the torn tail.
    fn read_some(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.is_torn && self.offset >= self.valid_end.offset {
            return io::repeat(0).take(self.len - self.offset).read(out);
        }
        let frame = self.find(self.offset)?;
        let index = (frame.start.position % BLOCK_BYTES) as usize;
        let skipped = (self.offset - frame.start.offset) as usize;
        (&self.plaintext[index + skipped..index + frame.length]).read(out)
    }
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < out.len() && self.offset < self.len {
            match self.read_some(&mut out[filled..]) {
                Ok(read) => {
                    filled += read;
                    self.offset += read as u64;
                }
                // The next call meets the error again.
                Err(_) if filled > 0 => break,
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }
}

impl Seek for Reader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.offset = seek_target(to, self.offset, self.len)?;
        Ok(self.offset)
    }
}

impl FileSource for Reader {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn torn_at(&self) -> Option<u64> {
        self.is_torn.then_some(self.valid_end.offset)
    }

    fn stored_from(&mut self, offset: u64) -> io::Result<Option<(u64, &mut dyn Read)>> {
        let (boundary, _) = self.split_at(offset)?;
        self.inner.seek(SeekFrom::Start(boundary.position))?;
        Ok(Some((boundary.position, &mut self.inner)))
    }
}

pub(crate) fn seek_target(to: SeekFrom, current: u64, len: u64) -> io::Result<u64> {
    let target = match to {
        SeekFrom::Start(offset) => Some(offset),
        SeekFrom::Current(distance) => current.checked_add_signed(distance),
        SeekFrom::End(distance) => len.checked_add_signed(distance),
    };
    target.ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

/// A file with a torn header. It consists of a torn tail of one byte.
#[derive(Default)]
pub(crate) struct TornFile(io::Cursor<[u8; 1]>);

impl Read for TornFile {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out)
    }
}

impl Seek for TornFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

impl FileSource for TornFile {
    fn len(&self) -> io::Result<u64> {
        Ok(1)
    }

    fn torn_at(&self) -> Option<u64> {
        Some(0)
    }
}
