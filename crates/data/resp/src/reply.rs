//! Reply encoding for RESP2 and RESP3.

use bytes::Bytes;

use crate::args::Args;
use crate::number::DoubleText;

/// Shorter strings skip the check of [`Reply::begin_limit`].
const LIMITED_STRING_BYTES_MIN: usize = 256;

/// The protocol version of a connection (`HELLO`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// RESP2, the initial protocol of a connection.
    #[default]
    Resp2,
    /// RESP3.
    Resp3,
}

/// The replies of one batch of commands, in the order of the commands.
///
/// A collection is a length header followed by the elements. The element count is not checked; use
/// [`Reply::deferred_array`] if the length is not known in advance.
#[derive(Debug, Default)]
pub struct Reply {
    buffer: Vec<u8>,
    protocol: Protocol,
    allows_sharing: bool,
    shared: Vec<SharedBulk>,
    /// The length beyond which the buffer does not grow for long strings; 0 if unlimited.
    len_max: usize,
    is_over_limit: bool,
}

/// A large string that is sent from the stored value instead of being copied into the buffer.
#[derive(Debug)]
pub struct SharedBulk {
    /// The offset in the buffer at which the string belongs.
    pub at: usize,
    /// The string.
    pub bytes: Bytes,
}

/// The position of a header whose length is not yet known.
#[must_use]
#[derive(Debug, Clone, Copy)]
pub struct Deferred(usize);

impl Reply {
    /// Creates a writer that appends `protocol` replies to `buffer`.
    pub fn new(buffer: Vec<u8>, protocol: Protocol) -> Self {
        Reply { buffer, protocol, ..Reply::default() }
    }

    /// The version that replies are written in.
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Sets the protocol version for subsequent replies.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// The bytes written so far.
    pub fn as_bytes(&self) -> &[u8] {
        &self.buffer
    }

    /// Number of bytes written so far.
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether nothing has been written.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Discards everything after the first `len` bytes, for `CLIENT REPLY OFF` or a command that
    /// fails midway.
    pub fn truncate(&mut self, len: usize) {
        self.buffer.truncate(len);
        while self.shared.pop_if(|bulk| bulk.at > len).is_some() {}
    }

    /// Enables [`Reply::shared_bulk`]. The caller must then send [`Reply::shared`] too, which the
    /// buffer and its length exclude.
    pub fn set_sharing(&mut self, is_allowed: bool) {
        self.allows_sharing = is_allowed;
    }

    /// The strings that are missing from the buffer, in order.
    #[inline]
    pub fn shared(&self) -> &[SharedBulk] {
        &self.shared
    }

    /// Number of bytes to send after this offset in the buffer, including shared strings.
    #[inline]
    pub fn bytes_after(&self, offset: usize) -> usize {
        let shared = self.shared.iter().rev().take_while(|bulk| bulk.at > offset);
        self.buffer.len() - offset + shared.map(|bulk| bulk.bytes.len()).sum::<usize>()
    }

    /// A bulk string that is not copied, if sharing is allowed.
    pub fn shared_bulk(&mut self, bytes: &Bytes) {
        if !self.allows_sharing {
            return self.bulk(bytes);
        }
        self.write_header(b'$', bytes.len() as i64);
        self.shared.push(SharedBulk { at: self.buffer.len(), bytes: bytes.clone() });
        self.raw(b"\r\n");
    }

    /// Returns the buffer for sending or reuse.
    pub fn into_buffer(self) -> Vec<u8> {
        self.buffer
    }

