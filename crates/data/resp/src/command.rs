//! Request decoding: arrays of bulk strings, or inline commands.

use memchr::memchr;

use crate::args::Span;

/// Request size limits. A client that exceeds one is disconnected.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum argument size (`proto-max-bulk-len`).
    pub bulk_bytes_max: usize,
    /// Maximum number of arguments per command.
    pub args_max: usize,
    /// Maximum length of an inline command or a length header.
    pub inline_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            bulk_bytes_max: 512 << 20,
            args_max: i32::MAX as usize,
            inline_bytes_max: 64 << 10,
        }
    }
}

impl Limits {
    /// Limits for unauthenticated clients, as in Redis.
    pub const UNAUTHENTICATED: Limits =
        Limits { bulk_bytes_max: 16 << 10, args_max: 10, inline_bytes_max: 64 << 10 };
}

/// A malformed request. The text is sent to the client before it is disconnected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum ProtocolError {
    #[error("Protocol error: too big inline request")]
    InlineTooLong,
    #[error("Protocol error: too big mbulk count string")]
    CountTooLong,
    #[error("Protocol error: too big bulk count string")]
    BulkCountTooLong,
    #[error("Protocol error: invalid multibulk length")]
    BadArgCount,
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedArgCount,
    #[error("Protocol error: expected '$', got '{}'", printable(*.0))]
    ExpectedBulk(u8),
    #[error("Protocol error: expected a line break after an argument")]
    ExpectedLineBreak,
    #[error("Protocol error: invalid bulk length")]
    BadBulkLength,
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    #[error("Protocol error: this port does not serve HTTP")]
    HttpRequest,
}

fn printable(byte: u8) -> char {
    if byte.is_ascii_graphic() || byte == b' ' { byte as char } else { '?' }
}

/// The result of [`CommandDecoder::decode`].
#[derive(Debug, PartialEq, Eq)]
pub enum Decoded {
    /// A complete command, with the arguments in `spans`. An empty command (a blank line, `*0`) has
    /// no arguments and gets no reply.
    Command {
        /// Index of the first byte after the command.
        end: usize,
    },
    /// More input is needed.
    Incomplete {
        /// Minimum buffer length for the next call to make progress.
        needed: usize,
    },
}

/// An incremental command decoder. It resumes within a partial command, so large commands are not
/// rescanned on every read.
#[derive(Debug, Default)]
pub struct CommandDecoder {
    /// The state of a partial command; `None` between commands.
    pending: Option<PartialCommand>,
}

#[derive(Debug)]
struct PartialCommand {
    args_left: usize,
    /// Where the next argument's `$` is expected, relative to the command's start.
    at: usize,
}

impl CommandDecoder {
    /// For a partial command at the start of `buffer`, returns the offset of its incomplete
    /// argument's data if that argument is large. Otherwise returns 0.
    pub fn large_arg_offset(&self, buffer: &[u8]) -> usize {
        /// Minimum size of a large argument.
        const LARGE_ARG_BYTES: usize = 32 << 10;
        let Some(pending) = self.pending.as_ref().filter(|_| buffer.len() > LARGE_ARG_BYTES) else {
            return 0;
        };
        let head = line(buffer, pending.at).map_or(0, |(_, next)| next);
        if buffer.len() - head > LARGE_ARG_BYTES { head } else { 0 }
    }

