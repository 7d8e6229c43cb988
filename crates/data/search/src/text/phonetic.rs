//! Phonetic encoding.

use rphonetic::DoubleMetaphone;

use super::WORD_BYTES_MAX;

/// A word's Double Metaphone code, of up to four letters. Accents are ignored.
///
/// Returns `None` unless the word consists of Latin letters, since the rules cover no others.
pub(crate) fn phonetic_code(word: &str) -> Option<Box<str>> {
    if word.len() > WORD_BYTES_MAX {
        return None;
    }
    let to_ascii = |ch| match ch {
        // Combining accents.
        '\u{300}'..='\u{36f}' => Some(""),
        ..='\u{24f}' | '\u{1e00}'..='\u{1eff}' if ch.is_alphabetic() => {
            deunicode::deunicode_char(ch)
        }
        _ => None,
    };
    let word: String = word.chars().map(to_ascii).collect::<Option<_>>()?;
    if !word.bytes().all(|byte| byte.is_ascii_alphabetic()) {
        return None;
    }
    let code = DoubleMetaphone::default().double_metaphone(&word).primary();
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
        assert_eq!(phonetic_code("größe"), Some("KRS".into()));
        assert_eq!(phonetic_code("жук"), None);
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
