//! Encodes Lua values as JSON.

use std::ffi::c_int;

use super::{IS_LIST, InvalidNumbers, PRECISION, SETTINGS, Settings};
use crate::libraries::stack::{
    Buffer, InlineStorage, Kind, NUMBER_BYTES_MAX, Stack, ValueBudget, format_number,
};

pub(super) fn encode(stack: Stack<'_>) -> c_int {
    let settings = stack.userdata(SETTINGS);
    if stack.top() != 1 {
        stack.raise_argument(1, format_args!("expected 1 argument"));
    }
    let (mut text, mut levels) =
        (InlineStorage::<u8, 1024>::new(), InlineStorage::<Level, 32>::new());
    let mut writer = Writer {
        stack,
        settings,
        text: Buffer::new(stack, &mut text),
        levels: Buffer::new(stack, &mut levels),
        budget: ValueBudget::new(stack),
    };
    stack.push_copy(1);
    writer.value();
    stack.push_bytes(writer.text.as_slice());
    1
}

/// A table being encoded. It is on the Lua stack, below its current key if it is an object.
#[derive(Clone, Copy)]
enum Level {
    List { next: c_int, len: c_int },
    Object { first: bool },
}

struct Writer<'a> {
    stack: Stack<'a>,
    settings: Settings,
    text: Buffer<'a, u8>,
    /// The open tables. An explicit stack avoids recursion to a script-controlled depth.
    levels: Buffer<'a, Level>,
    budget: ValueBudget,
}

impl Writer<'_> {
    /// Encodes the top value, including nested values.
    fn value(&mut self) {
        loop {
            let is_new_table = self.begin_value();
            if !self.advance(is_new_table) {
                return;
            }
        }
    }

    /// Encodes the top value. For a table, writes only the opening bracket and returns true.
    fn begin_value(&mut self) -> bool {
        let stack = self.stack;
        match stack.kind(-1) {
            Kind::String => string(stack.bytes(-1), &mut self.text),
            Kind::Number => number(stack, -1, self.settings, &mut self.text),
            Kind::Boolean if stack.is_truthy(-1) => self.text.extend(b"true"),
            Kind::Boolean => self.text.extend(b"false"),
            Kind::Nil => self.text.extend(b"null"),
            Kind::LightUserdata if stack.is_null(-1) => self.text.extend(b"null"),
            Kind::Table => {
                self.open();
                return true;
            }
            _ => raise_cannot_serialise(stack, -1, "type not supported"),
        }
        false
    }

    fn open(&mut self) {
        let depth = self.levels.len() as c_int + 1;
        // Stack slots for the key, the value, errors and buffers.
        if depth > self.settings.encode_depth_max || !self.stack.try_reserve(6) {
            self.stack.raise(format_args!("Cannot serialise, excessive nesting ({depth})"));
        }
        let level = match self.list_len() {
            Some(len) if len > 0 => Level::List { next: 1, len },
            Some(0) if is_marked_array(self.stack) => Level::List { next: 1, len: 0 },
            _ => {
                self.stack.push_nil();
                Level::Object { first: true }
            }
        };
        let bracket = if matches!(level, Level::List { .. }) { b'[' } else { b'{' };
        self.text.push(bracket);
        self.levels.push(level);
    }

    /// Pushes the next value after writing its separator and key. Returns false when done.
    fn advance(&mut self, mut is_new_table: bool) -> bool {
        let stack = self.stack;
        self.budget.spend(stack);
        while let Some(level) = self.levels.last_mut() {
            if !is_new_table {
                stack.pop(1);
            }
            is_new_table = false;
            match level {
                Level::List { next, len } => {
                    if *next <= *len {
                        if *next > 1 {
                            self.text.push(b',');
                        }
                        stack.get_index(-1, *next);
                        *next = next.saturating_add(1);
                        return true;
                    }
                    self.text.push(b']');
                }
                Level::Object { first } => {
                    if stack.next(-2) {
                        if !std::mem::take(first) {
                            self.text.push(b',');
                        }
                        key(stack, self.settings, &mut self.text);
                        return true;
                    }
                    self.text.push(b'}');
                }
            }
            self.levels.pop();
        }
        false
    }

    /// Returns the highest index of the top table, or `None` if it must be encoded as an object.
    fn list_len(&self) -> Option<c_int> {
        let stack = self.stack;
        let (mut highest, mut count): (c_int, i64) = (0, 0);
        stack.push_nil();
        while stack.next(-2) {
            stack.pop(1);
            let key = if stack.kind(-1) == Kind::Number { stack.number(-1) } else { 0.0 };
            if key < 1.0 || key.floor() != key {
                stack.pop(1);
                return None;
            }
            if key > highest.into() {
                // An index that overflows becomes `c_int::MIN`, which makes the table an object.
                highest = if key <= c_int::MAX.into() { key as c_int } else { c_int::MIN };
            }
            count += 1;
        }
        let Settings { sparse_ratio, sparse_safe, sparse_convert, .. } = self.settings;
        let sparse = sparse_ratio > 0
            && i64::from(highest) > count * i64::from(sparse_ratio)
            && highest > sparse_safe;
        if sparse && !sparse_convert {
            raise_cannot_serialise(stack, -1, "excessively sparse array");
        }
        (!sparse).then_some(highest)
    }
}

