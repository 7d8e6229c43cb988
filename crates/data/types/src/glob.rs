//! The glob patterns of `KEYS`, `SCAN MATCH`, `PSUBSCRIBE` and `CONFIG GET`.
//!
//! `*` matches any bytes, `?` one byte, `[a-c]` and `[^a-c]` one byte in (or not in) a class, and a
//! backslash escapes the next byte. Every token but `*` consumes exactly one byte, so each *part*
//! between two stars can take its leftmost match, and nothing is tried twice.

use memchr::memmem;

/// The longest stretch of a pattern that may be read again for each byte of a text.
const STRETCH_BYTES_MAX: usize = 1024;

/// A pattern that could take too long to match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "The pattern is too complex: a class, a run of stars, and a part between stars that has '?', '[' \
     or a backslash are each limited to {STRETCH_BYTES_MAX} bytes. Use a shorter pattern"
)]
pub struct GlobTooComplex;

/// Checks a client's pattern. The time to match one that passes grows only with the text.
///
/// # Errors
/// If the pattern exceeds a limit.
pub fn check_glob(pattern: &[u8]) -> Result<(), GlobTooComplex> {
    let mut rest = pattern;
    while !rest.is_empty() {
        let stars = star_count(rest);
        let part = Part::first_of(&rest[stars..], usize::MAX);
        rest = &rest[stars + part.bytes.len()..];
        let is_searched = stars > 0 && !rest.is_empty() && !part.is_literal();
        let stretch = if is_searched { part.bytes.len() } else { part.longest_token };
        if stars.max(stretch) > STRETCH_BYTES_MAX {
            return Err(GlobTooComplex);
        }
    }
    Ok(())
}

/// Whether `text` matches `pattern`.
pub fn glob_match(pattern: &[u8], text: &[u8]) -> bool {
    matches(pattern, text, |byte| byte, |literal, from| memmem::find(&text[from..], literal))
}

/// Like [`glob_match`], but ASCII letters match case-insensitively.
pub fn glob_match_nocase(pattern: &[u8], text: &[u8]) -> bool {
    let lower = text.to_ascii_lowercase();
    let find = |literal: &[u8], from| memmem::find(&lower[from..], &literal.to_ascii_lowercase());
    matches(pattern, text, |byte| byte.to_ascii_lowercase(), find)
}

/// `find` returns the distance from an offset in the text to the next occurrence of a literal.
fn matches(
    mut pattern: &[u8],
    text: &[u8],
    fold: impl Fn(u8) -> u8 + Copy,
    find: impl Fn(&[u8], usize) -> Option<usize>,
) -> bool {
    let mut at = 0;
    // Most texts differ in their first bytes, so the first part is not measured.
    while pattern.first().is_some_and(|byte| *byte != b'*') {
        let token_len = text.get(at).and_then(|byte| match_token(pattern, *byte, fold));
        let Some(token_len) = token_len else { return false };
        pattern = &pattern[token_len..];
        at += 1;
    }
    while !pattern.is_empty() {
        pattern = &pattern[star_count(pattern)..];
        let part = Part::first_of(pattern, text.len() - at + 1);
        let Some(slack) = (text.len() - at).checked_sub(part.tokens) else { return false };
        pattern = &pattern[part.bytes.len()..];
        let matches_at = |skipped: &usize| part.starts(&text[at + skipped..], fold);
        let skipped = if pattern.is_empty() {
            Some(slack).filter(matches_at)
        } else if part.is_literal() {
            find(part.bytes, at)
        } else {
            (0..=slack).find(matches_at)
        };
        let Some(skipped) = skipped else { return false };
        at += skipped + part.tokens;
    }
    at == text.len()
}

fn star_count(pattern: &[u8]) -> usize {
    pattern.iter().take_while(|byte| **byte == b'*').count()
}

/// A run of tokens without a star.
struct Part<'p> {
    bytes: &'p [u8],
    tokens: usize,
    /// In bytes.
    longest_token: usize,
}

