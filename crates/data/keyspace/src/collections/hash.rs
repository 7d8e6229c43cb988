//! Hashes: fields with values.
//!
//! A small hash is one packed sequence of alternating fields and values; a large one is a hash
//! table of field/value records.

use slotward_types::{Defrag, Relocate, UnixMillis};

use super::has_duplicates;
use super::index::Index;
use super::item::Item;
use super::one_of::{Form, Never, OneOf};
use super::pack::{InvalidPack, PACK_BYTES_MAX, Pack, PackIter};
use super::record::{FieldRecord, FieldView, Record};
use super::{DefragStep, Expiring};
use crate::value::{Encoding, EncodingLimits};

/// A map from fields to values.
pub struct Hash {
    pub(super) body: Body,
}

type Body = OneOf<Pack, Box<Index<FieldRecord>>, Never>;

impl Clone for Hash {
    fn clone(&self) -> Self {
        let body = match self.body.get() {
            Form::Packed(pack) => Body::packed(pack.clone()),
            Form::Large(table) => Body::large(Box::new(table.clone())),
        };
        Hash { body: body.with_expiries_of(&self.body) }
    }
}

impl Default for Hash {
    fn default() -> Self {
        Hash::new()
    }
}

impl std::fmt::Debug for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Hash {
    /// Creates an empty hash.
    pub fn new() -> Hash {
        Hash { body: Body::packed(Pack::new()) }
    }

    /// An empty hash for `len` fields, already in its final encoding.
    pub fn for_len(len: usize, limits: &EncodingLimits) -> Hash {
        let mut hash = Hash::new();
        if len > limits.hash_max_listpack_entries {
            hash.make_large();
        }
        hash
    }

    /// Builds a hash from a packed sequence of alternating fields and values.
    ///
    /// # Errors
    /// If a value is missing or a field is duplicated.
    pub fn from_pack(pack: Pack, limits: &EncodingLimits) -> Result<Hash, InvalidPack> {
        if !pack.len().is_multiple_of(2) || has_duplicates(pack.iter().step_by(2), pack.len() / 2) {
            return Err(InvalidPack);
        }
        let too_long = |item: Item<'_>| item.len() > limits.hash_max_listpack_value;
        let large = pack.len() / 2 > limits.hash_max_listpack_entries || pack.iter().any(too_long);
        let mut hash = Hash { body: Body::packed(pack) };
        if large {
            hash.make_large();
        }
        Ok(hash)
    }

    /// Returns the pack if the hash is small and no field has a TTL.
    pub fn as_pack(&self) -> Option<&Pack> {
        match self.body.get() {
            Form::Packed(pack) if self.next_expiry().is_none() => Some(pack),
            _ => None,
        }
    }

    /// The table, if the hash is stored as one.
    #[inline]
    pub(super) fn index(&self) -> Option<&Index<FieldRecord>> {
        if let Form::Large(table) = self.body.get() { Some(table) } else { None }
    }

    pub(super) fn set_large_expiry(&mut self, field: &[u8], at: Option<UnixMillis>) {
        if let Form::Large(table) = self.body.get_mut() {
            table.set_expiry(field, at);
        }
    }

    /// The position of a field in a packed hash.
    pub(super) fn position(&self, field: &[u8]) -> Option<usize> {
        let Form::Packed(pack) = self.body.get() else { return None };
        Some(pack.index_of(pack.find(field, 2)?) / 2)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = Item<'_>> {
        self.iter().map(|(field, _)| field)
    }

    /// Number of fields.
    pub fn len(&self) -> usize {
        match self.body.get() {
            Form::Packed(pack) => pack.len() / 2,
            Form::Large(table) => table.len(),
        }
    }

    /// Whether the hash is empty.
    pub fn is_empty(&self) -> bool {
        match self.body.get() {
            Form::Packed(pack) => pack.is_empty(),
            Form::Large(table) => table.len() == 0,
        }
    }

    /// `listpack`, `listpackex` or `hashtable`.
    pub fn encoding(&self) -> Encoding {
        match self.body.get() {
            Form::Packed(_) if self.body.expiries().is_some() => Encoding::ListPackEx,
            Form::Packed(_) => Encoding::ListPack,
            Form::Large(_) => Encoding::HashTable,
        }
    }

