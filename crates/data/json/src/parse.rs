//! Single-pass, non-recursive parser from JSON text to a packed value.
//!
//! Error messages and positions are visible to clients, so they match Redis's parser.

use crate::DEPTH_MAX;
use crate::value::{self, Number};
use crate::write::unescaped_len;

/// A syntax error and its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message} at line {line} column {column}")]
pub struct ParseError {
    message: &'static str,
    line: usize,
    column: usize,
}

const EOF_VALUE: &str = "EOF while parsing a value";
const EOF_STRING: &str = "EOF while parsing a string";

/// An array or object whose end has not been read.
struct OpenContainer {
    at: usize,
    is_object: bool,
    is_wide: bool,
    count: usize,
    /// A 64-bit Bloom filter of the names so far: an unset bit means the name is new.
    name_filter: u64,
    has_duplicates: bool,
}

/// Parses one JSON value, optionally surrounded by whitespace, into packed bytes.
pub fn parse(text: &str) -> Result<Vec<u8>, ParseError> {
    let mut parser = Parser {
        text: text.as_bytes(),
        at: 0,
        out: Vec::with_capacity(text.len().min(64 << 10)),
        open: Vec::new(),
    };
    parser.run().map_err(|(message, at)| parser.error(message, at))?;
    Ok(parser.out)
}

/// An error message and the offset just past the offending byte.
type RawError = (&'static str, usize);

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    out: Vec<u8>,
    open: Vec<OpenContainer>,
}

