//! Search: indexes over documents, the query language, plans, scores, aggregation.
//!
//! Owns what `FT.*` needs of an index. Documents come in as data ([`Document`]) and are found again by a
//! [`Locator`] that only the caller understands. Knows no key, command, socket, clock or thread. A query
//! ([`Run`]) works in stretches; between two of them the index may change.
//!
//! Answers are those of Redis Stack 7.4.1, but where nobody can want these:
//!
//! - A line break ends a word. Letters outside ASCII are compared in lower case, too.
//! - Patterns (`*ion`, `%word%`) fit words, not stems. A phrase with the same word twice wants it twice.
//! - Signs in tags need no backslash unless they mean something. `3-2` in an expression is one.
//! - `HIGHLIGHT` marks all words that fit, and `SUMMARIZE` keeps the first word of a text.
//! - A point is within itself, and a document with an unfit shape is not indexed.
//! - Each Chinese character is a word. A word of a query is the phrase of its characters.
//!
//! **Invariants:** a query sees each document that existed when it began, once. Memory for an answer is
//! limited before it is taken, and so is nesting. A document is indexed as a whole or not at all.

mod aggregate;
mod arguments;
mod bytes;
mod definition;
mod document;
mod documents;
mod error;
mod excerpt;
mod expand;
mod fields;
mod fusion;
mod hits;
mod index;
mod parts;
mod plan;
mod query;
mod read;
mod request;
mod run;
mod shape;
mod spell;
mod store;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod vector;

pub use aggregate::{Aggregation, Presence, Row, Source};
pub use definition::{
    Definition, FIELDS_MAX, Field, FieldKind, HnswOptions, IndexOptions, KeyType, Language, Metric,
    NumberType, Synonyms, TEXT_FIELDS_MAX, TagOptions, TextOptions, VectorAlgorithm, VectorOptions,
};
pub use document::{Content, DocNumber, Document, Item, Locator};
pub use error::SearchError;
pub use excerpt::{Excerpt, Excerpts, Marker, Summary, Tags};
pub use fields::GeoUnit;
pub use hits::Hits;
pub use index::{Failures, Index, Job, NewVector, Sizes, Threads, VectorPlace};
pub use plan::Scorer;
pub use query::{Dialect, Part, PatternLimits, Query, QueryOptions};
pub use request::{
    AddRequest, AggregateRequest, Candidate, CursorOptions, HybridRequest, RequestOptions,
    Returned, SearchRequest, Settings, SortBy,
};
pub use run::{Batch, Column, Run};
pub use shape::Surface;
pub use spell::{Dictionaries, Misspelled, SpellCheck};
pub use text::StopWords;
pub use value::{Matches, Value};
