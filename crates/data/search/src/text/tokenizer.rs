//! The tokenizer.

use crate::definition::Language;

/// A longer term is no word of a language, so it has no stem and no phonetic code.
pub(crate) const WORD_BYTES_MAX: usize = 128;

/// Whether this byte separates words unless escaped.
///
/// A line break is a separator, unlike in Redis, which joins the surrounding words.
pub(crate) fn is_separator(byte: u8) -> bool {
    byte.is_ascii_control()
        || byte == b' '
        || (byte.is_ascii_punctuation() && byte != b'_' && byte != b'\\')
}

/// Whether this is a Chinese character.
pub(crate) fn is_han(ch: char) -> bool {
    matches!(ch, '\u{3400}'..='\u{9fff}' | '\u{f900}'..='\u{faff}' | '\u{20000}'..='\u{3ffff}')
}

/// Whether this is non-ASCII punctuation, such as the Chinese comma.
fn is_non_ascii_punctuation(ch: char) -> bool {
    !ch.is_ascii() && !ch.is_alphanumeric()
}

/// Splits text into lowercase words.
pub(crate) struct Tokenizer<'t> {
    text: &'t str,
    rest: &'t str,
    word: String,
    /// Length of the last word in the source text, in bytes.
    source_len: usize,
    /// Chinese has no spaces. Each character is a token, so no segmentation dictionary is needed.
    is_chinese: bool,
}

impl<'t> Tokenizer<'t> {
    pub(crate) fn new(text: &'t str) -> Tokenizer<'t> {
        Tokenizer { text, rest: text, word: String::new(), source_len: 0, is_chinese: false }
    }

    /// Creates a tokenizer for this language.
    pub(crate) fn for_language(text: &'t str, language: Language) -> Tokenizer<'t> {
        Tokenizer { is_chinese: language == Language::Chinese, ..Tokenizer::new(text) }
    }

    /// The byte range of the last word.
    pub(crate) fn span(&self) -> (usize, usize) {
        let end = self.text.len() - self.rest.len();
        (end - self.source_len, end)
    }

    /// The next word.
    pub(crate) fn next(&mut self) -> Option<&str> {
        loop {
            let start = self.rest.bytes().position(|byte| !is_separator(byte))?;
            self.rest = &self.rest[start..];
            let first = self.rest.chars().next()?;
            if self.is_chinese && is_non_ascii_punctuation(first) {
                self.rest = &self.rest[first.len_utf8()..];
                continue;
            }
            let end = if self.is_chinese && is_han(first) {
                first.len_utf8()
            } else {
                word_end(self.rest, self.is_chinese)
            };
            let (word, rest) = self.rest.split_at(end);
            self.rest = rest;
            self.source_len = end;
            normalize(word, &mut self.word);
            // A lone backslash unescapes to an empty word.
            if !self.word.is_empty() {
                return Some(&self.word);
            }
        }
    }
}

/// End offset of the text's first word.
fn word_end(input: &str, is_chinese: bool) -> usize {
    let bytes = input.as_bytes();
    let mut at = 0;
    let ends_word = |ch: char| is_han(ch) || is_non_ascii_punctuation(ch);
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'\\' if bytes.get(at + 1).is_some_and(u8::is_ascii) => at += 2,
            _ if is_separator(byte) => break,
            _ if is_chinese && input.get(at..).is_some_and(|rest| rest.starts_with(ends_word)) => {
                break;
            }
            _ => at += 1,
        }
    }
    at.min(bytes.len())
}

/// Lowercases and unescapes a word.
pub(crate) fn normalize(word: &str, out: &mut String) {
    out.clear();
    let mut escaped = false;
    for ch in word.chars() {
        if ch == '\\' && !escaped {
            escaped = true;
            continue;
        }
        escaped = false;
        if ch.is_ascii() {
            out.push(ch.to_ascii_lowercase());
        } else {
            out.extend(ch.to_lowercase());
        }
    }
    if word.ends_with('Σ') && out.len() > 2 && out.ends_with('σ') {
        // Greek has a separate lowercase sigma for the end of a word.
        out.pop();
        out.push('ς');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        let mut words = Tokenizer::new(text);
        std::iter::from_fn(|| words.next().map(str::to_owned)).collect()
    }

    /// Matches Redis Stack, except that Redis neither splits at line breaks nor lowercases
    /// non-ASCII letters.
    #[test]
    fn tokens_match_redis() {
        for (text, want) in [
            ("Hello, World! foo-bar baz_x a.b.c", "hello world foo bar baz_x a b c"),
            ("it's C++ 3.14 -5 x@y.com", "it s c 3 14 5 x y com"),
            (r"foo\-bar2 \-x q a\\b c\d trail\", r"foo-bar2 -x q a\b cd trail"),
            ("two\nlines", "two lines"),
            ("Wörld ÄÖ ß", "wörld äö ß"),
            (" .,! \\ ", " "),
        ] {
            assert_eq!(words(text).join(" "), want, "{text}");
        }
    }

    #[test]
    fn an_escaped_space_belongs_to_the_word() {
        assert_eq!(words(r"foo\ bar baz"), ["foo bar", "baz"]);
    }

    #[test]
    fn each_chinese_character_is_a_word() {
        let mut words = Tokenizer::for_language("我爱Rust语言，café。", Language::Chinese);
        let words: Vec<_> = std::iter::from_fn(|| words.next().map(str::to_owned)).collect();
        assert_eq!(words, ["我", "爱", "rust", "语", "言", "café"]);
    }

    #[test]
    fn long_words_stay_whole() {
        assert_eq!(words(&"ä".repeat(1000))[0].len(), 2000);
    }
}
