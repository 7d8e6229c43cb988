//! Path parser. Errors use the wording of Redis's module and list the expected tokens.

use super::{Name, Path, PathError, Select, Step};

const AFTER_DOT: &str = "<string>, '*'";
const AFTER_STEP: &str = "EOI, '..'";
const IN_BRACKETS: &str = "'<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'";
const AFTER_WILDCARD: &str = "'<string>[,<string>,...]', '<number>', ['start:end:steps']";
const AFTER_NAMES: &str = "'<number>', ['start:end:steps']";
const AFTER_NUMBERS: &str = "['start:end:steps']";
pub(super) const AFTER_CONDITION: &str = "and, or";

impl<'a> Path<'a> {
    /// Reads a path of either dialect.
    pub fn parse(text: &'a str) -> Result<Path<'a>, PathError> {
        let prefix = match text.as_bytes() {
            _ if !Path::is_legacy_text(text) => "",
            [b'.', ..] => "$",
            _ => "$.",
        };
        let mut parser = Parser {
            text,
            at: usize::from(prefix.is_empty()),
            prefix,
            depth: 0,
            absolute_queries: 0,
            pattern_bytes: 0,
            is_portable: !text.starts_with("$ "),
        };
        let mut steps = Vec::new();
        if text != "." {
            if prefix == "$." {
                steps.push(parser.step(false)?);
            }
            parser.steps(&mut steps)?;
            if parser.peek().is_some() {
                return parser.expected(AFTER_STEP, parser.at);
            }
        }
        Ok(Path { text, prefix, steps, is_portable: parser.is_portable.into(), is_replayed: false })
    }
}

pub(super) struct Parser<'a> {
    pub(super) text: &'a str,
    pub(super) at: usize,
    /// The implicit prefix of a legacy path.
    prefix: &'static str,
    pub(super) depth: usize,
    pub(super) absolute_queries: usize,
    pub(super) pattern_bytes: usize,
    /// Whether RedisJSON accepts the syntax so far.
    pub(super) is_portable: bool,
}

impl<'a> Parser<'a> {
    #[cold]
    pub(super) fn expected<T>(&self, tokens: &str, at: usize) -> Result<T, PathError> {
        let at = self.text.floor_char_boundary(at);
        let (before, tail) = self.text.split_at(at);
        let position = self.prefix.len() + at;
        let mark = if tail.is_empty() { " <<<<----" } else { " ---->>>> " };
        Err(PathError(format!(
            "Error occurred on position {position}, \"{}{before}{mark}{tail}\", \
             expected one of the following: {tokens}.",
            self.prefix
        )))
    }

    fn byte(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Skips whitespace and returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Option<u8> {
        while let Some(byte @ (b' ' | b'\t' | b'\n' | b'\r')) = self.byte() {
            self.is_portable &= byte == b' ';
            self.at += 1;
        }
        self.byte()
    }

    /// Consumes `token` if it comes next.
    pub(super) fn consume(&mut self, token: &str) -> bool {
        self.peek();
        let is_next = self.text.as_bytes()[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    /// Parses zero or more steps.
    pub(super) fn steps(&mut self, steps: &mut Vec<Step<'a>>) -> Result<(), PathError> {
        loop {
            match self.peek() {
                Some(b'.') => {
                    self.at += 1;
                    let is_recursive = self.byte() == Some(b'.');
                    self.at += usize::from(is_recursive);
                    steps.push(self.step(is_recursive)?);
                }
                Some(b'[') => steps.push(Step { is_recursive: false, select: self.brackets()? }),
                _ => return Ok(()),
            }
        }
    }

    /// Parses the selector after `.` or `..`.
    fn step(&mut self, is_recursive: bool) -> Result<Step<'a>, PathError> {
        let select = match self.peek() {
            Some(b'*') => {
                self.at += 1;
                Select::All
            }
            Some(b'[') => self.brackets()?,
            _ => {
                let begin = self.at;
                while let Some(byte) = self.byte().filter(|byte| is_name_byte(*byte)) {
                    self.is_portable &= byte.is_ascii();
                    self.at += 1;
                }
                if begin == self.at {
                    return self.expected(AFTER_DOT, begin);
                }
                Select::Name(Name::Borrowed(&self.text[begin..self.at]))
            }
        };
        Ok(Step { is_recursive, select })
    }

    fn brackets(&mut self) -> Result<Select<'a>, PathError> {
        let bracket = self.at;
        self.at += 1;
        self.peek();
        let begin = self.at;
        let Some(mut last) = self.selector()? else { return self.expected(IN_BRACKETS, begin) };
        let mut union = Vec::new();
        while self.consume(",") {
            let Some(next) = self.selector()? else {
                return match last {
                    Select::Name(_) => self.expected(AFTER_NAMES, begin),
                    _ => self.expected("'<number>'", self.at),
                };
            };
            self.is_portable &= matches!(
                (&last, &next),
                (Select::Name(_), Select::Name(_)) | (Select::Index(_), Select::Index(_))
            );
            union.push(std::mem::replace(&mut last, next));
        }
        if !self.consume("]") {
            return match last {
                Select::All => self.expected(AFTER_WILDCARD, begin),
                Select::Name(_) => self.expected(AFTER_NAMES, begin),
                Select::Index(_) => self.expected(AFTER_NUMBERS, begin),
                Select::Filter(_) => self.expected(AFTER_CONDITION, self.at),
                _ => self.expected(AFTER_STEP, bracket),
            };
        }
        if union.is_empty() {
            return Ok(last);
        }
        union.push(last);
        Ok(Select::Union(union))
    }

    /// Parses one selector in brackets, if a valid one comes next.
    fn selector(&mut self) -> Result<Option<Select<'a>>, PathError> {
        Ok(match self.peek() {
            Some(b'*') => {
                self.at += 1;
                Some(Select::All)
            }
            Some(b'?') => {
                self.at += 1;
                Some(Select::Filter(self.condition()?))
            }
            Some(b'"' | b'\'') => self.string().map(Select::Name),
            Some(b'-' | b'0'..=b'9' | b':') => {
                let from = self.integer();
                if self.consume(":") { Some(self.slice(from)?) } else { from.map(Select::Index) }
            }
            _ => None,
        })
    }

