//! Decodes JSON into Lua values.

use std::ffi::c_int;

use super::{GUARD, SETTINGS, Settings};
use crate::libraries::stack::{Buffer, InlineStorage, Stack, YieldBudget, parse_number};

pub(super) fn decode(stack: Stack<'_>) -> c_int {
    if stack.top() != 1 {
        stack.raise_argument(1, format_args!("expected 1 argument"));
    }
    let settings: Settings = stack.userdata(SETTINGS);
    let input = stack.check_bytes(1);
    if let [0, _, ..] | [_, 0, ..] = input {
        stack.raise(format_args!("JSON parser does not support UTF-16 or UTF-32"));
    }
    let (mut text, mut levels) =
        (InlineStorage::<u8, 256>::new(), InlineStorage::<Level, 32>::new());
    let mut reader = Reader {
        stack,
        settings,
        input,
        position: 0,
        token_start: 0,
        text: Buffer::new(stack, &mut text),
        levels: Buffer::new(stack, &mut levels),
        list_metatable: push_list_metatable(stack, settings),
        budget: YieldBudget::default(),
    };
    reader.parse_document();
    1
}

/// Pushes the metatable that marks arrays. It is created per call, because a script could bypass
/// the read-only guard and modify a shared metatable.
fn push_list_metatable(stack: Stack<'_>, settings: Settings) -> Option<c_int> {
    if !settings.mark_arrays {
        return None;
    }
    stack.push_table();
    stack.push_copy(GUARD);
    stack.set_metatable(-2);
    Some(stack.top())
}

/// A JSON token.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    BeginObject,
    EndObject,
    BeginList,
    EndList,
    /// A string, number, boolean or null, which is on top of Lua's stack.
    Scalar(Scalar),
    Colon,
    Comma,
    End,
    Invalid(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scalar {
    String,
    Number,
    Boolean,
    Null,
}

impl Token {
    /// The token's name in error messages.
    fn name(self) -> &'static str {
        match self {
            Self::BeginObject => "T_OBJ_BEGIN",
            Self::EndObject => "T_OBJ_END",
            Self::BeginList => "T_ARR_BEGIN",
            Self::EndList => "T_ARR_END",
            Self::Scalar(Scalar::String) => "T_STRING",
            Self::Scalar(Scalar::Number) => "T_NUMBER",
            Self::Scalar(Scalar::Boolean) => "T_BOOLEAN",
            Self::Scalar(Scalar::Null) => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Invalid(message) => message,
        }
    }
}

/// A table being filled. It is on the Lua stack, below its current key if it is an object.
#[derive(Clone, Copy)]
enum Level {
    List { index: c_int },
    Object,
}

struct Reader<'a> {
    stack: Stack<'a>,
    settings: Settings,
    /// A NUL byte terminates the input, as in C.
    input: &'a [u8],
    position: usize,
    /// Offset of the last token, or of the error within it.
    token_start: usize,
    /// Scratch buffer for strings with escapes.
    text: Buffer<'a, u8>,
    /// The open tables. An explicit stack avoids recursion to an input-controlled depth.
    levels: Buffer<'a, Level>,
    /// Stack index of the array metatable, if enabled.
    list_metatable: Option<c_int>,
    budget: YieldBudget,
}

