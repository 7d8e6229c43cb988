//! Encoding of RDB primitives: lengths, strings and numbers.

use std::ops::Range;

use slotward_keyspace::Item;
use slotward_types::{Pieces, join_pieces};

use crate::lzf::Compressor;
use crate::writer::Dialect;

/// Strings of at most this many bytes are not worth compressing.
const COMPRESS_ABOVE_BYTES: usize = 20;

/// A streaming output passes its bytes on in chunks of about this size, and writes longer strings in
/// pieces.
const CHUNK_BYTES: usize = 256 << 10;

/// Receives the chunks of a streaming output. Returns `false` if it wants no more.
pub(crate) type Drain<'d> = &'d mut (dyn FnMut(Vec<u8>) -> bool + Send);

/// An output buffer for RDB primitives.
pub(crate) struct Output<'d> {
    pub(crate) bytes: Vec<u8>,
    drain: Option<Drain<'d>>,
    /// Cleared once the drain wants no more.
    pub(crate) is_open: bool,
    /// Created on first use.
    compressor: Option<Compressor>,
    compress: Compress,
    /// Strings awaiting deferred compression: the offset of each length prefix, and the data range.
    deferred_strings: Vec<(usize, Range<usize>)>,
    pub(crate) dialect: Dialect,
    /// Whether a key follows each type byte, as in an RDB stream but not in `DUMP`.
    pub(crate) has_keys: bool,
}

impl Default for Output<'_> {
    fn default() -> Self {
        Output {
            bytes: Vec::new(),
            drain: None,
            is_open: true,
            compressor: None,
            compress: Compress::default(),
            deferred_strings: Vec::new(),
            dialect: Dialect::default(),
            has_keys: true,
        }
    }
}

/// When to compress long strings.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compress {
    #[default]
    Never,
    /// Compress each string as it is written.
    Immediately,
    /// Compress when the buffer is appended to another output, because filling this buffer blocks
    /// other work.
    Deferred,
}