    /// Parses a quoted string.
    pub(super) fn string(&mut self) -> Option<Name<'a>> {
        let quote = self.byte().filter(|byte| matches!(byte, b'"' | b'\''))?;
        self.at += 1;
        let mut unescaped = String::new();
        loop {
            let rest = &self.text[self.at..];
            let len = rest.bytes().position(|byte| byte == quote || byte == b'\\')?;
            self.at += len + 1;
            let is_end = rest.as_bytes()[len] == quote;
            if is_end && unescaped.is_empty() {
                return Some(Name::Borrowed(&rest[..len]));
            }
            unescaped.push_str(&rest[..len]);
            if is_end {
                return Some(Name::Owned(unescaped));
            }
            unescaped.push(self.escape(quote)?);
        }
    }

    /// Parses the characters after a backslash.
    fn escape(&mut self, quote: u8) -> Option<char> {
        let byte = self.byte()?;
        self.at += 1;
        if byte == quote || byte == b'\\' {
            return Some(byte.into());
        }
        self.is_portable = false;
        Some(match byte {
            b'/' => '/',
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                // The decoder reads a second unit only after a high surrogate.
                self.at -= 2;
                char::decode_utf16(std::iter::from_fn(|| self.utf16_unit())).next()?.ok()?
            }
            _ => return None,
        })
    }

    fn utf16_unit(&mut self) -> Option<u16> {
        let digits = self.text[self.at..].strip_prefix(r"\u")?.get(..4)?;
        self.at += 6;
        u16::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'))
    }

    fn slice(&mut self, from: Option<i64>) -> Result<Select<'a>, PathError> {
        let mut to = None;
        if !matches!(self.peek(), Some(b':' | b']' | b',')) {
            to = self.integer();
            if to.is_none() {
                return self.expected("'<number>'", self.at);
            }
        }
        let mut step = 1;
        if self.consume(":") && !matches!(self.peek(), Some(b']' | b',')) {
            let begin = self.at;
            step = match self.integer() {
                Some(step) => step,
                None => return self.expected("pos_number", begin),
            };
        }
        self.is_portable &= step > 0;
        Ok(Select::Slice { from, to, step })
    }

    /// Parses an optional integer. Saturates on overflow, which is out of range for any array
    /// anyway.
    pub(super) fn integer(&mut self) -> Option<i64> {
        let text = &self.text[self.at..];
        let digits = text.strip_prefix('-').unwrap_or(text);
        let count = digits.bytes().take_while(u8::is_ascii_digit).count();
        if count == 0 || count > 1 && digits.starts_with('0') {
            return None;
        }
        let text = &text[..text.len() - digits.len() + count];
        self.at += text.len();
        Some(text.parse().unwrap_or(if text.starts_with('-') { i64::MIN } else { i64::MAX }))
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"-_`~+#%$^/:".contains(&byte)
}