impl Reader<'_> {
    /// Parses the whole input and pushes its value.
    fn parse_document(&mut self) {
        let mut token = self.token();
        loop {
            let is_new_table = match token {
                Token::Scalar(_) => false,
                Token::BeginObject => self.open(Level::Object),
                Token::BeginList => self.open(Level::List { index: 1 }),
                _ => self.unexpected(token, "value"),
            };
            match self.advance(is_new_table) {
                Some(next) => token = next,
                None => break,
            }
        }
        let token = self.token();
        if token != Token::End {
            self.unexpected(token, "the end");
        }
    }

    /// Pushes a table to fill. Always returns true, for the caller's convenience.
    fn open(&mut self, level: Level) -> bool {
        let depth = self.levels.len() as c_int + 1;
        // Stack slots for the key, the value, errors and buffers.
        if depth > self.settings.decode_depth_max || !self.stack.try_reserve(6) {
            self.stack.raise(format_args!(
                "Found too many nested data structures ({depth}) at character {}",
                self.position
            ));
        }
        self.stack.push_table();
        if let (Level::List { .. }, Some(metatable)) = (level, self.list_metatable) {
            self.stack.push_copy(metatable);
            self.stack.set_metatable(-2);
        }
        self.levels.push(level);
        true
    }

    /// Stores the top value in its parent, unless it is a newly opened table. Returns the first
    /// token of the next value, or `None` if no table is open.
    fn advance(&mut self, mut is_new_table: bool) -> Option<Token> {
        self.budget.spend(self.stack, 1);
        while let Some(level) = self.levels.last_mut() {
            let (end, expected) = match level {
                Level::List { index } => {
                    if !is_new_table {
                        self.stack.set_index(-2, *index);
                        *index += 1;
                    }
                    (Token::EndList, "comma or array end")
                }
                Level::Object => {
                    if !is_new_table {
                        self.stack.set(-3);
                    }
                    (Token::EndObject, "comma or object end")
                }
            };
            let mut token = self.token();
            if token != end {
                if !is_new_table {
                    if token != Token::Comma {
                        self.unexpected(token, expected);
                    }
                    token = self.token();
                }
                return Some(if end == Token::EndObject { self.key(token) } else { token });
            }
            self.levels.pop();
            is_new_table = false;
        }
        None
    }

    /// Consumes an object key (on top of the stack) and its colon. Returns the next token.
    fn key(&mut self, key: Token) -> Token {
        if key != Token::Scalar(Scalar::String) {
            self.unexpected(key, "object key string");
        }
        let colon = self.token();
        if colon != Token::Colon {
            self.unexpected(colon, "colon");
        }
        self.token()
    }

    fn unexpected(&self, found: Token, expected: &str) -> ! {
        let found = found.name();
        let at = self.token_start + 1;
        self.stack.raise(format_args!("Expected {expected} but found {found} at character {at}"))
    }

    fn token(&mut self) -> Token {
        while let b' ' | b'\t' | b'\n' | b'\r' = self.byte(0) {
            self.position += 1;
        }
        self.token_start = self.position;
        let token = match self.byte(0) {
            b'{' => Token::BeginObject,
            b'}' => Token::EndObject,
            b'[' => Token::BeginList,
            b']' => Token::EndList,
            b',' => Token::Comma,
            b':' => Token::Colon,
            b'"' => return self.string(),
            b'-' | b'0'..=b'9' => return self.number(),
            b't' | b'f' | b'n' | b'N' | b'i' | b'I' | b'+' => return self.keyword(),
            0 => return Token::End,
            _ => return self.invalid("invalid token"),
        };
        self.position += 1;
        token
    }

    /// Peeks `distance` bytes ahead; returns 0 past the end.
    fn byte(&self, distance: usize) -> u8 {
        self.input.get(self.position + distance).copied().unwrap_or(0)
    }

    fn invalid(&mut self, message: &'static str) -> Token {
        self.token_start = self.position;
        Token::Invalid(message)
    }

    fn keyword(&mut self) -> Token {
        let rest = &self.input[self.position..];
        let (len, scalar) = if rest.starts_with(b"true") {
            self.stack.push_boolean(true);
            (4, Scalar::Boolean)
        } else if rest.starts_with(b"false") {
            self.stack.push_boolean(false);
            (5, Scalar::Boolean)
        } else if rest.starts_with(b"null") {
            self.stack.push_null();
            (4, Scalar::Null)
        } else if self.settings.decode_invalid_numbers && is_invalid_number(rest) {
            return self.strtod_number();
        } else {
            return self.invalid("invalid token");
        };
        self.position += len;
        Token::Scalar(scalar)
    }

    fn number(&mut self) -> Token {
        let rest = &self.input[self.position..];
        if !self.settings.decode_invalid_numbers && is_invalid_number(rest) {
            return self.invalid("invalid number");
        }
        let Some((number, len)) = parse_short_decimal(rest) else { return self.strtod_number() };
        self.stack.push_number(number);
        self.position += len;
        Token::Scalar(Scalar::Number)
    }

    fn strtod_number(&mut self) -> Token {
        let (number, len) = parse_number(&self.input[self.position..]);
        if len == 0 {
            return self.invalid("invalid number");
        }
        self.stack.push_number(number);
        self.position += len;
        Token::Scalar(Scalar::Number)
    }

    fn string(&mut self) -> Token {
        self.position += 1;
        self.text.clear();
        loop {
            let rest = &self.input[self.position..];
            let special = |byte: &u8| matches!(byte, b'"' | b'\\' | 0);
            let len = rest.iter().position(special).unwrap_or(rest.len());
            self.position += len;
            match self.byte(0) {
                b'"' if self.text.len() == 0 => {
                    self.stack.push_bytes(&rest[..len]);
                    break;
                }
                b'"' => {
                    self.text.extend(&rest[..len]);
                    self.stack.push_bytes(self.text.as_slice());
                    break;
                }
                b'\\' => self.text.extend(&rest[..len]),
                _ => return self.invalid("unexpected end of string"),
            }
            if let Err(message) = self.escape() {
                return self.invalid(message);
            }
        }
        self.position += 1;
        Token::Scalar(Scalar::String)
    }

    fn escape(&mut self) -> Result<(), &'static str> {
        let byte = match self.byte(1) {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 0x08,
            b't' => b'\t',
            b'n' => b'\n',
            b'f' => 0x0c,
            b'r' => b'\r',
            b'u' => return self.unicode_escape().ok_or("invalid unicode escape code"),
            _ => return Err("invalid escape code"),
        };
        self.text.push(byte);
        self.position += 2;
        Ok(())
    }

    fn unicode_escape(&mut self) -> Option<()> {
        let unit = self.unit(0)?;
        let (units, len) = match unit {
            // A surrogate: the second half of the pair must follow.
            0xd800..0xe000 => ([unit, self.unit(6)?], 12),
            _ => ([unit, 0], 6),
        };
        let character = char::decode_utf16(units).next()?.ok()?;
        self.text.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.position += len;
        Some(())
    }

    /// Parses the UTF-16 code unit of an escape like `\u0041`.
    fn unit(&self, distance: usize) -> Option<u16> {
        let digits = self.input.get(self.position + distance..)?.strip_prefix(b"\\u")?.get(..4)?;
        digits
            .iter()
            .try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    }
}

