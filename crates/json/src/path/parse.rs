//! Path parser. Errors use the wording of Redis's module and list the expected tokens.

use super::filter::{Comparison, Condition, Literal, Operand, Pattern};
use super::{Name, Path, PathError, Select, Step};
use crate::value::Number;

/// Maximum nesting depth of parentheses and filters.
const NESTING_MAX: usize = 32;

const AFTER_DOT: &str = "<string>, '*'";
const AFTER_STEP: &str = "EOI, '..'";
const IN_BRACKETS: &str = "'<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'";
const AFTER_WILDCARD: &str = "'<string>[,<string>,...]', '<number>', ['start:end:steps']";
const AFTER_NAMES: &str = "'<number>', ['start:end:steps']";
const AFTER_NUMBERS: &str = "['start:end:steps']";
const CONDITION: &str = "single_filter";
const OPERAND: &str = "decimal, from_current, from_root, boolean_true, boolean_false, null";
const AFTER_PATH: &str = "ge, gt, le, lt, eq, ne, re, and, or, '..'";
const AFTER_LITERAL: &str = "ge, gt, le, lt, eq, ne, re, and, or";
const AFTER_CONDITION: &str = "and, or";

impl<'a> Path<'a> {
    /// Reads a path of either dialect.
    pub fn parse(text: &'a str) -> Result<Path<'a>, PathError> {
        let prefix = match text.as_bytes() {
            _ if !Path::is_legacy_text(text) => "",
            [b'.', ..] => "$",
            _ => "$.",
        };
        let mut parser = Parser { text, at: usize::from(prefix.is_empty()), prefix, depth: 0 };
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
        Ok(Path { text, prefix, steps })
    }
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    /// The implicit prefix of a legacy path.
    prefix: &'static str,
    depth: usize,
}

impl<'a> Parser<'a> {
    #[cold]
    fn expected<T>(&self, tokens: &str, at: usize) -> Result<T, PathError> {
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

    /// Skips spaces and returns the next byte without consuming it.
    fn peek(&mut self) -> Option<u8> {
        while self.byte() == Some(b' ') {
            self.at += 1;
        }
        self.byte()
    }

    /// Consumes `token` if it comes next.
    fn consume(&mut self, token: &str) -> bool {
        self.peek();
        let is_next = self.text.as_bytes()[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    /// Parses zero or more steps.
    fn steps(&mut self, steps: &mut Vec<Step<'a>>) -> Result<(), PathError> {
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
                while self.byte().is_some_and(is_name_byte) {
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
        let next = self.peek();
        let begin = self.at;
        let (select, after) = match next {
            Some(b'*') => {
                self.at += 1;
                (Select::All, AFTER_WILDCARD)
            }
            Some(b'"' | b'\'') => (self.names(begin)?, AFTER_NAMES),
            Some(b'-' | b'0'..=b'9' | b':') => (self.numbers(begin)?, AFTER_NUMBERS),
            Some(b'?') => {
                self.at += 1;
                let filter = Select::Filter(self.condition()?);
                if !self.consume("]") {
                    return self.expected(AFTER_CONDITION, self.at);
                }
                return Ok(filter);
            }
            _ => return self.expected(IN_BRACKETS, begin),
        };
        if self.consume("]") {
            return Ok(select);
        }
        match select {
            Select::Slice { .. } => self.expected(AFTER_STEP, bracket),
            _ => self.expected(after, begin),
        }
    }

    fn names(&mut self, begin: usize) -> Result<Select<'a>, PathError> {
        let Some(first) = self.string() else { return self.expected(IN_BRACKETS, begin) };
        if !self.consume(",") {
            return Ok(Select::Name(first));
        }
        let mut names = vec![first];
        loop {
            self.peek();
            let Some(name) = self.string() else { return self.expected(AFTER_NAMES, begin) };
            names.push(name);
            if !self.consume(",") {
                return Ok(Select::Names(names));
            }
        }
    }

    /// Parses a quoted string. Only backslashes and the quote character can be escaped.
    fn string(&mut self) -> Option<Name<'a>> {
        let quote = self.byte().filter(|byte| matches!(byte, b'"' | b'\''))?;
        self.at += 1;
        let mut unescaped = String::new();
        let mut begin = self.at;
        loop {
            match self.byte()? {
                b'\\' => {
                    unescaped.push_str(&self.text[begin..self.at]);
                    begin = self.at + 1;
                    self.at += 2;
                    let escaped = *self.text.as_bytes().get(begin)?;
                    if escaped != b'\\' && escaped != quote {
                        return None;
                    }
                }
                byte => {
                    self.at += 1;
                    if byte == quote {
                        break;
                    }
                }
            }
        }
        let last = &self.text[begin..self.at - 1];
        if unescaped.is_empty() && self.text.as_bytes()[begin - 1] == quote {
            return Some(Name::Borrowed(last));
        }
        Some(Name::Owned(unescaped + last))
    }

    /// Parses an index, an index list or a slice.
    fn numbers(&mut self, begin: usize) -> Result<Select<'a>, PathError> {
        let from = self.integer();
        if self.consume(":") {
            return self.slice(from);
        }
        let Some(first) = from else { return self.expected(IN_BRACKETS, begin) };
        if !self.consume(",") {
            return Ok(Select::Index(first));
        }
        let mut indexes = vec![first];
        loop {
            self.peek();
            let Some(index) = self.integer() else { return self.expected("'<number>'", self.at) };
            indexes.push(index);
            if !self.consume(",") {
                return Ok(Select::Indexes(indexes));
            }
        }
    }

    fn slice(&mut self, from: Option<i64>) -> Result<Select<'a>, PathError> {
        let mut to = None;
        if !matches!(self.peek(), Some(b':' | b']')) {
            to = self.integer();
            if to.is_none() {
                return self.expected("'<number>'", self.at);
            }
        }
        let mut step = 1;
        if self.consume(":") && self.peek() != Some(b']') {
            let begin = self.at;
            step = match self.integer().map(usize::try_from) {
                Some(Ok(step)) if step > 0 => step,
                _ => return self.expected("pos_number", begin),
            };
        }
        Ok(Select::Slice { from, to, step })
    }

