//! Which values may move to the tier, and how they are encoded there.

use std::sync::Arc;

use slotward_tier::{Item, Location, Record, Selection, Store};
use slotward_types::UnixMillis;

use crate::db::SampledKey;
use crate::entry::EntryView;
use crate::keyspace::{DbIndex, Keyspace};
use crate::value::{Encoding, EncodingLimits, EntryRef, Kind, Str, StrBuf, Value, ValueRef};

/// Rebuilding a table with more elements would hold its slot for too long.
const ELEMENTS_MAX: usize = 2047;

/// Whether memory has room for more values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FreeMemory {
    /// Nothing needs to be offloaded.
    Ample,
    /// There is room, but other values are offloaded to keep it.
    Tight,
    /// Offloading is about to make room.
    Soon,
    /// There is none, and none can be made.
    None,
}

/// The node's side of tiering.
pub trait Tiering: Send + Sync {
    /// The store.
    fn store(&self) -> &Store;

    /// The size below which values stay in memory.
    fn value_bytes_min(&self) -> usize;

    /// Serializes a value other than a string.
    fn encode(&self, value: &ValueRef<'_>) -> Vec<u8>;

    /// The inverse of [`Tiering::encode`].
    fn decode(&self, bytes: &[u8], limits: &EncodingLimits) -> Value;

    /// The state of memory.
    fn free_memory(&self) -> FreeMemory;

    /// Whether memory stays above its limit once the queued values have been written.
    fn is_above_limit(&self) -> bool;

    /// Counts the key with this hash as used often.
    fn mark_as_hot(&self, hash: u64);

    /// Whether a read should bring the value of the key with this hash back into memory.
    fn should_promote(&self, key: &SampledKey<'_>, hash: u64) -> bool;
}

/// What an entry remembers about its offloaded value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Form {
    pub(crate) kind: Kind,
    pub(crate) encoding: Encoding,
    pub(crate) has_encoding_override: bool,
}

const fn form(kind: Kind, encoding: Encoding) -> Form {
    Form { kind, encoding, has_encoding_override: false }
}

/// Every form that can be offloaded. A record stores the index in the low bits of its form byte.
const FORMS: [Form; 13] = [
    form(Kind::String, Encoding::Raw),
    form(Kind::String, Encoding::EmbStr),
    Form { has_encoding_override: true, ..form(Kind::String, Encoding::Raw) },
    form(Kind::Hash, Encoding::ListPack),
    form(Kind::Hash, Encoding::HashTable),
    form(Kind::Json, Encoding::Raw),
    form(Kind::List, Encoding::ListPack),
    form(Kind::List, Encoding::QuickList),
    form(Kind::Set, Encoding::IntSet),
    form(Kind::Set, Encoding::ListPack),
    form(Kind::Set, Encoding::HashTable),
    form(Kind::ZSet, Encoding::ListPack),
    form(Kind::ZSet, Encoding::SkipList),
];

const FORM_BITS: u32 = 4;
const _: () = assert!(FORMS.len() <= 1 << FORM_BITS);

/// Sizes in memory, in percent of the encoded size. A table of short members is many times larger
/// than its record. The high bits of a record's form byte are an index into this.
const EXPANSION_PERCENTS: [usize; 1 << (u8::BITS - FORM_BITS)] =
    [100, 130, 170, 220, 280, 360, 460, 600, 780, 1000, 1300, 1700, 2200, 2800, 3600, 4600];

/// The form byte of a value with this form's index and these sizes.
pub(crate) fn form_byte(index: u8, memory_bytes: usize, encoded_bytes: usize) -> u8 {
    let percent = memory_bytes * 100 / encoded_bytes.max(1);
    let expansion = EXPANSION_PERCENTS.iter().rposition(|step| *step <= percent).unwrap_or(0);
    index | (expansion as u8) << FORM_BITS
}

/// The memory that a record's value takes once it is decoded. It may be up to a third more.
pub fn loaded_bytes(location: &Location) -> usize {
    location.bytes() * EXPANSION_PERCENTS[usize::from(location.form() >> FORM_BITS)] / 100
}

impl Form {
    fn of_byte(byte: u8) -> Form {
        FORMS[usize::from(byte % (1 << FORM_BITS))]
    }

    pub(crate) fn of_record(record: &Record) -> Form {
        Form::of_byte(record.form())
    }

