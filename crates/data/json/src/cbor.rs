//! Converts CBOR (RFC 8949) to JSON text. Supports the subset that Redis's module writes.
//!
//! Homogeneous numeric arrays may be encoded as typed arrays: byte strings tagged with their layout
//! (RFC 8746).

use crate::DEPTH_MAX;
use crate::payload::push_double;
use crate::write::write_quoted;

/// Major type of a byte string, which has no JSON equivalent unless tagged.
const BYTE_STRING: u8 = 2;

/// Converts exactly one CBOR value to JSON text. Returns `None` for any other input.
pub(crate) fn to_text(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader { rest: bytes, text: Vec::with_capacity(bytes.len()) };
    reader.value(0)?;
    reader.rest.is_empty().then_some(reader.text)
}

struct Reader<'a> {
    rest: &'a [u8],
    text: Vec<u8>,
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(usize::try_from(count).ok()?)?;
        self.rest = rest;
        Some(taken)
    }

    /// Reads an item header: major type, additional information, and argument (a number, length or
    /// tag).
    fn read_header(&mut self) -> Option<(u8, u8, u64)> {
        let first = self.take(1)?[0];
        let kind = first >> 5;
        let size = first & 31;
        let argument = match size {
            0..24 => u64::from(size),
            24..=27 => {
                let bytes = self.take(1 << (size - 24))?;
                bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
            }
            // Redis does not write indefinite-length items.
            _ => return None,
        };
        Some((kind, size, argument))
    }

    fn push(&mut self, text: &[u8]) {
        self.text.extend_from_slice(text);
    }

    fn value(&mut self, level: usize) -> Option<()> {
        if level > DEPTH_MAX {
            return None;
        }
        let (kind, size, argument) = self.read_header()?;
        match kind {
            0 => self.push(itoa::Buffer::new().format(argument).as_bytes()),
            1 => {
                let number = -1 - i64::try_from(argument).ok()?;
                self.push(itoa::Buffer::new().format(number).as_bytes());
            }
            3 => write_quoted(self.take(argument)?, &mut self.text),
            4 => {
                self.push(b"[");
                for index in 0..argument {
                    self.push(if index > 0 { b"," } else { b"" });
                    self.value(level + 1)?;
                }
                self.push(b"]");
            }
            5 => {
                self.push(b"{");
                for index in 0..argument {
                    self.push(if index > 0 { b"," } else { b"" });
                    let (3, _, len) = self.read_header()? else { return None };
                    write_quoted(self.take(len)?, &mut self.text);
                    self.push(b":");
                    self.value(level + 1)?;
                }
                self.push(b"}");
            }
            6 => self.typed_array(argument)?,
            7 => match (size, argument) {
                (20, _) => self.push(b"false"),
                (21, _) => self.push(b"true"),
                (22, _) => self.push(b"null"),
                (25, bits) => push_double(f16_to_f32(bits as u16).into(), &mut self.text),
                (26, bits) => push_double(f32::from_bits(bits as u32).into(), &mut self.text),
                (27, bits) => push_double(f64::from_bits(bits), &mut self.text),
                _ => return None,
            },
            _ => return None,
        }
        Some(())
    }

    /// Reads a typed array of fixed-width numbers.
    fn typed_array(&mut self, tag: u64) -> Option<()> {
        let (BYTE_STRING, _, len) = self.read_header()? else { return None };
        let bytes = self.take(len)?;
        match tag {
            64 => self.integers::<1>(bytes, |[byte]| byte.into()),
            69 => self.integers(bytes, |bytes| u16::from_le_bytes(bytes).into()),
            70 => self.integers(bytes, |bytes| u32::from_le_bytes(bytes).into()),
            71 => self.integers(bytes, |bytes| u64::from_le_bytes(bytes).into()),
            72 => self.integers(bytes, |bytes| i8::from_le_bytes(bytes).into()),
            77 => self.integers(bytes, |bytes| i16::from_le_bytes(bytes).into()),
            78 => self.integers(bytes, |bytes| i32::from_le_bytes(bytes).into()),
            79 => self.integers(bytes, |bytes| i64::from_le_bytes(bytes).into()),
            84 => self.floats(bytes, |bytes| f16_to_f32(u16::from_le_bytes(bytes))),
            85 => self.floats(bytes, f32::from_le_bytes),
            86 => {
                self.write_array(bytes, |bytes, text| push_double(f64::from_le_bytes(bytes), text))
            }
            // Redis's private tag for bfloat16.
            0x1_0000 => self.floats(bytes, |[low, high]| f32::from_le_bytes([0, 0, low, high])),
            _ => None,
        }
    }

    fn integers<const N: usize>(&mut self, bytes: &[u8], read: fn([u8; N]) -> i128) -> Option<()> {
        self.write_array(bytes, |bytes, text| {
            text.extend_from_slice(itoa::Buffer::new().format(read(bytes)).as_bytes());
        })
    }

    /// Writes the shortest digits that round-trip as `f32`, to reproduce the original input.
    fn floats<const N: usize>(&mut self, bytes: &[u8], read: fn([u8; N]) -> f32) -> Option<()> {
        self.write_array(bytes, |bytes, text| match read(bytes) {
            number if number.is_finite() => {
                text.extend_from_slice(ryu::Buffer::new().format_finite(number).as_bytes());
            }
            _ => text.extend_from_slice(b"null"),
        })
    }

    fn write_array<const N: usize>(
        &mut self,
        bytes: &[u8],
        write: impl Fn([u8; N], &mut Vec<u8>),
    ) -> Option<()> {
        let (numbers, []) = bytes.as_chunks::<N>() else { return None };
        self.push(b"[");
        for (index, number) in numbers.iter().enumerate() {
            self.push(if index > 0 { b"," } else { b"" });
            write(*number, &mut self.text);
        }
        self.push(b"]");
        Some(())
    }
}

