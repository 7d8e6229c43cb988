//! Fuzzy matching.

use slotward_types::Mistakes;

use super::pattern::Verdict;

/// Checks whether the Levenshtein distance between `text` and `word` is at most `distance`.
///
/// Once a prefix exceeds the distance, no term with that prefix can match.
pub(super) fn judge(word: &str, distance: u8, text: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(text) else { return Verdict::No };
    let distance = usize::from(distance);
    let mut mistakes = Mistakes::new(word);
    for (at, letter) in text.char_indices() {
        // Custom dictionaries preserve case.
        letter.to_lowercase().for_each(|letter| mistakes.add(letter));
        if mistakes.least() > distance {
            let bytes = at + letter.len_utf8() - 1;
            return Verdict::NoneBefore { bytes, then: next_byte(word, text.as_bytes()[bytes]) };
        }
    }
    if mistakes.now() <= distance { Verdict::Fits } else { Verdict::No }
}

/// The next byte that could match, given the last byte of the character that exceeded the distance.
/// Only a character of the word can match, and any non-ASCII byte may belong to one.
fn next_byte(word: &str, wrong: u8) -> u8 {
    let letters = word.bytes().flat_map(|byte| [byte, byte.to_ascii_uppercase()]);
    // UTF-8 has no byte 0xff.
    letters.filter(|byte| *byte > wrong).fold((wrong + 1).max(0x80), u8::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_are_counted() {
        for (word, distance, text, fits) in [
            ("run", 1, "runs", true),
            ("rnus", 1, "runs", false),
            ("rnus", 2, "runs", true),
            ("hello", 1, "ello", true),
            ("über", 1, "uber", true),
            ("tooni", 1, "Toonif", true),
            ("hello", 1, "world", false),
        ] {
            let verdict = judge(word, distance, text.as_bytes());
            assert_eq!(verdict == Verdict::Fits, fits, "{word} {text}");
        }
        // After "w", only a letter of the word avoids a second edit.
        for (text, bytes, then) in
            [("wall", 1, b'e'), ("wAll", 1, b'E'), ("world", 1, 0x80), ("wäre", 2, 0xa5)]
        {
            assert_eq!(
                judge("hello", 1, text.as_bytes()),
                Verdict::NoneBefore { bytes, then },
                "{text}"
            );
        }
    }
}
