//! Time series: compressed sample chunks, aggregation and a label index.
//!
//! Implements the series type and its queries. It treats keys only as names and is independent of
//! replies and clocks: retention is relative to the newest sample. Chunks are bit-compatible with
//! Redis's, so files and `DUMP` payloads copy them directly.
//!
//! **Invariants:** timestamps in a series are strictly ascending. A loaded chunk has been fully
//! decoded once, so later reads cannot fail.

mod aggregate;
mod buckets;
mod chunk;
mod file;
mod gorilla;
mod index;
mod matcher;
mod merge;
mod plain;
mod policy;
mod query;
mod rows;
mod rule;
mod series;
#[cfg(test)]
mod tests;
mod twa;

pub use aggregate::{Aggregation, Aggregator, InvalidState, StateField};
pub use buckets::{BucketStamp, Buckets, bucket_start};
pub use chunk::{Chunk, ChunkInfo, Encoding, StoredChunk};
pub use gorilla::StoredGorilla;
pub use index::LabelIndex;
pub use matcher::Matcher;
pub use merge::{Merged, merge};
pub use policy::{DuplicateRejected, Policy};
pub use query::{Query, Samples};
pub use rows::Rows;
pub use rule::Rule;
pub use series::{
    CHUNK_BYTES_DEFAULT, CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, CompactedSample, CompactionUpdate,
    IgnoreThresholds, InvalidSeries, Label, Series, Settings, StoredSeries, is_valid_chunk_size,
};

/// A timestamped value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// Milliseconds, usually since 1970.
    pub time: u64,
    /// The value.
    pub value: f64,
}