    /// Decodes the command that starts at `start` of `buffer`.
    ///
    /// On [`Decoded::Command`], the arguments have been *appended* to `spans`. After
    /// [`Decoded::Incomplete`], call again with more data, the same `start` and the same `spans`,
    /// which hold the arguments decoded so far. The buffer may be reallocated, since spans are
    /// offsets.
    ///
    /// An inline command is unquoted into `buffer` itself, in place.
    ///
    /// # Errors
    /// If the input is malformed. The connection must then be closed.
    pub fn decode(
        &mut self,
        buffer: &mut [u8],
        start: usize,
        spans: &mut Vec<Span>,
        limits: &Limits,
    ) -> Result<Decoded, ProtocolError> {
        let mut pending = match self.pending.take() {
            Some(pending) => pending,
            None => {
                let Some(&first) = buffer.get(start) else {
                    return Ok(Decoded::Incomplete { needed: start + 1 });
                };
                if first != b'*' {
                    return decode_inline(buffer, start, spans, limits);
                }
                match decode_count(buffer, start, limits)? {
                    Ok((args_left, next)) => PartialCommand { args_left, at: next - start },
                    Err(needed) => return Ok(Decoded::Incomplete { needed }),
                }
            }
        };
        let mut at = start + pending.at;
        while pending.args_left > 0 {
            match decode_bulk(buffer, at, limits)? {
                Ok((span, next)) => {
                    spans.push(span);
                    at = next;
                    pending.args_left -= 1;
                }
                Err(needed) => {
                    pending.at = at - start;
                    self.pending = Some(pending);
                    return Ok(Decoded::Incomplete { needed });
                }
            }
        }
        check_crlf(buffer, at)?;
        Ok(Decoded::Command { end: at })
    }
}

/// CRLF as a little-endian integer.
const CRLF: u64 = 0x0a0d;

/// Fast path for the common one- and two-digit lengths. Parses the header in the low bytes of
/// `line`, and returns its value and its size.
#[inline]
fn short_length(line: u64, type_byte: u8) -> Option<(usize, usize)> {
    let digit = |index: u32| ((line >> (8 * index)) as u8).wrapping_sub(b'0');
    let first = digit(1);
    let second = digit(2);
    let type_byte = u64::from(type_byte);
    if line & 0xffff_00ff == CRLF << 16 | type_byte && first <= 9 {
        return Some((usize::from(first), 4));
    }
    let is_line = line & 0xff_ff00_00ff == CRLF << 24 | type_byte;
    (is_line && (1..=9).contains(&first) && second <= 9)
        .then(|| (usize::from(first) * 10 + usize::from(second), 5))
}

/// Loads eight bytes at `at` as a little-endian integer.
#[inline]
fn word(buffer: &[u8], at: usize) -> Option<u64> {
    buffer.get(at..)?.first_chunk().map(|bytes| u64::from_le_bytes(*bytes))
}

/// Returns a command's argument count and the next index, or the required buffer length. A negative
/// count is treated as 0.
#[inline]
fn decode_count(
    buffer: &[u8],
    start: usize,
    limits: &Limits,
) -> Result<Result<(usize, usize), usize>, ProtocolError> {
    match word(buffer, start).and_then(|line| short_length(line, b'*')) {
        Some((count, len)) if count <= limits.args_max => Ok(Ok((count, start + len))),
        _ => decode_count_slow(buffer, start, limits),
    }
}

fn decode_count_slow(
    buffer: &[u8],
    start: usize,
    limits: &Limits,
) -> Result<Result<(usize, usize), usize>, ProtocolError> {
    let Some((line, next)) = line(buffer, start + 1) else {
        if buffer.len() - start > limits.inline_bytes_max {
            return Err(ProtocolError::CountTooLong);
        }
        return Ok(Err(buffer.len() + 1));
    };
    let count = parse_length(line).ok_or(ProtocolError::BadArgCount)?;
    if count > 0 && count as u64 > limits.args_max as u64 {
        return Err(unauthenticated_or(
            limits,
            ProtocolError::UnauthenticatedArgCount,
            ProtocolError::BadArgCount,
        ));
    }
    Ok(Ok((count.max(0) as usize, next)))
}

/// Decodes `$<length>\r\n<bytes>\r\n`. Returns its span and the next index, or the required buffer
/// length.
#[inline]
fn decode_bulk(
    buffer: &[u8],
    at: usize,
    limits: &Limits,
) -> Result<Result<(Span, usize), usize>, ProtocolError> {
    // The same load also checks the preceding CRLF.
    if let Some(word) = word(buffer, at - 2)
        && word & 0xffff == CRLF
        && let Some((len, line)) = short_length(word >> 16, b'$')
        && let start = at + line
        && start + len + 2 <= buffer.len()
        && len <= limits.bulk_bytes_max
    {
        return Ok(Ok((Span { start: start as u32, len: len as u32 }, start + len + 2)));
    }
    decode_bulk_slow(buffer, at, limits)
}

