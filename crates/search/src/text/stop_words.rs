//! Words that are too frequent to be searched for.

/// Words that are not indexed, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopWords {
    /// In order.
    words: Vec<Box<str>>,
    /// The [bits](bit) of all of them. Most other words have another one, and need not be compared.
    bits: u128,
    custom: bool,
}

/// What stands in most English texts. Ascending.
const ENGLISH: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

impl Default for StopWords {
    fn default() -> StopWords {
        StopWords::of(ENGLISH.map(Into::into).into(), false)
    }
}

impl StopWords {
    /// These words instead of the English ones.
    pub fn new(words: &[&[u8]]) -> StopWords {
        let lower = |word: &&[u8]| String::from_utf8_lossy(word).to_lowercase().into();
        let mut words: Vec<Box<str>> = words.iter().map(lower).collect();
        words.sort_unstable();
        words.dedup();
        StopWords::of(words, true)
    }

    fn of(words: Vec<Box<str>>, custom: bool) -> StopWords {
        StopWords { bits: words.iter().fold(0, |bits, word| bits | bit(word)), words, custom }
    }

    /// Whether this word, in lower case, is one of them.
    pub fn contains(&self, word: &str) -> bool {
        self.bits & bit(word) != 0
            && self.words.binary_search_by(|known| (**known).cmp(word)).is_ok()
    }

    /// The words, if they are not the English ones.
    pub fn custom(&self) -> Option<&[Box<str>]> {
        self.custom.then_some(&self.words)
    }
}

/// One of 128, by the length of a word and its first byte.
fn bit(word: &str) -> u128 {
    let first = usize::from(word.bytes().next().unwrap_or(0));
    1 << (word.len().min(7) * 16 + first % 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_english_words_are_found() {
        let words = StopWords::default();
        for word in ENGLISH {
            assert!(words.contains(word), "{word}");
        }
        assert!(!words.contains("fox"));
        assert!(words.custom().is_none());
    }

    #[test]
    fn own_words_are_compared_in_lower_case() {
        let words = StopWords::new(&[b"The", b"fox", b"the"]);
        assert!(words.contains("the") && !words.contains("a"));
        assert_eq!(words.custom().map(<[_]>::len), Some(2));
    }
}
