//! RDB encoding of arrays, as in Redis 8.8 and later.
//!
//! ```text
//! number of elements, whether a cursor follows (0 or 1), [index of the last append]
//! for each element: index, type, value
//! ```
//!
//! Numbers use the length encoding. Value types: 0 string, 1 integer (8 bytes, little endian), 2
//! double (8 bytes, little endian), 3 string of at most seven bytes. Decimals are written as
//! strings, which is how clients see them.

use slotward_keyspace::{Array, ArrayElement};

use crate::error::RdbError;
use crate::input::AnyInput;
use crate::output::Output;

const CORRUPT: RdbError = RdbError::Corrupt("invalid array");

const STRING: u64 = 0;
const INT: u64 = 1;
const DOUBLE: u64 = 2;
const SHORT_STRING: u64 = 3;
/// Maximum length of a `SHORT_STRING`.
const SHORT_MAX: usize = 7;
/// Maximum bit width of the integers that Redis stores in binary form.
const INT_BITS: u32 = 62;

/// Writes an array's body, which follows the type byte and key.
pub(crate) fn write(out: &mut Output<'_>, array: &Array) {
    out.number(array.count());
    match array.cursor() {
        None => out.number(0),
        Some(cursor) => {
            out.number(1);
            out.number(cursor);
        }
    }
    array.for_each(|index, element| {
        out.number(index);
        match element {
            ArrayElement::Int(number) if fits_inline_int(number) => {
                out.number(INT);
                out.raw(&number.to_le_bytes());
            }
            other => other.with_bytes(|text| {
                out.number(if text.len() <= SHORT_MAX { SHORT_STRING } else { STRING });
                out.string(text);
            }),
        }
    });
}

fn fits_inline_int(number: i64) -> bool {
    let shift = i64::BITS - INT_BITS;
    number << shift >> shift == number
}

/// Reads an array, which may be empty.
pub(crate) fn read(input: &mut AnyInput<'_>) -> Result<Array, RdbError> {
    let mut array = Array::new();
    let count = input.length()?;
    let cursor = match input.length()? {
        0 => None,
        1 => Some(input.length()?),
        _ => return Err(CORRUPT),
    };
    for _ in 0..count {
        let index = input.length()?;
        let text = match input.length()? {
            STRING | SHORT_STRING => input.string()?,
            INT => i64::from_le_bytes(input.array()?).to_string().into_bytes(),
            DOUBLE => {
                let number = f64::from_le_bytes(input.array()?);
                if !number.is_finite() {
                    return Err(CORRUPT);
                }
                // Redis uses this type only for text with a decimal point.
                let suffix = if number.fract() == 0.0 { ".0" } else { "" };
                format!("{number}{suffix}").into_bytes()
            }
            _ => return Err(CORRUPT),
        };
        let fits = index <= Array::INDEX_MAX && text.len() <= Array::ELEMENT_BYTES_MAX;
        if !fits || !array.set(index, &text) {
            return Err(CORRUPT);
        }
    }
    // Redis also encodes "no cursor" as an out-of-range index.
    array.set_cursor(cursor.filter(|at| *at <= Array::INDEX_MAX));
    Ok(array)
}