fn decode_bulk_slow(
    buffer: &[u8],
    at: usize,
    limits: &Limits,
) -> Result<Result<(Span, usize), usize>, ProtocolError> {
    check_crlf(buffer, at)?;
    let Some(&first) = buffer.get(at) else { return Ok(Err(at + 1)) };
    if first != b'$' {
        return Err(ProtocolError::ExpectedBulk(first));
    }
    let Some((line, start)) = line(buffer, at + 1) else {
        if buffer.len() - at > limits.inline_bytes_max {
            return Err(ProtocolError::BulkCountTooLong);
        }
        return Ok(Err(buffer.len() + 1));
    };
    // The length is untrusted, so validate it before anything is allocated.
    let len = parse_length(line)
        .filter(|len| *len >= 0 && *len < i64::from(u32::MAX))
        .ok_or(ProtocolError::BadBulkLength)? as usize;
    if len > limits.bulk_bytes_max {
        return Err(unauthenticated_or(
            limits,
            ProtocolError::UnauthenticatedBulkLength,
            ProtocolError::BadBulkLength,
        ));
    }
    let next = start + len + 2;
    if buffer.len() < next {
        return Ok(Err(next));
    }
    Ok(Ok((Span { start: start as u32, len: len as u32 }, next)))
}

/// Checks that CRLF precedes `at`.
#[inline]
fn check_crlf(buffer: &[u8], at: usize) -> Result<(), ProtocolError> {
    if buffer[..at].ends_with(b"\r\n") { Ok(()) } else { Err(ProtocolError::ExpectedLineBreak) }
}

fn unauthenticated_or(
    limits: &Limits,
    unauthenticated: ProtocolError,
    otherwise: ProtocolError,
) -> ProtocolError {
    if limits.args_max == Limits::UNAUTHENTICATED.args_max { unauthenticated } else { otherwise }
}

/// Returns the bytes from `at` through the byte after the next `\r`, and the next index.
fn line(buffer: &[u8], at: usize) -> Option<(&[u8], usize)> {
    let rest = buffer.get(at..)?;
    // Length lines are short, so this search ends quickly on valid input.
    let end = memchr(b'\r', rest)?;
    if rest.len() < end + 2 {
        return None;
    }
    Some((&rest[..end + 2], at + end + 2))
}

fn too_long_or_incomplete(
    buffer: &[u8],
    start: usize,
    limits: &Limits,
    error: ProtocolError,
) -> Result<Decoded, ProtocolError> {
    if buffer.len() - start > limits.inline_bytes_max {
        return Err(error);
    }
    Ok(Decoded::Incomplete { needed: buffer.len() + 1 })
}

/// Parses the CRLF-terminated number after `*` or `$`. Leading zeros are rejected, as in Redis.
fn parse_length(line: &[u8]) -> Option<i64> {
    let (negative, digits) = match line.strip_suffix(b"\r\n")? {
        b"0" => return Some(0),
        [b'-', rest @ ..] => (true, rest),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > 18 || digits[0] == b'0' {
        return None;
    }
    let mut number = 0i64;
    for &digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        number = number * 10 + i64::from(digit - b'0');
    }
    Some(if negative { -number } else { number })
}

/// Decodes an inline command: space-separated arguments with redis-cli quoting.
fn decode_inline(
    buffer: &mut [u8],
    start: usize,
    spans: &mut Vec<Span>,
    limits: &Limits,
) -> Result<Decoded, ProtocolError> {
    let Some(newline) = memchr(b'\n', &buffer[start..]) else {
        return too_long_or_incomplete(buffer, start, limits, ProtocolError::InlineTooLong);
    };
    if newline > limits.inline_bytes_max {
        return Err(ProtocolError::InlineTooLong);
    }
    let mut end = start + newline;
    if end > start && buffer[end - 1] == b'\r' {
        end -= 1;
    }
    if is_http(&buffer[start..end]) {
        return Err(ProtocolError::HttpRequest);
    }
    let mut at = start;
    loop {
        while at < end && buffer[at].is_ascii_whitespace() {
            at += 1;
        }
        if at == end {
            return Ok(Decoded::Command { end: start + newline + 1 });
        }
        // Unquoting never lengthens an argument, so it can be done in place.
        let (len, next) = unquote(buffer, at, end)?;
        spans.push(Span { start: at as u32, len: len as u32 });
        at = next;
    }
}

