//! Prefix, suffix, infix, wildcard and fuzzy patterns.

use super::fuzzy::Automaton;
use crate::bytes::contains;
use crate::error::SearchError;

/// Matching a wildcard pattern may take its length times that of the term.
const WILDCARD_BYTES_MAX: usize = 1024;
/// The [`Automaton`] has one bit for each character.
pub(crate) const FUZZY_CHARS_MAX: usize = 128;

/// A term pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// `word*`
    Prefix(Box<[u8]>),
    /// `*word`
    Suffix(Box<[u8]>),
    /// `*word*`
    Infix(Box<[u8]>),
    /// `w'wo?d*'`
    Wildcard(Box<[u8]>),
    /// `%word%`, with the maximum edit distance.
    Fuzzy(Box<str>, u8),
}

/// The result of matching a term during a sorted dictionary scan.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MatchResult {
    /// The term matches.
    Match,
    /// No match; continue with the next term.
    NoMatch,
    /// No match; skip to the term's first `prefix_len` bytes followed by `next_byte`.
    SkipTo { prefix_len: usize, next_byte: u8 },
}

impl Pattern {
    /// Creates a wildcard pattern, unless it is too long.
    pub(crate) fn wildcard(pattern: &[u8]) -> Result<Pattern, SearchError> {
        if pattern.len() > WILDCARD_BYTES_MAX {
            return Err(SearchError::new(format!(
                "A wildcard pattern is limited to {WILDCARD_BYTES_MAX} bytes. Use a prefix, suffix or infix"
            )));
        }
        Ok(Pattern::Wildcard(pattern.into()))
    }

    /// Creates a fuzzy pattern, unless it is too long.
    pub(crate) fn fuzzy(word: &str, distance: u8) -> Result<Pattern, SearchError> {
        if word.chars().count() > FUZZY_CHARS_MAX {
            return Err(SearchError::new(format!(
                "A fuzzy term is limited to {FUZZY_CHARS_MAX} characters. Search for the exact term"
            )));
        }
        Ok(Pattern::Fuzzy(word.into(), distance))
    }

    /// Maps the pattern's text, except for fuzzy patterns.
    pub(crate) fn map_text(&self, convert: impl Fn(&[u8]) -> Box<[u8]>) -> Pattern {
        match self {
            Pattern::Prefix(literal) => Pattern::Prefix(convert(literal)),
            Pattern::Suffix(literal) => Pattern::Suffix(convert(literal)),
            Pattern::Infix(literal) => Pattern::Infix(convert(literal)),
            Pattern::Wildcard(pattern) => Pattern::Wildcard(convert(pattern)),
            Pattern::Fuzzy(..) => self.clone(),
        }
    }

    /// The prefix of every match.
    pub(super) fn prefix(&self) -> &[u8] {
        match self {
            Pattern::Prefix(literal) => without_sigma(literal).unwrap_or(literal),
            Pattern::Wildcard(pattern) => {
                let end = pattern.iter().position(|byte| matches!(byte, b'*' | b'?' | b'\\'));
                &pattern[..end.unwrap_or(pattern.len())]
            }
            Pattern::Suffix(_) | Pattern::Infix(_) | Pattern::Fuzzy(..) => &[],
        }
    }

    /// The longest literal that every match contains.
    pub(super) fn literal(&self) -> &[u8] {
        match self {
            Pattern::Prefix(literal) | Pattern::Suffix(literal) | Pattern::Infix(literal) => {
                without_sigma(literal).unwrap_or(literal)
            }
            Pattern::Wildcard(pattern) => pattern
                .split(|byte| matches!(byte, b'*' | b'?' | b'\\'))
                .max_by_key(|literal| literal.len())
                .unwrap_or_default(),
            Pattern::Fuzzy(..) => &[],
        }
    }

    /// Approximate cost of matching `text`, in units of 1024 byte comparisons.
    pub(super) fn cost(&self, text: &[u8]) -> u32 {
        let length = match self {
            Pattern::Wildcard(pattern) => pattern.len(),
            Pattern::Fuzzy(word, _) => word.len(),
            Pattern::Prefix(_) | Pattern::Suffix(_) | Pattern::Infix(_) => 1,
        };
        1 + u32::try_from(length * text.len() / 1024).unwrap_or(u32::MAX - 1)
    }

