//! Query lexer.

use crate::text::is_separator;

/// A literal word or a parameter reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Text<'q> {
    Word(&'q [u8]),
    Param(&'q [u8]),
}

impl<'q> Text<'q> {
    pub(super) fn raw(self) -> &'q [u8] {
        match self {
            Text::Word(text) | Text::Param(text) => text,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Token<'q> {
    Word(Text<'q>),
    /// `word*`, `*word`, `*word*`, with flags for the leading and trailing star.
    Starred(Text<'q>, bool, bool),
    /// `%word%`, with up to three `%` on each side.
    Fuzzy(Text<'q>, u8),
    /// `"words"`
    Quoted(&'q [u8]),
    /// `w'pattern'`
    Wildcard(Text<'q>),
    /// `@name`
    Field(&'q [u8]),
    /// Punctuation, such as `|()-~:*[{`.
    Punct(u8),
    /// `=>`
    Arrow,
    /// `==`, `!=`, `<`, `<=`, `>`, `>=`
    Compare(&'q [u8]),
    End,
}

/// Splits a query into tokens.
#[derive(Debug, Clone)]
pub(super) struct Lexer<'q> {
    pub(super) query: &'q [u8],
    /// Offset just past the last token.
    pub(super) at: usize,
    /// Dialect 1 has no parameters, comparisons or wildcards.
    pub(super) is_first_dialect: bool,
    /// Comparison operators are recognized only after a field. Elsewhere they are word separators.
    pub(super) is_after_field: bool,
}

impl<'q> Lexer<'q> {
    pub(super) fn peek_byte(&self, ahead: usize) -> Option<u8> {
        self.query.get(self.at + ahead).copied()
    }

    /// Returns the next token and its offset.
    pub(super) fn next(&mut self) -> (Token<'q>, usize) {
        let mut allows_comparison =
            std::mem::take(&mut self.is_after_field) && !self.is_first_dialect;
        loop {
            let start = self.at;
            let Some(byte) = self.peek_byte(0) else { return (Token::End, start) };
            if let Some(number) = self.number() {
                return (self.with_star(Text::Word(number), false), start);
            }
            if !is_separator(byte) {
                if let Some(pattern) = self.wildcard() {
                    return (Token::Wildcard(pattern), start);
                }
                let word = Text::Word(self.word());
                return (self.with_star(word, false), start);
            }
            self.at += 1;
            let equals_follows = self.peek_byte(0) == Some(b'=');
            let token = match byte {
                b'$' if self.is_parameter() => {
                    let name = Text::Param(self.word());
                    self.with_star(name, false)
                }
                b'$' if self.peek_byte(0).is_some_and(|next| !is_separator(next)) => {
                    Token::Punct(byte)
                }
                b'\'' if !self.is_first_dialect && self.peek_byte(0) == Some(byte) => {
                    self.at += 1;
                    Token::Quoted(b"")
                }
                b'*' => match self.text() {
                    Some(text) => self.with_star(text, true),
                    None => Token::Punct(b'*'),
                },
                b'%' => self.fuzzy(),
                b'"' => match self.quoted(b'"') {
                    Some(text) => Token::Quoted(text),
                    None => Token::Punct(b'"'),
                },
                b'@' if self.peek_byte(0).is_some_and(|next| !is_separator(next)) => {
                    self.is_after_field = true;
                    Token::Field(self.word())
                }
                b'=' if self.peek_byte(0) == Some(b'>') && self.bracket_follows(1) => {
                    self.at += 1;
                    Token::Arrow
                }
                b'=' | b'!' | b'<' | b'>'
                    if allows_comparison && (equals_follows || matches!(byte, b'<' | b'>')) =>
                {
                    self.at += usize::from(equals_follows);
                    Token::Compare(&self.query[start..self.at])
                }
                b'|' | b'(' | b')' | b'-' | b'~' | b':' | b';' | b'[' | b']' | b'{' | b'}' => {
                    Token::Punct(byte)
                }
                // Whitespace and insignificant punctuation.
                _ => {
                    allows_comparison &= byte.is_ascii_whitespace();
                    continue;
                }
            };
            return (token, start);
        }
    }

    /// Whether `{` or `[` follows. Otherwise `=>` is ordinary punctuation.
    fn bracket_follows(&self, ahead: usize) -> bool {
        let rest = self.query.get(self.at + ahead..).unwrap_or_default();
        matches!(rest.trim_ascii_start().first(), Some(b'{' | b'['))
    }

    fn is_parameter(&self) -> bool {
        !self.is_first_dialect && self.peek_byte(0).is_some_and(|next| !is_separator(next))
    }

    /// Reads up to the next unescaped separator.
    pub(super) fn word(&mut self) -> &'q [u8] {
        let start = self.at;
        while let Some(byte) = self.peek_byte(0) {
            match byte {
                b'\\' if self.peek_byte(1).is_some() => self.at += 2,
                _ if is_separator(byte) => break,
                _ => self.at += 1,
            }
        }
        &self.query[start..self.at]
    }

    /// Reads a number with a sign or decimal point as one word: `-19` does not mean "not 19".
    fn number(&mut self) -> Option<&'q [u8]> {
        let rest = &self.query[self.at..];
        // End of the digit run at `at`, after an optional prefix from `signs`.
        let digits = |at: usize, signs: &[u8]| {
            let from = at + usize::from(rest.get(at).is_some_and(|byte| signs.contains(byte)));
            let count = rest[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
            (count > 0).then_some(from + count)
        };
        let mut end = digits(0, b"-")?;
        end = digits(end, b".").unwrap_or(end);
        if let Some(b'e' | b'E') = rest.get(end) {
            end = digits(end + 1, b"-").unwrap_or(end);
        }
        let number =
            Some(&rest[..end]).filter(|number| number.iter().copied().any(is_separator))?;
        self.at += end;
        Some(number)
    }

    /// A word or parameter, if one begins here.
    fn text(&mut self) -> Option<Text<'q>> {
        if self.peek_byte(0) == Some(b'$') && !self.is_first_dialect {
            self.at += 1;
            if self.is_parameter() {
                return Some(Text::Param(self.word()));
            }
            self.at -= 1;
        }
        let word = self.number().unwrap_or_else(|| self.word());
        (!word.is_empty()).then_some(Text::Word(word))
    }

    /// Reads an empty quoted string, if present.
    fn empty_text(&mut self) -> Option<Text<'q>> {
        let is_present = matches!(self.query[self.at..], [b'"', b'"', ..] | [b'\'', b'\'', ..]);
        (is_present && !self.is_first_dialect).then(|| {
            self.at += 2;
            Text::Word(b"")
        })
    }

    fn with_star(&mut self, text: Text<'q>, star_before: bool) -> Token<'q> {
        let star_after = self.peek_byte(0) == Some(b'*');
        self.at += usize::from(star_after);
        if star_before || star_after {
            Token::Starred(text, star_before, star_after)
        } else {
            Token::Word(text)
        }
    }

    fn wildcard(&mut self) -> Option<Text<'q>> {
        let has_prefix =
            self.query[self.at..].starts_with(b"w'") || self.query[self.at..].starts_with(b"W'");
        if self.is_first_dialect || !has_prefix {
            return None;
        }
        let before = self.at;
        self.at += 2;
        let pattern = self.quoted(b'\'');
        if pattern.is_none() {
            self.at = before;
        }
        let pattern = pattern?;
        Some(match pattern.strip_prefix(b"$") {
            Some(name) if !name.is_empty() => Text::Param(name),
            _ => Text::Word(pattern),
        })
    }

    /// Reads up to the closing quote.
    pub(super) fn quoted(&mut self, quote: u8) -> Option<&'q [u8]> {
        let start = self.at;
        let mut end = self.at;
        while *self.query.get(end)? != quote {
            end += if self.query[end] == b'\\' { 2 } else { 1 };
        }
        self.at = end + 1;
        Some(&self.query[start..end])
    }

    /// Reads a word between balanced `%` signs. The first has already been consumed.
    fn fuzzy(&mut self) -> Token<'q> {
        let before = self.at;
        while self.peek_byte(0) == Some(b'%') && self.at - before < 2 {
            self.at += 1;
        }
        let signs = self.at - before + 1;
        if let Some(text) = self.text().or_else(|| self.empty_text())
            && self.query[self.at..].starts_with(&b"%%%"[..signs])
        {
            self.at += signs;
            return Token::Fuzzy(text, signs as u8);
        }
        self.at = before;
        Token::Punct(b'%')
    }
}