/// Whether the line is from the head of an HTTP request, whose body would otherwise run as commands.
/// Any web page can send a `POST` to loopback. Requests with other methods have a `Host` header.
fn is_http(line: &[u8]) -> bool {
    line.first_chunk::<5>().is_some_and(|head| {
        head.eq_ignore_ascii_case(b"post ") || head.eq_ignore_ascii_case(b"host:")
    })
}

/// Unquotes the argument at `at` in place. Returns its length and the index after its source.
fn unquote(buffer: &mut [u8], at: usize, end: usize) -> Result<(usize, usize), ProtocolError> {
    let mut read = at;
    let mut write = at;
    let mut quote = None;
    while read < end {
        let byte = buffer[read];
        let (value, width) = match quote {
            Some(b'"') if byte == b'\\' && read + 1 < end => unescape(&buffer[read..end]),
            Some(b'\'') if byte == b'\\' && read + 1 < end && buffer[read + 1] == b'\'' => {
                (b'\'', 2)
            }
            Some(open) if byte == open => {
                if read + 1 < end && !buffer[read + 1].is_ascii_whitespace() {
                    return Err(ProtocolError::UnbalancedQuotes);
                }
                return Ok((write - at, read + 1));
            }
            Some(_) => (byte, 1),
            None if byte.is_ascii_whitespace() => break,
            None if byte == b'"' || byte == b'\'' => {
                quote = Some(byte);
                read += 1;
                continue;
            }
            None => (byte, 1),
        };
        buffer[write] = value;
        write += 1;
        read += width;
    }
    if quote.is_some() { Err(ProtocolError::UnbalancedQuotes) } else { Ok((write - at, read)) }
}

