//! `cmsgpack`: MessagePack without extension types or a separate binary type.

use std::ffi::c_int;

use super::stack::{Buffer, Entry, InlineStorage, Kind, Stack, ValueBudget, YieldBudget, function};

pub(super) const FUNCTIONS: &[Entry] = &[
    (c"pack", function(pack)),
    (c"unpack", function(|stack| unpack(stack, 0, 0))),
    (c"unpack_one", function(unpack_one)),
    (c"unpack_limit", function(unpack_limit)),
];

/// Tables at this depth are packed as nil, so that cycles terminate.
const DEPTH_MAX: u32 = 16;

fn pack(stack: Stack<'_>) -> c_int {
    let count = stack.top();
    if count == 0 {
        stack.raise_argument(0, format_args!("MessagePack pack needs input."));
    }
    if !stack.try_reserve(count) {
        stack.raise_argument(0, format_args!("Too many arguments for MessagePack pack."));
    }
    let mut storage = InlineStorage::<u8, 512>::new();
    let bytes = Buffer::new(stack, &mut storage);
    let mut writer = Writer { stack, bytes, budget: ValueBudget::new(stack) };
    for argument in 1..=count {
        stack.push_copy(argument);
        writer.value(0);
    }
    stack.push_bytes(writer.bytes.as_slice());
    1
}

struct Writer<'a> {
    stack: Stack<'a>,
    bytes: Buffer<'a, u8>,
    budget: ValueBudget,
}

impl Writer<'_> {
    /// Packs and pops the top value.
    fn value(&mut self, depth: u32) {
        let stack = self.stack;
        self.budget.spend(stack);
        match stack.kind(-1) {
            Kind::String => self.string(stack.bytes(-1)),
            Kind::Boolean => self.bytes.push(if stack.is_truthy(-1) { 0xc3 } else { 0xc2 }),
            Kind::Number => self.number(stack.number(-1)),
            Kind::Table if depth < DEPTH_MAX => self.table(depth),
            _ => self.bytes.push(0xc0),
        }
        stack.pop(1);
    }

    fn string(&mut self, bytes: &[u8]) {
        match bytes.len() {
            len @ ..32 => self.bytes.push(0xa0 | len as u8),
            len @ 32..=0xff => self.bytes.extend(&[0xd9, len as u8]),
            len => self.count(len, 0xda),
        }
        self.bytes.extend(bytes);
    }

    /// Writes `marker` and a 16-bit count, or `marker + 1` and a 32-bit count.
    fn count(&mut self, count: usize, marker: u8) {
        match u16::try_from(count) {
            Ok(count) => {
                self.bytes.push(marker);
                self.bytes.extend(&count.to_be_bytes());
            }
            Err(_) => {
                self.bytes.push(marker + 1);
                self.bytes.extend(&(count as u32).to_be_bytes());
            }
        }
    }

    fn number(&mut self, number: f64) {
        // 2^63 does not fit in an `i64`, although it survives the saturating round trip.
        if number < 9_223_372_036_854_775_808.0 && number as i64 as f64 == number {
            return self.integer(number as i64);
        }
        let single = number as f32;
        if f64::from(single) == number {
            self.bytes.push(0xca);
            self.bytes.extend(&single.to_be_bytes());
        } else {
            self.bytes.push(0xcb);
            self.bytes.extend(&number.to_be_bytes());
        }
    }

    fn integer(&mut self, number: i64) {
        let (marker, size) = match number {
            -32..=127 => return self.bytes.push(number as u8),
            128..=0xff => (0xcc, 1),
            0x100..=0xffff => (0xcd, 2),
            0x1_0000..=0xffff_ffff => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80.. => (0xd0, 1),
            -0x8000.. => (0xd1, 2),
            -0x8000_0000.. => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.bytes.push(marker);
        self.bytes.extend(&number.to_be_bytes()[8 - size..]);
    }

    fn table(&mut self, depth: u32) {
        let stack = self.stack;
        if !stack.try_reserve(4) {
            stack.raise(format_args!("stack overflow (in function mp_encode_lua_table)"));
        }
        if let Some(len) = list_len(stack) {
            match len {
                0..=15 => self.bytes.push(0x90 | len as u8),
                _ => self.count(len, 0xdc),
            }
            for index in 1..=len {
                stack.get_index(-1, index as c_int);
                self.value(depth + 1);
            }
            return;
        }
        match map_len(stack) {
            len @ 0..=15 => self.bytes.push(0x80 | len as u8),
            len => self.count(len, 0xde),
        }
        stack.push_nil();
        while stack.next(-2) {
            stack.push_copy(-2);
            self.value(depth + 1);
            self.value(depth + 1);
        }
    }
}

