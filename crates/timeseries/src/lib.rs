//! Time series: samples in compressed chunks, their aggregation, and the labels that find them.
//!
//! Owns what a series is and what can be asked of it. Knows no key but by its name, no reply and no
//! clock: retention counts from the newest sample. Chunks have the bits that Redis's time series have,
//! so files and `DUMP` payloads are copies of what lies in memory.
//!
//! **Invariants:** the samples of a series have different times, in ascending order. A chunk that came
//! from outside has been read to its end once, so reading it again cannot fail.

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

pub use aggregate::{Aggregation, Aggregator, InvalidContext, Part};
pub use buckets::{BucketStamp, Buckets, bucket_start};
pub use chunk::{Chunk, ChunkInfo, Encoding, StoredChunk};
pub use gorilla::StoredGorilla;
pub use index::LabelIndex;
pub use matcher::Matcher;
pub use merge::{Merged, merge};
pub use policy::{Blocked, Policy};
pub use query::{Query, Samples};
pub use rows::Rows;
pub use rule::Rule;
pub use series::{
    CHUNK_BYTES_DEFAULT, CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, Handed, Ignore, InvalidSeries, Label,
    Revised, Series, Settings, StoredSeries, is_chunk_size,
};

/// A value at a time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// Milliseconds, usually since 1970.
    pub time: u64,
    /// The value.
    pub value: f64,
}
