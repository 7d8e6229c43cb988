//! Buffered decoding of RDB primitives: bytes, lengths, strings and numbers.

use std::io::Read;

use crate::crc64::crc64;
use crate::error::RdbError;
use crate::lzf;

/// Allocation limits for untrusted input.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimits {
    /// Maximum total size of the compressed strings after decompression.
    pub decompressed_bytes_max: u64,
    /// Maximum string length.
    pub string_bytes_max: u64,
}

impl ReadLimits {
    /// No limits, for a full data set, which may hold anything a server accepted. Memory still
    /// grows only as bytes arrive.
    pub const NONE: ReadLimits =
        ReadLimits { string_bytes_max: u64::MAX, decompressed_bytes_max: u64::MAX };
}

impl Default for ReadLimits {
    fn default() -> Self {
        ReadLimits { string_bytes_max: 512 << 20, ..ReadLimits::NONE }
    }
}

/// A decoded length field: a length, or a special string encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Length {
    Plain(u64),
    /// The number of a special string encoding.
    Special(u8),
}

const BUFFER_BYTES: usize = 64 << 10;
/// Maximum initial allocation for a string. Longer strings grow as bytes arrive.
const PREALLOC_BYTES_MAX: usize = 1 << 20;

/// A buffered byte source that checksums the bytes consumed.
pub(crate) struct Input<R: ?Sized> {
    buffer: Vec<u8>,
    at: usize,
    /// End of the valid data in the buffer.
    end: usize,
    /// Whether to compute the checksum.
    computes_crc: bool,
    /// Buffer offset up to which bytes are included in `crc`.
    crc_offset: usize,
    crc: u64,
    /// Stream offset of the buffer's start.
    base_offset: u64,
    /// Whether the source has reached EOF.
    is_eof: bool,
    /// The size of the buffer for a refill.
    refill_bytes: usize,
    limits: ReadLimits,
    /// Last, so that a reference to any input converts to [`AnyInput`].
    source: R,
}

/// The input of the value decoders. They are large, and would otherwise be compiled again for each
/// type of source. Only a refill of the buffer makes an indirect call.
pub(crate) type AnyInput<'r> = Input<dyn Read + 'r>;

impl Input<std::io::Empty> {
    /// Reads from a buffer taken at `position` of a stream that is checksummed elsewhere.
    pub(crate) fn from_buffer(buffer: Vec<u8>, position: u64, limits: ReadLimits) -> Self {
        let end = buffer.len();
        let source = std::io::empty();
        let at = 0;
        let crc_offset = end;
        let base_offset = position;
        let computes_crc = false;
        Input {
            source,
            buffer,
            at,
            end,
            computes_crc,
            crc_offset,
            crc: 0,
            base_offset,
            is_eof: true,
            // A refill only finds the end.
            refill_bytes: 0,
            limits,
        }
    }
}

impl<'p> Input<&'p [u8]> {
    /// Reads a payload whose checksum was verified. Most are far smaller than a stream's buffer.
    pub(crate) fn from_payload(body: &'p [u8], limits: ReadLimits) -> Self {
        let refill_bytes = body.len().min(BUFFER_BYTES);
        Input { computes_crc: false, refill_bytes, ..Input::new(body, limits) }
    }
}

impl<R: Read> Input<R> {
    pub(crate) fn new(source: R, limits: ReadLimits) -> Self {
        let buffer = Vec::new();
        let is_eof = false;
        let at = 0;
        let end = 0;
        let crc_offset = 0;
        let crc = 0;
        let base_offset = 0;
        Input {
            source,
            buffer,
            at,
            end,
            computes_crc: true,
            crc_offset,
            crc,
            base_offset,
            is_eof,
            refill_bytes: BUFFER_BYTES,
            limits,
        }
    }

    /// Returns the source and the buffered, unconsumed bytes.
    pub(crate) fn into_rest(mut self) -> (R, Vec<u8>) {
        self.buffer.truncate(self.end);
        self.buffer.drain(..self.at);
        (self.source, self.buffer)
    }
}

impl<R: Read + ?Sized> Input<R> {
    /// Stream offset of the next byte.
    pub(crate) fn position(&self) -> u64 {
        self.base_offset + self.at as u64
    }

    /// The buffered, unconsumed bytes.
    pub(crate) fn buffered(&self) -> &[u8] {
        &self.buffer[self.at..self.end]
    }

