//! Languages, and the stems of their words.

use frostem::{Algorithm, Stemmer};

/// A language that documents and queries can name.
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

/// Every language with its name and its rules for stems.
const LANGUAGES: &[(Language, &str, Algorithm)] = &[
    (Language::Arabic, "arabic", Algorithm::Arabic),
    (Language::Armenian, "armenian", Algorithm::Armenian),
    (Language::Basque, "basque", Algorithm::Basque),
    (Language::Catalan, "catalan", Algorithm::Catalan),
    // Its own words have no endings. Those in Latin letters are taken for English.
    (Language::Chinese, "chinese", Algorithm::English),
    (Language::Danish, "danish", Algorithm::Danish),
    // The older rules are the ones that Redis has.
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
    /// The language of this name, in any case.
    pub fn named(name: &[u8]) -> Option<Language> {
        let found =
            LANGUAGES.iter().find(|(_, known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(language, ..)| *language)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        self.row().1
    }

    /// The stem of a word in lower case.
    pub(crate) fn stem(self, word: &str) -> String {
        Stemmer::new(self.row().2).stem(word).into()
    }

    /// Whether the stem of a word is known to begin as the word does.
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
        fn a_first_letter_that_is_said_to_stay_does(word in "[a-z0-9'é]{1,3}(|s|es|ies|ed|ied|eed|ing|ying|ly|ation)") {
            let language = Language::English;
            prop_assert!(!language.keeps_first_letter(&word) || language.stem(&word).starts_with(&word[..1]));
        }
    }
}