impl Output<'_> {
    pub(crate) fn new(compress: bool) -> Self {
        let compress = if compress { Compress::Immediately } else { Compress::Never };
        Output { compress, ..Output::default() }
    }

    /// Creates an output to be appended to another. Compression, if enabled, is deferred until
    /// then.
    pub(crate) fn deferred(compress: bool) -> Self {
        let compress = if compress { Compress::Deferred } else { Compress::Never };
        Output { compress, ..Output::default() }
    }

    /// Creates an empty output with the same compression and dialect.
    pub(crate) fn empty_like(&self) -> Self {
        Output { compress: self.compress, dialect: self.dialect, ..Output::default() }
    }

    /// Moves the contents to a streaming output with the same options.
    pub(crate) fn stream_to<'d>(&mut self, drain: Drain<'d>) -> Output<'d> {
        let bytes = std::mem::take(&mut self.bytes);
        let compress = self.compress;
        Output { bytes, drain: Some(drain), compress, dialect: self.dialect, ..Output::default() }
    }

    pub(crate) fn without_keys(self) -> Self {
        Output { has_keys: false, ..self }
    }

    pub(crate) fn with_dialect(self, dialect: Dialect) -> Self {
        Output { dialect, ..self }
    }

    pub(crate) fn byte(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        if self.bytes.len() >= CHUNK_BYTES && self.drain.is_some() {
            self.pass_on();
        }
    }

    #[cold]
    fn pass_on(&mut self) {
        let chunk = std::mem::replace(&mut self.bytes, Vec::with_capacity(CHUNK_BYTES * 9 / 8));
        self.is_open = self.is_open && self.drain.as_mut().is_some_and(|drain| drain(chunk));
    }

    pub(crate) fn length(&mut self, length: usize) {
        match length {
            0..64 => self.byte(length as u8),
            64..16_384 => self.raw(&[0x40 | (length >> 8) as u8, length as u8]),
            _ => match u32::try_from(length) {
                Ok(length) => {
                    self.byte(0x80);
                    self.raw(&length.to_be_bytes());
                }
                Err(_) => {
                    self.byte(0x81);
                    self.raw(&(length as u64).to_be_bytes());
                }
            },
        }
    }

    /// Writes a number in length encoding.
    pub(crate) fn number(&mut self, number: u64) {
        self.length(usize::try_from(number).expect("usize is 64 bits wide"));
    }

    /// Writes a string: as an integer if it parses as an `i32`, or compressed if that saves space.
    pub(crate) fn string(&mut self, bytes: &[u8]) {
        // An `i32` has at most eleven characters.
        if bytes.len() <= 11
            && let Some(number) =
                Item::of(bytes).as_int().and_then(|number| i32::try_from(number).ok())
        {
            return self.short_int(number);
        }
        if bytes.len() > CHUNK_BYTES && self.drain.is_some() {
            return self.stream_string(&|write| write(bytes));
        }
        let is_long = bytes.len() > COMPRESS_ABOVE_BYTES;
        if is_long && self.compress == Compress::Immediately && self.try_write_compressed(bytes) {
            return;
        }
        let at = self.bytes.len();
        self.length(bytes.len());
        let data_start = self.bytes.len();
        self.raw(bytes);
        if is_long && self.compress == Compress::Deferred {
            self.deferred_strings.push((at, data_start..self.bytes.len()));
        }
    }

    /// Writes a string of about `size_hint` bytes. A streaming output never holds all of it.
    pub(crate) fn string_in_pieces(&mut self, size_hint: usize, pieces: Pieces<'_>) {
        if size_hint > CHUNK_BYTES && self.drain.is_some() {
            return self.stream_string(pieces);
        }
        self.string(&join_pieces(size_hint, pieces));
    }

    /// The lengths precede the data, so a first pass only measures. Chunks that are compressed
    /// separately form one valid LZF string.
    #[cold]
    fn stream_string(&mut self, pieces: Pieces<'_>) {
        let mut len = 0;
        let mut compressed_len = 0;
        for_each_chunk(pieces, self.compress == Compress::Immediately, &mut |chunk, encoded| {
            len += chunk.len();
            compressed_len += encoded.len();
        });
        // Readers keep both lengths in 32 bits.
        let is_compressed = compressed_len + 4 < len && u32::try_from(len).is_ok();
        if is_compressed {
            self.byte(0xc3);
            self.length(compressed_len);
        }
        self.length(len);
        for_each_chunk(pieces, is_compressed, &mut |_, encoded| self.raw(encoded));
    }

    /// Drains `other` into this output, applying deferred compression. Leaves out its first
    /// `skipped_bytes`, which hold no string.
    pub(crate) fn append(&mut self, other: &mut Output<'_>, skipped_bytes: usize) {
        let mut copied = skipped_bytes;
        for (at, data_range) in other.deferred_strings.drain(..) {
            self.raw(&other.bytes[copied..at]);
            copied = data_range.end;
            self.string(&other.bytes[data_range]);
        }
        self.raw(&other.bytes[copied..]);
        other.bytes.clear();
    }

    /// Writes an integer as a string value.
    pub(crate) fn int(&mut self, number: i64) {
        match i32::try_from(number) {
            Ok(number) => self.short_int(number),
            Err(_) => {
                let mut digits = itoa::Buffer::new();
                let digits = digits.format(number).as_bytes();
                self.length(digits.len());
                self.raw(digits);
            }
        }
    }

    fn short_int(&mut self, number: i32) {
        let bytes = number.to_le_bytes();
        let (encoding, width) = match number {
            -128..=127 => (0, 1),
            -32_768..=32_767 => (1, 2),
            _ => (2, 4),
        };
        self.byte(0xc0 | encoding);
        self.raw(&bytes[..width]);
    }

    fn try_write_compressed(&mut self, bytes: &[u8]) -> bool {
        let compressor = self.compressor.get_or_insert_default();
        let Some(compressed) = compressor.try_compress(bytes, bytes.len() - 4) else {
            return false;
        };
        // The lengths precede the data but are only known after compressing.
        self.byte(0xc3);
        self.length(compressed.len());
        self.length(bytes.len());
        self.raw(&compressed);
        if let Some(compressor) = &mut self.compressor {
            compressor.recycle(compressed);
        }
        true
    }

    /// Writes a collection element.
    pub(crate) fn item(&mut self, item: Item<'_>) {
        match item {
            Item::Int(number) => self.int(number),
            Item::Bytes(bytes) => self.string(bytes),
        }
    }

    pub(crate) fn double(&mut self, number: f64) {
        self.raw(&number.to_le_bytes());
    }
}

