//! `string.find`, `match`, `gmatch` and `gsub`, as in Lua 5.1.
//!
//! Some patterns backtrack catastrophically on short input. Lua's own functions cannot be
//! interrupted; these call the script's hook periodically, so it can yield or be killed.

use std::ffi::c_int;

use super::stack::{
    Buffer, Entry, InlineStorage, Kind, Stack, YieldBudget, function, upvalue_index,
};

/// Replacements for functions in the `string` table.
pub(super) const FUNCTIONS: &[Entry] = &[
    (c"find", function(|stack| find(stack, true))),
    (c"match", function(|stack| find(stack, false))),
    (c"gmatch", function(gmatch)),
    (c"gfind", function(gmatch)),
    (c"gsub", function(gsub)),
];

const CAPTURES_MAX: usize = 32;

/// Maximum recursion depth; newer Lua versions have the same limit.
const DEPTH_MAX: u32 = 200;

/// A capture group's match.
#[derive(Clone, Copy)]
struct Capture {
    start: usize,
    len: Length,
}

#[derive(Clone, Copy)]
enum Length {
    /// Not closed yet.
    Open,
    /// A position capture, `()`.
    Position,
    Bytes(usize),
}

/// The value of a capture.
enum CaptureValue<'a> {
    Bytes(&'a [u8]),
    Position(usize),
}

struct Matcher<'a> {
    stack: Stack<'a>,
    text: &'a [u8],
    /// Terminated by the first NUL byte, as in C.
    pattern: &'a [u8],
    /// Whether the match has to begin where the search does.
    is_anchored: bool,
    captures: [Capture; CAPTURES_MAX],
    capture_count: usize,
    depth: u32,
    budget: YieldBudget,
}

impl<'a> Matcher<'a> {
    fn new(stack: Stack<'a>, text: &'a [u8], pattern: &'a [u8]) -> Self {
        let captures = [Capture { start: 0, len: Length::Open }; CAPTURES_MAX];
        let budget = YieldBudget::default();
        Self {
            stack,
            text,
            pattern,
            is_anchored: false,
            captures,
            capture_count: 0,
            depth: 0,
            budget,
        }
    }

    /// Treats a leading `^` as an anchor. Not used for `gmatch`.
    fn anchored(mut self) -> Self {
        if let Some(rest) = self.pattern.strip_prefix(b"^") {
            self.pattern = rest;
            self.is_anchored = true;
        }
        self
    }

    /// The end of the match that begins at `start`, if there is one.
    fn match_at(&mut self, start: usize) -> Option<usize> {
        self.capture_count = 0;
        self.depth = 0;
        self.rest(start, 0)
    }

    /// Returns the range of the first match at or after `start`.
    fn search(&mut self, mut start: usize) -> Option<(usize, usize)> {
        if self.is_anchored {
            return self.match_at(start).map(|end| (start, end));
        }
        let first = self.literal(0);
        while let Some(rest) = self.text.get(start..) {
            if let Some(byte) = first {
                start += memchr::memchr(byte, rest)?;
            }
            if let Some(end) = self.match_at(start) {
                return Some((start, end));
            }
            start += 1;
        }
        None
    }

    /// Returns the byte of the pattern item at `item` if it is a literal without a quantifier.
    fn literal(&self, item: usize) -> Option<u8> {
        let byte = self.byte(item);
        let is_literal = !b"\0^$*+?.([%-)".contains(&byte);
        (is_literal && !b"*+?-".contains(&self.byte(item + 1))).then_some(byte)
    }

    /// Whether an item with this [`literal`](Self::literal) can match at `at`.
    fn may_match(&self, at: usize, literal: Option<u8>) -> bool {
        literal.is_none() || self.text.get(at) == literal.as_ref()
    }

    /// Returns a pattern byte, or 0 past the end.
    fn byte(&self, at: usize) -> u8 {
        self.pattern.get(at).copied().unwrap_or(0)
    }

    /// Matches `pattern[item..]` against `text[at..]`.
    fn rest(&mut self, at: usize, item: usize) -> Option<usize> {
        if self.depth == DEPTH_MAX {
            self.stack.raise(format_args!("pattern too complex"));
        }
        self.depth += 1;
        let end = self.match_items(at, item);
        self.depth -= 1;
        end
    }

