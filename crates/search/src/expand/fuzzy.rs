//! Words with wrong letters.

use slotward_types::Mistakes;

use super::pattern::Verdict;

/// Whether this text differs from the word by at most so many letters: one more, one less or another one.
///
/// As soon as the beginning has more mistakes, no text with this beginning fits.
pub(super) fn judge(word: &str, distance: u8, text: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(text) else { return Verdict::No };
    let distance = usize::from(distance);
    let mut mistakes = Mistakes::new(word);
    for (at, letter) in text.char_indices() {
        // A client's dictionary keeps its words as they were written.
        letter.to_lowercase().for_each(|letter| mistakes.add(letter));
        if mistakes.least() > distance {
            return Verdict::NoneWith(at + letter.len_utf8());
        }
    }
    if mistakes.now() <= distance { Verdict::Fits } else { Verdict::No }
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
        // Nothing that begins with "wo" is one letter away.
        assert_eq!(judge("hello", 1, b"world"), Verdict::NoneWith(2));
    }
}