    /// Reads more data, after reserving at least `min_spare` bytes. Returns `false` at EOF.
    pub(crate) fn read_more(&mut self, min_spare: usize) -> Result<bool, RdbError> {
        if self.is_eof {
            return Ok(false);
        }
        if self.at > 0 {
            self.crc();
            self.buffer.copy_within(self.at..self.end, 0);
            self.base_offset += self.at as u64;
            self.end -= self.at;
            self.at = 0;
            self.crc_offset = 0;
        }
        if self.buffer.len() < self.end + min_spare {
            self.buffer.resize(self.end + min_spare, 0);
        }
        let read = read(&mut self.source, &mut self.buffer[self.end..])?;
        self.end += read;
        self.is_eof = read == 0;
        Ok(read > 0)
    }

    /// Consumes and returns the next `len` bytes, which must be buffered.
    pub(crate) fn take_buffered(&mut self, len: usize) -> Vec<u8> {
        assert!(len <= self.end - self.at, "not enough buffered bytes");
        let from = self.at;
        self.at += len;
        self.crc();
        // Copy the smaller part.
        if len < self.end - self.at {
            return self.buffer[from..self.at].to_vec();
        }
        let rest = self.buffer[self.at..self.end].to_vec();
        self.base_offset += self.at as u64;
        let mut bytes = std::mem::take(&mut self.buffer);
        bytes.truncate(self.at);
        bytes.drain(..from);
        self.at = 0;
        self.end = rest.len();
        self.crc_offset = 0;
        self.buffer = rest;
        bytes
    }

    /// The checksum of all bytes consumed so far.
    pub(crate) fn crc(&mut self) -> u64 {
        if !self.computes_crc {
            return self.crc;
        }
        self.crc = crc64(self.crc, &self.buffer[self.crc_offset..self.at]);
        self.crc_offset = self.at;
        self.crc
    }

    fn refill(&mut self) -> Result<(), RdbError> {
        debug_assert_eq!(self.at, self.end, "buffer must be empty before a refill");
        self.crc();
        self.base_offset += self.at as u64;
        self.at = 0;
        self.end = 0;
        self.crc_offset = 0;
        self.buffer.resize(self.refill_bytes, 0);
        self.end = read(&mut self.source, &mut self.buffer)?;
        if self.end > 0 { Ok(()) } else { Err(RdbError::Truncated) }
    }

    pub(crate) fn byte(&mut self) -> Result<u8, RdbError> {
        if self.at == self.end {
            self.refill()?;
        }
        self.at += 1;
        Ok(self.buffer[self.at - 1])
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let mut bytes = [0; N];
        if let Some(buffered) = self.buffer[..self.end].get(self.at..self.at + N) {
            bytes.copy_from_slice(buffered);
            self.at += N;
        } else {
            for byte in &mut bytes {
                *byte = self.byte()?;
            }
        }
        Ok(bytes)
    }

    /// The next `len` bytes. Memory grows as they arrive.
    pub(crate) fn bytes(&mut self, len: u64) -> Result<Vec<u8>, RdbError> {
        if len > self.limits.string_bytes_max {
            return Err(RdbError::StringTooLong(len));
        }
        let mut remaining = usize::try_from(len).map_err(|_| RdbError::StringTooLong(len))?;
        let mut bytes = Vec::with_capacity(remaining.min(PREALLOC_BYTES_MAX));
        while remaining > 0 {
            if self.at == self.end {
                self.refill()?;
            }
            let chunk_len = remaining.min(self.end - self.at);
            bytes.extend_from_slice(&self.buffer[self.at..self.at + chunk_len]);
            self.at += chunk_len;
            remaining -= chunk_len;
        }
        Ok(bytes)
    }

