//! Lossless conversion between bytes and strings, and byte order mark handling.
//!
//! Redis settings are bytes, so a password may be binary. This crate passes arguments as `String`s,
//! since nearly all settings are text. [`text_of`] maps each invalid UTF-8 byte to a private-use
//! character, and [`bytes_of`] reverses that. Binary settings have the type `Vec<u8>`; text
//! settings reject such characters.

use std::borrow::Cow;
use std::ops::RangeInclusive;

/// Private-use characters that represent the bytes `0x80..=0xff`.
const BYTE_ESCAPES: RangeInclusive<char> = '\u{10fe80}'..='\u{10feff}';

/// Converts bytes to a string that [`bytes_of`] converts back losslessly.
pub fn text_of(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if BYTE_ESCAPES.contains(&c) {
                // The input itself contains an escape character. Escape its bytes so that it
                // round-trips.
                let mut encoded = [0; 4];
                text.extend(c.encode_utf8(&mut encoded).bytes().map(escape_byte));
            } else {
                text.push(c);
            }
        }
        text.extend(chunk.invalid().iter().copied().map(escape_byte));
    }
    text
}

fn escape_byte(byte: u8) -> char {
    char::from_u32(0x10_fe00 + u32::from(byte)).expect("the code point is valid")
}

/// Returns the byte that `c` represents, if it is an escape.
pub(crate) fn escaped_byte(c: char) -> Option<u8> {
    BYTE_ESCAPES.contains(&c).then(|| u32::from(c).to_le_bytes()[0])
}

/// Whether `text` contains escaped non-UTF-8 bytes.
pub(crate) fn has_raw_bytes(text: &str) -> bool {
    text.contains(|c| escaped_byte(c).is_some())
}

/// The inverse of [`text_of`].
pub fn bytes_of(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match escaped_byte(c) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// The file is encoded as UTF-16.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the file is in UTF-16, which some editors call Unicode: save it as UTF-8")]
pub struct Utf16Error;

/// Strips a byte order mark and converts CR-only line endings to LF.
///
/// # Errors
/// When the file is in UTF-16.
pub fn normalize_text(bytes: &[u8]) -> Result<Cow<'_, [u8]>, Utf16Error> {
    let text = strip_bom(bytes)?;
    // With CR-only line endings, a file that starts with a comment would parse as one long comment.
    if text.contains(&b'\n') || !text.contains(&b'\r') {
        return Ok(Cow::Borrowed(text));
    }
    Ok(text.iter().map(|byte| if *byte == b'\r' { b'\n' } else { *byte }).collect())
}

/// Strips a UTF-8 byte order mark.
///
/// # Errors
/// When the file is in UTF-16.
pub fn strip_bom(bytes: &[u8]) -> Result<&[u8], Utf16Error> {
    match bytes {
        [0xef, 0xbb, 0xbf, content @ ..] => Ok(content),
        // Detect UTF-16 by its BOM or by two leading ASCII characters.
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err(Utf16Error),
        [1..=0x7f, 0, 1..=0x7f, 0, ..] | [0, 1..=0x7f, 0, 1..=0x7f, ..] => Err(Utf16Error),
        _ => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip(bytes: Vec<u8>) {
            prop_assert_eq!(bytes_of(&text_of(&bytes)), bytes);
        }
    }

    #[test]
    fn escape_characters_round_trip() {
        let bytes = "a\u{10fef6}b".as_bytes();
        assert_eq!(bytes_of(&text_of(bytes)), bytes);
        assert_eq!(text_of(b"gr\xf6\xdfe").chars().count(), 5);
        assert_eq!(text_of("größe €".as_bytes()), "größe €");
    }

    #[test]
    fn byte_order_marks() {
        for (why, bytes, want) in [
            ("UTF-8", &b"\xef\xbb\xbfport 1"[..], Ok(&b"port 1"[..])),
            ("no mark", b"port 1", Ok(b"port 1")),
            ("a password may be short", b"a\0", Ok(b"a\0")),
            ("UTF-16LE", b"\xff\xfep\0o\0", Err(Utf16Error)),
            ("UTF-16BE", b"\xfe\xff\0p\0o", Err(Utf16Error)),
            ("UTF-16 without a BOM", b"p\0o\0r\0t\0", Err(Utf16Error)),
        ] {
            assert_eq!(strip_bom(bytes), want, "{why}");
        }
        for (bytes, want) in
            [(&b"# a\rport 1\r"[..], &b"# a\nport 1\n"[..]), (b"a \"\r\"\r\n", b"a \"\r\"\r\n")]
        {
            assert_eq!(normalize_text(bytes).unwrap(), want);
        }
    }
}
