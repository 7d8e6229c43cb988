//! Stop words.

/// Words that are not indexed, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopWords {
    /// Sorted.
    words: Vec<Box<str>>,
    /// A Bloom filter of the words' [bits](bit), which rejects most other words without a search.
    bits: u128,
    custom: bool,
}

/// The default English stop words, sorted.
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
    /// Creates a custom list that replaces the default.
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

    /// Whether a lowercase word is a stop word.
    pub fn contains(&self, word: &str) -> bool {
        self.bits & bit(word) != 0
            && self.words.binary_search_by(|known| (**known).cmp(word)).is_ok()
    }

    /// The words, if the list is custom.
    pub fn custom(&self) -> Option<&[Box<str>]> {
        self.custom.then_some(&self.words)
    }
}

/// Hashes a word's length and first byte to one of 128 bits.
fn bit(word: &str) -> u128 {
    let first = usize::from(word.bytes().next().unwrap_or(0));
    1 << (word.len().min(7) * 16 + first % 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_list_contains_english_words() {
        let words = StopWords::default();
        for word in ENGLISH {
            assert!(words.contains(word), "{word}");
        }
        assert!(!words.contains("fox"));
        assert!(words.custom().is_none());
    }

    #[test]
    fn custom_words_are_lowercased() {
        let words = StopWords::new(&[b"The", b"fox", b"the"]);
        assert!(words.contains("the") && !words.contains("a"));
        assert_eq!(words.custom().map(<[_]>::len), Some(2));
    }
}
