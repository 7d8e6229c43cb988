//! What an index is about: which keys, which fields of theirs, and how these are read.

mod field;
mod language;
mod parse;
mod synonyms;
#[cfg(test)]
mod tests;
mod vector;

pub use field::{Field, FieldKind, TagOptions, TextOptions};
pub use language::Language;
pub(crate) use synonyms::Group;
pub use synonyms::Synonyms;
pub use vector::{HnswOptions, Metric, NumberType, VectorAlgorithm, VectorOptions};

use crate::text::StopWords;

/// The most fields of an index. A document is checked against each of them.
pub const FIELDS_MAX: usize = 1024;

/// The most `TEXT` fields: each has a bit in the postings.
pub const TEXT_FIELDS_MAX: usize = 128;

/// The type of the keys that are indexed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeyType {
    /// Hashes.
    #[default]
    Hash,
    /// JSON documents.
    Json,
}

/// An index as `FT.CREATE` defines it.
#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    /// Which keys are indexed.
    pub key_type: KeyType,
    /// Keys that begin with one of these are indexed. One is empty if all are.
    pub prefixes: Vec<Box<[u8]>>,
    /// An expression that a document fulfils to be indexed.
    pub filter: Option<Box<[u8]>>,
    /// The language of documents that name none.
    pub language: Language,
    /// The field in which a document names its language.
    pub language_field: Option<Box<[u8]>>,
    /// The score of documents that name none, 0 to 1.
    pub score: f64,
    /// The field in which a document names its score.
    pub score_field: Option<Box<[u8]>>,
    /// The field whose content goes to the scorer.
    pub payload_field: Option<Box<[u8]>>,
    /// What the index leaves out, and how it was asked for.
    pub options: IndexOptions,
    /// Seconds without a query after which the index goes.
    pub temporary_seconds: Option<u64>,
    /// Words that are not indexed.
    pub stop_words: StopWords,
    /// Words that mean the same.
    pub synonyms: Synonyms,
    /// The fields, in the order of the definition.
    pub fields: Vec<Field>,
}

/// Words of `FT.CREATE` that stand alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IndexOptions {
    /// `NOOFFSETS`: no positions, so no phrases.
    pub no_offsets: bool,
    /// `NOHL`: no highlighting.
    pub no_highlights: bool,
    /// `NOFIELDS`: words are not told apart by field.
    pub no_fields: bool,
    /// `NOFREQS`: each word counts once a document.
    pub no_frequencies: bool,
    /// `MAXTEXTFIELDS`: more than 32 text fields will come.
    pub many_text_fields: bool,
    /// `SKIPINITIALSCAN`: keys that exist already are not indexed.
    pub skip_initial_scan: bool,
}

impl Definition {
    /// One without fields.
    fn empty() -> Definition {
        Definition {
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            filter: None,
            language: Language::default(),
            language_field: None,
            score: 1.0,
            score_field: None,
            payload_field: None,
            options: IndexOptions::default(),
            temporary_seconds: None,
            stop_words: StopWords::default(),
            synonyms: Synonyms::default(),
            fields: Vec::new(),
        }
    }

    /// The number of the field that queries call so.
    pub fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| *field.name == *name)
    }

    /// Where a document names its language.
    pub fn language_source(&self) -> Option<&[u8]> {
        self.source(self.language_field.as_deref(), b"__language")
    }

    /// Where a document names its score.
    pub fn score_source(&self) -> Option<&[u8]> {
        self.source(self.score_field.as_deref(), b"__score")
    }

    /// Where a document has its payload.
    pub fn payload_source(&self) -> Option<&[u8]> {
        self.source(self.payload_field.as_deref(), b"__payload")
    }

    /// All three. They say something about a document, and replies do not show them among its fields.
    pub fn own_sources(&self) -> impl Iterator<Item = &[u8]> {
        [self.language_source(), self.score_source(), self.payload_source()].into_iter().flatten()
    }

    /// Hashes have it where `FT.ADD` writes it, unless the definition says something else.
    fn source<'s>(&self, named: Option<&'s [u8]>, usual: &'s [u8]) -> Option<&'s [u8]> {
        named.or((self.key_type == KeyType::Hash).then_some(usual))
    }

    /// Whether a key with this name is indexed, if it has the right type.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}
