//! The packed in-memory layout of values, and its accessors.
//!
//! ```text
//! tag                                        null, false, true, an integer from -16 to 79
//! tag | number (1, 2, 4 or 8)                other numbers, little-endian
//! tag | bytes …                              a string of up to 127 bytes: the tag has its length
//! tag | length (4) | bytes …                 a longer string
//! tag | length (1) | members …               an array or object with up to 255 bytes of members
//! tag | length (4) | count (4) | members …   a larger one
//! ```
//!
//! An array member is a value; an object member is a string followed by a value. Lengths are in
//! bytes, so a lookup can skip members without decoding them.

use std::borrow::Cow;

use crate::chunked::Chunked;
use crate::members::Members;
use crate::number;

pub(crate) const NULL: u8 = 0;
pub(crate) const FALSE: u8 = 1;
pub(crate) const TRUE: u8 = 2;
const INT_8: u8 = 3;
const INT_16: u8 = 4;
const INT_32: u8 = 5;
const INT_64: u8 = 6;
const UINT_64: u8 = 7;
/// A double that is exactly representable as `f32`.
const FLOAT_32: u8 = 8;
const FLOAT_64: u8 = 9;
const LONG_STRING: u8 = 10;
const ARRAY: u8 = 16;
const OBJECT: u8 = 18;
/// Added to [`ARRAY`] and [`OBJECT`]: length and count have four bytes each.
const WIDE: u8 = 1;
const SMALL_INT: u8 = 0x20;
const SMALL_INT_MIN: i64 = -16;
const SMALL_INT_MAX: i64 = 79;
pub(crate) const SHORT_STRING: u8 = 0x80;
pub(crate) const SHORT_STRING_MAX: usize = 127;
const _: () = assert!(SMALL_INT as i64 + SMALL_INT_MAX - SMALL_INT_MIN == SHORT_STRING as i64 - 1);

/// Header sizes of narrow and wide containers, in bytes.
pub(crate) const NARROW_HEADER: usize = 2;
pub(crate) const WIDE_HEADER: usize = 9;
pub(crate) const NARROW_MAX: usize = 255;

/// Encoded size by tag, or 0 if the tag does not determine it.
const SIZES: [u8; 256] = {
    let mut sizes = [0; 256];
    let mut tag = 0;
    while tag < 256 {
        sizes[tag] = match tag as u8 {
            NULL | FALSE | TRUE | SMALL_INT..SHORT_STRING => 1,
            INT_8 => 2,
            INT_16 => 3,
            INT_32 | FLOAT_32 => 5,
            INT_64 | UINT_64 | FLOAT_64 => 9,
            SHORT_STRING.. => tag as u8 - SHORT_STRING + 1,
            _ => 0,
        };
        tag += 1;
    }
    sizes
};

/// A number as it was written: an integer, or with a fraction or exponent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Number {
    /// Fits in an `i64`.
    Int(i64),
    /// Greater than `i64::MAX`.
    Uint(u64),
    /// Anything else; always finite.
    Float(f64),
}