    /// Heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        let members = match self.body.get() {
            Form::Packed(pack) => pack.allocated_bytes(),
            Form::Large(table) => table.heap_bytes(),
        };
        members + self.body.expiry_bytes()
    }

    /// The value of a field.
    #[inline]
    pub fn get(&self, field: &[u8]) -> Option<Item<'_>> {
        match self.body.get() {
            Form::Packed(pack) => {
                let at = pack.find(field, 2)?;
                Some(pack.read(pack.skip(at)).0)
            }
            Form::Large(table) => {
                table.get(table.hash(field), field).map(|found| Item::Bytes(found.value))
            }
        }
    }

    /// Prefetches these fields of a large hash.
    pub(crate) fn prefetch(&self, fields: &[&[u8]]) {
        match self.body.get() {
            Form::Packed(_) => {}
            Form::Large(table) => table.prefetch(fields),
        }
    }

    /// Whether the field exists.
    pub fn contains(&self, field: &[u8]) -> bool {
        match self.body.get() {
            Form::Packed(pack) => pack.find(field, 2).is_some(),
            Form::Large(table) => table.get(table.hash(field), field).is_some(),
        }
    }

    /// Sets a field's value and clears its TTL. Returns `true` if the field is new.
    #[inline]
    pub fn insert(&mut self, field: &[u8], value: &[u8], limits: &EncodingLimits) -> bool {
        if self.body.expiries().is_some() {
            self.set_member_expiry(field, None);
        }
        self.set(field, value, false, limits)
    }

    /// Sets a field's value and keeps its TTL. Returns `true` if the field is new.
    #[inline]
    pub fn set_value(&mut self, field: &[u8], value: &[u8], limits: &EncodingLimits) -> bool {
        self.set(field, value, true, limits)
    }

    /// Sets a field's value. In a packed hash, it always keeps its TTL.
    #[inline]
    fn set(
        &mut self,
        field: &[u8],
        value: &[u8],
        keeps_ttl: bool,
        limits: &EncodingLimits,
    ) -> bool {
        self.make_room_for_expiry();
        if let Form::Packed(pack) = self.body.get_mut() {
            let longest = field.len().max(value.len());
            if longest <= limits.hash_max_listpack_value {
                if let Some(at) = pack.find(field, 2) {
                    let at = pack.skip(at);
                    pack.replace(at, Item::of(value));
                    return false;
                }
                let added_bytes = field.len() + value.len() + 16;
                if pack.len() / 2 < limits.hash_max_listpack_entries
                    && pack.used_bytes() + added_bytes <= PACK_BYTES_MAX
                {
                    pack.insert(pack.end(), &[Item::of(field), Item::of(value)]);
                    return true;
                }
            }
            self.make_large();
        }
        match self.body.get_mut() {
            Form::Large(table) => set_in_table(table, field, value, keeps_ttl),
            Form::Packed(_) => unreachable!("converted to a table above"),
        }
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self.body.split_mut() {
            (Form::Packed(pack), expiries) => {
                let Some(at) = pack.find(field, 2) else { return false };
                if let Some(expiries) = expiries {
                    let position = pack.index_of(at) / 2;
                    expiries.on_remove(position..position + 1);
                }
                pack.remove(at, 2);
                true
            }
            (Form::Large(table), _) => table.remove(table.hash(field), field),
        }
    }

    /// All fields with their values.
    pub fn iter(&self) -> impl Iterator<Item = (Item<'_>, Item<'_>)> {
        let (pack, table) = match self.body.get() {
            Form::Packed(pack) => (Some(Pairs(pack.iter())), None),
            Form::Large(table) => (None, Some(table.iter())),
        };
        let records = table.into_iter().flatten();
        pack.into_iter().flatten().chain(records.map(items_of))
    }

    /// Runs one scan step from `cursor` (0 to start) and returns the next cursor, or 0 when done.
    /// Every field present for the whole scan is visited.
    pub fn scan(&self, cursor: u64, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) -> u64 {
        match self.body.get() {
            Form::Packed(pack) => {
                Pairs(pack.iter()).for_each(|(field, value)| visit(field, value));
                0
            }
            Form::Large(table) => table
                .scan(cursor, |found| visit(Item::Bytes(found.field), Item::Bytes(found.value))),
        }
    }

    /// Returns a field and its value, selected by `random`.
    pub fn random(&self, random: u64) -> Option<(Item<'_>, Item<'_>)> {
        match self.body.get() {
            Form::Packed(pack) => {
                let count = pack.len() / 2;
                let index = random.checked_rem(count as u64)? as usize;
                let (field, next) = pack.read(pack.seek(index * 2)?);
                Some((field, pack.read(next).0))
            }
            Form::Large(table) => table.random(random).map(items_of),
        }
    }

    pub(super) fn make_large(&mut self) {
        let Form::Packed(pack) = self.body.get() else { return };
        let mut table = Box::new(Index::new());
        for (field, value) in Pairs(pack.iter()) {
            field.with_bytes(|field| {
                value.with_bytes(|value| {
                    table.insert(table.hash(field), FieldRecord::new(field, value));
                })
            });
        }
        let expiries = self.first_to_expire(usize::MAX);
        self.body = Body::large(table);
        self.restore_expiries(expiries);
    }

    /// Runs one step of defragmentation. Returns the next position if more steps are needed.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        self.body.relocate(defrag);
        let Form::Large(table) = self.body.get_mut() else { return None };
        table.defragment(step, defrag)
    }
}