    /// The buffer, to be sent from or cleared.
    pub fn buffer_mut(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Appends pre-encoded RESP.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// `+OK`.
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// A simple string. It must not contain a line break.
    pub fn simple(&mut self, text: &str) {
        debug_assert!(!text.contains(['\r', '\n']), "a simple string is one line");
        self.buffer.push(b'+');
        self.raw(text.as_bytes());
        self.raw(b"\r\n");
    }

    /// An error: its prefix (`ERR`, `WRONGTYPE`…) is part of the text. Line breaks become spaces.
    pub fn error(&mut self, text: &str) {
        self.buffer.push(b'-');
        self.buffer.extend(
            text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }),
        );
        self.raw(b"\r\n");
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, number: i64) {
        self.write_header(b':', number);
    }

    /// An unsigned integer. Above `i64::MAX`, a big number in RESP3 and a bulk string in RESP2.
    #[inline]
    pub fn unsigned(&mut self, number: u64) {
        if let Ok(number) = i64::try_from(number) {
            return self.integer(number);
        }
        let mut digits = itoa::Buffer::new();
        let text = digits.format(number).as_bytes();
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                self.buffer.push(b'(');
                self.raw(text);
                self.raw(b"\r\n");
            }
        }
    }

    /// A bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.write_header(b'$', bytes.len() as i64);
        if bytes.len() >= LIMITED_STRING_BYTES_MIN {
            return self.long_string(bytes);
        }
        self.raw(bytes);
        self.raw(b"\r\n");
    }

    #[cold]
    #[inline(never)]
    fn long_string(&mut self, bytes: &[u8]) {
        self.is_over_limit |= self.len_max > 0 && self.buffer.len() + bytes.len() > self.len_max;
        if !self.is_over_limit {
            // Otherwise the line break would double the buffer.
            self.buffer.reserve(bytes.len() + 2);
            self.raw(bytes);
            self.raw(b"\r\n");
        }
    }

    /// Omits long strings once `bytes` more have been written, until [`Reply::end_limit`].
    #[inline]
    pub fn begin_limit(&mut self, bytes: usize) {
        self.len_max = self.buffer.len().saturating_add(bytes);
        self.is_over_limit = false;
    }

    /// Lifts the limit. Returns whether it was exceeded; the caller must then truncate the reply.
    #[inline]
    #[must_use]
    pub fn end_limit(&mut self) -> bool {
        self.len_max = 0;
        std::mem::take(&mut self.is_over_limit)
    }

    /// An integer as a bulk string, as in the reply to `GET` on a counter.
    pub fn bulk_integer(&mut self, number: i64) {
        let mut digits = itoa::Buffer::new();
        self.bulk(digits.format(number).as_bytes());
    }

    /// A null; in RESP2 the null bulk string.
    #[inline]
    pub fn null(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"$-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// A null; in RESP2 the null array (aborted `EXEC`, `BLPOP` timeout).
    pub fn null_array(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.raw(b"*-1\r\n"),
            Protocol::Resp3 => self.raw(b"_\r\n"),
        }
    }

    /// A bulk string, or null.
    #[inline]
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// Writes the header of an array of `len` elements.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.write_header(b'*', len as i64);
    }

    /// Writes the header of a map; in RESP2 a flat array.
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.write_header(b'*', pairs as i64 * 2),
            Protocol::Resp3 => self.write_header(b'%', pairs as i64),
        }
    }

    /// Writes the header of a set; in RESP2 an array.
    pub fn set(&mut self, len: usize) {
        self.write_header(if self.protocol == Protocol::Resp3 { b'~' } else { b'*' }, len as i64);
    }

    /// Writes the header of a push message; in RESP2 an array.
    pub fn push(&mut self, len: usize) {
        self.write_header(if self.protocol == Protocol::Resp3 { b'>' } else { b'*' }, len as i64);
    }

    /// A double; in RESP2 a bulk string.
    pub fn double(&mut self, number: f64) {
        let text = DoubleText::new(number);
        match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => {
                self.buffer.push(b',');
                self.raw(text.as_bytes());
                self.raw(b"\r\n");
            }
        }
    }

    /// A boolean; in RESP2 the integer 1 or 0.
    pub fn boolean(&mut self, value: bool) {
        match (self.protocol, value) {
            (Protocol::Resp2, _) => self.integer(i64::from(value)),
            (Protocol::Resp3, true) => self.raw(b"#t\r\n"),
            (Protocol::Resp3, false) => self.raw(b"#f\r\n"),
        }
    }

    /// A verbatim string with its three-letter format; in RESP2 a bulk string.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                debug_assert_eq!(format.len(), 3, "a verbatim format has three letters");
                self.write_header(b'=', text.len() as i64 + 4);
                self.raw(format.as_bytes());
                self.buffer.push(b':');
                self.raw(text);
                self.raw(b"\r\n");
            }
        }
    }

    /// Begins an array whose length is set later with [`Reply::set_len`].
    pub fn deferred_array(&mut self) -> Deferred {
        Deferred(self.buffer.len())
    }

    /// Inserts an array header of `len` elements at `at`.
    pub fn set_len(&mut self, at: Deferred, len: usize) {
        self.insert_header(at, b'*', len);
    }

    /// Inserts a set header of `len` members at `at`; in RESP2 an array.
    pub fn set_set_len(&mut self, at: Deferred, len: usize) {
        self.insert_header(at, if self.protocol == Protocol::Resp3 { b'~' } else { b'*' }, len);
    }

    /// Inserts a map header of `pairs` pairs at `at`; in RESP2 a flat array.
    pub fn set_map_len(&mut self, at: Deferred, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.insert_header(at, b'*', pairs * 2),
            Protocol::Resp3 => self.insert_header(at, b'%', pairs),
        }
    }

    fn insert_header(&mut self, at: Deferred, kind: u8, len: usize) {
        let mut digits = itoa::Buffer::new();
        let text = digits.format(len).as_bytes();
        let header =
            std::iter::once(kind).chain(text.iter().copied()).chain(b"\r\n".iter().copied());
        self.buffer.splice(at.0..at.0, header);
        let later = self.shared.iter_mut().rev().take_while(|bulk| bulk.at > at.0);
        later.for_each(|bulk| bulk.at += text.len() + 3);
    }

    /// Writes a type byte and a number, with a fast path for the common values below 100.
    #[inline(always)]
    fn write_header(&mut self, kind: u8, number: i64) {
        let tens = b'0' + number as u8 / 10;
        let ones = b'0' + number as u8 % 10;
        match number {
            0..10 => self.buffer.extend_from_slice(&[kind, ones, b'\r', b'\n']),
            10..100 => self.buffer.extend_from_slice(&[kind, tens, ones, b'\r', b'\n']),
            _ => self.write_header_slow(kind, number),
        }
    }

    fn write_header_slow(&mut self, kind: u8, number: i64) {
        let mut digits = itoa::Buffer::new();
        let text = digits.format(number).as_bytes();
        self.buffer.reserve(text.len() + 3);
        self.buffer.push(kind);
        self.buffer.extend_from_slice(text);
        self.buffer.extend_from_slice(b"\r\n");
    }
}

