//! Phonetic encoding.

use rphonetic::DoubleMetaphone;

/// A word's Double Metaphone code, of up to four letters.
///
/// Returns `None` unless the word consists of ASCII letters, since the rules cover no others.
pub(crate) fn phonetic_code(word: &str) -> Option<Box<str>> {
    if !word.bytes().all(|byte| byte.is_ascii_alphabetic()) {
        return None;
    }
    let code = DoubleMetaphone::default().double_metaphone(word).primary();
    (!code.is_empty()).then(|| code.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Expected codes are from Redis Stack.
    #[test]
    fn codes_match_redis() {
        for (word, want) in [
            ("jon", "JN"),
            ("john", "JN"),
            ("johnny", "JN"),
            ("morphix", "MRFK"),
            ("smith", "SM0"),
            ("schmidt", "XMT"),
            ("knight", "NT"),
        ] {
            assert_eq!(phonetic_code(word).as_deref(), Some(want), "{word}");
        }
        assert_eq!(phonetic_code("größe"), None);
        assert_eq!(phonetic_code("b2b"), None);
    }

    proptest! {
        /// A third-party crate processes untrusted input here.
        #[test]
        fn encoding_never_panics(word in "[a-z]{0,12}|[aeioucghkpstwxyz]{0,8}") {
            phonetic_code(&word);
        }
    }
}