fn set_in_table(
    table: &mut Index<FieldRecord>,
    field: &[u8],
    value: &[u8],
    keeps_ttl: bool,
) -> bool {
    let hash = table.hash(field);
    let existed = table.update(hash, field, |record, may_edit| {
        let expires_at = record.expires_at().filter(|_| keeps_ttl);
        if may_edit && expires_at == record.expires_at() && record.overwrite(value) {
            return None;
        }
        let new = FieldRecord::new(field, value);
        Some(if expires_at.is_some() { new.with_expiry(expires_at) } else { new })
    });
    if !existed {
        table.insert(hash, FieldRecord::new(field, value));
    }
    !existed
}

fn items_of(found: FieldView<'_>) -> (Item<'_>, Item<'_>) {
    (Item::Bytes(found.field), Item::Bytes(found.value))
}

/// Iterates over a packed sequence in pairs.
pub(crate) struct Pairs<'a>(pub(crate) PackIter<'a>);

impl<'a> Iterator for Pairs<'a> {
    type Item = (Item<'a>, Item<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let first = self.0.next()?;
        let second = self.0.next().expect("a packed collection of pairs has an even length");
        Some((first, second))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use slotward_types::UnixMillis;
    use std::collections::BTreeMap;

    fn pack_of(texts: &[&str]) -> Pack {
        let mut pack = Pack::new();
        texts.iter().for_each(|text| pack.push_back(Item::of(text.as_bytes())));
        pack
    }

    #[test]
    fn a_time_beyond_48_bits_is_kept() {
        let (mut hash, limits) = (Hash::new(), EncodingLimits::default());
        let times = [(b"a", UnixMillis(1 << 41)), (b"b", UnixMillis((1 << 50) + 1))];
        for (field, at) in times {
            hash.insert(field, b"value", &limits);
            hash.set_member_expiry(field, Some(at));
        }
        for (field, at) in times {
            assert_eq!(hash.member_expiry(field), Some(at));
        }
        assert_eq!(hash.last_expiry(), Some(times[1].1));
    }

    #[test]
    fn untrusted_packs_are_validated() {
        let limits = EncodingLimits::default();
        assert!(Hash::from_pack(pack_of(&["a", "1", "b", "a"]), &limits).is_ok());
        for (why, texts) in [
            ("a value is missing", &["a", "1", "b"][..]),
            ("a field twice", &["a", "1", "a", "2"]),
            ("a number as field twice", &["7", "1", "7", "2"]),
        ] {
            assert!(Hash::from_pack(pack_of(texts), &limits).is_err(), "{why}");
        }
        let long = "x".repeat(65);
        let hash = Hash::from_pack(pack_of(&["a", &long]), &limits).unwrap();
        assert_eq!(hash.encoding(), Encoding::HashTable, "a long value");
    }

    #[test]
    fn converts_to_a_table_as_in_redis() {
        let limits = EncodingLimits { hash_max_listpack_entries: 3, ..EncodingLimits::default() };
        let mut hash = Hash::new();
        for field in ["a", "b", "c"] {
            assert!(hash.insert(field.as_bytes(), b"1", &limits));
        }
        assert!(!hash.insert(b"c", b"2", &limits));
        assert_eq!(hash.encoding(), Encoding::ListPack, "at the limit");
        assert!(hash.insert(b"d", b"1", &limits));
        assert_eq!(hash.encoding(), Encoding::HashTable, "beyond it");
        assert_eq!(hash.get(b"c"), Some(Item::Bytes(b"2")));
    }

    #[test]
    fn fields_expire() {
        let limits = EncodingLimits { hash_max_listpack_entries: 3, ..EncodingLimits::default() };
        let mut hash = Hash::new();
        for field in ["a", "b", "c"] {
            hash.insert(field.as_bytes(), b"1", &limits);
        }
        hash.set_member_expiry(b"absent", Some(UnixMillis(5)));
        assert_eq!((hash.encoding(), hash.next_expiry()), (Encoding::ListPack, None));
        hash.set_member_expiry(b"a", Some(UnixMillis(50)));
        hash.set_member_expiry(b"b", Some(UnixMillis(20)));
        assert_eq!(hash.encoding(), Encoding::ListPackEx);
        assert_eq!(hash.next_expiry(), Some(UnixMillis(20)));
        assert!(hash.as_pack().is_none(), "the packed form alone would not be all of it");
        hash.set_value(b"b", b"2", &limits);
        assert_eq!(hash.member_expiry(b"b"), Some(UnixMillis(20)), "a new value may keep the TTL");
        hash.insert(b"b", b"3", &limits);
        assert_eq!(hash.member_expiry(b"b"), None, "or clear it");
        hash.insert(b"d", b"1", &limits);
        assert_eq!(hash.encoding(), Encoding::HashTable);
        hash.set_member_expiry(b"d", Some(UnixMillis(50)));
        assert_eq!(hash.clone().member_expiries().len(), 2);
        assert!(
            !hash.has_expired_members(UnixMillis(50)),
            "in its last millisecond a field is there"
        );
        assert!(hash.has_expired_members(UnixMillis(51)) && !hash.is_fully_expired(UnixMillis(51)));
        assert_eq!(
            hash.take_expired(UnixMillis(51), 10),
            [Box::from(&b"a"[..]), Box::from(&b"d"[..])]
        );
        assert_eq!((hash.len(), hash.next_expiry()), (2, None));
        hash.set_member_expiry(b"b", Some(UnixMillis(60)));
        hash.set_member_expiry(b"c", Some(UnixMillis(70)));
        assert!(!hash.is_fully_expired(UnixMillis(70)) && hash.is_fully_expired(UnixMillis(71)));
    }

    proptest! {
        #[test]
        fn behaves_like_a_map(entries in 0usize..20, edits in prop::collection::vec(
            (0u8..4, "[ab]{0,3}|[0-9]{1,2}", prop_oneof!["[0-9]{1,4}", "[a-z]{0,70}"]), 0..120))
        {
            let limits =
                EncodingLimits { hash_max_listpack_entries: entries, ..EncodingLimits::default() };
            let (mut hash, mut model) = (Hash::new(), BTreeMap::new());
            for (kind, field, value) in edits {
                let field = field.into_bytes();
                if kind == 0 {
                    prop_assert_eq!(hash.remove(&field), model.remove(&field).is_some());
                } else {
                    let new = hash.insert(&field, value.as_bytes(), &limits);
                    prop_assert_eq!(new, model.insert(field.clone(), value.into_bytes()).is_none());
                }
                prop_assert_eq!(hash.contains(&field), model.contains_key(&field));
                prop_assert_eq!(hash.get(&field).map(Item::to_vec), model.get(&field).cloned());
                prop_assert_eq!(hash.len(), model.len());
            }
            let all: BTreeMap<_, _> =
                hash.clone().iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect();
            prop_assert_eq!(&all, &model);
            prop_assert_eq!(hash.iter().count(), model.len());
            let (mut scanned, mut cursor) = (BTreeMap::new(), 0);
            loop {
                cursor = hash.scan(cursor, &mut |field, value| {
                    scanned.insert(field.to_vec(), value.to_vec());
                });
                if cursor == 0 { break; }
            }
            prop_assert_eq!(&scanned, &model);
            for random in 0..20 {
                let chosen = hash.random(random).map(|(field, value)| (field.to_vec(), value.to_vec()));
                prop_assert_eq!(chosen.is_none(), model.is_empty());
                if let Some((field, value)) = chosen {
                    prop_assert_eq!(model.get(&field), Some(&value));
                }
            }
        }
    }
}
