//! Large values as they were at some moment, to be read while others change them.
//!
//! Taking a table costs a copy of its groups, about twelve bytes for each element: the records stay where
//! they are. Whoever changes the collection afterwards leaves the old records to those who still read
//! them. What is no table is copied.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_types::UnixMillis;

use super::record::{FieldRecord, MemberRecord, Record, ScoreRecord};
use crate::table::{Groups, Table};
use crate::value::{Str, Value, ValueRef};

/// From so many elements a table is worth freezing: below, it is read about as fast.
const ELEMENTS_MIN: usize = 2048;
/// From so many bytes anything else is.
const BYTES_MIN: usize = 64 << 10;

/// A value as it was when it was frozen.
#[derive(Debug)]
pub enum Frozen {
    /// A set.
    Set(FrozenSet),
    /// A hash.
    Hash(FrozenHash),
    /// A sorted set.
    ZSet(FrozenZSet),
    /// A copy of something else.
    Copy(Value),
}

/// Members without order.
#[derive(Debug)]
pub struct FrozenSet(pub(super) Records<MemberRecord>);

/// Fields with values, and when some of them end.
#[derive(Debug)]
pub struct FrozenHash {
    pub(super) fields: Records<FieldRecord>,
    pub(super) ends: BTreeMap<Box<[u8]>, i64>,
}

/// Members with scores, in no order.
#[derive(Debug)]
pub struct FrozenZSet(pub(super) Records<ScoreRecord>);

impl ValueRef<'_> {
    /// The value as it is now, if it is so large that reading it takes longer than others should wait.
    pub fn freeze_if_large(&self) -> Option<Frozen> {
        let is_large = match *self {
            ValueRef::Hash(hash) if hash.len() >= ELEMENTS_MIN => {
                return hash.freeze().map(Frozen::Hash);
            }
            ValueRef::Set(set) if set.len() >= ELEMENTS_MIN => {
                return set.freeze().map(Frozen::Set);
            }
            ValueRef::ZSet(zset) if zset.len() >= ELEMENTS_MIN => {
                return zset.freeze().map(Frozen::ZSet);
            }
            ValueRef::Hash(_) | ValueRef::Set(_) | ValueRef::ZSet(_) => false,
            ValueRef::String(Str::Int(_)) => false,
            ValueRef::String(Str::Bytes(bytes)) => bytes.len() >= BYTES_MIN,
            ValueRef::List(list) => list.heap_bytes() >= BYTES_MIN,
            ValueRef::Stream(stream) => stream.heap_bytes() >= BYTES_MIN,
            ValueRef::Array(array) => array.heap_bytes() >= BYTES_MIN,
            ValueRef::VectorSet(set) => set.heap_bytes() >= BYTES_MIN,
            ValueRef::Sketch(sketch) => sketch.heap_bytes() >= BYTES_MIN,
            ValueRef::Json(document) => document.heap_bytes() >= BYTES_MIN,
            // Its chunks are shared, not copied.
            ValueRef::Series(series) => series.heap_bytes() >= BYTES_MIN,
            ValueRef::Suggestions(texts) => texts.heap_bytes() >= BYTES_MIN,
        };
        is_large.then(|| Frozen::Copy(self.to_value()))
    }
}

impl FrozenSet {
    /// How many members there are.
    #[allow(clippy::len_without_is_empty, reason = "it is large")]
    pub fn len(&self) -> usize {
        self.0.groups.len()
    }

    /// The members.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter()
    }
}

impl FrozenHash {
    /// How many fields there are.
    #[allow(clippy::len_without_is_empty, reason = "it is large")]
    pub fn len(&self) -> usize {
        self.fields.groups.len()
    }

    /// When the first of them ends, if one does.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        self.ends.values().min().copied().map(UnixMillis)
    }

    /// The fields, their values, and when they end.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8], Option<UnixMillis>)> {
        self.fields.iter().map(|found| {
            let end = self.ends.get(found.field).copied().map(UnixMillis);
            (found.field, found.value, end)
        })
    }
}

impl FrozenZSet {
    /// How many members there are.
    #[allow(clippy::len_without_is_empty, reason = "it is large")]
    pub fn len(&self) -> usize {
        self.0.groups.len()
    }

    /// The members with their scores.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.0.iter().map(|found| (found.member, found.score))
    }
}

/// Records that are no longer in their collection but still read.
pub(crate) struct Grave<R: Record> {
    records: Mutex<Vec<R>>,
    tables: Mutex<Vec<Table<R>>>,
}

impl<R: Record> Default for Grave<R> {
    fn default() -> Self {
        Grave { records: Mutex::default(), tables: Mutex::default() }
    }
}

impl<R: Record> Grave<R> {
    /// Keeps a record for those who read it.
    pub(crate) fn take(&self, record: R) {
        self.records.lock().push(record);
    }

    /// Keeps all records of a collection that goes.
    pub(crate) fn take_all(&self, table: Table<R>) {
        self.tables.lock().push(table);
    }
}

/// The records that a collection had.
pub(crate) struct Records<R: Record> {
    groups: Groups,
    /// Lives as long as anybody reads; the collection knows it meanwhile.
    _grave: Arc<Grave<R>>,
}

impl<R: Record> std::fmt::Debug for Records<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Records").field("len", &self.groups.len()).finish_non_exhaustive()
    }
}

impl<R: Record> Records<R> {
    /// # Safety
    /// These groups name the live records of a collection that from now on leaves to the grave, unchanged,
    /// whatever it would change or drop.
    #[allow(unsafe_code)]
    pub(crate) unsafe fn new(groups: Groups, grave: Arc<Grave<R>>) -> Records<R> {
        Records { groups, _grave: grave }
    }

    #[allow(unsafe_code)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = R::View<'_>> {
        // SAFETY: `new` was promised that the records stay as they are while the grave lives.
        self.groups.raws().map(|raw| unsafe { R::view(raw) })
    }
}
