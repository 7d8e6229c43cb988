//! Fuzzy matching.

use slotward_types::Levenshtein;

use super::pattern::MatchResult;

/// Checks whether the Levenshtein distance between `text` and `word` is at most `distance`.
///
/// Once a prefix exceeds the distance, no term with that prefix can match.
pub(super) fn check_match(word: &str, distance: u8, text: &[u8]) -> MatchResult {
    let Ok(text) = std::str::from_utf8(text) else { return MatchResult::NoMatch };
    let distance = usize::from(distance);
    let mut edits = Levenshtein::new(word);
    for (at, ch) in text.char_indices() {
        // Custom dictionaries preserve case.
        ch.to_lowercase().for_each(|ch| edits.push(ch));
        if edits.lower_bound() > distance {
            let last_index = at + ch.len_utf8() - 1;
            return MatchResult::SkipTo {
                prefix_len: last_index,
                next_byte: next_byte(word, text.as_bytes()[last_index]),
            };
        }
    }
    if edits.distance() <= distance { MatchResult::Match } else { MatchResult::NoMatch }
}

/// The next byte that could match, given the last byte of the character that exceeded the distance.
/// Only a character of the word can match, and any non-ASCII byte may belong to one.
fn next_byte(word: &str, rejected: u8) -> u8 {
    let letters = word.bytes().flat_map(|byte| [byte, byte.to_ascii_uppercase()]);
    // UTF-8 has no byte 0xff.
    letters.filter(|byte| *byte > rejected).fold((rejected + 1).max(0x80), u8::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_counts_characters() {
        for (word, distance, text, fits) in [
            ("run", 1, "runs", true),
            ("rnus", 1, "runs", false),
            ("rnus", 2, "runs", true),
            ("hello", 1, "ello", true),
            ("über", 1, "uber", true),
            ("tooni", 1, "Toonif", true),
            ("hello", 1, "world", false),
        ] {
            let verdict = check_match(word, distance, text.as_bytes());
            assert_eq!(verdict == MatchResult::Match, fits, "{word} {text}");
        }
        // After "w", only a letter of the word avoids a second edit.
        for (text, prefix_len, next_byte) in
            [("wall", 1, b'e'), ("wAll", 1, b'E'), ("world", 1, 0x80), ("wäre", 2, 0xa5)]
        {
            assert_eq!(
                check_match("hello", 1, text.as_bytes()),
                MatchResult::SkipTo { prefix_len, next_byte },
                "{text}"
            );
        }
    }
}