/// A decoded, borrowed view of a value.
#[derive(Debug, Clone, Copy)]
pub enum ValueRef<'a> {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// A number.
    Number(Number),
    /// The UTF-8 bytes of a string.
    String(&'a [u8]),
    /// The members of an array.
    Array(Members<'a>),
    /// The members of an object.
    Object(Members<'a>),
}

/// A reference to a value in a document.
#[derive(Debug, Clone, Copy)]
pub struct Value<'a> {
    pub(crate) storage: Storage<'a>,
    /// The offset in the packed form of the document.
    pub(crate) at: usize,
}

/// The representation of a value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Storage<'a> {
    /// Bytes that start with the value.
    Packed(&'a [u8]),
    Chunked(&'a Chunked),
}

#[inline]
pub(crate) fn read_u32(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(read_array(bytes, at)) as usize
}

fn read_array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the slice has N bytes")
}

/// Encoded size of the value at `at`, in bytes.
#[inline]
pub(crate) fn size_at(bytes: &[u8], at: usize) -> usize {
    let tag = bytes[at];
    match SIZES[usize::from(tag)] {
        0 => long_size(bytes, at, tag),
        size => usize::from(size),
    }
}

fn long_size(bytes: &[u8], at: usize, tag: u8) -> usize {
    match tag {
        LONG_STRING => 5 + read_u32(bytes, at + 1),
        ARRAY | OBJECT => NARROW_HEADER + usize::from(bytes[at + 1]),
        _ => WIDE_HEADER + read_u32(bytes, at + 1),
    }
}

impl<'a> Value<'a> {
    /// The value at offset `at` of a packed document.
    #[inline]
    pub(crate) fn new(bytes: &'a [u8], at: usize) -> Value<'a> {
        Value { storage: Storage::Packed(&bytes[at..]), at }
    }

    /// Encoded size in bytes.
    #[inline]
    pub fn size(self) -> usize {
        match self.storage {
            Storage::Packed(bytes) => size_at(bytes, 0),
            Storage::Chunked(chunked) => chunked.size(),
        }
    }

    /// The packed bytes, as accepted by [`Changes`](crate::Changes).
    pub fn packed(self) -> Cow<'a, [u8]> {
        match self.storage {
            Storage::Packed(bytes) => Cow::Borrowed(&bytes[..self.size()]),
            Storage::Chunked(chunked) => Cow::Owned(chunked.to_packed()),
        }
    }

    /// Decodes the value.
    #[inline]
    pub fn get(self) -> ValueRef<'a> {
        if let Storage::Packed(bytes) = self.storage {
            match bytes[0] {
                NULL => return ValueRef::Null,
                FALSE => return ValueRef::Bool(false),
                TRUE => return ValueRef::Bool(true),
                LONG_STRING | SHORT_STRING.. => return ValueRef::String(string_at(bytes, 0)),
                ARRAY..SMALL_INT => {}
                _ => return ValueRef::Number(number_at(bytes, 0)),
            }
        }
        let members = Members::of(self);
        if self.is_object() { ValueRef::Object(members) } else { ValueRef::Array(members) }
    }

    /// Nesting depth: 0 for a scalar.
    pub fn depth(self) -> usize {
        self.members()
            .map_or(0, |members| 1 + members.map(|member| member.value.depth()).max().unwrap_or(0))
    }

    /// Returns the nested value at an offset, and the number of containers around it.
    pub(crate) fn descendant(mut self, at: usize) -> (Value<'a>, usize) {
        let mut level = 0;
        while self.at != at {
            self = Members::of(self).enclosing(at).value;
            level += 1;
        }
        (self, level)
    }

    /// The type name returned by `JSON.TYPE`.
    pub fn type_name(self) -> &'static str {
        match self.get() {
            ValueRef::Null => "null",
            ValueRef::Bool(_) => "boolean",
            ValueRef::Number(Number::Float(_)) => "number",
            ValueRef::Number(_) => "integer",
            ValueRef::String(_) => "string",
            ValueRef::Array(_) => "array",
            ValueRef::Object(_) => "object",
        }
    }

    /// The value's members, if it is an array or object.
    #[inline]
    pub fn members(self) -> Option<Members<'a>> {
        match self.storage {
            Storage::Packed(bytes) if !(ARRAY..SMALL_INT).contains(&bytes[0]) => None,
            _ => Some(Members::of(self)),
        }
    }

    /// Whether the value is an object.
    #[inline]
    pub(crate) fn is_object(self) -> bool {
        match self.storage {
            Storage::Packed(bytes) => bytes[0] | WIDE == OBJECT | WIDE,
            Storage::Chunked(chunked) => chunked.is_object(),
        }
    }
}

/// The bytes of the string at `at`.
#[inline]
pub(crate) fn string_at(bytes: &[u8], at: usize) -> &[u8] {
    let tag = bytes[at];
    if tag == LONG_STRING {
        return &bytes[at + 5..at + 5 + read_u32(bytes, at + 1)];
    }
    debug_assert!(tag >= SHORT_STRING, "expected a string, got tag {tag}");
    &bytes[at + 1..at + 1 + usize::from(tag - SHORT_STRING)]
}

fn number_at(bytes: &[u8], at: usize) -> Number {
    let next = at + 1;
    match bytes[at] {
        INT_8 => Number::Int(i8::from_le_bytes(read_array(bytes, next)).into()),
        INT_16 => Number::Int(i16::from_le_bytes(read_array(bytes, next)).into()),
        INT_32 => Number::Int(i32::from_le_bytes(read_array(bytes, next)).into()),
        INT_64 => Number::Int(i64::from_le_bytes(read_array(bytes, next))),
        UINT_64 => Number::Uint(u64::from_le_bytes(read_array(bytes, next))),
        FLOAT_32 => Number::Float(f32::from_le_bytes(read_array(bytes, next)).into()),
        FLOAT_64 => Number::Float(f64::from_le_bytes(read_array(bytes, next))),
        tag => Number::Int(i64::from(tag - SMALL_INT) + SMALL_INT_MIN),
    }
}

pub(crate) fn push_string(out: &mut Vec<u8>, text: &[u8]) {
    if text.len() <= SHORT_STRING_MAX {
        out.push(SHORT_STRING + text.len() as u8);
    } else {
        out.push(LONG_STRING);
        out.extend_from_slice(&(text.len() as u32).to_le_bytes());
    }
    out.extend_from_slice(text);
}

