//! Value types and encodings, in borrowed and owned form.

use slotward_json::Document;
use slotward_sketch::{Sketch, SketchKind};
use slotward_suggest::Suggestions;
use slotward_timeseries::Series;
use slotward_types::{ModuleTypes, ModuleValue, UnixMillis};

use crate::collections::{Array, Hash, List, Set, SortedSet, Stream, VectorSet};

/// Error for an operation on a key of the wrong type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the key holds a value of another type")]
pub struct WrongType;

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Bytes or an integer.
    String,
    /// A list.
    List,
    /// A hash.
    Hash,
    /// A set.
    Set,
    /// A sorted set.
    ZSet,
    /// A stream.
    Stream,
    /// A sparse array.
    Array,
    /// A vector set.
    VectorSet,
    /// A probabilistic structure: a filter, a frequency sketch or a t-digest.
    Sketch(SketchKind),
    /// A JSON document.
    Json,
    /// A time series.
    Series,
    /// An autocomplete dictionary.
    Suggestions,
    /// A type of a loadable module, with its name.
    Module(&'static str),
}

impl Kind {
    /// The name that `TYPE` returns.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::List => "list",
            Kind::Hash => "hash",
            Kind::Set => "set",
            Kind::ZSet => "zset",
            Kind::Stream => "stream",
            Kind::Array => "array",
            Kind::VectorSet => "vectorset",
            Kind::Sketch(kind) => kind.name(),
            Kind::Json => slotward_json::TYPE_NAME,
            Kind::Series => Series::TYPE,
            Kind::Suggestions => Suggestions::TYPE,
            Kind::Module(name) => name,
        }
    }
}

/// A value's encoding, as reported by `OBJECT ENCODING`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Encoding {
    /// A string that is an integer.
    Int,
    /// A short string.
    EmbStr,
    /// A longer string.
    Raw,
    /// A packed small collection.
    ListPack,
    /// A packed small hash with field TTLs.
    ListPackEx,
    /// A list in several packed nodes.
    QuickList,
    /// A table of members or fields.
    HashTable,
    /// A small set of integers.
    IntSet,
    /// An ordered index paired with a hash table.
    SkipList,
    /// A stream.
    Stream,
    /// A sparse array.
    SlicedArray,
}

impl Encoding {
    /// The name that `OBJECT ENCODING` returns.
    pub const fn name(self) -> &'static str {
        match self {
            Encoding::Int => "int",
            Encoding::EmbStr => "embstr",
            Encoding::Raw => "raw",
            Encoding::ListPack => "listpack",
            Encoding::ListPackEx => "listpackex",
            Encoding::QuickList => "quicklist",
            Encoding::HashTable => "hashtable",
            Encoding::IntSet => "intset",
            Encoding::SkipList => "skiplist",
            Encoding::Stream => "stream",
            Encoding::SlicedArray => "sliced-array",
        }
    }
}

/// Size limits of the packed encodings. Names and defaults match Redis's settings.
#[derive(Debug, Clone)]
pub struct EncodingLimits {
    /// `hash-max-listpack-entries`
    pub hash_max_listpack_entries: usize,
    /// `hash-max-listpack-value`
    pub hash_max_listpack_value: usize,
    /// `set-max-intset-entries`
    pub set_max_intset_entries: usize,
    /// `set-max-listpack-entries`
    pub set_max_listpack_entries: usize,
    /// `set-max-listpack-value`
    pub set_max_listpack_value: usize,
    /// `zset-max-listpack-entries`
    pub zset_max_listpack_entries: usize,
    /// `zset-max-listpack-value`
    pub zset_max_listpack_value: usize,
    /// `list-max-listpack-size`: an element count if positive, a byte size class if negative.
    pub list_max_listpack_size: i64,
    /// `list-compress-depth`: accepted; nodes are not compressed in memory.
    pub list_compress_depth: usize,
    /// `stream-node-max-bytes`: size at which a new stream block is started; 0 = no limit.
    pub stream_node_max_bytes: usize,
    /// `stream-node-max-entries`: entries in a block, removed ones included; 0 = no limit.
    pub stream_node_max_entries: usize,
    /// The types of loadable modules that a decoded value may have.
    pub module_types: ModuleTypes,
}