/// Cuts a string into chunks, and visits each with its encoding. The results depend only on the
/// string's bytes.
fn for_each_chunk(pieces: Pieces<'_>, compress: bool, visit: &mut dyn FnMut(&[u8], &[u8])) {
    let mut compressor = Compressor::default();
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let mut finish = |chunk: &[u8]| {
        if !compress {
            return visit(chunk, chunk);
        }
        let compressed = compressor.try_compress(chunk, usize::MAX).expect("there is no limit");
        visit(chunk, &compressed);
        compressor.recycle(compressed);
    };
    pieces(&mut |mut piece| {
        while let Some((head, rest)) = piece.split_at_checked(CHUNK_BYTES - chunk.len()) {
            if chunk.is_empty() {
                finish(head);
            } else {
                chunk.extend_from_slice(head);
                finish(&chunk);
                chunk.clear();
            }
            piece = rest;
        }
        chunk.extend_from_slice(piece);
    });
    if !chunk.is_empty() {
        finish(&chunk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{Input, ReadLimits};
    use proptest::prelude::*;

    fn read_back(bytes: &[u8]) -> Vec<u8> {
        Input::new(bytes, ReadLimits::default()).string().unwrap()
    }

    #[test]
    fn strings_use_the_shortest_encoding() {
        for (why, text, bytes_want) in [
            ("an 8-bit integer", "-128", 2),
            ("two", "32767", 3),
            ("four", "-2147483648", 5),
            ("too large for a number", "2147483648", 11),
            ("not a canonical integer", "007", 4),
            ("repetitive", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", 8),
        ] {
            let mut output = Output::new(true);
            output.string(text.as_bytes());
            assert_eq!(output.bytes.len(), bytes_want, "{why}");
            assert_eq!(read_back(&output.bytes), text.as_bytes(), "{why}");
        }
    }

    proptest! {
        #[test]
        fn any_string_round_trips(bytes in prop::collection::vec(0u8..6, 0..2000), compress: bool) {
            let mut output = Output::new(compress);
            output.string(&bytes);
            prop_assert_eq!(read_back(&output.bytes), bytes);
        }

        #[test]
        fn deferred_output_matches_direct_output(
            strings in prop::collection::vec((0u8..3, 0usize..20_000), 0..8),
            compress: bool,
        ) {
            let (mut there, mut apart) = (Output::new(compress), Output::deferred(compress));
            let mut joined = Output::new(compress);
            for (letter, len) in strings {
                let text: Vec<u8> = (0..len).map(|at| (at * usize::from(letter)) as u8).collect();
                for output in [&mut there, &mut apart] {
                    output.byte(letter);
                    output.string(&text);
                }
            }
            joined.append(&mut apart, 0);
            prop_assert!(apart.bytes.is_empty());
            prop_assert_eq!(joined.bytes, there.bytes);
        }

        #[test]
        fn any_number_round_trips(number: i64) {
            let mut output = Output::new(true);
            output.int(number);
            prop_assert_eq!(read_back(&output.bytes), number.to_string().into_bytes());
        }

        #[test]
        fn any_length_round_trips(length: u64, shift in 0u32..64) {
            let mut output = Output::default();
            output.length((length >> shift) as usize);
            let mut input = Input::new(&output.bytes[..], ReadLimits::default());
            prop_assert_eq!(input.length().unwrap(), length >> shift);
        }
    }
}