/// Fast path for short decimals that convert exactly. Returns `None` if `strtod` is needed.
fn parse_short_decimal(text: &[u8]) -> Option<(f64, usize)> {
    /// Up to this many digits, both the mantissa and the power of ten are exact.
    const DIGITS_MAX: usize = 15;
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let mut value = 0_u64;
    let mut count = 0;
    let mut point = None;
    let mut len = digits.len();
    for (at, byte) in digits.iter().enumerate() {
        match byte {
            b'0'..=b'9' => {
                value = value * 10 + u64::from(byte - b'0');
                count += 1;
            }
            b'.' if point.is_none() && count > 0 => point = Some(count),
            b'.' | b'e' | b'E' | b'x' | b'X' => return None,
            _ => {
                len = at;
                break;
            }
        }
        if count > DIGITS_MAX {
            return None;
        }
    }
    let decimals = count - point.unwrap_or(count);
    if count == 0 || point.is_some() && decimals == 0 {
        return None;
    }
    let number = value as f64 / POWERS_OF_TEN[decimals];
    let negative = digits.len() < text.len();
    Some((if negative { -number } else { number }, len + usize::from(negative)))
}

const POWERS_OF_TEN: [f64; 16] =
    [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

/// Whether `text` starts with a number that C accepts but JSON does not.
fn is_invalid_number(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let has_prefix =
        |word: &[u8]| digits.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(word));
    match digits {
        _ if text.starts_with(b"+") => true,
        [b'0', next, ..] => matches!(next, b'x' | b'X' | b'0'..=b'9'),
        _ => has_prefix(b"inf") || has_prefix(b"nan"),
    }
}