/// Returns the length of the top table if its keys are exactly `1..=n`.
fn list_len(stack: Stack<'_>) -> Option<usize> {
    let mut count = 0;
    let mut highest = 0.0;
    stack.push_nil();
    while stack.next(-2) {
        stack.pop(1);
        let key = if stack.kind(-1) == Kind::Number { stack.number(-1) } else { 0.0 };
        if key <= 0.0 || f64::from(key as i32) != key {
            stack.pop(1);
            return None;
        }
        highest = key.max(highest);
        count += 1;
    }
    (highest == f64::from(count)).then_some(count as usize)
}

fn map_len(stack: Stack<'_>) -> usize {
    let mut count = 0;
    stack.push_nil();
    while stack.next(-2) {
        stack.pop(1);
        count += 1;
    }
    count
}

fn unpack_one(stack: Stack<'_>) -> c_int {
    let offset = stack.optional_integer(2, 0);
    stack.set_top(1);
    unpack(stack, 1, offset)
}

fn unpack_limit(stack: Stack<'_>) -> c_int {
    let limit = stack.check_integer(2);
    let offset = stack.optional_integer(3, 0);
    stack.set_top(1);
    unpack(stack, limit, offset)
}

/// Unpacks up to `limit` values starting at `offset`, preceded by the next offset (-1 at the end).
/// If both are 0, returns all values and no offset.
fn unpack(stack: Stack<'_>, limit: i64, offset: i64) -> c_int {
    let data = stack.check_bytes(1);
    let len = data.len() as c_int;
    let unpack_all = limit == 0 && offset == 0;
    if limit < 0 || offset < 0 {
        // Like Redis, the message reports the length instead of the limit.
        let offset = offset as c_int;
        stack.raise(format_args!(
            "Invalid request to unpack with offset of {offset} and limit of {len}."
        ));
    }
    let Some(rest) = data.get(offset as usize..) else {
        let offset = offset as c_int;
        stack.raise(format_args!("Start offset {offset} greater than input length {len}."));
    };
    let mut storage = InlineStorage::<Level, 32>::new();
    let mut reader = Reader {
        stack,
        rest,
        levels: Buffer::new(stack, &mut storage),
        budget: YieldBudget::default(),
    };
    let mut count = 0;
    while !reader.rest.is_empty() && (unpack_all || count < limit) {
        reader.value();
        count += 1;
    }
    if unpack_all {
        return count as c_int;
    }
    let next = if reader.rest.is_empty() { -1 } else { (data.len() - reader.rest.len()) as i64 };
    if !stack.try_reserve(1) {
        stack.raise(format_args!("stack overflow (in function mp_unpack_full)"));
    }
    stack.push_number(next as f64);
    stack.insert(-1 - count as c_int);
    count as c_int + 1
}

/// A table being filled. It is on the Lua stack, below its current key if it is a map.
#[derive(Clone, Copy)]
struct Level {
    /// Number of items left to read; in a map, both keys and values count.
    remaining: u64,
    /// The next array index.
    index: Option<c_int>,
}

struct Reader<'a> {
    stack: Stack<'a>,
    rest: &'a [u8],
    /// The open tables. An explicit stack avoids recursion to an input-controlled depth.
    levels: Buffer<'a, Level>,
    budget: YieldBudget,
}

impl<'a> Reader<'a> {
    /// Pushes the next value, including nested values.
    fn value(&mut self) {
        loop {
            self.budget.spend(self.stack, 1);
            match self.item() {
                Some(level) if level.remaining > 0 => self.levels.push(level),
                _ if self.store_in_parent() => return,
                _ => {}
            }
        }
    }