    pub(crate) fn length_or_special(&mut self) -> Result<Length, RdbError> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Length::Plain(u64::from(first & 0x3f)),
            1 => Length::Plain(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            3 => Length::Special(first & 0x3f),
            _ => match first {
                0x80 => Length::Plain(u64::from(u32::from_be_bytes(self.array()?))),
                0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
                _ => return Err(RdbError::Corrupt("invalid length encoding")),
            },
        })
    }

    /// Reads a length.
    pub(crate) fn length(&mut self) -> Result<u64, RdbError> {
        match self.length_or_special()? {
            Length::Plain(length) => Ok(length),
            Length::Special(_) => Err(RdbError::Corrupt("expected a length, found a string")),
        }
    }

    /// Reads a string in any encoding.
    pub(crate) fn string(&mut self) -> Result<Vec<u8>, RdbError> {
        let number = match self.length_or_special()? {
            Length::Plain(len) => return self.bytes(len),
            Length::Special(0) => i32::from(i8::from_le_bytes(self.array()?)),
            Length::Special(1) => i32::from(i16::from_le_bytes(self.array()?)),
            Length::Special(2) => i32::from_le_bytes(self.array()?),
            Length::Special(3) => return self.compressed(),
            Length::Special(_) => return Err(RdbError::Corrupt("unknown string encoding")),
        };
        Ok(itoa::Buffer::new().format(number).as_bytes().to_vec())
    }

    fn compressed(&mut self) -> Result<Vec<u8>, RdbError> {
        let compressed_len = self.length()?;
        let len = self.length()?;
        if len > self.limits.string_bytes_max {
            return Err(RdbError::StringTooLong(len));
        }
        let bytes_left = self.limits.decompressed_bytes_max.checked_sub(len);
        self.limits.decompressed_bytes_max = bytes_left.ok_or(RdbError::DecompressedTooLarge)?;
        let buffered = &self.buffer[self.at..self.end];
        let in_buffer = usize::try_from(compressed_len).ok().and_then(|len| buffered.get(..len));
        if let Some(compressed) = in_buffer {
            self.at += compressed.len();
            return lzf::decompress(compressed, len as usize);
        }
        let compressed = self.bytes(compressed_len)?;
        lzf::decompress(&compressed, len as usize)
    }

    /// Reads a binary double.
    pub(crate) fn binary_double(&mut self) -> Result<f64, RdbError> {
        Ok(f64::from_le_bytes(self.array()?))
    }

    /// Reads a double in the legacy format: length-prefixed decimal text.
    pub(crate) fn text_double(&mut self) -> Result<f64, RdbError> {
        match self.byte()? {
            255 => Ok(f64::NEG_INFINITY),
            254 => Ok(f64::INFINITY),
            253 => Ok(f64::NAN),
            len => {
                let digits = self.bytes(u64::from(len))?;
                let text =
                    std::str::from_utf8(&digits).map_err(|_| RdbError::Corrupt("invalid score"))?;
                text.parse().map_err(|_| RdbError::Corrupt("invalid score"))
            }
        }
    }
}

/// Reads once, retrying if interrupted. Returns 0 at EOF.
fn read(source: &mut (impl Read + ?Sized), buffer: &mut [u8]) -> Result<usize, RdbError> {
    loop {
        match source.read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            read => return Ok(read?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(bytes: &[u8]) -> Input<&[u8]> {
        Input::new(bytes, ReadLimits { string_bytes_max: 1 << 30, ..ReadLimits::NONE })
    }

    #[test]
    fn reads_every_string_encoding() {
        for (why, bytes, want) in [
            ("six bits of length", &b"\x03abc"[..], &b"abc"[..]),
            ("fourteen bits", b"\x40\x03abc", b"abc"),
            ("thirty-two bits", b"\x80\0\0\0\x03abc", b"abc"),
            ("sixty-four bits", b"\x81\0\0\0\0\0\0\0\x03abc", b"abc"),
            ("an 8-bit integer", b"\xc0\xff", b"-1"),
            ("two bytes", b"\xc1\x00\x01", b"256"),
            ("four bytes", b"\xc2\x00\x00\x00\x80", b"-2147483648"),
            ("compressed", b"\xc3\x04\x04\x00a\x20\x00", b"aaaa"),
        ] {
            assert_eq!(input(bytes).string().unwrap(), want, "{why}");
        }
    }

    #[test]
    fn declared_length_is_not_trusted() {
        for (why, bytes) in [
            ("a terabyte announced", &b"\x81\0\0\x01\0\0\0\0\0abc"[..]),
            ("under the limit, but not there", b"\x80\x30\0\0\0abc"),
            ("invalid length encoding", b"\x82abc"),
            ("invalid string encoding", b"\xc9abc"),
        ] {
            assert!(input(bytes).string().is_err(), "{why}");
        }
    }

    #[test]
    fn checksum_covers_consumed_bytes() {
        let mut input = input(b"\x03abcdef");
        input.string().unwrap();
        assert_eq!(input.crc(), crc64(0, b"\x03abc"));
        assert_eq!(input.into_rest().1, b"def");
    }
}