impl Parser<'_> {
    fn error(&self, message: &'static str, at: usize) -> ParseError {
        let before = &self.text[..at.min(self.text.len())];
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        let begin = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        ParseError { message, line, column: before.len() - begin }
    }

    /// Skips whitespace and returns the next byte without consuming it.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        loop {
            match self.text.get(self.at)? {
                b' ' | b'\n' | b'\t' | b'\r' => self.at += 1,
                byte => return Some(*byte),
            }
        }
    }

    fn fail<T>(&self, message: &'static str) -> Result<T, RawError> {
        Err((message, self.at + 1))
    }

    fn run(&mut self) -> Result<(), RawError> {
        loop {
            if self.value()? {
                continue;
            }
            if !self.after_value()? {
                break;
            }
        }
        if self.peek().is_some() { self.fail("trailing characters") } else { Ok(()) }
    }

    /// Reads a value. Returns whether it began a container whose first member comes next.
    fn value(&mut self) -> Result<bool, RawError> {
        match self.peek().ok_or((EOF_VALUE, self.at))? {
            b'"' => {
                self.at += 1;
                self.string()?;
            }
            b'-' | b'0'..=b'9' => self.number()?,
            b'{' => return self.begin(true),
            b'[' => return self.begin(false),
            b't' => self.literal(b"true", value::TRUE)?,
            b'f' => self.literal(b"false", value::FALSE)?,
            b'n' => self.literal(b"null", value::NULL)?,
            _ => return self.fail("expected value"),
        }
        Ok(false)
    }

    /// Consumes the closing brackets and comma after a value. Returns whether another value
    /// follows.
    fn after_value(&mut self) -> Result<bool, RawError> {
        loop {
            self.widen_if_needed();
            if self.open.is_empty() {
                return Ok(false);
            }
            let next = self.peek();
            let open = self.open.last_mut().expect("a container is open");
            open.count += 1;
            let is_object = open.is_object;
            match (next, is_object) {
                (Some(b','), _) => {
                    self.at += 1;
                    return match (self.peek(), is_object) {
                        (Some(b'}'), true) | (Some(b']'), false) => self.fail("trailing comma"),
                        (_, true) => self.name().map(|()| true),
                        (_, false) => Ok(true),
                    };
                }
                (Some(b'}'), true) | (Some(b']'), false) => self.end(),
                (Some(_), true) => return self.fail("expected `,` or `}`"),
                (Some(_), false) => return self.fail("expected `,` or `]`"),
                (None, true) => return Err(("EOF while parsing an object", self.at)),
                (None, false) => return Err(("EOF while parsing a list", self.at)),
            }
        }
    }

    /// Opens a container. Returns whether a member follows; an empty container is closed
    /// immediately.
    fn begin(&mut self, is_object: bool) -> Result<bool, RawError> {
        if self.open.len() == DEPTH_MAX {
            return self.fail("recursion limit exceeded");
        }
        self.at += 1;
        let at = value::begin_container(&mut self.out, is_object);
        self.open.push(OpenContainer {
            at,
            is_object,
            is_wide: false,
            count: 0,
            name_filter: 0,
            has_duplicates: false,
        });
        match self.peek() {
            None if is_object => Err(("EOF while parsing an object", self.at)),
            None => Err(("EOF while parsing a list", self.at)),
            Some(b'}') if is_object => {
                self.end();
                Ok(false)
            }
            Some(b']') if !is_object => {
                self.end();
                Ok(false)
            }
            _ if is_object => self.name().map(|()| true),
            _ => Ok(true),
        }
    }

    fn end(&mut self) {
        self.at += 1;
        let mut open = self.open.pop().expect("a container is open");
        let is_saturated = open.is_object && open.count > 64;
        if open.has_duplicates || is_saturated && has_duplicates(&self.out, open.at) {
            open.count = drop_duplicates(&mut self.out, &open);
        }
        let end = self.out.len();
        value::end_container(&mut self.out, open.at, end, open.count);
    }

    /// Reads a member's name and the colon.
    fn name(&mut self) -> Result<(), RawError> {
        match self.peek() {
            Some(b'"') => self.at += 1,
            Some(_) => return self.fail("key must be a string"),
            None => return Err((EOF_VALUE, self.at)),
        }
        let begin = self.out.len();
        self.string()?;
        let open = self.open.last_mut().expect("an object is open");
        // Beyond 64 members the filter is saturated, so all names are compared when the object
        // closes.
        if open.count < 64 && !open.has_duplicates {
            let bit = 1 << name_hash(value::string_at(&self.out, begin));
            open.has_duplicates =
                open.name_filter & bit != 0 && is_duplicate_name(&self.out, open, begin);
            open.name_filter |= bit;
        }
        match self.peek() {
            Some(b':') => {
                self.at += 1;
                Ok(())
            }
            Some(_) => self.fail("expected `:`"),
            None => Err(("EOF while parsing an object", self.at)),
        }
    }

    /// Widens the headers of all open containers as soon as one needs it, so parsed data moves a
    /// few times at most instead of once per ancestor.
    #[inline]
    fn widen_if_needed(&mut self) {
        let Some(open) = self.open.last() else { return };
        if !open.is_wide && self.out.len() - open.at - value::NARROW_HEADER > value::NARROW_MAX {
            self.widen_all();
        }
    }

    fn widen_all(&mut self) {
        const HEADER_GROWTH: usize = value::WIDE_HEADER - value::NARROW_HEADER;
        let first =
            self.open.iter().position(|open| !open.is_wide).expect("an open container is narrow");
        let mut shift = HEADER_GROWTH * (self.open.len() - first);
        let mut end = self.out.len();
        self.out.resize(end + shift, 0);
        for open in self.open[first..].iter_mut().rev() {
            let members = open.at + value::NARROW_HEADER;
            self.out.copy_within(members..end, members + shift);
            end = members;
            shift -= HEADER_GROWTH;
            // The header moves with the parent's members.
            value::mark_wide(&mut self.out, open.at);
            open.is_wide = true;
            open.at += shift;
        }
    }

    fn literal(&mut self, literal: &[u8], tag: u8) -> Result<(), RawError> {
        for expected in literal {
            match self.text.get(self.at) {
                None => return Err((EOF_VALUE, self.at)),
                Some(byte) if byte == expected => self.at += 1,
                Some(_) => return self.fail("expected ident"),
            }
        }
        self.out.push(tag);
        Ok(())
    }

    fn digits(&mut self) -> usize {
        let begin = self.at;
        while self.text.get(self.at).is_some_and(u8::is_ascii_digit) {
            self.at += 1;
        }
        self.at - begin
    }

    fn required_digits(&mut self) -> Result<(), RawError> {
        match (self.digits(), self.text.get(self.at)) {
            (0, None) => Err((EOF_VALUE, self.at)),
            (0, Some(_)) => self.fail("invalid number"),
            _ => Ok(()),
        }
    }

    fn number(&mut self) -> Result<(), RawError> {
        let begin = self.at;
        let is_negative = self.text[begin] == b'-';
        self.at += usize::from(is_negative);
        let starts_with_zero = self.text.get(self.at) == Some(&b'0');
        let digits_start = self.at;
        self.required_digits()?;
        if starts_with_zero && self.at > digits_start + 1 {
            return Err(("invalid number", digits_start + 2));
        }
        let mut is_integer = true;
        if self.text.get(self.at) == Some(&b'.') {
            is_integer = false;
            self.at += 1;
            self.required_digits()?;
        }
        if let Some(b'e' | b'E') = self.text.get(self.at) {
            is_integer = false;
            self.at += 1;
            if let Some(b'+' | b'-') = self.text.get(self.at) {
                self.at += 1;
            }
            self.required_digits()?;
        }
        let text = &self.text[begin..self.at];
        let integer = is_integer.then(|| integer(text, is_negative)).flatten();
        let number = match integer {
            Some(integer) => integer,
            None => {
                let text = std::str::from_utf8(text).expect("a number is ASCII");
                let number: f64 = text.parse().expect("a JSON number parses as f64");
                if number.is_infinite() {
                    return Err(("number out of range", self.at));
                }
                Number::Float(number)
            }
        };
        value::push_number(&mut self.out, number);
        Ok(())
    }

    /// Parses a string after its opening quote.
    fn string(&mut self) -> Result<(), RawError> {
        let begin = self.at;
        let len = unescaped_len(&self.text[begin..]);
        self.at += len;
        if self.text.get(self.at) == Some(&b'"') {
            value::push_string(&mut self.out, &self.text[begin..self.at]);
            self.at += 1;
            return Ok(());
        }
        let mut text = self.text[begin..self.at].to_vec();
        loop {
            match self.text.get(self.at) {
                None => return Err((EOF_STRING, self.at)),
                Some(b'"') => break,
                Some(b'\\') => {
                    self.at += 1;
                    self.escape(&mut text)?;
                }
                Some(_) => {
                    return self
                        .fail("control character (\\u0000-\\u001F) found while parsing a string");
                }
            }
            let begin = self.at;
            self.at += unescaped_len(&self.text[begin..]);
            text.extend_from_slice(&self.text[begin..self.at]);
        }
        self.at += 1;
        value::push_string(&mut self.out, &text);
        Ok(())
    }

    fn escape(&mut self, text: &mut Vec<u8>) -> Result<(), RawError> {
        let byte = *self.text.get(self.at).ok_or((EOF_STRING, self.at))?;
        self.at += 1;
        text.push(match byte {
            b'"' | b'\\' | b'/' => byte,
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'u' => {
                let ch = self.unicode_escape()?;
                text.extend_from_slice(ch.encode_utf8(&mut [0; 4]).as_bytes());
                return Ok(());
            }
            _ => return Err(("invalid escape", self.at)),
        });
        Ok(())
    }

    /// Parses the rest of a `\u` escape: four hex digits, or a surrogate pair.
    fn unicode_escape(&mut self) -> Result<char, RawError> {
        let first = self.hex4()?;
        if let Some(code_point) = char::from_u32(first) {
            return Ok(code_point);
        }
        if first >= 0xDC00 {
            return Err(("lone leading surrogate in hex escape", self.at));
        }
        for expected in *b"\\u" {
            match self.text.get(self.at) {
                None => return Err((EOF_STRING, self.at)),
                Some(byte) if *byte == expected => self.at += 1,
                Some(_) => return self.fail("unexpected end of hex escape"),
            }
        }
        let second = self.hex4()?;
        if !(0xDC00..0xE000).contains(&second) {
            return Err(("lone leading surrogate in hex escape", self.at));
        }
        let code_point = 0x10000 + ((first - 0xD800) << 10) + (second - 0xDC00);
        Ok(char::from_u32(code_point).expect("a surrogate pair is a valid char"))
    }

    fn hex4(&mut self) -> Result<u32, RawError> {
        let Some(digits) = self.text.get(self.at..self.at + 4) else {
            return Err((EOF_STRING, self.text.len()));
        };
        self.at += 4;
        digits.iter().try_fold(0, |number, digit| {
            let digit = char::from(*digit).to_digit(16).ok_or(("invalid escape", self.at))?;
            Ok(number * 16 + digit)
        })
    }
}