/// Whether the metatable of the empty table on top marks it as an array.
fn is_marked_array(stack: Stack<'_>) -> bool {
    if !stack.get_metatable(-1) {
        return false;
    }
    // May run a metamethod. Reentrancy is safe, since no state is shared between calls.
    stack.get_field(-1, IS_LIST);
    let marked = stack.is_truthy(-1);
    stack.pop(2);
    marked
}

/// Writes the object key at stack index -2.
fn key(stack: Stack<'_>, settings: Settings, text: &mut Buffer<'_, u8>) {
    match stack.kind(-2) {
        Kind::String => string(stack.bytes(-2), text),
        Kind::Number => {
            text.push(b'"');
            number(stack, -2, settings, text);
            text.push(b'"');
        }
        _ => raise_cannot_serialise(stack, -2, "table key must be a number or string"),
    }
    text.push(b':');
}

fn raise_cannot_serialise(stack: Stack<'_>, index: c_int, reason: &str) -> ! {
    let what = stack.type_name(index);
    stack.raise(format_args!("Cannot serialise {what}: {reason}"))
}

fn number(stack: Stack<'_>, index: c_int, settings: Settings, text: &mut Buffer<'_, u8>) {
    let number = stack.number(index);
    if !number.is_finite() {
        match settings.encode_invalid_numbers {
            InvalidNumbers::Refuse => {
                raise_cannot_serialise(stack, index, "must not be NaN or Inf")
            }
            InvalidNumbers::Null => return text.extend(b"null"),
            InvalidNumbers::Write if number.is_nan() => return text.extend(b"nan"),
            InvalidNumbers::Write => {}
        }
    }
    if settings.precision == PRECISION && write_short_decimal(number, text) {
        return;
    }
    let mut digits = [0; NUMBER_BYTES_MAX];
    let len = format_number(number, settings.precision, &mut digits);
    text.extend(&digits[..len]);
}

/// Fast path for numbers with few decimals; the output matches C's. Returns false for other
/// numbers.
fn write_short_decimal(number: f64, text: &mut Buffer<'_, u8>) -> bool {
    // C uses exponent notation below 1e-4, and zero may be negative.
    if number.abs() < 1e-4 && number.to_bits() != 0 {
        return false;
    }
    for (decimals, power) in [1.0, 1e1, 1e2, 1e3, 1e4].into_iter().enumerate() {
        let scaled = (number * power).round();
        if scaled.abs() >= 1e14 {
            return false;
        }
        // The double nearest to a decimal of at most 14 digits rounds back to that decimal.
        if scaled / power == number {
            let digits = scaled.abs() as u64;
            let power = power as u64;
            if number < 0.0 {
                text.push(b'-');
            }
            text.extend(itoa::Buffer::new().format(digits / power).as_bytes());
            if decimals > 0 {
                // A leading 1 preserves the fraction's leading zeros.
                let mut buffer = itoa::Buffer::new();
                text.push(b'.');
                text.extend(&buffer.format(power + digits % power).as_bytes()[1..]);
            }
            return true;
        }
    }
    false
}

fn string(bytes: &[u8], text: &mut Buffer<'_, u8>) {
    text.push(b'"');
    let mut plain = bytes;
    while let Some(at) = plain.iter().position(|byte| ESCAPED[usize::from(*byte)]) {
        text.extend(&plain[..at]);
        escape(plain[at], text);
        plain = &plain[at + 1..];
    }
    text.extend(plain);
    text.push(b'"');
}

fn escape(byte: u8, text: &mut Buffer<'_, u8>) {
    let letter = match byte {
        0x08 => b'b',
        b'\t' => b't',
        b'\n' => b'n',
        0x0c => b'f',
        b'\r' => b'r',
        b'"' | b'\\' | b'/' => byte,
        _ => {
            const DIGITS: &[u8; 16] = b"0123456789abcdef";
            let [high, low] = [byte >> 4, byte & 15].map(|digit| DIGITS[usize::from(digit)]);
            return text.extend(&[b'\\', b'u', b'0', b'0', high, low]);
        }
    };
    text.extend(&[b'\\', letter]);
}

/// Bytes that need escaping.
static ESCAPED: [bool; 256] = {
    let mut escaped = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        escaped[byte] = matches!(byte as u8, ..0x20 | 0x7f | b'"' | b'\\' | b'/');
        byte += 1;
    }
    escaped
};
