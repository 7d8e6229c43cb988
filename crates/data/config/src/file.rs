//! The `redis.conf` syntax: one directive per line, with optionally quoted arguments.

use crate::text::{escaped_byte, text_of};

/// A line has unbalanced quotes or invalid UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("Unbalanced quotes in configuration line")]
pub struct UnbalancedQuotes;

/// A directive of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Line<'a> {
    /// One-based line number.
    pub(crate) number: usize,
    /// The raw line.
    pub(crate) bytes: &'a [u8],
    /// The arguments, converted with [`text_of`].
    pub(crate) words: Result<Vec<String>, UnbalancedQuotes>,
}

/// Iterates over a file's directives, skipping blank lines and comments.
pub(crate) fn lines(text: &[u8]) -> impl Iterator<Item = Line<'_>> {
    text.split(|byte| *byte == b'\n')
        .enumerate()
        .map(|(index, line)| (index + 1, line.trim_ascii()))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"))
        .map(|(number, bytes)| Line { number, bytes, words: split_raw_words(bytes) })
}

/// Splits a line into arguments. `"…"` supports escapes (`\n`, `\t`, `\x41`…), `'…'` only `\'`. A
/// closing quote ends the argument.
///
/// # Errors
/// If a quote is unclosed or directly followed by text, or an argument is not valid UTF-8.
pub fn split_words(line: &str) -> Result<Vec<String>, UnbalancedQuotes> {
    let text = |word| String::from_utf8(word).map_err(|_| UnbalancedQuotes);
    split(line.as_bytes())?.into_iter().map(text).collect()
}

/// Like `split_words`, but accepts arbitrary bytes and converts them with [`text_of`].
pub(crate) fn split_raw_words(line: &[u8]) -> Result<Vec<String>, UnbalancedQuotes> {
    Ok(split(line)?.iter().map(|word| text_of(word)).collect())
}

fn split(mut rest: &[u8]) -> Result<Vec<Vec<u8>>, UnbalancedQuotes> {
    let mut words = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        if rest.is_empty() {
            return Ok(words);
        }
        let (word, tail) = next_word(rest)?;
        words.push(word);
        rest = tail;
    }
}

/// Returns the first argument of `rest` and the remaining input.
fn next_word(mut rest: &[u8]) -> Result<(Vec<u8>, &[u8]), UnbalancedQuotes> {
    let mut word = Vec::new();
    while let [byte, tail @ ..] = rest {
        match byte {
            b'"' | b'\'' => {
                rest = quoted(*byte, tail, &mut word)?;
                return match rest.first() {
                    None => Ok((word, rest)),
                    Some(next) if next.is_ascii_whitespace() => Ok((word, rest)),
                    Some(_) => Err(UnbalancedQuotes),
                };
            }
            _ if byte.is_ascii_whitespace() => break,
            _ => word.push(*byte),
        }
        rest = tail;
    }
    Ok((word, rest))
}

/// Reads up to the closing quote and returns the remaining input.
fn quoted<'a>(
    quote: u8,
    mut rest: &'a [u8],
    word: &mut Vec<u8>,
) -> Result<&'a [u8], UnbalancedQuotes> {
    loop {
        let (byte, consumed) = match rest {
            [] => return Err(UnbalancedQuotes),
            [byte, tail @ ..] if *byte == quote => return Ok(tail),
            [b'\\', b'\'', ..] if quote == b'\'' => (b'\'', 2),
            [b'\\', b'x', high, low, ..] if quote == b'"' && hex(*high, *low).is_some() => {
                (hex(*high, *low).unwrap_or_default(), 4)
            }
            [b'\\', escaped, ..] if quote == b'"' => (unescape(*escaped), 2),
            [byte, ..] => (*byte, 1),
        };
        word.push(byte);
        rest = &rest[consumed..];
    }
}

fn hex(high: u8, low: u8) -> Option<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|d| u8::try_from(d).ok());
    Some(digit(high)? << 4 | digit(low)?)
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

/// Quotes an argument for a config file if necessary.
pub fn quote_word(word: &str) -> String {
    let plain = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '\'' | '\\' | '#');
    if !word.is_empty() && word.chars().all(plain) { word.to_owned() } else { force_quote(word) }
}

fn force_quote(word: &str) -> String {
    let mut quoted = String::from("\"");
    for c in word.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            c if c.is_ascii_control() => quoted.push_str(&format!("\\x{:02x}", u32::from(c))),
            c => match escaped_byte(c) {
                Some(byte) => quoted.push_str(&format!("\\x{byte:02x}")),
                None => quoted.push(c),
            },
        }
    }
    quoted.push('"');
    quoted
}

/// Joins arguments into a line that round-trips, quoting all but the first.
pub(crate) fn quote_line(words: &[String]) -> String {
    let mut line = words.first().cloned().unwrap_or_default();
    for word in words.iter().skip(1) {
        line.push(' ');
        line.push_str(&force_quote(word));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::bytes_of;

    #[test]
    fn words_split_as_in_redis() {
        for (why, line, want) in [
            ("plain", "port 7000", Some(vec!["port", "7000"])),
            ("tabs", "port\t 7000 ", Some(vec!["port", "7000"])),
            ("empty word", "save \"\"", Some(vec!["save", ""])),
            ("empty word, single quotes", "save ''", Some(vec!["save", ""])),
            ("spaces in quotes", "requirepass \"a b\"", Some(vec!["requirepass", "a b"])),
            ("escapes", r#"x "\x41\n\t\"\\""#, Some(vec!["x", "A\n\t\"\\"])),
            ("single quotes take no escapes", r"x 'a\n\'b'", Some(vec!["x", r"a\n'b"])),
            ("a quote inside a word opens", "x a\"b c\"", Some(vec!["x", "ab c"])),
            ("never closed", "x \"abc", None),
            ("never closed, single", "x 'abc", None),
            ("text after a quote", "x \"abc\"d", None),
            ("binary data", r#"x "\xff""#, None),
        ] {
            let want = want.map(|w| w.into_iter().map(str::to_owned).collect::<Vec<_>>());
            assert_eq!(split_words(line).ok(), want, "{why}");
        }
    }

    #[test]
    fn comments_and_empty_lines_are_skipped() {
        let text = "# a comment\n\n  port 7000\r\n\t# another\nsave ''\n";
        let got: Vec<_> = lines(text.as_bytes()).map(|line| (line.number, line.bytes)).collect();
        assert_eq!(got, [(3, &b"port 7000"[..]), (5, b"save ''")]);
    }

    #[test]
    fn arguments_are_binary_safe() {
        for (line, want) in
            [(&br#"x "gr\xf6\xdfe""#[..], b"gr\xf6\xdfe"), (b"x gr\xf6\xdfe", b"gr\xf6\xdfe")]
        {
            let words = split_raw_words(line).unwrap();
            assert_eq!(bytes_of(&words[1]), want);
            assert_eq!(quote_word(&words[1]), r#""gr\xf6\xdfe""#, "what any Redis reads");
        }
    }
}
