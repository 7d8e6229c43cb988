//! Point-in-time views of large values, readable while the original is modified.
//!
//! Freezing a hash table copies only its groups, about twelve bytes per element; the records are
//! shared. Later writes retire the old records, which stay alive for the readers (copy-on-write).
//! Other values are copied.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_types::UnixMillis;

use super::Expiring;
use super::expiries::Expiries;
use super::record::{FieldRecord, MemberRecord, Record, ScoreRecord};
use crate::table::{Groups, Table};
use crate::value::{Str, Value, ValueRef};

/// Minimum element count for freezing a table. Smaller ones are about as fast to read directly.
const ELEMENTS_MIN: usize = 2048;
/// Minimum size in bytes for freezing any other value.
const BYTES_MIN: usize = 64 << 10;

/// A point-in-time view of a value.
#[derive(Debug)]
pub enum Frozen {
    /// A set.
    Set(FrozenSet),
    /// A hash.
    Hash(FrozenHash),
    /// A sorted set.
    ZSet(FrozenZSet),
    /// A copy of any other value.
    Copy(Value),
}

/// A frozen set, unordered.
#[derive(Debug)]
pub struct FrozenSet {
    pub(super) members: FrozenRecords<MemberRecord>,
    pub(super) expiry_times: ExpiryTimes,
}

/// A frozen hash, including field expiry times.
#[derive(Debug)]
pub struct FrozenHash {
    pub(super) fields: FrozenRecords<FieldRecord>,
    pub(super) expiry_times: ExpiryTimes,
}

/// A frozen sorted set: members and scores, unordered.
#[derive(Debug)]
pub struct FrozenZSet {
    pub(super) members: FrozenRecords<ScoreRecord>,
    pub(super) expiry_times: ExpiryTimes,
}

/// The expiry times of a frozen collection's members.
#[derive(Debug)]
pub struct ExpiryTimes(BTreeMap<Box<[u8]>, i64>);

impl ExpiryTimes {
    pub(super) fn of(collection: &impl Expiring) -> ExpiryTimes {
        ExpiryTimes(collection.expiries().map(Expiries::by_field).unwrap_or_default())
    }

    /// Whether no member has a TTL.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The member's expiry time, if any.
    pub fn get(&self, member: &[u8]) -> Option<UnixMillis> {
        self.0.get(member).copied().map(UnixMillis)
    }

    /// The members that have a TTL, with their expiry times.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], UnixMillis)> {
        self.0.iter().map(|(member, at)| (&**member, UnixMillis(*at)))
    }
}

impl ValueRef<'_> {
    /// Freezes the value if reading it under the lock would block other clients for too long.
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
            // Cloning a time series shares its chunks instead of copying them.
            ValueRef::Series(series) => series.heap_bytes() >= BYTES_MIN,
            ValueRef::Suggestions(texts) => texts.heap_bytes() >= BYTES_MIN,
        };
        is_large.then(|| Frozen::Copy(self.to_value()))
    }
}

impl FrozenSet {
    /// Number of members.
    #[allow(clippy::len_without_is_empty, reason = "never empty")]
    pub fn len(&self) -> usize {
        self.members.groups.len()
    }

    /// The members.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.members.iter()
    }

    /// The expiry times.
    pub fn expiry_times(&self) -> &ExpiryTimes {
        &self.expiry_times
    }
}

impl FrozenHash {
    /// Number of fields.
    #[allow(clippy::len_without_is_empty, reason = "never empty")]
    pub fn len(&self) -> usize {
        self.fields.groups.len()
    }

    /// The earliest field expiry time, if any.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        self.expiry_times.iter().map(|(_, at)| at).min()
    }

    /// Iterates over fields, values and expiry times.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8], Option<UnixMillis>)> {
        self.fields
            .iter()
            .map(|found| (found.field, found.value, self.expiry_times.get(found.field)))
    }

    /// The expiry times.
    pub fn expiry_times(&self) -> &ExpiryTimes {
        &self.expiry_times
    }
}

impl FrozenZSet {
    /// Number of members.
    #[allow(clippy::len_without_is_empty, reason = "never empty")]
    pub fn len(&self) -> usize {
        self.members.groups.len()
    }

    /// The members with their scores.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.members.iter().map(|found| (found.member, found.score))
    }

    /// The expiry times.
    pub fn expiry_times(&self) -> &ExpiryTimes {
        &self.expiry_times
    }
}

/// Records removed from their collection but still referenced by readers.
pub(crate) struct RetiredRecords<R: Record> {
    records: Mutex<Vec<R>>,
    tables: Mutex<Vec<Table<R>>>,
}

impl<R: Record> Default for RetiredRecords<R> {
    fn default() -> Self {
        RetiredRecords { records: Mutex::default(), tables: Mutex::default() }
    }
}

impl<R: Record> RetiredRecords<R> {
    /// Keeps a removed record alive for its readers.
    pub(crate) fn retire(&self, record: R) {
        self.records.lock().push(record);
    }

    /// Keeps all records of a dropped collection alive.
    pub(crate) fn retire_all(&self, table: Table<R>) {
        self.tables.lock().push(table);
    }
}

/// A collection's records at the time of the freeze.
pub(crate) struct FrozenRecords<R: Record> {
    groups: Groups,
    /// Kept alive by the readers; the collection holds a weak reference.
    _retired: Arc<RetiredRecords<R>>,
}

impl<R: Record> std::fmt::Debug for FrozenRecords<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FrozenRecords").field("len", &self.groups.len()).finish_non_exhaustive()
    }
}

impl<R: Record> FrozenRecords<R> {
    /// # Safety
    /// `groups` must point to the live records of a collection. From now on, that collection must
    /// move each record to `retired`, unmodified, instead of changing or dropping it.
    #[allow(unsafe_code)]
    pub(crate) unsafe fn new(groups: Groups, retired: Arc<RetiredRecords<R>>) -> FrozenRecords<R> {
        FrozenRecords { groups, _retired: retired }
    }

    #[allow(unsafe_code)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = R::View<'_>> {
        // SAFETY: by the contract of `new`, the records stay valid and unchanged while `_retired`
        // lives.
        self.groups.raws().map(|raw| unsafe { R::view(raw) })
    }
}
