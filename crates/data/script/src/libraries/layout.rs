//! `struct`: packs and unpacks C-style binary layouts described by a format string.
//!
//! | Option | Meaning | | Option | Meaning |
//! |---|---|---|---|---|
//! | `>` `<` | big, little endian | | `x` | one byte of padding |
//! | `!n` | align to at most `n` | | `f` `d` | float, double |
//! | `b` `h` `l` `B` `H` `L` | signed, unsigned integers | | `cn` | `n` bytes; `c0`: see below |
//! | `in` `In` `T` | with `n` bytes; a size | | `s` | bytes up to a zero byte |
//!
//! `c0` packs a whole string; when unpacking, it takes its length from the previous value.

use std::ffi::c_int;

use super::stack::{Buffer, Entry, InlineStorage, Stack, function};

pub(super) const FUNCTIONS: &[Entry] =
    &[(c"pack", function(pack)), (c"unpack", function(unpack)), (c"size", function(size))];

/// Maximum integer size in bytes. Bytes beyond 8 are zero padding.
const INTEGER_BYTES_MAX: usize = 32;

/// Default alignment of `!`.
const ALIGNMENT: usize = 8;

/// Reads a format, option by option.
struct Format<'a> {
    stack: Stack<'a>,
    text: &'a [u8],
    big_endian: bool,
    align: usize,
}

/// A format option: its letter and its size in bytes, if fixed.
#[derive(Clone, Copy)]
struct Item {
    letter: u8,
    size: usize,
}

impl<'a> Format<'a> {
    fn new(stack: Stack<'a>) -> Self {
        Self { stack, text: stack.check_text(1), big_endian: false, align: 1 }
    }

    fn next(&mut self) -> Option<Item> {
        let letter = *self.text.split_off_first()?;
        let size = match letter {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => self.number().unwrap_or(1),
            b'i' | b'I' => self.integer_size(),
            _ => 0,
        };
        Some(Item { letter, size })
    }

    fn integer_size(&mut self) -> usize {
        let size = self.number().unwrap_or(4);
        if size > INTEGER_BYTES_MAX {
            let limit = INTEGER_BYTES_MAX;
            self.stack.raise(format_args!("integral size {size} is larger than limit of {limit}"));
        }
        size
    }

    /// Parses the option's number, which must fit in a C `int` (CVE-2020-14147).
    fn number(&mut self) -> Option<usize> {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.text {
            let next = i32::checked_mul(number.unwrap_or(0), 10)
                .and_then(|tens| tens.checked_add(i32::from(digit - b'0')));
            if next.is_none() {
                self.stack.raise(format_args!("integral size overflow"));
            }
            number = next;
            self.text = rest;
        }
        number.map(|number| number.unsigned_abs() as usize)
    }

    /// Returns the padding that an item needs at `position`.
    fn padding(&self, item: Item, position: usize) -> usize {
        if item.size == 0 || item.letter == b'c' {
            return 0;
        }
        let size = item.size.min(self.align);
        // Assumes a power of two; the result for other sizes is kept for compatibility.
        size.wrapping_sub(position & (size - 1)) & (size - 1)
    }

    /// Applies an option that has no associated value.
    fn apply_modifier(&mut self, letter: u8) {
        match letter {
            b' ' => {}
            b'>' => self.big_endian = true,
            b'<' => self.big_endian = false,
            b'!' => {
                let align = self.number().unwrap_or(ALIGNMENT);
                if !align.is_power_of_two() {
                    self.stack.raise(format_args!("alignment {align} is not a power of 2"));
                }
                self.align = align;
            }
            _ => self.stack.raise_bad_option(letter),
        }
    }

    /// Converts between little endian and the format's byte order.
    fn convert_endian<const SIZE: usize>(&self, mut little_endian: [u8; SIZE]) -> [u8; SIZE] {
        if self.big_endian {
            little_endian.reverse();
        }
        little_endian
    }
}

fn pack(stack: Stack<'_>) -> c_int {
    let mut format = Format::new(stack);
    let mut argument = 2;
    let mut storage = InlineStorage::<u8, 512>::new();
    let mut packed = Buffer::new(stack, &mut storage);
    while let Some(item) = format.next() {
        for _ in 0..format.padding(item, packed.len()) {
            packed.push(0);
        }
        match item.letter {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let bytes = integer_bytes(stack.check_number(argument));
                let mut wide = [0; INTEGER_BYTES_MAX];
                wide[..8].copy_from_slice(&bytes);
                let wide = &mut wide[..item.size];
                if format.big_endian {
                    wide.reverse();
                }
                packed.extend(wide);
            }
            b'x' => {
                packed.push(0);
                continue;
            }
            b'f' => {
                let number = stack.check_number(argument) as f32;
                packed.extend(&format.convert_endian(number.to_le_bytes()));
            }
            b'd' => {
                packed.extend(&format.convert_endian(stack.check_number(argument).to_le_bytes()))
            }
            b'c' | b's' => {
                let bytes = stack.check_bytes(argument);
                let size = if item.size == 0 { bytes.len() } else { item.size };
                if bytes.len() < size {
                    // Like Redis, reports an argument number that is one too high.
                    stack.raise_argument(argument + 1, format_args!("string too short"));
                }
                packed.extend(&bytes[..size]);
                if item.letter == b's' {
                    packed.push(0);
                }
            }
            letter => {
                format.apply_modifier(letter);
                continue;
            }
        }
        argument += 1;
    }
    stack.push_bytes(packed.as_slice());
    1
}

