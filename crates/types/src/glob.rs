//! The glob patterns of `KEYS`, `SCAN MATCH`, `PSUBSCRIBE` and `CONFIG GET`.
//!
//! `*` matches any bytes, `?` one byte, `[a-c]` and `[^a-c]` one byte in (or not in) a class, and a
//! backslash escapes the next byte. Every token but `*` consumes exactly one byte, so backtracking
//! to the *last* star suffices: the cost is O(pattern × text), never exponential.

/// A match fails after this many steps, so that a long pattern and a long key cannot stall a
/// worker.
const STEPS_MAX: u64 = 1 << 24;

/// Whether `text` matches `pattern`.
pub fn glob_match(pattern: &[u8], text: &[u8]) -> bool {
    matches(pattern, text, |byte| byte)
}

/// Like [`glob_match`], but ASCII letters match case-insensitively.
pub fn glob_match_nocase(pattern: &[u8], text: &[u8]) -> bool {
    matches(pattern, text, |byte| byte.to_ascii_lowercase())
}

fn matches(pattern: &[u8], text: &[u8], fold: impl Fn(u8) -> u8 + Copy) -> bool {
    let mut p = 0;
    let mut t = 0;
    // Backtracking point: the pattern position after the last star, and the end of the text it has
    // consumed.
    let mut star: Option<(usize, usize)> = None;
    for _ in 0..STEPS_MAX {
        if p < pattern.len() && pattern[p] == b'*' {
            p += 1;
            star = Some((p, t));
            continue;
        }
        if t == text.len() {
            return p == pattern.len();
        }
        if p < pattern.len()
            && let Some(token_len) = match_token(&pattern[p..], text[t], fold)
        {
            p += token_len;
            t += 1;
            continue;
        }
        let Some((after_star, from)) = star else { return false };
        star = Some((after_star, from + 1));
        p = after_star;
        t = from + 1;
    }
    false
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

    proptest! {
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
