//! Index definitions: key selection, schema and options.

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

/// Maximum number of fields per index. Every document is checked against all of them.
pub const FIELDS_MAX: usize = 1024;

/// Maximum number of `TEXT` fields: each takes one bit of a posting's field mask.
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
    /// The type of the indexed keys.
    pub key_type: KeyType,
    /// Key prefixes to index. An empty prefix matches all keys.
    pub prefixes: Vec<Box<[u8]>>,
    /// An expression that a document must satisfy to be indexed.
    pub filter: Option<Box<[u8]>>,
    /// Default document language.
    pub language: Language,
    /// The field that holds a document's language.
    pub language_field: Option<Box<[u8]>>,
    /// Default document score, from 0 to 1.
    pub score: f64,
    /// The field that holds a document's score.
    pub score_field: Option<Box<[u8]>>,
    /// The field that holds the payload passed to the scorer.
    pub payload_field: Option<Box<[u8]>>,
    /// Index-level flags.
    pub options: IndexOptions,
    /// Idle time in seconds after which the index is dropped.
    pub temporary_seconds: Option<u64>,
    /// Words that are not indexed.
    pub stop_words: StopWords,
    /// Synonym groups.
    pub synonyms: Synonyms,
    /// The fields, in the order of the definition.
    pub fields: Vec<Field>,
}

/// The flags of `FT.CREATE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IndexOptions {
    /// `NOOFFSETS`: no positions, so no phrases.
    pub no_offsets: bool,
    /// `NOHL`: no highlighting.
    pub no_highlights: bool,
    /// `NOFIELDS`: postings have no field mask.
    pub no_fields: bool,
    /// `NOFREQS`: each term counts once per document.
    pub no_frequencies: bool,
    /// `MAXTEXTFIELDS`: more than 32 text fields are expected.
    pub many_text_fields: bool,
    /// `SKIPINITIALSCAN`: keys that exist already are not indexed.
    pub skip_initial_scan: bool,
}

impl Definition {
    /// A definition with defaults and no fields.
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

    /// Whether this differs from `older` only in its synonyms and in added fields.
    pub fn extends(&self, older: &Definition) -> bool {
        let fields = self.fields.iter().take(older.fields.len()).cloned().collect();
        Definition { fields, synonyms: older.synonyms.clone(), ..self.clone() } == *older
    }

    /// Looks up a field's index by name.
    pub fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| *field.name == *name)
    }

    /// The field or path that holds a document's language.
    pub fn language_source(&self) -> Option<&[u8]> {
        self.source(self.language_field.as_deref(), b"__language")
    }

    /// The field or path that holds a document's score.
    pub fn score_source(&self) -> Option<&[u8]> {
        self.source(self.score_field.as_deref(), b"__score")
    }

    /// The field or path that holds a document's payload.
    pub fn payload_source(&self) -> Option<&[u8]> {
        self.source(self.payload_field.as_deref(), b"__payload")
    }

    /// The language, score and payload sources. They are metadata, which replies omit from a
    /// document's fields.
    pub fn metadata_sources(&self) -> impl Iterator<Item = &[u8]> {
        [self.language_source(), self.score_source(), self.payload_source()].into_iter().flatten()
    }

    /// For hashes, defaults to the field that `FT.ADD` writes.
    fn source<'s>(&self, configured: Option<&'s [u8]>, hash_default: &'s [u8]) -> Option<&'s [u8]> {
        configured.or((self.key_type == KeyType::Hash).then_some(hash_default))
    }

    /// Whether a key with this name is indexed, if it has the right type.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}