fn unpack(stack: Stack<'_>) -> c_int {
    let mut format = Format::new(stack);
    let data = stack.check_bytes(2);
    let start = stack.optional_integer(3, 1).cast_unsigned() as usize;
    if start == 0 {
        stack.raise_argument(3, format_args!("offset must be 1 or greater"));
    }
    let mut position = start - 1;
    let mut count = 0;
    while let Some(item) = format.next() {
        position = position.wrapping_add(format.padding(item, position));
        let Some(rest) = data.get(position..).filter(|rest| item.size <= rest.len()) else {
            raise_too_short(stack);
        };
        if !stack.try_reserve(2) {
            stack.raise(format_args!("stack overflow (too many results)"));
        }
        let bytes = &rest[..item.size];
        let mut consumed = item.size;
        match item.letter {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let signed = item.letter.is_ascii_lowercase();
                stack.push_number(integer(bytes, format.big_endian, signed));
            }
            b'x' => {
                position += 1;
                continue;
            }
            b'f' => {
                let bytes = format.convert_endian(*bytes.first_chunk().unwrap_or(&[0; 4]));
                stack.push_number(f32::from_le_bytes(bytes).into());
            }
            b'd' => {
                let bytes = format.convert_endian(*bytes.first_chunk().unwrap_or(&[0; 8]));
                stack.push_number(f64::from_le_bytes(bytes));
            }
            b'c' => {
                if item.size == 0 {
                    if count == 0 || !stack.is_number(-1) {
                        stack.raise(format_args!("format 'c0' needs a previous size"));
                    }
                    consumed = to_unsigned(stack.number(-1)) as usize;
                    stack.pop(1);
                    count -= 1;
                }
                let Some(bytes) = rest.get(..consumed) else { raise_too_short(stack) };
                stack.push_bytes(bytes);
            }
            b's' => {
                let Some(end) = rest.iter().position(|byte| *byte == 0) else {
                    stack.raise(format_args!("unfinished string in data"));
                };
                stack.push_bytes(&rest[..end]);
                consumed = end + 1;
            }
            letter => {
                format.apply_modifier(letter);
                continue;
            }
        }
        count += 1;
        position += consumed;
    }
    stack.push_number(position.wrapping_add(1).cast_signed() as f64);
    count + 1
}

fn raise_too_short(stack: Stack<'_>) -> ! {
    stack.raise_argument(2, format_args!("data string too short"))
}

fn size(stack: Stack<'_>) -> c_int {
    let mut format = Format::new(stack);
    let mut position: usize = 0;
    while let Some(item) = format.next() {
        position = position.wrapping_add(format.padding(item, position));
        match item.letter {
            b's' => stack.raise_argument(1, format_args!("option 's' has no fixed size")),
            b'c' if item.size == 0 => {
                stack.raise_argument(1, format_args!("option 'c0' has no fixed size"));
            }
            // Only `size` ignores unknown letters.
            letter if letter.is_ascii_alphanumeric() => {}
            letter => format.apply_modifier(letter),
        }
        position = position.wrapping_add(item.size);
    }
    stack.push_number(position.cast_signed() as f64);
    1
}

/// Truncates a number to an integer and returns its little-endian bytes.
fn integer_bytes(number: f64) -> [u8; 8] {
    if number < 0.0 { to_signed(number).to_le_bytes() } else { to_unsigned(number).to_le_bytes() }
}

/// Converts a double to a signed integer as x86-64 does: `i64::MIN` if out of range.
fn to_signed(number: f64) -> i64 {
    let fits = (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&number);
    if fits { number as i64 } else { i64::MIN }
}

/// The unsigned x86-64 conversion, built on [`to_signed`].
fn to_unsigned(number: f64) -> u64 {
    const TWO_POW_63: f64 = 9_223_372_036_854_775_808.0;
    if number >= TWO_POW_63 {
        to_signed(number - TWO_POW_63).cast_unsigned() ^ (1 << 63)
    } else {
        to_signed(number).cast_unsigned()
    }
}

/// Decodes an integer. Only the 8 least significant bytes are used.
fn integer(bytes: &[u8], big_endian: bool, signed: bool) -> f64 {
    let add = |acc: u64, byte: &u8| acc << 8 | u64::from(*byte);
    let value =
        if big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rev().fold(0, add) };
    if !signed {
        return value as f64;
    }
    // The shift wraps at 64, which determines the result for integers wider than 8 bytes.
    let sign = u64::MAX.wrapping_shl((bytes.len() as u32 * 8).wrapping_sub(1));
    let extended = if value & sign == 0 { value } else { value | sign };
    extended.cast_signed() as f64
}
