//! Languages and stemming.

use frostem::{Algorithm, Stemmer};

/// A supported document or query language.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[allow(missing_docs)]
pub enum Language {
    Arabic,
    Armenian,
    Basque,
    Catalan,
    Chinese,
    Danish,
    Dutch,
    #[default]
    English,
    Finnish,
    French,
    German,
    Greek,
    Hindi,
    Hungarian,
    Indonesian,
    Irish,
    Italian,
    Lithuanian,
    Nepali,
    Norwegian,
    Portuguese,
    Romanian,
    Russian,
    Serbian,
    Spanish,
    Swedish,
    Tamil,
    Turkish,
    Yiddish,
}

/// The name and stemming algorithm of each language.
const LANGUAGES: &[(Language, &str, Algorithm)] = &[
    (Language::Arabic, "arabic", Algorithm::Arabic),
    (Language::Armenian, "armenian", Algorithm::Armenian),
    (Language::Basque, "basque", Algorithm::Basque),
    (Language::Catalan, "catalan", Algorithm::Catalan),
    // Chinese is not inflected. Latin-script words are stemmed as English.
    (Language::Chinese, "chinese", Algorithm::English),
    (Language::Danish, "danish", Algorithm::Danish),
    // Redis uses the older Porter stemmer.
    (Language::Dutch, "dutch", Algorithm::DutchPorter),
    (Language::English, "english", Algorithm::English),
    (Language::Finnish, "finnish", Algorithm::Finnish),
    (Language::French, "french", Algorithm::French),
    (Language::German, "german", Algorithm::German),
    (Language::Greek, "greek", Algorithm::Greek),
    (Language::Hindi, "hindi", Algorithm::Hindi),
    (Language::Hungarian, "hungarian", Algorithm::Hungarian),
    (Language::Indonesian, "indonesian", Algorithm::Indonesian),
    (Language::Irish, "irish", Algorithm::Irish),
    (Language::Italian, "italian", Algorithm::Italian),
    (Language::Lithuanian, "lithuanian", Algorithm::Lithuanian),
    (Language::Nepali, "nepali", Algorithm::Nepali),
    (Language::Norwegian, "norwegian", Algorithm::Norwegian),
    (Language::Portuguese, "portuguese", Algorithm::Portuguese),
    (Language::Romanian, "romanian", Algorithm::Romanian),
    (Language::Russian, "russian", Algorithm::Russian),
    (Language::Serbian, "serbian", Algorithm::Serbian),
    (Language::Spanish, "spanish", Algorithm::Spanish),
    (Language::Swedish, "swedish", Algorithm::Swedish),
    (Language::Tamil, "tamil", Algorithm::Tamil),
    (Language::Turkish, "turkish", Algorithm::Turkish),
    (Language::Yiddish, "yiddish", Algorithm::Yiddish),
];

impl Language {
    /// Looks up a language by name, ignoring case.
    pub fn from_name(name: &[u8]) -> Option<Language> {
        let found =
            LANGUAGES.iter().find(|(_, known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(language, ..)| *language)
    }

    /// The language's name.
    pub fn name(self) -> &'static str {
        self.row().1
    }

    /// Stems a lowercase word.
    pub(crate) fn stem(self, word: &str) -> String {
        if word.len() > crate::text::WORD_BYTES_MAX {
            return word.into();
        }
        Stemmer::new(self.row().2).stem(word).into()
    }

    /// Whether stemming is guaranteed to preserve the word's first letter.
    pub(crate) fn keeps_first_letter(self, word: &str) -> bool {
        self == Language::English && word.starts_with(|first: char| first.is_ascii_alphanumeric())
    }

    fn row(self) -> &'static (Language, &'static str, Algorithm) {
        LANGUAGES.iter().find(|(known, ..)| *known == self).expect("every language has a row")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keeps_first_letter_agrees_with_stemmer(word in "[a-z0-9'é]{1,3}(|s|es|ies|ed|ied|eed|ing|ying|ly|ation)") {
            let language = Language::English;
            prop_assert!(!language.keeps_first_letter(&word) || language.stem(&word).starts_with(&word[..1]));
        }
    }
}