/// Decodes an IEEE 754 half-precision float.
fn f16_to_f32(bits: u16) -> f32 {
    let sign = u32::from(bits >> 15) << 31;
    let exponent = u32::from(bits >> 10 & 31);
    let fraction = u32::from(bits & 0x3ff);
    match exponent {
        // Subnormal: the fraction is in units of 2^-24.
        0 => f32::from_bits(sign | (fraction as f32 * f32::from_bits(103 << 23)).to_bits()),
        31 => f32::from_bits(sign | 0xff << 23 | fraction << 13),
        _ => f32::from_bits(sign | (exponent + 112) << 23 | fraction << 13),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8]) -> Option<String> {
        to_text(bytes).map(|text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn items_are_read() {
        for (bytes, want) in [
            (&b"\x17"[..], "23"),
            (b"\x18\xff", "255"),
            (b"\x1b\xff\xff\xff\xff\xff\xff\xff\xff", "18446744073709551615"),
            (b"\x20", "-1"),
            (b"\x3b\x7f\xff\xff\xff\xff\xff\xff\xff", "-9223372036854775808"),
            (b"\xf9\x3c\x00", "1.0"),
            (b"\xf9\x00\x01", "5.960464477539063e-8"),
            (b"\xf9\xfb\xff", "-65504.0"),
            (b"\xf9\x7e\x00", "null"),
            (b"\xfa\x47\xc3\x50\x00", "100000.0"),
            (b"\xfb\x3f\xf1\x99\x99\x99\x99\x99\x9a", "1.1"),
            (b"\x64I\xc3\xa9\"", r#""Ié\"""#),
            (b"\x80", "[]"),
            (b"\xa2\x61a\xf5\x61b\xf4", r#"{"a":true,"b":false}"#),
            (b"\xd8\x40\x42\x01\xff", "[1,255]"),
            (b"\xd8\x48\x42\x01\xff", "[1,-1]"),
            (b"\xd8\x4d\x42\xfe\xff", "[-2]"),
            (b"\xd8\x54\x42\x66\x2e", "[0.099975586]"),
            (b"\xd8\x55\x44\xcd\xcc\xcc\x3d", "[0.1]"),
            (b"\xd8\x56\x48\x9a\x99\x99\x99\x99\x99\xf1\x3f", "[1.1]"),
            (b"\xda\x00\x01\x00\x00\x42\x80\x3f", "[1.0]"),
        ] {
            assert_eq!(text(bytes).as_deref(), Some(want));
        }
    }

    #[test]
    fn invalid_input_is_rejected() {
        let deep = [&[0x81; 1000][..], b"\x00"].concat();
        for (why, bytes) in [
            ("nothing", &b""[..]),
            ("more than one value", b"\x00\x00"),
            ("a wrong length", b"\x7b\xff\xff\xff\xff\xff\xff\xff\xff"),
            ("a wrong count", b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff\x00"),
            ("bytes without a tag", b"\x41a"),
            ("a non-string key", b"\xa1\x01\x01"),
            ("an end that is marked", b"\x9f\xff"),
            ("a truncated number", b"\xd8\x55\x43\xcd\xcc\xcc"),
            ("another tag", b"\xc1\x41a"),
            ("too deep", &deep),
        ] {
            assert_eq!(text(bytes), None, "{why}");
        }
    }
}