impl Default for EncodingLimits {
    fn default() -> Self {
        Self {
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            list_max_listpack_size: -2,
            list_compress_depth: 0,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            module_types: ModuleTypes::NONE,
        }
    }
}

/// A borrowed string value.
#[derive(Debug, Clone, Copy)]
pub enum Str<'a> {
    /// An unboxed integer that represents its canonical decimal string.
    Int(i64),
    /// Any other string. It can spell an integer if it was edited or computed rather than set.
    Bytes(&'a [u8]),
}

impl<'a> Str<'a> {
    /// Length of the string form in bytes.
    #[allow(clippy::len_without_is_empty)] // An empty string value is a value like any other.
    pub fn len(&self) -> usize {
        match self {
            Str::Int(value) => itoa::Buffer::new().format(*value).len(),
            Str::Bytes(bytes) => bytes.len(),
        }
    }

    /// Calls `f` on the string's bytes.
    pub fn with_bytes<R>(&self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Str::Int(value) => f(itoa::Buffer::new().format(*value).as_bytes()),
            Str::Bytes(bytes) => f(bytes),
        }
    }

    /// A copy of the text.
    pub fn to_vec(&self) -> Vec<u8> {
        self.with_bytes(<[u8]>::to_vec)
    }

    /// Parses the string as a canonical integer. As in Redis: no `+`, leading zeros or spaces, and
    /// within 64 bits.
    pub fn as_int(&self) -> Option<i64> {
        match self {
            Str::Int(value) => Some(*value),
            Str::Bytes(bytes) => parse_int(bytes),
        }
    }

    /// An owned copy.
    pub fn to_buf(&self) -> StrBuf {
        match self {
            Str::Int(value) => StrBuf::Int(*value),
            Str::Bytes(bytes) => StrBuf::Bytes(bytes.to_vec()),
        }
    }

    /// The encoding's name as Redis would show it.
    pub fn encoding(&self) -> Encoding {
        match self {
            Str::Int(_) => Encoding::Int,
            // Redis embeds strings up to 44 bytes into the object.
            Str::Bytes(bytes) if bytes.len() <= 44 => Encoding::EmbStr,
            Str::Bytes(_) => Encoding::Raw,
        }
    }
}

/// Parses a canonical decimal `i64`.
pub(crate) fn parse_int(bytes: &[u8]) -> Option<i64> {
    let (negative, digits) = match bytes {
        [b'-', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    let mut magnitude = 0u64;
    for &digit in digits {
        // Nineteen digits stay below 2^64.
        magnitude = magnitude * 10 + u64::from(digit.checked_sub(b'0').filter(|d| *d <= 9)?);
    }
    if negative {
        (magnitude <= i64::MIN.unsigned_abs()).then(|| 0i64.wrapping_sub_unsigned(magnitude))
    } else {
        i64::try_from(magnitude).ok()
    }
}

/// An owned string value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StrBuf {
    /// An integer.
    Int(i64),
    /// Bytes.
    Bytes(Vec<u8>),
}

impl StrBuf {
    /// Copies `bytes`, or stores an integer if they are its canonical decimal form.
    pub fn from_bytes(bytes: &[u8]) -> StrBuf {
        parse_int(bytes).map_or_else(|| StrBuf::Bytes(bytes.to_vec()), StrBuf::Int)
    }

    /// Borrows the string.
    pub fn as_str(&self) -> Str<'_> {
        match self {
            StrBuf::Int(value) => Str::Int(*value),
            StrBuf::Bytes(bytes) => Str::Bytes(bytes),
        }
    }
}

