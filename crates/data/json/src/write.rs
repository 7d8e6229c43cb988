//! JSON serialization.

use crate::members::Members;
use crate::value::{Number, Value, ValueRef};

/// The formatting options of `JSON.GET`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Format<'a> {
    /// Written before each member, once per nesting level.
    pub indent: &'a [u8],
    /// Written at the end of each line.
    pub newline: &'a [u8],
    /// Written after the colon that follows a member name.
    pub space: &'a [u8],
}

impl Format<'_> {
    /// Ends a line and indents the next one.
    pub fn break_line(&self, out: &mut Vec<u8>, level: usize) {
        out.extend_from_slice(self.newline);
        (0..level).for_each(|_| out.extend_from_slice(self.indent));
    }

    fn is_compact(&self) -> bool {
        self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty()
    }

    /// An upper bound on the bytes that this format adds to a value at this nesting level.
    pub fn padding_len(&self, value: Value<'_>, level: usize) -> usize {
        let Some(members) = value.members().filter(|_| !self.is_compact()) else { return 0 };
        let line = self.newline.len() + (level + 1) * self.indent.len() + self.space.len();
        members.fold(line, |len, member| {
            len.saturating_add(line).saturating_add(self.padding_len(member.value, level + 1))
        })
    }
}

/// Serializes a value at nesting depth `level`.
pub fn write(value: Value<'_>, format: &Format<'_>, level: usize, out: &mut Vec<u8>) {
    let format = if format.is_compact() { None } else { Some(format) };
    write_value(value, format, level, out);
}

fn write_value(value: Value<'_>, format: Option<&Format<'_>>, level: usize, out: &mut Vec<u8>) {
    match value.get() {
        ValueRef::Null => out.extend_from_slice(b"null"),
        ValueRef::Bool(true) => out.extend_from_slice(b"true"),
        ValueRef::Bool(false) => out.extend_from_slice(b"false"),
        ValueRef::Number(number) => write_number(number, out),
        ValueRef::String(text) => write_quoted(text, out),
        ValueRef::Array(members) => write_members(members, *b"[]", format, level, out),
        ValueRef::Object(members) => write_members(members, *b"{}", format, level, out),
    }
}

/// [`write_in_pieces`] serializes values up to this size at once.
pub(crate) const PIECE_BYTES: usize = 16 << 10;

/// Serializes a value compactly, without buffering all of it.
pub(crate) fn write_in_pieces(value: Value<'_>, visit: &mut dyn FnMut(&[u8])) {
    write_piece(value, &mut Vec::new(), visit);
}

fn write_piece(value: Value<'_>, scratch: &mut Vec<u8>, visit: &mut dyn FnMut(&[u8])) {
    let is_large = value.size() > PIECE_BYTES;
    let (members, [open, close]) = match value.get() {
        ValueRef::Array(members) if is_large => (members, [b"[", b"]"]),
        ValueRef::Object(members) if is_large => (members, [b"{", b"}"]),
        ValueRef::String(text) if is_large => return write_quoted_pieces(text, scratch, visit),
        _ => {
            scratch.clear();
            write_value(value, None, 0, scratch);
            return visit(scratch);
        }
    };
    visit(open);
    for (index, member) in members.enumerate() {
        if index > 0 {
            visit(b",");
        }
        if let Some(name) = member.name {
            write_quoted_pieces(name, scratch, visit);
            visit(b":");
        }
        write_piece(member.value, scratch, visit);
    }
    visit(close);
}

fn write_quoted_pieces(text: &[u8], scratch: &mut Vec<u8>, visit: &mut dyn FnMut(&[u8])) {
    visit(b"\"");
    // Each byte is escaped by itself, so the text can be cut anywhere.
    for piece in text.chunks(PIECE_BYTES) {
        scratch.clear();
        write_quoted(piece, scratch);
        visit(&scratch[1..scratch.len() - 1]);
    }
    visit(b"\"");
}