    fn match_items(&mut self, mut at: usize, mut item: usize) -> Option<usize> {
        loop {
            self.budget.spend(self.stack, 1);
            match (self.byte(item), self.byte(item + 1)) {
                (0, _) => return Some(at),
                (b'(', b')') => return self.open(at, item + 2, Length::Position),
                (b'(', _) => return self.open(at, item + 1, Length::Open),
                (b')', _) => return self.close(at, item + 1),
                (b'$', 0) => return (at == self.text.len()).then_some(at),
                (b'%', b'b') => {
                    at = self.balanced(at, item + 2)?;
                    item += 4;
                    continue;
                }
                (b'%', b'f') => {
                    item = self.frontier(at, item + 2)?;
                    continue;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    at = self.backreference(at, digit)?;
                    item += 2;
                    continue;
                }
                _ => {}
            }
            let end = self.item_end(item);
            let is_match = self.is_match(at, item, end);
            match self.byte(end) {
                b'?' => {
                    if is_match && let Some(found) = self.rest(at + 1, end + 1) {
                        return Some(found);
                    }
                    item = end + 1;
                }
                b'*' => return self.match_greedy(at, item, end),
                b'+' => return if is_match { self.match_greedy(at + 1, item, end) } else { None },
                b'-' => return self.match_lazy(at, item, end),
                _ if is_match => (at, item) = (at + 1, end),
                _ => return None,
            }
        }
    }

    fn match_greedy(&mut self, at: usize, item: usize, end: usize) -> Option<usize> {
        let mut last = at;
        while self.is_match(last, item, end) {
            last += 1;
        }
        self.budget.spend(self.stack, last - at);
        let next_literal = self.literal(end + 1);
        (at..=last).rev().find_map(|next| {
            self.may_match(next, next_literal).then(|| self.rest(next, end + 1))?
        })
    }

    fn match_lazy(&mut self, mut at: usize, item: usize, end: usize) -> Option<usize> {
        loop {
            if let Some(found) = self.rest(at, end + 1) {
                return Some(found);
            }
            if !self.is_match(at, item, end) {
                return None;
            }
            at += 1;
        }
    }

    fn open(&mut self, at: usize, item: usize, len: Length) -> Option<usize> {
        if self.capture_count == CAPTURES_MAX {
            self.stack.raise(format_args!("too many captures"));
        }
        self.captures[self.capture_count] = Capture { start: at, len };
        self.capture_count += 1;
        let found = self.rest(at, item);
        if found.is_none() {
            self.capture_count -= 1;
        }
        found
    }

    fn close(&mut self, at: usize, item: usize) -> Option<usize> {
        let is_open = |capture: &Capture| matches!(capture.len, Length::Open);
        let Some(index) = self.captures[..self.capture_count].iter().rposition(is_open) else {
            self.stack.raise(format_args!("invalid pattern capture"));
        };
        if !self.may_match(at, self.literal(item)) {
            return None;
        }
        self.captures[index].len = Length::Bytes(at - self.captures[index].start);
        let found = self.rest(at, item);
        if found.is_none() {
            self.captures[index].len = Length::Open;
        }
        found
    }

    /// `%b()`: matches up to the delimiter that balances the one at `at`.
    fn balanced(&mut self, at: usize, item: usize) -> Option<usize> {
        let open = self.byte(item);
        let close = self.byte(item + 1);
        if open == 0 || close == 0 {
            self.stack.raise(format_args!("unbalanced pattern"));
        }
        let rest = self.text.get(at..).filter(|rest| rest.first() == Some(&open))?;
        let mut depth = 1;
        let end = rest[1..].iter().position(|byte| {
            if *byte == close {
                depth -= 1;
            } else if *byte == open {
                depth += 1;
            }
            depth == 0
        });
        self.budget.spend(self.stack, end.unwrap_or(rest.len()));
        Some(at + end? + 2)
    }

    /// `%f[set]`: matches a transition into the set. Returns the index of the next pattern item.
    fn frontier(&self, at: usize, item: usize) -> Option<usize> {
        if self.byte(item) != b'[' {
            self.stack.raise(format_args!("missing '[' after '%f' in pattern"));
        }
        let end = self.item_end(item);
        let before = if at == 0 { 0 } else { self.text[at - 1] };
        let here = self.text.get(at).copied().unwrap_or(0);
        (!self.in_set(before, item, end - 1) && self.in_set(here, item, end - 1)).then_some(end)
    }

    /// `%1`: matches a backreference.
    fn backreference(&self, at: usize, digit: u8) -> Option<usize> {
        let index = usize::from(digit).wrapping_sub(usize::from(b'1'));
        let capture = self.captures[..self.capture_count].get(index);
        let Some((capture, false)) = capture.map(|capture| (capture, capture.is_open())) else {
            self.stack.raise(format_args!("invalid capture index"));
        };
        let Length::Bytes(len) = capture.len else { return None };
        let found = &self.text[capture.start..][..len];
        self.text[at..].starts_with(found).then_some(at + len)
    }