    /// Whether `word` matches.
    pub(crate) fn is_match(&self, word: &[u8]) -> bool {
        self.check_match(word) == MatchResult::Match
    }

    /// Returns a function for checking many terms.
    pub(super) fn matcher(&self) -> impl Fn(&[u8]) -> MatchResult {
        let automaton = match self {
            Pattern::Fuzzy(word, distance) => Some(Automaton::new(word, *distance)),
            _ => None,
        };
        move |text| {
            automaton
                .as_ref()
                .map_or_else(|| self.check_match(text), |automaton| automaton.check_match(text))
        }
    }

    pub(super) fn check_match(&self, text: &[u8]) -> MatchResult {
        let is_match = match self {
            Pattern::Prefix(literal) => {
                with_either_sigma(literal, |literal| text.starts_with(literal))
            }
            Pattern::Suffix(literal) => text.ends_with(literal),
            Pattern::Infix(literal) => {
                with_either_sigma(literal, |literal| contains(text, literal))
            }
            Pattern::Wildcard(pattern) => matches_wildcard(pattern, text),
            Pattern::Fuzzy(word, distance) => {
                return Automaton::new(word, *distance).check_match(text);
            }
        };
        if is_match { MatchResult::Match } else { MatchResult::NoMatch }
    }
}

/// Glob matching: `?` matches one character, `*` matches any number, and `\` escapes either.
///
/// Backtracks only to the last `*`, so the time is bounded by the product of the two lengths.
fn matches_wildcard(pattern: &[u8], text: &[u8]) -> bool {
    let mut p = 0;
    let mut t = 0;
    let mut star = None;
    loop {
        let is_match = match (pattern.get(p), text.get(t)) {
            (None, None) => return true,
            (Some(b'*'), _) => {
                star = Some((p + 1, t));
                p += 1;
                continue;
            }
            (Some(b'?'), Some(_)) => {
                t = next_character(text, t);
                p += 1;
                true
            }
            (Some(b'\\'), Some(byte)) if pattern.get(p + 1) == Some(byte) => {
                p += 2;
                t += 1;
                true
            }
            (Some(want), Some(byte)) if want == byte => {
                p += 1;
                t += 1;
                true
            }
            _ => false,
        };
        if !is_match {
            match star {
                Some((after, at)) if at < text.len() => {
                    p = after;
                    t = next_character(text, at);
                    star = Some((p, t));
                }
                _ => return false,
            }
        }
    }
}

fn next_character(text: &[u8], at: usize) -> usize {
    at + 1 + text[at + 1..].iter().take_while(|&&byte| byte & 0xc0 == 0x80).count()
}

fn without_sigma(literal: &[u8]) -> Option<&[u8]> {
    literal.strip_suffix("ς".as_bytes())
}

/// A final sigma in a pattern also matches the form that it has inside a word.
fn with_either_sigma(literal: &[u8], matches: impl Fn(&[u8]) -> bool) -> bool {
    matches(literal)
        || without_sigma(literal).is_some_and(|rest| matches(&[rest, "σ".as_bytes()].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_as_in_redis() {
        for (pattern, text, want) in [
            ("he?l*", "hello", true),
            ("he?l*", "heel", true),
            ("he?l*", "help", false),
            ("*a*b", "xaxbxb", true),
            ("*a*b", "xaxbx", false),
            ("?", "ä", true),
            ("??", "ä", false),
            (r"a\*", "a*", true),
            (r"a\*", "ab", false),
            ("", "", true),
            ("*", "", true),
            ("?", "", false),
        ] {
            assert_eq!(
                matches_wildcard(pattern.as_bytes(), text.as_bytes()),
                want,
                "{pattern} {text}"
            );
        }
    }

    #[test]
    fn many_stars_match_quickly() {
        let pattern = b"*a".repeat(60);
        assert!(!matches_wildcard(&[&pattern[..], b"b"].concat(), &b"a".repeat(100_000)));
    }
}