impl<'p> Part<'p> {
    /// Reads up to the first star, or `tokens_max` tokens.
    fn first_of(pattern: &'p [u8], tokens_max: usize) -> Part<'p> {
        let mut len = 0;
        let mut tokens = 0;
        let mut longest_token = 0;
        while tokens < tokens_max {
            let token_len = match &pattern[len..] {
                [] | [b'*', ..] => break,
                [b'[', class @ ..] => 1 + class_contains(class, 0, |byte| byte).1,
                [b'\\', _, ..] => 2,
                _ => 1,
            };
            len += token_len;
            tokens += 1;
            longest_token = longest_token.max(token_len);
        }
        Part { bytes: &pattern[..len], tokens, longest_token }
    }

    fn is_literal(&self) -> bool {
        memchr::memchr3(b'?', b'[', b'\\', self.bytes).is_none()
    }

    /// Whether the part matches the start of a text, which has a byte for each token.
    fn starts(&self, text: &[u8], fold: impl Fn(u8) -> u8 + Copy) -> bool {
        let next = |at: usize, byte: &u8| Some(at + match_token(&self.bytes[at..], *byte, fold)?);
        text[..self.tokens].iter().try_fold(0, next).is_some()
    }
}

/// Matches one byte against the first token of `pattern`, which must exist and not be a star.
/// Returns the token's length on a match.
fn match_token(pattern: &[u8], byte: u8, fold: impl Fn(u8) -> u8 + Copy) -> Option<usize> {
    let same = |a: u8| fold(a) == fold(byte);
    match pattern {
        [b'?', ..] => Some(1),
        [b'[', class @ ..] => {
            let (hit, token_len) = class_contains(class, byte, fold);
            hit.then_some(1 + token_len)
        }
        [b'\\', literal, ..] => same(*literal).then_some(2),
        [literal, ..] => same(*literal).then_some(1),
        [] => None,
    }
}

/// Returns whether the class (starting after its `[`) contains the byte, and its length including
/// the `]`. An unclosed class extends to the end of the pattern.
fn class_contains(class: &[u8], byte: u8, fold: impl Fn(u8) -> u8 + Copy) -> (bool, usize) {
    let negated = class.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    loop {
        match &class[at..] {
            [] => return (found != negated, at),
            [b']', ..] => return (found != negated, at + 1),
            [b'\\', literal, ..] => {
                // Inside a class, an escaped byte is always compared case-sensitively.
                found |= *literal == byte;
                at += 2;
            }
            [from, b'-', to, ..] => {
                let low = fold(*from).min(fold(*to));
                let high = fold(*from).max(fold(*to));
                found |= (low..=high).contains(&fold(byte));
                at += 3;
            }
            [literal, ..] => {
                found |= fold(*literal) == fold(byte);
                at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn glob_semantics_match_redis() {
        for (why, pattern, text, want) in [
            ("literal", "hello", "hello", true),
            ("literal is not a prefix", "hell", "hello", false),
            ("one byte", "h?llo", "hallo", true),
            ("question mark needs a byte", "hello?", "hello", false),
            ("star takes nothing", "h*llo", "hllo", true),
            ("star takes many", "h*llo", "heeeello", true),
            ("star at the end", "user:*", "user:", true),
            ("star alone", "*", "", true),
            ("two stars", "*a*b", "xxaxxb", true),
            ("two stars, wrong end", "*a*b", "xxaxxbc", false),
            ("class", "h[ae]llo", "hallo", true),
            ("class misses", "h[ae]llo", "hillo", false),
            ("negated class", "h[^e]llo", "hallo", true),
            ("negated class misses", "h[^e]llo", "hello", false),
            ("range", "h[a-c]llo", "hbllo", true),
            ("range backwards", "h[c-a]llo", "hbllo", true),
            ("escaped star", "a\\*c", "a*c", true),
            ("escaped star is literal", "a\\*c", "abc", false),
            ("escaped bracket in a class", "a[\\]]c", "a]c", true),
            ("empty class matches nothing", "a[]c", "abc", false),
            ("negated empty class matches anything", "a[^]c", "abc", true),
            ("class never closed", "a[bc", "ab", true),
            ("trailing backslash is literal", "a\\", "a\\", true),
            ("case counts", "ABC", "abc", false),
            ("empty pattern", "", "a", false),
            ("both empty", "", "", true),
        ] {
            assert_eq!(glob_match(pattern.as_bytes(), text.as_bytes()), want, "{why}");
        }
        assert!(glob_match_nocase(b"MAX*[M-N]ory", b"maxmemory"));
    }

    #[test]
    fn pathological_pattern_terminates() {
        let text = vec![b'a'; 1 << 12];
        let pattern = [b"*a".repeat(40), b"b".to_vec()].concat();
        assert!(!glob_match(&pattern, &text));
    }

    /// Tries every length for every star.
    fn matches_slowly(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|at| matches_slowly(rest, &text[at..])),
            (_, []) => false,
            (_, [byte, rest @ ..]) => match_token(pattern, *byte, |byte| byte)
                .is_some_and(|len| matches_slowly(&pattern[len..], rest)),
        }
    }

    proptest! {
        #[test]
        fn agrees_with_backtracking(
            pattern in r"([ab*]|[ab*]|[ab*?]|\[[ab^*-]{0,3}\]?|\\){0,7}",
            texts in prop::collection::vec(r"[ab]{0,6}|[ab*\\]{0,4}", 50),
        ) {
            for text in texts {
                let want = matches_slowly(pattern.as_bytes(), text.as_bytes());
                prop_assert_eq!(glob_match(pattern.as_bytes(), text.as_bytes()), want);
            }
        }

        #[test]
        fn arbitrary_input_never_panics(pattern: Vec<u8>, text: Vec<u8>) {
            let _ = glob_match(&pattern, &text);
            let _ = glob_match_nocase(&pattern, &text);
        }

        #[test]
        fn escaped_text_matches_itself(text: Vec<u8>) {
            let escaped: Vec<u8> = text.iter().flat_map(|&byte| [b'\\', byte]).collect();
            prop_assert!(glob_match(&escaped, &text));
        }
    }
}
