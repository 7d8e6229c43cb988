//! Probabilistic data structures: compact summaries with bounded error.
//!
//! Implements Bloom and cuckoo filters, count-min and top-k sketches, and t-digests. Hashes and
//! encodings match Redis's `bf` module, so dumps and chunks are interchangeable. The crate is
//! independent of commands and keys.
//!
//! **Invariants:** operations are deterministic, so a replica's sketch equals its master's. A
//! sketch never exceeds [`BYTES_MAX`], which is checked before allocating. External data is
//! validated on load.

mod bits;
mod bloom;
mod count_min;
mod cuckoo;
mod hash;
mod pieces;
mod t_digest;
mod top_k;

pub use bloom::{BadBloomChunk, Bloom, BloomFull, BloomLayer, ValkeyRules};
pub use count_min::{CountMin, CountOverflow};
pub use cuckoo::{Cuckoo, CuckooFull, CuckooParams};
pub use hash::murmur64;
use slotward_types::{Defrag, InvalidParts, ReadParts, WriteParts};
pub use t_digest::{COMPRESSION_MAX, Summary, TDigest, WeightOverflow};
pub use top_k::{StoredItem, TopK};

/// Maximum sketch size. Keeps a dump within the largest replicated command.
pub const BYTES_MAX: usize = 1023 << 20;
/// The error for loading a filter above [`BYTES_MAX`].
pub const TOO_LARGE: InvalidParts =
    InvalidParts("a Bloom or cuckoo filter above the limit of 1023 MB");

/// A sketch of any kind.
#[derive(Debug, Clone)]
pub enum Sketch {
    /// Set membership.
    Bloom(Bloom),
    /// Set membership with deletion.
    Cuckoo(Cuckoo),
    /// Item frequencies.
    CountMin(CountMin),
    /// The most frequent items.
    TopK(TopK),
    /// Quantiles of numbers.
    TDigest(TDigest),
}

/// The kind of a sketch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum SketchKind {
    Bloom,
    Cuckoo,
    CountMin,
    TopK,
    TDigest,
}

impl SketchKind {
    const ALL: [SketchKind; 5] = [
        SketchKind::Bloom,
        SketchKind::Cuckoo,
        SketchKind::CountMin,
        SketchKind::TopK,
        SketchKind::TDigest,
    ];

    /// The type name in Redis's module.
    pub const fn name(self) -> &'static str {
        match self {
            SketchKind::Bloom => "MBbloom--",
            SketchKind::Cuckoo => "MBbloomCF",
            SketchKind::CountMin => "CMSk-TYPE",
            SketchKind::TopK => "TopK-TYPE",
            SketchKind::TDigest => "TDIS-TYPE",
        }
    }

    /// The encoding version used for writing.
    pub const fn version(self) -> u64 {
        match self {
            SketchKind::Bloom => Bloom::VERSION,
            SketchKind::Cuckoo => Cuckoo::VERSION,
            SketchKind::CountMin => CountMin::VERSION,
            SketchKind::TopK => TopK::VERSION,
            SketchKind::TDigest => TDigest::VERSION,
        }
    }

    /// Looks up a kind by type name.
    pub fn from_name(name: &str) -> Option<SketchKind> {
        SketchKind::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl Sketch {
    /// The sketch's kind.
    pub fn kind(&self) -> SketchKind {
        match self {
            Sketch::Bloom(_) => SketchKind::Bloom,
            Sketch::Cuckoo(_) => SketchKind::Cuckoo,
            Sketch::CountMin(_) => SketchKind::CountMin,
            Sketch::TopK(_) => SketchKind::TopK,
            Sketch::TDigest(_) => SketchKind::TDigest,
        }
    }

    /// Heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Sketch::Bloom(bloom) => bloom.heap_bytes(),
            Sketch::Cuckoo(cuckoo) => cuckoo.heap_bytes(),
            Sketch::CountMin(counts) => counts.heap_bytes(),
            Sketch::TopK(top) => top.heap_bytes(),
            Sketch::TDigest(digest) => digest.heap_bytes(),
        }
    }

    /// The name and the version of the module type that [`Sketch::save`] writes.
    pub fn saved_type(&self) -> (&'static str, u64) {
        match self {
            Sketch::Bloom(bloom) if bloom.is_like_valkey() => ValkeyRules::TYPE,
            _ => (self.kind().name(), self.kind().version()),
        }
    }

    /// Serializes the sketch in the newest encoding of the module that it comes from.
    pub fn save(&self, out: &mut impl WriteParts) {
        match self {
            Sketch::Bloom(bloom) => bloom.save(out),
            Sketch::Cuckoo(cuckoo) => cuckoo.save(out),
            Sketch::CountMin(counts) => counts.save(out),
            Sketch::TopK(top) => top.save(out),
            Sketch::TDigest(digest) => digest.save(out),
        }
    }

    /// Deserializes a sketch. `version` must not exceed [`SketchKind::version`].
    ///
    /// # Errors
    /// If the payload is not a valid sketch of this kind.
    pub fn load<R: ReadParts>(
        kind: SketchKind,
        version: u64,
        input: &mut R,
    ) -> Result<Sketch, R::Error> {
        Ok(match kind {
            SketchKind::Bloom => Sketch::Bloom(Bloom::load(version, input)?),
            SketchKind::Cuckoo => Sketch::Cuckoo(Cuckoo::load(version, input)?),
            SketchKind::CountMin => Sketch::CountMin(CountMin::load(input)?),
            SketchKind::TopK => Sketch::TopK(TopK::load(input)?),
            SketchKind::TDigest => Sketch::TDigest(TDigest::load(input)?),
        })
    }

    /// Defragments a filter's pages, which a clone would share.
    pub fn defragment(&mut self, defrag: &mut Defrag) {
        match self {
            Sketch::Bloom(filter) => filter.defragment(defrag),
            Sketch::Cuckoo(filter) => filter.defragment(defrag),
            Sketch::CountMin(_) | Sketch::TopK(_) | Sketch::TDigest(_) => {}
        }
    }
}

/// A concrete sketch type.
pub trait SketchType: Into<Sketch> {
    /// Downcasts a sketch to this type.
    fn of(sketch: &Sketch) -> Option<&Self>;
    /// Downcasts a sketch to this type, mutably.
    fn of_mut(sketch: &mut Sketch) -> Option<&mut Self>;
}

impl SketchType for Sketch {
    fn of(sketch: &Sketch) -> Option<&Self> {
        Some(sketch)
    }

    fn of_mut(sketch: &mut Sketch) -> Option<&mut Self> {
        Some(sketch)
    }
}

macro_rules! sketch_type {
    ($($name:ident)*) => {$(
        impl From<$name> for Sketch {
            fn from(sketch: $name) -> Sketch {
                Sketch::$name(sketch)
            }
        }

        impl SketchType for $name {
            fn of(sketch: &Sketch) -> Option<&Self> {
                if let Sketch::$name(own) = sketch { Some(own) } else { None }
            }

            fn of_mut(sketch: &mut Sketch) -> Option<&mut Self> {
                if let Sketch::$name(own) = sketch { Some(own) } else { None }
            }
        }
    )*};
}

sketch_type!(Bloom Cuckoo CountMin TopK TDigest);

#[cfg(test)]
mod tests;