/// Parses an integer that fits in 64 bits. Returns `None` for negative zero.
fn integer(text: &[u8], is_negative: bool) -> Option<Number> {
    let digits = &text[usize::from(is_negative)..];
    if digits.len() > 20 {
        return None;
    }
    let magnitude = digits.iter().try_fold(0u64, |number, digit| {
        number.checked_mul(10)?.checked_add(u64::from(digit - b'0'))
    })?;
    if is_negative {
        let fits = (1..=i64::MIN.unsigned_abs()).contains(&magnitude);
        return fits.then(|| Number::Int(0i64.wrapping_sub_unsigned(magnitude)));
    }
    Some(i64::try_from(magnitude).map_or(Number::Uint(magnitude), Number::Int))
}

/// A cheap hash in `0..64`.
fn name_hash(name: &[u8]) -> u32 {
    let first = name.first().copied();
    let last = name.last().copied();
    let ends = u32::from(first.unwrap_or(0)) * 7 + u32::from(last.unwrap_or(0)) * 13;
    (ends + name.len() as u32) % 64
}

/// Whether the object's last name, at offset `name`, duplicates an earlier one.
#[cold]
fn is_duplicate_name(out: &[u8], open: &OpenContainer, name: usize) -> bool {
    let last_name = value::string_at(out, name);
    names(out, open.at, name).any(|(at, _)| value::string_at(out, at) == last_name)
}