    /// Returns the end of the item that starts at `item`, excluding any quantifier.
    fn item_end(&self, item: usize) -> usize {
        let mut end = item + 1;
        match self.byte(item) {
            b'%' => {
                if self.byte(end) == 0 {
                    self.stack.raise(format_args!("malformed pattern (ends with '%')"));
                }
                end + 1
            }
            b'[' => {
                if self.byte(end) == b'^' {
                    end += 1;
                }
                // A `]` in first position is a literal.
                loop {
                    match self.byte(end) {
                        0 => self.stack.raise(format_args!("malformed pattern (missing ']')")),
                        b'%' if self.byte(end + 1) != 0 => end += 2,
                        _ => end += 1,
                    }
                    if self.byte(end) == b']' {
                        return end + 1;
                    }
                }
            }
            _ => end,
        }
    }

    /// Whether the item `item..end` matches the byte at `at`.
    fn is_match(&self, at: usize, item: usize, end: usize) -> bool {
        let Some(byte) = self.text.get(at) else { return false };
        match self.byte(item) {
            b'.' => true,
            b'%' => in_class(*byte, self.byte(item + 1)),
            b'[' => self.in_set(*byte, item, end - 1),
            literal => literal == *byte,
        }
    }

    /// Whether a byte is in the set whose brackets are at `item` and `end`.
    fn in_set(&self, byte: u8, mut item: usize, end: usize) -> bool {
        let is_positive = self.byte(item + 1) != b'^';
        item += if is_positive { 1 } else { 2 };
        while item < end {
            let is_match = match self.byte(item) {
                b'%' => {
                    item += 1;
                    in_class(byte, self.byte(item))
                }
                first if self.byte(item + 1) == b'-' && item + 2 < end => {
                    item += 2;
                    (first..=self.byte(item)).contains(&byte)
                }
                literal => literal == byte,
            };
            if is_match {
                return is_positive;
            }
            item += 1;
        }
        !is_positive
    }

    /// Returns a capture of the match `start..end`. Without captures, index 0 is the whole match.
    fn capture_value(&self, index: usize, start: usize, end: usize) -> CaptureValue<'a> {
        match self.captures[..self.capture_count].get(index) {
            None if index == 0 => CaptureValue::Bytes(&self.text[start..end]),
            None => self.stack.raise(format_args!("invalid capture index")),
            Some(Capture { len: Length::Open, .. }) => {
                self.stack.raise(format_args!("unfinished capture"))
            }
            Some(Capture { start, len: Length::Position }) => CaptureValue::Position(start + 1),
            Some(Capture { start, len: Length::Bytes(len) }) => {
                CaptureValue::Bytes(&self.text[*start..][..*len])
            }
        }
    }

    fn push_capture(&self, index: usize, start: usize, end: usize) {
        match self.capture_value(index, start, end) {
            CaptureValue::Bytes(bytes) => self.stack.push_bytes(bytes),
            CaptureValue::Position(position) => self.stack.push_number(position as f64),
        }
    }

    /// Pushes `count` captures.
    fn push_captures(&self, capture_count: usize, start: usize, end: usize) -> c_int {
        if !self.stack.try_reserve(capture_count as c_int) {
            self.stack.raise(format_args!("stack overflow (too many captures)"));
        }
        (0..capture_count).for_each(|index| self.push_capture(index, start, end));
        capture_count as c_int
    }
}

impl Capture {
    fn is_open(&self) -> bool {
        matches!(self.len, Length::Open)
    }
}

/// Whether a byte is in a character class. An uppercase class is the complement.
fn in_class(byte: u8, class: u8) -> bool {
    let is_match = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_match == class.is_ascii_lowercase()
}

fn find(stack: Stack<'_>, returns_position: bool) -> c_int {
    let text = stack.check_bytes(1);
    let needle = stack.check_bytes(2);
    let start = match stack.optional_integer(3, 1) {
        start @ ..0 => start.saturating_add(text.len() as i64),
        start => start - 1,
    };
    let start = (start.max(0) as usize).min(text.len());
    let pattern = stack.check_text(2);
    let is_plain = |byte: &u8| !b"^$*+?.([%-".contains(byte);
    if returns_position && (stack.is_truthy(4) || pattern.iter().all(is_plain)) {
        let Some(found) = memchr::memmem::find(&text[start..], needle) else {
            stack.push_nil();
            return 1;
        };
        stack.push_number((start + found + 1) as f64);
        stack.push_number((start + found + needle.len()) as f64);
        return 2;
    }
    let mut matcher = Matcher::new(stack, text, pattern).anchored();
    let Some((start, end)) = matcher.search(start) else {
        stack.push_nil();
        return 1;
    };
    if !returns_position {
        return matcher.push_captures(matcher.capture_count.max(1), start, end);
    }
    stack.push_number((start + 1) as f64);
    stack.push_number(end as f64);
    matcher.push_captures(matcher.capture_count, start, end) + 2
}

