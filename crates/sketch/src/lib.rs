//! Sketches: small answers about many items, within known errors.
//!
//! Owns Bloom and cuckoo filters, count-min and top-k sketches and t-digests, as Redis's module `bf` has
//! them: the same hashes, the same bytes, so that dumps and chunks can be exchanged with it. Knows
//! neither commands nor keys.
//!
//! **Invariants:** the same operations make the same sketch, on a replica as on its master. A sketch is
//! never larger than [`BYTES_MAX`]; what would be is refused before memory is reserved. What comes from
//! outside is checked before it becomes a sketch.

mod bits;
mod bloom;
mod count_min;
mod cuckoo;
mod hash;
mod t_digest;
mod top_k;

pub use bloom::{BadBloomChunk, Bloom, BloomFull, BloomLayer};
pub use count_min::{CountMin, CountOverflow};
pub use cuckoo::{Cuckoo, CuckooFull, CuckooShape};
pub use hash::murmur64;
use slotward_types::{ReadParts, WriteParts};
pub use t_digest::{COMPRESSION_MAX, Summary, TDigest, WeightOverflow};
pub use top_k::TopK;

/// The most bytes that a sketch has. A dump of it is as long as the longest string, at most.
pub const BYTES_MAX: usize = 511 << 20;

/// A sketch of any kind.
#[derive(Debug, Clone)]
pub enum Sketch {
    /// Whether an item was added.
    Bloom(Bloom),
    /// Whether an item was added and not removed.
    Cuckoo(Cuckoo),
    /// How often an item was counted.
    CountMin(CountMin),
    /// Which items were counted most.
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

    /// The name of its type in Redis's module.
    pub const fn name(self) -> &'static str {
        match self {
            SketchKind::Bloom => "MBbloom--",
            SketchKind::Cuckoo => "MBbloomCF",
            SketchKind::CountMin => "CMSk-TYPE",
            SketchKind::TopK => "TopK-TYPE",
            SketchKind::TDigest => "TDIS-TYPE",
        }
    }

    /// The version of the form in which it is written.
    pub const fn version(self) -> u64 {
        match self {
            SketchKind::Bloom => Bloom::VERSION,
            SketchKind::Cuckoo => Cuckoo::VERSION,
            SketchKind::CountMin => CountMin::VERSION,
            SketchKind::TopK => TopK::VERSION,
            SketchKind::TDigest => TDigest::VERSION,
        }
    }

    /// The kind whose type has this name.
    pub fn named(name: &str) -> Option<SketchKind> {
        SketchKind::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl Sketch {
    /// Its kind.
    pub fn kind(&self) -> SketchKind {
        match self {
            Sketch::Bloom(_) => SketchKind::Bloom,
            Sketch::Cuckoo(_) => SketchKind::Cuckoo,
            Sketch::CountMin(_) => SketchKind::CountMin,
            Sketch::TopK(_) => SketchKind::TopK,
            Sketch::TDigest(_) => SketchKind::TDigest,
        }
    }

    /// Bytes behind it.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Sketch::Bloom(bloom) => bloom.heap_bytes(),
            Sketch::Cuckoo(cuckoo) => cuckoo.heap_bytes(),
            Sketch::CountMin(counts) => counts.heap_bytes(),
            Sketch::TopK(top) => top.heap_bytes(),
            Sketch::TDigest(digest) => digest.heap_bytes(),
        }
    }

    /// Writes it as Redis's module does, in the newest version of its form.
    pub fn save(&self, out: &mut impl WriteParts) {
        match self {
            Sketch::Bloom(bloom) => bloom.save(out),
            Sketch::Cuckoo(cuckoo) => cuckoo.save(out),
            Sketch::CountMin(counts) => counts.save(out),
            Sketch::TopK(top) => top.save(out),
            Sketch::TDigest(digest) => digest.save(out),
        }
    }

    /// Reads what was written in this version of the form, which is not newer than
    /// [`SketchKind::version`].
    ///
    /// # Errors
    /// When these are not the parts of such a sketch.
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
}

/// One kind of sketch, as a type.
pub trait SketchType: Into<Sketch> {
    /// The sketch, if it is of this kind.
    fn of(sketch: &Sketch) -> Option<&Self>;
    /// The same, to change it.
    fn of_mut(sketch: &mut Sketch) -> Option<&mut Self>;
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