/// A borrowed value of any type.
#[derive(Debug, Clone, Copy)]
pub enum ValueRef<'a> {
    /// A string.
    String(Str<'a>),
    /// A list.
    List(&'a List),
    /// A hash.
    Hash(&'a Hash),
    /// A set.
    Set(&'a Set),
    /// A sorted set.
    ZSet(&'a SortedSet),
    /// A stream.
    Stream(&'a Stream),
    /// A sparse array.
    Array(&'a Array),
    /// A vector set.
    VectorSet(&'a VectorSet),
    /// A sketch.
    Sketch(&'a Sketch),
    /// A JSON document.
    Json(&'a Document),
    /// A time series.
    Series(&'a Series),
    /// An autocomplete dictionary.
    Suggestions(&'a Suggestions),
    /// A value of a loadable module's type.
    Module(&'a ModuleValue),
}

impl ValueRef<'_> {
    /// The value's type.
    pub fn kind(&self) -> Kind {
        match self {
            ValueRef::String(_) => Kind::String,
            ValueRef::List(_) => Kind::List,
            ValueRef::Hash(_) => Kind::Hash,
            ValueRef::Set(_) => Kind::Set,
            ValueRef::ZSet(_) => Kind::ZSet,
            ValueRef::Stream(_) => Kind::Stream,
            ValueRef::Array(_) => Kind::Array,
            ValueRef::VectorSet(_) => Kind::VectorSet,
            ValueRef::Sketch(sketch) => Kind::Sketch(sketch.kind()),
            ValueRef::Json(_) => Kind::Json,
            ValueRef::Series(_) => Kind::Series,
            ValueRef::Suggestions(_) => Kind::Suggestions,
            ValueRef::Module(value) => Kind::Module(value.object.type_name()),
        }
    }

    /// The type name that `TYPE` returns.
    pub fn type_name(&self) -> &'static str {
        self.kind().name()
    }

    /// The value's encoding.
    pub fn encoding(&self) -> Encoding {
        match self {
            ValueRef::String(string) => string.encoding(),
            ValueRef::List(list) => list.encoding(),
            ValueRef::Hash(hash) => hash.encoding(),
            ValueRef::Set(set) => set.encoding(),
            ValueRef::ZSet(zset) => zset.encoding(),
            ValueRef::Stream(_) => Encoding::Stream,
            ValueRef::Array(_) => Encoding::SlicedArray,
            // In Redis these are module types, which have no encoding of their own.
            ValueRef::VectorSet(_)
            | ValueRef::Sketch(_)
            | ValueRef::Series(_)
            | ValueRef::Suggestions(_)
            | ValueRef::Module(_)
            | ValueRef::Json(_) => Encoding::Raw,
        }
    }

    /// The encoding name that `OBJECT ENCODING` returns.
    pub fn encoding_name(&self) -> &'static str {
        self.encoding().name()
    }

    /// Memory used by the value, excluding the key and entry.
    pub fn content_bytes(&self) -> usize {
        match self {
            ValueRef::String(string) => string.len(),
            ValueRef::List(list) => list.heap_bytes(),
            ValueRef::Hash(hash) => hash.heap_bytes(),
            ValueRef::Set(set) => set.heap_bytes(),
            ValueRef::ZSet(zset) => zset.heap_bytes(),
            ValueRef::Stream(stream) => stream.heap_bytes(),
            ValueRef::Array(array) => array.heap_bytes(),
            ValueRef::VectorSet(set) => set.heap_bytes(),
            ValueRef::Sketch(sketch) => sketch.heap_bytes(),
            ValueRef::Json(document) => document.heap_bytes(),
            ValueRef::Series(series) => series.heap_bytes(),
            ValueRef::Suggestions(suggestions) => suggestions.heap_bytes(),
            ValueRef::Module(value) => value.bytes,
        }
    }

    /// An owned copy. That of a module's value can only be saved.
    pub fn to_value(&self) -> Value {
        match *self {
            ValueRef::String(string) => Value::String(string.to_buf()),
            ValueRef::List(list) => Value::List(list.clone()),
            ValueRef::Hash(hash) => Value::Hash(hash.clone()),
            ValueRef::Set(set) => Value::Set(set.clone()),
            ValueRef::ZSet(zset) => Value::ZSet(zset.clone()),
            ValueRef::Stream(stream) => Value::Stream(Box::new(stream.clone())),
            ValueRef::Array(array) => Value::Array(array.clone()),
            ValueRef::VectorSet(set) => Value::VectorSet(Box::new(set.clone())),
            ValueRef::Sketch(sketch) => Value::Sketch(Box::new(sketch.clone())),
            ValueRef::Json(document) => Value::Json(document.clone()),
            ValueRef::Series(series) => Value::Series(Box::new(series.clone())),
            ValueRef::Suggestions(suggestions) => Value::Suggestions(Box::new(suggestions.clone())),
            ValueRef::Module(value) => Value::Module(value.freeze()),
        }
    }
}

/// An owned value of any type.
#[derive(Debug)]
pub enum Value {
    /// A string.
    String(StrBuf),
    /// A list.
    List(List),
    /// A hash.
    Hash(Hash),
    /// A set.
    Set(Set),
    /// A sorted set.
    ZSet(SortedSet),
    /// A stream.
    Stream(Box<Stream>),
    /// A sparse array.
    Array(Array),
    /// A vector set.
    VectorSet(Box<VectorSet>),
    /// A sketch.
    Sketch(Box<Sketch>),
    /// A JSON document.
    Json(Document),
    /// A time series.
    Series(Box<Series>),
    /// An autocomplete dictionary.
    Suggestions(Box<Suggestions>),
    /// A value of a loadable module's type.
    Module(ModuleValue),
}

impl Value {
    /// Borrows the value.
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Value::String(string) => ValueRef::String(string.as_str()),
            Value::List(list) => ValueRef::List(list),
            Value::Hash(hash) => ValueRef::Hash(hash),
            Value::Set(set) => ValueRef::Set(set),
            Value::ZSet(zset) => ValueRef::ZSet(zset),
            Value::Stream(stream) => ValueRef::Stream(stream),
            Value::Array(array) => ValueRef::Array(array),
            Value::VectorSet(set) => ValueRef::VectorSet(set),
            Value::Sketch(sketch) => ValueRef::Sketch(sketch),
            Value::Json(document) => ValueRef::Json(document),
            Value::Series(series) => ValueRef::Series(series),
            Value::Suggestions(suggestions) => ValueRef::Suggestions(suggestions),
            Value::Module(value) => ValueRef::Module(value),
        }
    }
}

/// A borrowed key and value.
#[derive(Debug, Clone, Copy)]
pub struct EntryRef<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: ValueRef<'a>,
    /// The expiry time, if any.
    pub expires_at: Option<UnixMillis>,
}

/// A borrowed key, and the type of its value.
#[derive(Debug, Clone, Copy)]
pub struct KeyRef<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The type of its value.
    pub kind: Kind,
}

/// Key metadata for `OBJECT`, `DEBUG OBJECT` and `MEMORY USAGE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The value's encoding.
    pub encoding: Encoding,
    /// Memory used by the key and value, including allocation overhead.
    pub memory_bytes: usize,
    /// Approximate size of the value in `DUMP` format.
    pub serialized_bytes: usize,
    /// Seconds since the last access or modification, depending on the access rule.
    pub idle_seconds: u64,
    /// The LFU counter, if LFU is in effect.
    pub lfu_count: u8,
    /// Always 1: values are not shared.
    pub refcount: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_canonical_integers_parse() {
        for (why, text, want) in [
            ("zero", "0", Some(0)),
            ("negative", "-12", Some(-12)),
            ("the largest", "9223372036854775807", Some(i64::MAX)),
            ("one more", "9223372036854775808", None),
            ("the smallest", "-9223372036854775808", Some(i64::MIN)),
            ("one less", "-9223372036854775809", None),
            ("beyond twenty digits", "100000000000000000000", None),
            ("negative zero", "-0", None),
            ("leading zero", "01", None),
            ("plus", "+1", None),
            ("space", " 1", None),
            ("nothing", "", None),
            ("only a sign", "-", None),
            ("a letter", "1a", None),
        ] {
            assert_eq!(parse_int(text.as_bytes()), want, "{why}");
        }
    }

    proptest! {
        #[test]
        fn integers_round_trip(value: i64) {
            prop_assert_eq!(parse_int(value.to_string().as_bytes()), Some(value));
        }
    }
}