    /// Parses an optional integer. Saturates on overflow, which is out of range for any array
    /// anyway.
    fn integer(&mut self) -> Option<i64> {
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

    /// Parses conditions joined by `||`, which has lower precedence than `&&`.
    fn condition(&mut self) -> Result<Condition<'a>, PathError> {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            return Err(PathError(format!(
                "ERR a path has more than {NESTING_MAX} nested filters"
            )));
        }
        let mut any = vec![self.conjunction()?];
        while self.consume("||") {
            any.push(self.conjunction()?);
        }
        self.depth -= 1;
        Ok(if any.len() == 1 { any.remove(0) } else { Condition::Any(any) })
    }

    fn conjunction(&mut self) -> Result<Condition<'a>, PathError> {
        let mut all = vec![self.primary()?];
        while self.consume("&&") {
            all.push(self.primary()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Condition::All(all) })
    }

    fn primary(&mut self) -> Result<Condition<'a>, PathError> {
        const COMPARISONS: &[(&str, Comparison)] = &[
            (">=", Comparison::GreaterOrEqual),
            (">", Comparison::Greater),
            ("<=", Comparison::LessOrEqual),
            ("<", Comparison::Less),
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("=~", Comparison::Matches),
        ];
        if self.consume("(") {
            let inner = self.condition()?;
            return if self.consume(")") {
                Ok(inner)
            } else {
                self.expected(AFTER_CONDITION, self.at)
            };
        }
        let left = self.operand(CONDITION)?;
        let Some((_, comparison)) = COMPARISONS.iter().find(|(sign, _)| self.consume(sign)) else {
            if !matches!(self.peek(), None | Some(b')' | b']' | b'&' | b'|'))
                || self.byte().is_none()
            {
                let is_path = matches!(left, Operand::Path { .. });
                return self.expected(if is_path { AFTER_PATH } else { AFTER_LITERAL }, self.at);
            }
            return Ok(Condition::Exists(left));
        };
        let right = self.operand(OPERAND)?;
        if *comparison == Comparison::Matches {
            let pattern = Pattern::of(right);
            return Ok(Condition::Matches(left, pattern));
        }
        Ok(Condition::Compare(left, *comparison, right))
    }

    fn operand(&mut self, expected: &str) -> Result<Operand<'a>, PathError> {
        let first = self.peek();
        let begin = self.at;
        match first {
            Some(b'@' | b'$') => {
                self.at += 1;
                let mut steps = Vec::new();
                self.steps(&mut steps)?;
                return Ok(Operand::Path { is_absolute: first == Some(b'$'), steps });
            }
            Some(b'"' | b'\'') => {
                if let Some(text) = self.string() {
                    return Ok(Operand::Literal(Literal::String(text)));
                }
            }
            Some(b'-' | b'0'..=b'9') => {
                if let Some(number) = self.number() {
                    return Ok(Operand::Literal(Literal::Number(number)));
                }
            }
            _ => {
                let words = [
                    ("true", Literal::Bool(true)),
                    ("false", Literal::Bool(false)),
                    ("null", Literal::Null),
                ];
                for (word, literal) in words {
                    if self.consume(word) {
                        return Ok(Operand::Literal(literal));
                    }
                }
            }
        }
        self.expected(expected, begin)
    }

    /// A number without an exponent.
    fn number(&mut self) -> Option<Number> {
        let begin = self.at;
        self.integer()?;
        let tail = &self.text[self.at..];
        let fraction = tail.strip_prefix('.').unwrap_or("");
        let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
        if digits > 0 {
            self.at += 1 + digits;
        }
        let text = &self.text[begin..self.at];
        let integer = text.parse().map(Number::Int).or_else(|_| text.parse().map(Number::Uint));
        Some(integer.unwrap_or_else(|_| Number::Float(text.parse().unwrap_or(f64::MAX))))
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_`~+#%$^/:".contains(&byte)
}
