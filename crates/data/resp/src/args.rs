//! Command arguments as spans of the read buffer.

use std::ops::{Index, Range};

/// The position of an argument in its buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// Index of the first byte.
    pub start: u32,
    /// Length in bytes.
    pub len: u32,
}

/// The arguments of one command, name first, borrowed from the buffer they were read into.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    buffer: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// Creates a view of the arguments at `spans` in `buffer`.
    ///
    /// # Panics
    /// Indexing panics later if a span lies outside the buffer.
    pub const fn new(buffer: &'a [u8], spans: &'a [Span]) -> Self {
        Args { buffer, spans }
    }

    /// Number of arguments, including the command name.
    pub const fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are no arguments.
    pub const fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `index`, if there is one.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        self.spans.get(index).map(|span| self.bytes(*span))
    }

    /// The arguments from `index` onward; empty if `index` is out of bounds.
    #[must_use]
    pub fn from(&self, index: usize) -> Args<'a> {
        Args { buffer: self.buffer, spans: self.spans.get(index..).unwrap_or(&[]) }
    }

    /// The first `count` arguments; all, if there are fewer.
    #[must_use]
    pub fn to(&self, count: usize) -> Args<'a> {
        Args { buffer: self.buffer, spans: self.spans.get(..count).unwrap_or(self.spans) }
    }

    /// The arguments in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + use<'a> {
        let buffer = self.buffer;
        self.spans
            .iter()
            .map(move |span| &buffer[span.start as usize..span.start as usize + span.len as usize])
    }

    /// Total length of the arguments in bytes.
    pub fn bytes_total(&self) -> usize {
        self.spans.iter().map(|span| span.len as usize).sum()
    }

    /// Returns the command's received bytes if they equal the output of [`encode_command`]. They
    /// usually do, which avoids re-encoding.
    ///
    /// [`encode_command`]: crate::encode_command
    pub fn as_received(&self) -> Option<&'a [u8]> {
        let last = self.spans.last()?;
        let end = last.start as usize + last.len as usize + 2;
        let mut next = end;
        for span in self.spans.iter().rev() {
            let start = span.start as usize;
            if start + span.len as usize + 2 != next || self.buffer.get(next - 2..next)? != b"\r\n"
            {
                return None;
            }
            next = self.header_start(start, b'$', span.len as usize)?;
        }
        let start = self.header_start(next, b'*', self.spans.len())?;
        Some(&self.buffer[start..end])
    }

    /// Like `as_received`, for a command decoded from exactly this range. The decoder accepts only
    /// canonical arrays, so fewer checks are needed.
    #[inline]
    pub fn as_decoded(&self, range: Range<usize>) -> Option<&'a [u8]> {
        let first = self.spans.first()?;
        let last = self.spans.last()?;
        let bytes = self.buffer.get(range.clone())?;
        // An inline command may also start with `*`, but has no header before the first argument.
        let is_array = bytes.first() == Some(&b'*') && first.start as usize > range.start;
        (is_array && last.start as usize + last.len as usize + 2 == range.end).then_some(bytes)
    }

    /// Returns the start of the line that ends at `end`, if it consists of `type_byte` and
    /// `number`.
    #[inline(always)]
    fn header_start(&self, end: usize, type_byte: u8, number: usize) -> Option<usize> {
        let before = &self.buffer[..end];
        // Fast path: a single comparison for one or two digits, if eight bytes are available.
        let (digits, width) = match number {
            0..10 => (0x30 + number, 1),
            10..100 => (0x3030 + number / 10 + ((number % 10) << 8), 2),
            _ => return Self::long_header_start(before, type_byte, number),
        };
        let Some(last) = before.last_chunk() else {
            return Self::long_header_start(before, type_byte, number);
        };
        let line = usize::from(type_byte) | digits << 8 | 0x0a0d << (8 + 8 * width);
        let found = usize::from_le_bytes(*last) >> (8 * (5 - width));
        (found == line).then(|| end - 3 - width)
    }

    fn long_header_start(before: &[u8], type_byte: u8, mut number: usize) -> Option<usize> {
        let mut before = before.strip_suffix(b"\r\n")?;
        while number > 0 {
            before = before.strip_suffix(&[b'0' + (number % 10) as u8])?;
            number /= 10;
        }
        before.strip_suffix(&[type_byte]).map(<[u8]>::len)
    }

    #[inline]
    fn bytes(&self, span: Span) -> &'a [u8] {
        &self.buffer[span.start as usize..span.start as usize + span.len as usize]
    }
}

impl Index<usize> for Args<'_> {
    type Output = [u8];

    fn index(&self, index: usize) -> &[u8] {
        self.bytes(self.spans[index])
    }
}

impl std::fmt::Debug for Args<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter().map(|arg| arg.escape_ascii().to_string())).finish()
    }
}

/// Arguments that own their bytes, for a command that outlives its read buffer (queued by `MULTI`,
/// parked, received from a master).
#[derive(Debug, Clone, Default)]
pub struct OwnedArgs {
    buffer: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnedArgs {
    /// The arguments, borrowed.
    pub fn as_args(&self) -> Args<'_> {
        Args::new(&self.buffer, &self.spans)
    }

    /// Appends one argument.
    pub fn push(&mut self, arg: &[u8]) {
        let span = Span { start: self.buffer.len() as u32, len: arg.len() as u32 };
        self.buffer.extend_from_slice(arg);
        self.spans.push(span);
    }
}

impl<'b> FromIterator<&'b [u8]> for OwnedArgs {
    fn from_iter<I: IntoIterator<Item = &'b [u8]>>(args: I) -> Self {
        let mut owned = OwnedArgs::default();
        args.into_iter().for_each(|arg| owned.push(arg));
        owned
    }
}

impl From<Args<'_>> for OwnedArgs {
    fn from(args: Args<'_>) -> Self {
        let buffer = Vec::with_capacity(args.bytes_total());
        let spans = Vec::with_capacity(args.len());
        let mut owned = OwnedArgs { buffer, spans };
        args.iter().for_each(|arg| owned.push(arg));
        owned
    }
}