/// Decodes a backslash escape in double quotes. Returns the byte and the escape's length.
fn unescape(bytes: &[u8]) -> (u8, usize) {
    if let [_, b'x', high, low, ..] = bytes
        && let (Some(high), Some(low)) = ((*high as char).to_digit(16), (*low as char).to_digit(16))
    {
        return ((high * 16 + low) as u8, 4);
    }
    let value = match bytes[1] {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    };
    (value, 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Args;
    use proptest::prelude::*;

    fn words(input: &str) -> Result<Vec<Vec<String>>, ProtocolError> {
        let mut buffer = input.as_bytes().to_vec();
        let mut decoder = CommandDecoder::default();
        let (mut at, mut commands) = (0, Vec::new());
        loop {
            let mut spans = Vec::new();
            match decoder.decode(&mut buffer, at, &mut spans, &Limits::default())? {
                Decoded::Incomplete { .. } => return Ok(commands),
                Decoded::Command { end } => {
                    at = end;
                    let args = Args::new(&buffer, &spans);
                    commands.push(
                        args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect(),
                    );
                }
            }
        }
    }

    #[test]
    fn inline_commands_are_not_reused_verbatim() {
        for input in ["GET a\r\n", "\"*2\" a\r\n"] {
            let (mut buffer, mut spans) = (input.as_bytes().to_vec(), Vec::new());
            let decoded =
                CommandDecoder::default().decode(&mut buffer, 0, &mut spans, &Limits::default());
            assert!(matches!(decoded, Ok(Decoded::Command { .. })), "{input:?}");
            let args = Args::new(&buffer, &spans);
            assert_eq!(args.as_received(), None, "{input:?}");
            assert_eq!(args.as_decoded(0..input.len()), None, "{input:?}");
        }
    }

    #[test]
    fn commands_are_decoded() {
        for (why, input, want) in [
            ("one array", "*2\r\n$3\r\nGET\r\n$1\r\na\r\n", vec![vec!["GET", "a"]]),
            ("two in a row", "*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nPING\r\n", vec![vec!["PING"]; 2]),
            ("an empty array is an empty command", "*0\r\n", vec![vec![]]),
            ("a negative count likewise", "*-1\r\n", vec![vec![]]),
            (
                "inline, with a bare newline",
                "SET a b\nGET a\r\n",
                vec![vec!["SET", "a", "b"], vec!["GET", "a"]],
            ),
            (
                "quotes and escapes",
                "SET \"a b\\n\\x41\" 'it\\'s'\r\n",
                vec![vec!["SET", "a b\nA", "it's"]],
            ),
            ("an empty quoted word", "SET a \"\"\r\n", vec![vec!["SET", "a", ""]]),
            ("half a command", "*2\r\n$3\r\nGET\r\n$10\r\na", vec![]),
        ] {
            assert_eq!(words(input).unwrap(), want, "{why}");
        }
    }

    #[test]
    fn malformed_input_gives_specific_errors() {
        for (input, want) in [
            ("*abc\r\n", ProtocolError::BadArgCount),
            ("*2147483648\r\n", ProtocolError::BadArgCount),
            ("*01\r\n$4\r\nPING\r\n", ProtocolError::BadArgCount),
            ("*-0\r\n$4\r\nPING\r\n", ProtocolError::BadArgCount),
            ("*1\r-$4\r\nPING\r\n", ProtocolError::BadArgCount),
            ("*1\r\n$04\r\nPING\r\n", ProtocolError::BadBulkLength),
            ("*1\r\n$004\r\nPING\r\n", ProtocolError::BadBulkLength),
            ("*1\r\n$4\r-PING\r\n", ProtocolError::BadBulkLength),
            ("*1\r\n$4\r\nPING\r-", ProtocolError::ExpectedLineBreak),
            ("*2\r\n$4\r\nPING--$1\r\na\r\n", ProtocolError::ExpectedLineBreak),
            ("*1\r\n#3\r\n", ProtocolError::ExpectedBulk(b'#')),
            ("*1\r\n$-5\r\n", ProtocolError::BadBulkLength),
            ("*1\r\n$99999999999\r\n", ProtocolError::BadBulkLength),
            ("POST / HTTP/1.0\r\n\r\nFLUSHALL\r\n", ProtocolError::HttpRequest),
            ("PUT / HTTP/1.1\r\nhost:a\r\n\r\nFLUSHALL\r\n", ProtocolError::HttpRequest),
            ("GET \"abc\r\n", ProtocolError::UnbalancedQuotes),
            ("GET \"a\"b\r\n", ProtocolError::UnbalancedQuotes),
        ] {
            assert_eq!(words(input), Err(want), "{input:?}");
        }
        let endless = "x".repeat(70_000);
        assert_eq!(words(&endless), Err(ProtocolError::InlineTooLong));
    }

    proptest! {
        #[test]
        fn incremental_decoding_matches_one_shot(
            args in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..130), 1..6),
            cut in 1usize..16,
        ) {
            let mut whole = Vec::new();
            crate::encode_command(&mut whole, args.iter().map(Vec::as_slice));
            let (mut decoder, mut spans) = (CommandDecoder::default(), Vec::new());
            let mut seen = 0;
            let end = loop {
                seen = (seen + cut).min(whole.len());
                let mut part = whole[..seen].to_vec();
                match decoder.decode(&mut part, 0, &mut spans, &Limits::default()).unwrap() {
                    Decoded::Command { end } => break end,
                    Decoded::Incomplete { needed } => prop_assert!(needed > seen),
                }
            };
            prop_assert_eq!(end, whole.len());
            let command = Args::new(&whole, &spans);
            let found: Vec<_> = command.iter().map(<[u8]>::to_vec).collect();
            prop_assert_eq!(found, args);
            prop_assert_eq!(command.as_received(), Some(whole.as_slice()));
            prop_assert_eq!(command.as_decoded(0..whole.len()), Some(whole.as_slice()));
            // A subset of the arguments must also match its encoding, regardless of the surrounding
            // bytes.
            for part in [command.from(1), command.to(1)] {
                if let Some(received) = part.as_received() {
                    let mut written = Vec::new();
                    crate::encode_command(&mut written, part.iter());
                    prop_assert_eq!(received, written);
                }
            }
        }

        #[test]
        fn random_input_never_panics(noise in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut noise = noise;
            let mut spans = Vec::new();
            let _ = CommandDecoder::default().decode(&mut noise, 0, &mut spans, &Limits::default());
        }
    }
}