/// Upper bound on the serialized size. In the worst case, one packed byte becomes `false` and a
/// comma.
pub(crate) fn text_len_max(packed_len: usize) -> usize {
    packed_len.saturating_mul(6)
}

/// Compact serialized size of a value. Buffers only one string at a time.
pub(crate) fn text_len(value: Value<'_>, scratch: &mut Vec<u8>) -> usize {
    let Some(members) = value.members() else {
        scratch.clear();
        write_value(value, None, 0, scratch);
        return scratch.len();
    };
    let mut len = 2 + members.len().saturating_sub(1);
    for member in members {
        if let Some(name) = member.name {
            scratch.clear();
            write_quoted(name, scratch);
            len += scratch.len() + 1;
        }
        len += text_len(member.value, scratch);
    }
    len
}

fn write_members(
    members: Members<'_>,
    [open, close]: [u8; 2],
    format: Option<&Format<'_>>,
    level: usize,
    out: &mut Vec<u8>,
) {
    out.push(open);
    let mut is_first = true;
    for member in members {
        if !is_first {
            out.push(b',');
        }
        is_first = false;
        if let Some(format) = format {
            format.break_line(out, level + 1);
        }
        if let Some(name) = member.name {
            write_quoted(name, out);
            out.push(b':');
            out.extend_from_slice(format.map_or(&[], |format| format.space));
        }
        write_value(member.value, format, level + 1, out);
    }
    if let (Some(format), false) = (format, is_first) {
        format.break_line(out, level);
    }
    out.push(close);
}

fn write_number(number: Number, out: &mut Vec<u8>) {
    match number {
        Number::Int(value) => out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes()),
        Number::Uint(value) => out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes()),
        Number::Float(value) => {
            out.extend_from_slice(ryu::Buffer::new().format_finite(value).as_bytes());
        }
    }
}

/// Writes a string with its quotation marks.
pub fn write_quoted(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    let mut rest = text;
    loop {
        let (plain, other) = rest.split_at(unescaped_len(rest));
        out.extend_from_slice(plain);
        let Some((byte, tail)) = other.split_first() else { break };
        escape(*byte, out);
        rest = tail;
    }
    out.push(b'"');
}

fn escape(byte: u8, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let short = match byte {
        b'"' | b'\\' => byte,
        8 => b'b',
        12 => b'f',
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        _ => {
            let [high, low] = [byte >> 4, byte & 15].map(|digit| DIGITS[usize::from(digit)]);
            out.extend_from_slice(&[b'\\', b'u', b'0', b'0', high, low]);
            return;
        }
    };
    out.extend_from_slice(&[b'\\', short]);
}

/// Length of the prefix that needs no escaping: no quote, backslash or control character.
#[inline]
pub(crate) fn unescaped_len(text: &[u8]) -> usize {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const HIGHS: u64 = ONES << 7;
    let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | 0..0x20);
    let (words, rest) = text.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        // SWAR: sets the high bit of each byte below `limit`. Borrows can corrupt higher bytes, so
        // only the lowest match is valid.
        let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word;
        let quote = below(word ^ (ONES * u64::from(b'"')), 1);
        let backslash = below(word ^ (ONES * u64::from(b'\\')), 1);
        let special = (below(word, 0x20) | quote | backslash) & HIGHS;
        if special != 0 {
            return index * 8 + special.trailing_zeros() as usize / 8;
        }
    }
    let checked = words.len() * 8;
    checked + rest.iter().position(is_special).unwrap_or(rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_bytes_are_found_at_any_offset() {
        for byte in 0..=255u8 {
            for at in 0..20 {
                let mut text = [b'a'; 20];
                text[at] = byte;
                let is_special = byte < 0x20 || byte == b'"' || byte == b'\\';
                assert_eq!(
                    unescaped_len(&text),
                    if is_special { at } else { 20 },
                    "{byte} at {at}"
                );
            }
        }
    }
}