    /// Stores the top value in its parent. Returns true once the top-level value is complete.
    fn store_in_parent(&mut self) -> bool {
        while let Some(level) = self.levels.last_mut() {
            level.remaining -= 1;
            if let Some(index) = &mut level.index {
                self.stack.set_index(-2, *index);
                *index += 1;
            } else if level.remaining % 2 == 0 {
                self.stack.set(-3);
            }
            if level.remaining > 0 {
                return false;
            }
            self.levels.pop();
        }
        true
    }

    /// Pushes one item. A table is pushed empty; its contents follow.
    fn item(&mut self) -> Option<Level> {
        let stack = self.stack;
        if !stack.try_reserve(2) {
            stack.raise(format_args!(
                "stack overflow (too many return values at once; \
                 use unpack_one or unpack_limit instead.)"
            ));
        }
        let [marker] = self.take();
        match marker {
            0x00..=0x7f => stack.push_number(marker.into()),
            0xe0..=0xff => stack.push_number(marker.cast_signed().into()),
            0xcc => stack.push_number(u8::from_be_bytes(self.take()).into()),
            0xcd => stack.push_number(u16::from_be_bytes(self.take()).into()),
            0xce => stack.push_number(u32::from_be_bytes(self.take()).into()),
            // Unsigned values above `i64::MAX` wrap to negative.
            0xcf | 0xd3 => stack.push_number(i64::from_be_bytes(self.take()) as f64),
            0xd0 => stack.push_number(i8::from_be_bytes(self.take()).into()),
            0xd1 => stack.push_number(i16::from_be_bytes(self.take()).into()),
            0xd2 => stack.push_number(i32::from_be_bytes(self.take()).into()),
            0xca => stack.push_number(f32::from_be_bytes(self.take()).into()),
            0xcb => stack.push_number(f64::from_be_bytes(self.take())),
            0xc0 => stack.push_nil(),
            0xc2 | 0xc3 => stack.push_boolean(marker == 0xc3),
            0xa0..=0xbf => self.string((marker & 0x1f).into()),
            0xd9..=0xdb => {
                let len = self.count(marker - 0xd9);
                self.string(len);
            }
            0x90..=0x9f => return Some(self.list((marker & 0xf).into())),
            0xdc | 0xdd => {
                let len = self.count(marker - 0xdb);
                return Some(self.list(len));
            }
            0x80..=0x8f => return Some(self.map((marker & 0xf).into())),
            0xde | 0xdf => {
                let len = self.count(marker - 0xdd);
                return Some(self.map(len));
            }
            0xc1 | 0xc4..=0xc9 | 0xd4..=0xd8 => {
                stack.raise(format_args!("Bad data format in input."));
            }
        }
        None
    }

    /// Reads a count of `1 << size` bytes.
    fn count(&mut self, size: u8) -> u32 {
        match size {
            0 => u8::from_be_bytes(self.take()).into(),
            1 => u16::from_be_bytes(self.take()).into(),
            _ => u32::from_be_bytes(self.take()),
        }
    }

    fn string(&mut self, len: u32) {
        let Some((bytes, rest)) = self.rest.split_at_checked(len as usize) else {
            self.raise_truncated()
        };
        self.stack.push_bytes(bytes);
        self.rest = rest;
    }

    // Tables are not preallocated: the length is untrusted input.
    fn list(&mut self, len: u32) -> Level {
        self.stack.push_table();
        Level { remaining: len.into(), index: Some(1) }
    }

    fn map(&mut self, len: u32) -> Level {
        self.stack.push_table();
        Level { remaining: u64::from(len) * 2, index: None }
    }

    fn take<const SIZE: usize>(&mut self) -> [u8; SIZE] {
        let Some((bytes, rest)) = self.rest.split_first_chunk() else { self.raise_truncated() };
        self.rest = rest;
        *bytes
    }

    fn raise_truncated(&self) -> ! {
        self.stack.raise(format_args!("Missing bytes in input."))
    }
}