/// Appends a command as a RESP array, the format of requests, replication and the AOF.
pub fn encode_command<'a, I>(out: &mut Vec<u8>, args: I)
where
    I: IntoIterator<Item = &'a [u8]>,
    I::IntoIter: ExactSizeIterator,
{
    let args = args.into_iter();
    let mut digits = itoa::Buffer::new();
    out.push(b'*');
    out.extend_from_slice(digits.format(args.len()).as_bytes());
    out.extend_from_slice(b"\r\n");
    for arg in args {
        out.push(b'$');
        out.extend_from_slice(digits.format(arg.len()).as_bytes());
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// Number of bytes that [`encode_command`] appends for these arguments.
pub fn encoded_len(args: Args<'_>) -> usize {
    let line = |number: usize| 4 + number.checked_ilog10().unwrap_or(0) as usize;
    line(args.len()) + args.iter().map(|arg| line(arg.len()) + arg.len() + 2).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_doubles_are_formatted_like_all_others() {
        let limit = (1u64 << 53) as f64;
        for number in [0.0, -0.0, -7.0, 1.5, 1e15, limit - 1.0, limit * 129.0, 1e300, f64::NAN] {
            let mut reply = Reply::new(Vec::new(), Protocol::Resp3);
            reply.double(number);
            assert_eq!(
                reply.as_bytes(),
                format!(",{}\r\n", crate::format_double(number)).as_bytes()
            );
        }
    }
    use crate::args::OwnedArgs;

    fn written(protocol: Protocol, write: impl Fn(&mut Reply)) -> String {
        let mut reply = Reply::new(Vec::new(), protocol);
        write(&mut reply);
        String::from_utf8(reply.into_buffer()).unwrap()
    }

    #[test]
    fn numbers_of_each_length_are_written() {
        for number in (-300..1100).chain([i64::MIN, i64::MAX]) {
            let text = written(Protocol::Resp2, |reply| reply.integer(number));
            assert_eq!(text, format!(":{number}\r\n"));
        }
    }

    #[test]
    fn encoding_follows_the_protocol_version() {
        type Write = fn(&mut Reply);
        let table: [(&str, Write, &str, &str); 8] = [
            ("null", |r| r.null(), "$-1\r\n", "_\r\n"),
            ("null array", |r| r.null_array(), "*-1\r\n", "_\r\n"),
            ("map", |r| r.map(2), "*4\r\n", "%2\r\n"),
            ("set", |r| r.set(2), "*2\r\n", "~2\r\n"),
            ("push", |r| r.push(3), "*3\r\n", ">3\r\n"),
            ("double", |r| r.double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n"),
            ("boolean", |r| r.boolean(true), ":1\r\n", "#t\r\n"),
            ("verbatim", |r| r.verbatim("txt", b"hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
        ];
        for (why, write, resp2, resp3) in table {
            assert_eq!(written(Protocol::Resp2, write), resp2, "{why}");
            assert_eq!(written(Protocol::Resp3, write), resp3, "{why}");
        }
    }

    #[test]
    fn deferred_header_precedes_its_elements() {
        let text = written(Protocol::Resp2, |reply| {
            reply.integer(7);
            let at = reply.deferred_array();
            reply.bulk(b"a");
            reply.bulk(b"b");
            reply.set_len(at, 2);
        });
        assert_eq!(text, ":7\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    }

    #[test]
    fn encoded_len_matches_encode_command() {
        for long in [0, 1, 9, 10, 99, 100, 12_345] {
            let args: OwnedArgs = [&b"set"[..], b"key", &vec![b'x'; long]].into_iter().collect();
            let mut written = Vec::new();
            encode_command(&mut written, args.as_args().iter());
            assert_eq!(encoded_len(args.as_args()), written.len(), "{long}");
        }
    }

    #[test]
    fn an_error_stays_one_line() {
        assert_eq!(written(Protocol::Resp2, |r| r.error("ERR a\r\nb")), "-ERR a  b\r\n");
    }
}