/// `gmatch`: returns an iterator over the matches.
fn gmatch(stack: Stack<'_>) -> c_int {
    stack.check_bytes(1);
    stack.check_bytes(2);
    stack.set_top(2);
    stack.push_number(0.0);
    stack.push_function(function(next), 3);
    1
}

fn next(stack: Stack<'_>) -> c_int {
    const POSITION: c_int = upvalue_index(3);
    let text = stack.bytes(upvalue_index(1));
    let pattern = stack.bytes(upvalue_index(2));
    let pattern = pattern.split(|byte| *byte == 0).next().unwrap_or(pattern);
    let mut matcher = Matcher::new(stack, text, pattern);
    let Some((start, end)) = matcher.search(stack.number(POSITION) as usize) else { return 0 };
    stack.push_number(end.max(start + 1) as f64);
    stack.replace(POSITION);
    matcher.push_captures(matcher.capture_count.max(1), start, end)
}

/// `gsub`: returns the substituted string and the number of matches.
fn gsub(stack: Stack<'_>) -> c_int {
    let text = stack.check_bytes(1);
    let pattern = stack.check_text(2);
    let count_max = stack.optional_integer(4, text.len() as i64 + 1) as c_int;
    if !matches!(stack.kind(3), Kind::Number | Kind::String | Kind::Table | Kind::Function) {
        stack.raise_argument(3, format_args!("string/function/table expected"));
    }
    let mut matcher = Matcher::new(stack, text, pattern).anchored();
    let mut storage = InlineStorage::<u8, 512>::new();
    let mut result = Buffer::new(stack, &mut storage);
    let mut start = 0;
    let mut count = 0;
    while count < count_max {
        let Some((first, end)) = matcher.search(start) else { break };
        result.extend(&text[start..first]);
        add_replacement(&matcher, &mut result, first, end);
        count += 1;
        start = end;
        if end == first {
            // Empty match: copy the next byte and advance.
            let Some(byte) = text.get(first) else { break };
            result.push(*byte);
            start += 1;
        }
        if matcher.is_anchored {
            break;
        }
    }
    result.extend(&text[start..]);
    stack.push_bytes(result.as_slice());
    stack.push_number(count.into());
    2
}

/// Appends the replacement for a match, as specified by the third argument.
fn add_replacement(matcher: &Matcher<'_>, result: &mut Buffer<'_, u8>, start: usize, end: usize) {
    let stack = matcher.stack;
    match stack.kind(3) {
        Kind::Table => {
            matcher.push_capture(0, start, end);
            stack.get_with_metatable(3);
        }
        Kind::Function => {
            stack.push_copy(3);
            let count = matcher.push_captures(matcher.capture_count.max(1), start, end);
            stack.call(count, 1);
        }
        _ => return add_template(matcher, result, start, end),
    }
    if !stack.is_truthy(-1) {
        result.extend(&matcher.text[start..end]);
    } else if matches!(stack.kind(-1), Kind::String | Kind::Number) {
        result.extend(stack.bytes(-1));
    } else {
        let what = stack.type_name(-1);
        stack.raise(format_args!("invalid replacement value (a {what})"));
    }
    stack.pop(1);
}

/// Appends a replacement template, expanding references such as `%1`.
fn add_template(matcher: &Matcher<'_>, result: &mut Buffer<'_, u8>, start: usize, end: usize) {
    let mut rest = matcher.stack.bytes(3);
    while let Some(at) = memchr::memchr(b'%', rest) {
        result.extend(&rest[..at]);
        // After a trailing `%`, C copies the terminating NUL.
        match rest.get(at + 1).copied().unwrap_or(0) {
            b'0' => result.extend(&matcher.text[start..end]),
            digit @ b'1'..=b'9' => match matcher.capture_value((digit - b'1').into(), start, end) {
                CaptureValue::Bytes(bytes) => result.extend(bytes),
                CaptureValue::Position(position) => {
                    result.extend(itoa::Buffer::new().format(position).as_bytes());
                }
            },
            letter => result.push(letter),
        }
        rest = rest.get(at + 2..).unwrap_or_default();
    }
    result.extend(rest);
}