pub(crate) fn push_number(out: &mut Vec<u8>, number: Number) {
    match number {
        Number::Int(value) => push_int(out, value),
        Number::Uint(value) => {
            out.push(UINT_64);
            out.extend_from_slice(&value.to_le_bytes());
        }
        Number::Float(value) if f64::from(value as f32).to_bits() == value.to_bits() => {
            out.push(FLOAT_32);
            out.extend_from_slice(&(value as f32).to_le_bytes());
        }
        Number::Float(value) => {
            out.push(FLOAT_64);
            out.extend_from_slice(&value.to_le_bytes());
        }
    }
}

fn push_int(out: &mut Vec<u8>, value: i64) {
    if (SMALL_INT_MIN..=SMALL_INT_MAX).contains(&value) {
        out.push((value - SMALL_INT_MIN) as u8 + SMALL_INT);
    } else if let Ok(value) = i8::try_from(value) {
        out.extend_from_slice(&[INT_8, value as u8]);
    } else if let Ok(value) = i16::try_from(value) {
        out.push(INT_16);
        out.extend_from_slice(&value.to_le_bytes());
    } else if let Ok(value) = i32::try_from(value) {
        out.push(INT_32);
        out.extend_from_slice(&value.to_le_bytes());
    } else {
        out.push(INT_64);
        out.extend_from_slice(&value.to_le_bytes());
    }
}

pub(crate) fn push_bool(out: &mut Vec<u8>, value: bool) {
    out.push(if value { TRUE } else { FALSE });
}

/// Writes an empty container header. [`end_container`] fills in the length.
pub(crate) fn begin_container(out: &mut Vec<u8>, is_object: bool) -> usize {
    let at = out.len();
    out.extend_from_slice(&[if is_object { OBJECT } else { ARRAY }, 0]);
    at
}

/// Widens the header of the open container at `at`, shifting its members.
pub(crate) fn widen(out: &mut Vec<u8>, at: usize) {
    let from = at + NARROW_HEADER;
    out.splice(from..from, [0; WIDE_HEADER - NARROW_HEADER]);
    mark_wide(out, at);
}

/// Marks the header at `at` as wide.
pub(crate) fn mark_wide(bytes: &mut [u8], at: usize) {
    bytes[at] |= WIDE;
}

#[inline]
pub(crate) fn is_wide(bytes: &[u8], at: usize) -> bool {
    bytes[at] & WIDE != 0
}

/// Writes the length and count of the container at `at` whose members end at `end`. Returns how many
/// bytes its header grew.
pub(crate) fn end_container(out: &mut Vec<u8>, at: usize, end: usize, count: usize) -> usize {
    let mut header_growth = 0;
    if !is_wide(out, at) {
        let len = end - at - NARROW_HEADER;
        if let Ok(len) = u8::try_from(len) {
            out[at + 1] = len;
            return 0;
        }
        widen(out, at);
        header_growth = WIDE_HEADER - NARROW_HEADER;
    }
    let len = end + header_growth - at - WIDE_HEADER;
    out[at + 1..at + 5].copy_from_slice(&(len as u32).to_le_bytes());
    out[at + 5..at + 9].copy_from_slice(&(count as u32).to_le_bytes());
    header_growth
}

impl Value<'_> {
    /// Strict equality: `1` differs from `1.0`.
    pub fn strict_eq(self, other: Value<'_>) -> bool {
        let is_float = |number| matches!(number, Number::Float(_));
        are_equal(self, other, &|a, b| is_float(a) == is_float(b) && are_equal_numbers(a, b))
    }
}

impl PartialEq for Value<'_> {
    /// Ignores object member order and number representation.
    fn eq(&self, other: &Self) -> bool {
        are_equal(*self, *other, &are_equal_numbers)
    }
}

fn are_equal_numbers(a: Number, b: Number) -> bool {
    number::compare(a, b) == std::cmp::Ordering::Equal
}

fn are_equal(a: Value<'_>, b: Value<'_>, numbers_eq: &dyn Fn(Number, Number) -> bool) -> bool {
    match (a.get(), b.get()) {
        (ValueRef::Null, ValueRef::Null) => true,
        (ValueRef::Bool(a), ValueRef::Bool(b)) => a == b,
        (ValueRef::Number(a), ValueRef::Number(b)) => numbers_eq(a, b),
        (ValueRef::String(a), ValueRef::String(b)) => a == b,
        (ValueRef::Array(a), ValueRef::Array(b)) => {
            a.len() == b.len() && a.zip(b).all(|(a, b)| are_equal(a.value, b.value, numbers_eq))
        }
        (ValueRef::Object(a), ValueRef::Object(b)) if a.len() == b.len() => {
            let index = crate::members::MemberIndex::new(b);
            a.into_iter().all(|member| {
                let name = member.name.expect("members of objects have names");
                let other = index.find(name);
                other.is_some_and(|other| are_equal(member.value, other.value, numbers_eq))
            })
        }
        _ => false,
    }
}
