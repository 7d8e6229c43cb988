//! Compressed and uncompressed chunks of a series.

use crate::Sample;
use crate::gorilla::{Gorilla, Reader, StoredGorilla};
use crate::plain::Plain;
use crate::policy::{DuplicateRejected, Policy, Upserted};

/// The chunk encoding. Discriminants match the RDB encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// 16 bytes per sample.
    Plain = 1,
    /// Gorilla compression.
    Compressed = 2,
}

/// A run of consecutive samples.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub enum Chunk {
    Plain(Plain),
    Gorilla(Gorilla),
}

/// A chunk's serialized form.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub enum StoredChunk<B> {
    Plain { first_time: u64, count: u64, size_bytes: u64, data: B },
    Gorilla(StoredGorilla<B>),
}

/// Chunk statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ChunkInfo {
    /// The times of the oldest and the newest sample, if there are any.
    pub time_range: Option<(u64, u64)>,
    pub sample_count: usize,
    pub size_bytes: usize,
}

macro_rules! of_either {
    ($self:expr, $chunk:ident => $what:expr) => {
        match $self {
            Chunk::Plain($chunk) => $what,
            Chunk::Gorilla($chunk) => $what,
        }
    };
}

impl Chunk {
    pub(crate) fn new(encoding: Encoding, size_bytes: u32) -> Chunk {
        match encoding {
            Encoding::Plain => Chunk::Plain(Plain::new(size_bytes as usize)),
            Encoding::Compressed => Chunk::Gorilla(Gorilla::new(size_bytes)),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Chunk::Plain(chunk) => chunk.samples().len(),
            Chunk::Gorilla(chunk) => chunk.len(),
        }
    }

    /// The first timestamp, or 0 if the chunk is empty.
    #[inline]
    pub(crate) fn first_time(&self) -> u64 {
        match self {
            Chunk::Plain(chunk) => chunk.samples().first().map_or(0, |sample| sample.time),
            Chunk::Gorilla(chunk) => chunk.first_time(),
        }
    }

    pub(crate) fn last(&self) -> Option<Sample> {
        match self {
            Chunk::Plain(chunk) => chunk.samples().last().copied(),
            Chunk::Gorilla(chunk) => (chunk.len() > 0).then(|| chunk.last()),
        }
    }

    /// The chunk's capacity in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        of_either!(self, chunk => chunk.size_bytes())
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        of_either!(self, chunk => chunk.heap_bytes())
    }

    #[inline]
    pub(crate) fn append(&mut self, sample: Sample) -> bool {
        of_either!(self, chunk => chunk.append(sample))
    }

    pub(crate) fn upsert(
        &mut self,
        sample: Sample,
        policy: Policy,
    ) -> Result<Upserted, DuplicateRejected> {
        of_either!(self, chunk => chunk.upsert(sample, policy))
    }

    pub(crate) fn remove(&mut self, from: u64, to: u64) -> usize {
        of_either!(self, chunk => chunk.remove(from, to))
    }

    /// Splits off the newer half.
    pub(crate) fn split(&mut self) -> Chunk {
        match self {
            Chunk::Plain(chunk) => Chunk::Plain(chunk.split()),
            Chunk::Gorilla(chunk) => Chunk::Gorilla(chunk.split()),
        }
    }

    pub(crate) fn reader(&self) -> ChunkReader<'_> {
        match self {
            Chunk::Plain(chunk) => ChunkReader::Plain(chunk.samples()),
            Chunk::Gorilla(chunk) => ChunkReader::Gorilla(chunk.reader()),
        }
    }

    pub(crate) fn info(&self) -> ChunkInfo {
        let times = self.last().map(|last| (self.first_time(), last.time));
        ChunkInfo { time_range: times, sample_count: self.len(), size_bytes: self.size_bytes() }
    }

    /// Returns the serialized form.
    pub fn to_stored(&self) -> StoredChunk<Vec<u8>> {
        match self {
            Chunk::Plain(chunk) => StoredChunk::Plain {
                first_time: self.first_time(),
                count: chunk.samples().len() as u64,
                size_bytes: chunk.size_bytes() as u64,
                data: chunk.data(),
            },
            Chunk::Gorilla(chunk) => StoredChunk::Gorilla(chunk.to_stored()),
        }
    }

    /// Validates and loads a serialized chunk.
    pub(crate) fn load(stored: &StoredChunk<&[u8]>, size_max: usize) -> Option<Chunk> {
        match stored {
            StoredChunk::Plain { count, size_bytes, data, .. } => {
                Plain::load(*count, *size_bytes, data, size_max).map(Chunk::Plain)
            }
            StoredChunk::Gorilla(stored) => Gorilla::load(stored, size_max).map(Chunk::Gorilla),
        }
    }
}

/// A cursor over a chunk's samples.
#[derive(Debug, Clone)]
pub(crate) enum ChunkReader<'a> {
    Plain(&'a [Sample]),
    Gorilla(Reader<'a>),
}

impl ChunkReader<'_> {
    /// Appends up to `count` samples. Returns false if none remain.
    pub(crate) fn fill(&mut self, count: usize, samples: &mut Vec<Sample>) -> bool {
        let old_len = samples.len();
        match self {
            ChunkReader::Plain(rest) => {
                let (next, tail) = rest.split_at(rest.len().min(count));
                samples.extend_from_slice(next);
                *rest = tail;
            }
            ChunkReader::Gorilla(reader) => reader.fill(count, samples),
        }
        samples.len() > old_len
    }
}