/// Iterates over the name and value offsets of the object in `at..end`.
fn names(out: &[u8], at: usize, end: usize) -> impl Iterator<Item = (usize, usize)> {
    let is_wide = value::is_wide(out, at);
    let mut next = at + if is_wide { value::WIDE_HEADER } else { value::NARROW_HEADER };
    std::iter::from_fn(move || {
        let name = next;
        (name < end).then(|| {
            let value = name + value::size_at(out, name);
            next = value + value::size_at(out, value);
            (name, value)
        })
    })
}

fn has_duplicates(out: &[u8], at: usize) -> bool {
    let mut found: Vec<&[u8]> =
        names(out, at, out.len()).map(|(name, _)| value::string_at(out, name)).collect();
    found.sort_unstable();
    found.windows(2).any(|two| two[0] == two[1])
}

/// Deduplicates members by name, keeping the last value at the first position. Returns the
/// remaining count.
fn drop_duplicates(out: &mut Vec<u8>, open: &OpenContainer) -> usize {
    let bytes: &[u8] = out;
    let members: Vec<(usize, usize)> = names(bytes, open.at, bytes.len()).collect();
    let mut by_name: Vec<usize> = (0..members.len()).collect();
    by_name.sort_by_key(|index| value::string_at(bytes, members[*index].0));
    // For each retained member, the index of the member that supplies its value.
    let mut values = vec![None; members.len()];
    let same = |a: &usize, b: &usize| {
        value::string_at(bytes, members[*a].0) == value::string_at(bytes, members[*b].0)
    };
    for equal in by_name.chunk_by(same) {
        values[equal[0]] = equal.last().copied();
    }
    let mut deduped = Vec::new();
    for (index, from) in values.iter().enumerate() {
        if let Some(from) = from {
            let name = members[index].0;
            let value = members[*from].1;
            deduped.extend_from_slice(&bytes[name..name + value::size_at(bytes, name)]);
            deduped.extend_from_slice(&bytes[value..value + value::size_at(bytes, value)]);
        }
    }
    out.truncate(members[0].0);
    out.extend_from_slice(&deduped);
    values.iter().flatten().count()
}
