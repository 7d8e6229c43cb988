//! Search: indexes over documents, the query language, plans, scores, aggregation.
//!
//! Implements the indexes behind `FT.*`. Documents are passed in as data ([`Document`]) and
//! identified by an opaque [`Locator`]. The crate is independent of keys, commands, sockets, clocks
//! and threads. A query ([`Run`]) executes in time slices, between which the index may change.
//!
//! Results match Redis Stack 7.4.1, with these deliberate differences:
//!
//! - A line break separates words. Non-ASCII letters are lowercased too.
//! - Patterns (`*ion`, `%word%`) match words, not stems. A word repeated in a phrase must occur
//!   that often.
//! - Punctuation in tags needs escaping only where it is significant. `3-2` in an expression
//!   evaluates to 1.
//! - `HIGHLIGHT` marks all matching words, and `SUMMARIZE` keeps the first word of a text.
//! - A point is within itself, and a document with an invalid shape is not indexed.
//! - Each Chinese character is a token. A query word is matched as phrases of its characters.
//! - Terms are expanded under `-` and `~` and in a `KNN` pre-filter, as in Redis 8.
//!
//! Broad queries combine bitmaps in windows of 512 documents. Queries wait during a bulk insert, so
//! its batches are sized to take under a millisecond. Deletions do not renumber documents, because
//! suspended queries hold their IDs. Vector search keeps several candidates in the upper HNSW
//! layers, because a single one often ends in the wrong cluster. Query threads run at worker
//! priority, or queries would time out on a busy machine.
//!
//! **Invariants:** a query sees each document that existed when it began exactly once. Limits on
//! result memory and nesting depth are checked in advance. A document is indexed completely or not
//! at all.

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
mod stored;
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
pub use document::{Content, DocId, Document, Item, Locator};
pub use error::SearchError;
pub use excerpt::{Excerpt, Excerpts, Highlighter, Summary, Tags};
pub use fields::GeoUnit;
pub use hits::Hits;
pub use index::{Failures, GraphExport, Index, Job, NewVector, Sizes, Threads, VectorPlacement};
pub use plan::Scorer;
pub use query::{Dialect, PatternLimits, Query, QueryOptions, Subquery};
pub use request::{
    AddRequest, AggregateRequest, Candidate, CursorOptions, HybridRequest, RequestOptions,
    ReturnField, SearchRequest, Settings, SortBy,
};
pub use run::{Batch, Column, Run};
pub use shape::Surface;
pub use spell::{Dictionaries, Misspelled, SpellCheck};
pub use store::{IdPool, SparseVec, Vacant, shrink_if_sparse};
pub use stored::{
    DICT_MODULE_TYPE, INDEX_MODULE_TYPE, StoredIndex, StoredSearch, check_valkey_text_options,
    index_commands, write_index,
};
pub use text::StopWords;
pub use value::{Matches, Value};
pub use vector::SavedGraphs;
