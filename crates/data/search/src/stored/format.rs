//! Constants of the format in which Redis's module serializes its indexes.

use crate::{Metric, NumberType};

/// The name and version of the module type that holds the index definitions.
pub const INDEX_MODULE_TYPE: (&str, u64) = ("ft_index0", 23);
/// The versions of that type that Redis 8.0 to 8.10 write, by what each has changed.
pub(super) mod since {
    pub(crate) const INDEX_ALL: u64 = 24;
    /// Also the graph's epsilon, in place of the capacity.
    pub(crate) const VAMANA: u64 = 25;
    pub(crate) const RERANK: u64 = 27;
    pub(crate) const NEWEST: u64 = 27;
}
/// The name and version of the module type that holds the dictionaries.
pub const DICT_MODULE_TYPE: (&str, u64) = ("scdtype00", 1);

/// Languages, indexed by their serialized ID.
pub(super) const LANGUAGES: &[&str] = &[
    "english",
    "arabic",
    "basque",
    "catalan",
    "chinese",
    "danish",
    "dutch",
    "finnish",
    "french",
    "german",
    "greek",
    "hindi",
    "hungarian",
    "italian",
    "indonesian",
    "irish",
    "lithuanian",
    "nepali",
    "norwegian",
    "portuguese",
    "romanian",
    "russian",
    "spanish",
    "swedish",
    "tamil",
    "turkish",
    "armenian",
    "serbian",
    "yiddish",
];

/// Index flags.
pub(super) mod index_bit {
    pub(crate) const OFFSETS: u64 = 1;
    pub(crate) const FIELDS: u64 = 2;
    pub(crate) const STOP_WORDS: u64 = 8;
    pub(crate) const FREQUENCIES: u64 = 0x10;
    pub(crate) const HIGHLIGHTS: u64 = 0x40;
    pub(crate) const MANY_TEXT_FIELDS: u64 = 0x80;
    pub(crate) const SYNONYMS: u64 = 0x100;
    pub(crate) const TEMPORARY: u64 = 0x200;
    pub(crate) const PHONETIC: u64 = 0x400;
    pub(crate) const SKIPS_SCAN: u64 = 0x1000;
    pub(crate) const ALIASES: u64 = 0x4000;
    pub(crate) const VECTORS: u64 = 0x8000;
    pub(crate) const SUFFIXES: u64 = 0x1_0000;
    pub(crate) const SHAPES: u64 = 0x4_0000;
    pub(crate) const TEXTS: u64 = 0x8_0000;
}

/// Field flags.
pub(super) mod field_bit {
    pub(crate) const SORTABLE: u64 = 1;
    pub(crate) const NO_STEM: u64 = 2;
    pub(crate) const NO_INDEX: u64 = 4;
    pub(crate) const PHONETIC: u64 = 8;
    pub(crate) const UNNORMALIZED: u64 = 32;
    pub(crate) const SUFFIXES: u64 = 64;
    pub(crate) const EMPTY: u64 = 256;
    pub(crate) const MISSING: u64 = 512;
}

/// Field types.
pub(super) mod kind {
    pub(crate) const TEXT: u64 = 1;
    pub(crate) const NUMERIC: u64 = 2;
    pub(crate) const GEO: u64 = 4;
    pub(crate) const TAG: u64 = 8;
    pub(crate) const VECTOR: u64 = 16;
    pub(crate) const SHAPE: u64 = 32;
}

/// The sort index of a field that is not sortable.
pub(super) const NO_SORT_INDEX: u64 = u64::MAX;
/// The timeout of an index that is not `TEMPORARY`.
pub(super) const NO_TIMEOUT: u64 = (-1000i64).cast_unsigned();
/// The initial vector capacity that Redis reserves.
pub(super) const VECTOR_CAPACITY: u64 = 1024;

/// Element types and metrics of vector fields, indexed by their serialized ID.
pub(super) const NUMBER_TYPES: &[NumberType] = &[
    NumberType::Float32,
    NumberType::Float64,
    NumberType::BFloat16,
    NumberType::Float16,
    NumberType::Int8,
    NumberType::UInt8,
];
pub(super) const METRICS: &[Metric] = &[Metric::L2, Metric::InnerProduct, Metric::Cosine];