    /// Limits under which a hash, set or sorted set stays packed or stays a table, whatever the settings
    /// are now. That keeps a table's scan cursors valid.
    fn limits(self, current: &EncodingLimits) -> EncodingLimits {
        let is_packed = matches!(self.encoding, Encoding::ListPack | Encoding::IntSet);
        let packed_max = if is_packed { usize::MAX } else { 0 };
        EncodingLimits {
            hash_max_listpack_entries: packed_max,
            hash_max_listpack_value: packed_max,
            set_max_intset_entries: packed_max,
            set_max_listpack_entries: packed_max,
            set_max_listpack_value: packed_max,
            zset_max_listpack_entries: packed_max,
            zset_max_listpack_value: packed_max,
            ..current.clone()
        }
    }
}

/// The sizes of the values that may be offloaded.
#[derive(Debug, Clone, Copy)]
pub struct SizeRange {
    min: usize,
    max: usize,
}

impl SizeRange {
    /// The range that is in effect.
    pub fn of(tiering: &dyn Tiering) -> SizeRange {
        let max = tiering.store().geometry().record_bytes_max();
        SizeRange { min: tiering.value_bytes_min(), max }
    }
}

/// The index of the entry's form, if its value may be offloaded.
pub(crate) fn eligible_form(entry: EntryView<'_>, sizes: SizeRange) -> Option<u8> {
    // Offloading a value that a snapshot has borrowed would free nothing.
    if entry.is_offloaded() || entry.is_integer() || entry.is_borrowed() {
        return None;
    }
    let value = entry.value();
    let is_eligible = (sizes.min..=sizes.max).contains(&value.content_bytes())
        && value.as_expiring().is_none_or(|members| {
            members.member_count() <= ELEMENTS_MAX && members.next_expiry().is_none()
        });
    if !is_eligible {
        return None;
    }
    let has_encoding_override = entry.holder().has_encoding_override();
    let form = Form { kind: value.kind(), encoding: entry.encoding(), has_encoding_override };
    FORMS.iter().position(|known| *known == form).map(|index| index as u8)
}

/// Builds the value of a record.
pub(crate) fn decode(tiering: &dyn Tiering, item: Item<'_>, limits: &EncodingLimits) -> Value {
    match Form::of_byte(item.form) {
        Form { kind: Kind::String, .. } => Value::String(StrBuf::Bytes(item.value.to_vec())),
        form => tiering.decode(item.value, &form.limits(limits)),
    }
}

/// An offloaded key, as a snapshot receives it.
#[derive(Clone, Copy)]
pub struct OffloadedEntry<'a> {
    /// The key.
    pub key: &'a [u8],
    record: &'a Record,
    expires_at: Option<UnixMillis>,
}

impl<'a> OffloadedEntry<'a> {
    pub(crate) fn of(entry: EntryView<'a>) -> Option<OffloadedEntry<'a>> {
        let record = entry.record()?;
        Some(OffloadedEntry { key: entry.key(), record, expires_at: entry.expires_at() })
    }
}

/// The offloaded keys of a snapshot. Their values stay on disk until it has read them.
#[derive(Default)]
pub struct OffloadedEntries(Selection);

impl OffloadedEntries {
    /// Adds a key, without reading its value.
    pub fn add(&mut self, db: DbIndex, entry: OffloadedEntry<'_>) {
        self.0.add(entry.record, db.0, entry.expires_at);
    }

    /// Whether no key has been added.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads the keys in file order. Blocks, so the caller must hold no slot.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub fn read<E>(
        self,
        keyspace: &Keyspace,
        mut visit: impl FnMut(DbIndex, &EntryRef<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(tiering) = keyspace.tiering() else { return Ok(()) };
        let limits = EncodingLimits::default();
        self.0.read(|db, item| {
            let decoded;
            let value = if Form::of_byte(item.form).kind == Kind::String {
                ValueRef::String(Str::Bytes(item.value))
            } else {
                decoded = decode(tiering, item, &limits);
                decoded.as_ref()
            };
            visit(DbIndex(db), &EntryRef { key: item.key, value, expires_at: item.expires_at })
        })
    }
}

impl Keyspace {
    /// Lets values move to a tier.
    ///
    /// # Panics
    /// If the keyspace has one already.
    pub fn set_tiering(&self, tiering: Arc<dyn Tiering>) {
        assert!(self.tiering.set(tiering).is_ok(), "the keyspace has a tier already");
    }

    /// The tier, if there is one.
    #[inline]
    pub fn tiering(&self) -> Option<&dyn Tiering> {
        self.tiering.get().map(|tiering| &**tiering)
    }
}
