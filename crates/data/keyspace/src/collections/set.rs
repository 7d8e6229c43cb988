//! Unordered sets.
//!
//! A small set is an [`IntSet`] if all members are integers, otherwise a pack. A large set is a
//! hash table.

use slotward_types::{Defrag, Relocate, UnixMillis};

use super::has_duplicates;
use super::index::Index;
use super::intset::IntSet;
use super::item::Item;
use super::one_of::{Form, OneOf};
use super::pack::{InvalidPack, PACK_BYTES_MAX, Pack};
use super::record::MemberRecord;
use super::{DefragStep, Expiring};
use crate::value::{Encoding, EncodingLimits, parse_int};

/// An unordered set of strings.
pub struct Set {
    /// `Special` is the intset encoding.
    pub(super) body: Body,
}

type Body = OneOf<Pack, Box<Index<MemberRecord>>, IntSet>;

/// Hard limit on intset entries, regardless of settings.
const INTSET_ENTRIES_MAX: usize = 1 << 30;

impl Clone for Set {
    fn clone(&self) -> Self {
        let body = match self.body.get() {
            Form::Special(ints) => Body::special(ints.clone()),
            Form::Packed(pack) => Body::packed(pack.clone()),
            Form::Large(table) => Body::large(Box::new(table.clone())),
        };
        Set { body: body.with_expiries_of(&self.body) }
    }
}

impl Default for Set {
    fn default() -> Self {
        Set::new()
    }
}

impl std::fmt::Debug for Set {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl Set {
    /// Creates an empty set.
    pub fn new() -> Set {
        Set { body: Body::special(IntSet::new()) }
    }

    /// An empty set for `len` members that begin with `first`, already in its final encoding.
    pub fn for_len(len: usize, first: &[u8], limits: &EncodingLimits) -> Set {
        let may_be_ints = len <= limits.set_max_intset_entries && parse_int(first).is_some();
        let mut set = Set::new();
        if len > limits.set_max_listpack_entries && !may_be_ints {
            set.make_large();
        }
        set
    }

    /// Builds a set from an intset.
    pub fn from_ints(ints: IntSet, limits: &EncodingLimits) -> Set {
        let large = ints.len() > limits.set_max_intset_entries;
        let mut set = Set { body: Body::special(ints) };
        if large {
            set.make_large();
        }
        set
    }

    /// Builds a set from a pack of members.
    ///
    /// # Errors
    /// If a member is duplicated.
    pub fn from_pack(pack: Pack, limits: &EncodingLimits) -> Result<Set, InvalidPack> {
        if has_duplicates(pack.iter(), pack.len()) {
            return Err(InvalidPack);
        }
        let large = pack.len() > limits.set_max_listpack_entries
            || pack.iter().any(|item| item.len() > limits.set_max_listpack_value);
        let mut set = Set { body: Body::packed(pack) };
        if large {
            set.make_large();
        }
        Ok(set)
    }

    /// Returns the pack, if the set has that encoding.
    pub fn as_pack(&self) -> Option<&Pack> {
        if let Form::Packed(pack) = self.body.get() { Some(pack) } else { None }
    }

    /// Returns the intset, if the set has that encoding.
    pub fn as_ints(&self) -> Option<&IntSet> {
        if let Form::Special(ints) = self.body.get() { Some(ints) } else { None }
    }

    /// The table, if the set is stored as one.
    #[inline]
    pub(super) fn index(&self) -> Option<&Index<MemberRecord>> {
        if let Form::Large(table) = self.body.get() { Some(table) } else { None }
    }

    pub(super) fn set_large_expiry(&mut self, member: &[u8], at: Option<UnixMillis>) {
        if let Form::Large(table) = self.body.get_mut() {
            table.set_expiry(member, at);
        }
    }

    /// The position of a member in a small set.
    pub(super) fn position(&self, member: &[u8]) -> Option<usize> {
        match self.body.get() {
            Form::Special(ints) => ints.search(parse_int(member)?).ok(),
            Form::Packed(pack) => Some(pack.index_of(pack.find(member, 1)?)),
            Form::Large(_) => None,
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = Item<'_>> {
        self.iter()
    }

    /// Number of members.
    pub fn len(&self) -> usize {
        match self.body.get() {
            Form::Special(ints) => ints.len(),
            Form::Packed(pack) => pack.len(),
            Form::Large(table) => table.len(),
        }
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        match self.body.get() {
            Form::Special(ints) => ints.is_empty(),
            Form::Packed(pack) => pack.is_empty(),
            Form::Large(table) => table.len() == 0,
        }
    }

    /// `intset`, `listpack` or `hashtable`.
    pub fn encoding(&self) -> Encoding {
        match self.body.get() {
            Form::Special(_) => Encoding::IntSet,
            Form::Packed(_) => Encoding::ListPack,
            Form::Large(_) => Encoding::HashTable,
        }
    }

    /// Heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        let members = match self.body.get() {
            Form::Special(ints) => ints.allocated_bytes(),
            Form::Packed(pack) => pack.allocated_bytes(),
            Form::Large(table) => table.heap_bytes(),
        };
        members + self.body.expiry_bytes()
    }

    /// Whether `member` is in the set.
    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        match self.body.get() {
            Form::Large(table) => table.get(table.hash(member), member).is_some(),
            Form::Special(ints) => parse_int(member).is_some_and(|number| ints.contains(number)),
            Form::Packed(pack) => pack.find(member, 1).is_some(),
        }
    }

    /// Inserts a member. Returns `false` if it was already present.
    #[inline]
    pub fn insert(&mut self, member: &[u8], limits: &EncodingLimits) -> bool {
        if let Form::Large(table) = self.body.get_mut() {
            return add_to_table(table, member);
        }
        self.insert_small(member, limits)
    }

    /// Inserts members, prefetching in batches. Returns the number added.
    #[inline]
    pub fn insert_all<'m>(
        &mut self,
        members: impl Iterator<Item = &'m [u8]>,
        limits: &EncodingLimits,
    ) -> usize {
        const BATCH_SIZE: usize = 16;
        let mut members = members.peekable();
        let mut added = members.next().map_or(0, |first| usize::from(self.insert(first, limits)));
        while members.peek().is_some() {
            let mut batch = [&[][..]; BATCH_SIZE];
            let count =
                batch.iter_mut().zip(&mut members).map(|(dest, member)| *dest = member).count();
            self.prefetch(&batch[..count]);
            added += batch[..count].iter().filter(|member| self.insert(member, limits)).count();
        }
        added
    }

    fn insert_small(&mut self, member: &[u8], limits: &EncodingLimits) -> bool {
        self.make_room_for_expiry();
        let (form, expiries) = self.body.split_mut();
        match form {
            Form::Special(ints) => {
                if let Some(number) = parse_int(member) {
                    let added = ints.insert(number);
                    if let Some(expiries) = expiries.filter(|_| added) {
                        expiries.on_insert(ints.search(number).expect("inserted above"));
                    }
                    if ints.len() > limits.set_max_intset_entries.min(INTSET_ENTRIES_MAX) {
                        self.make_large();
                    }
                    return added;
                }
                if ints_fit_in_pack(ints, limits) && fits_in_pack(ints.len(), member, limits) {
                    self.convert_to_pack();
                } else {
                    self.make_large();
                }
            }
            Form::Packed(pack) => {
                if pack.find(member, 1).is_some() {
                    return false;
                }
                if fits_in_pack(pack.len(), member, limits)
                    && pack.used_bytes() + member.len() + 16 <= PACK_BYTES_MAX
                {
                    pack.push_back(Item::of(member));
                    return true;
                }
                self.make_large();
            }
            Form::Large(table) => return add_to_table(table, member),
        }
        // Retry in the new encoding, which can hold the member.
        self.insert_small(member, limits)
    }

    /// Prefetches these members of a large set.
    pub(crate) fn prefetch(&self, members: &[&[u8]]) {
        if let Form::Large(table) = self.body.get() {
            table.prefetch(members);
        }
    }

    /// Removes a member. Returns whether it was present.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        if self.body.expiries().is_some()
            && let Some(position) = self.position(member)
        {
            self.body.expiries_or_new().on_remove(position..position + 1);
        }
        match self.body.get_mut() {
            Form::Special(ints) => parse_int(member).is_some_and(|number| ints.remove(number)),
            Form::Packed(pack) => {
                let Some(at) = pack.find(member, 1) else { return false };
                pack.remove(at, 1);
                true
            }
            Form::Large(table) => table.remove(table.hash(member), member),
        }
    }

    /// All members.
    pub fn iter(&self) -> impl Iterator<Item = Item<'_>> {
        let (ints, pack, table) = match self.body.get() {
            Form::Special(ints) => (Some(ints.iter()), None, None),
            Form::Packed(pack) => (None, Some(pack.iter()), None),
            Form::Large(table) => (None, None, Some(table.iter())),
        };
        let records = table.into_iter().flatten().map(Item::Bytes);
        ints.into_iter().flatten().map(Item::Int).chain(pack.into_iter().flatten()).chain(records)
    }

    /// Runs one scan step from `cursor` (0 to start) and returns the next cursor, or 0 when done.
    /// Every member present for the whole scan is visited.
    pub fn scan(&self, cursor: u64, visit: &mut dyn FnMut(Item<'_>)) -> u64 {
        match self.body.get() {
            Form::Large(table) => table.scan(cursor, |member| visit(Item::Bytes(member))),
            _ => {
                self.iter().for_each(visit);
                0
            }
        }
    }

    /// Returns a member selected by `random`.
    pub fn random(&self, random: u64) -> Option<Item<'_>> {
        let index = random.checked_rem(self.len() as u64)? as usize;
        match self.body.get() {
            Form::Special(ints) => ints.get(index).map(Item::Int),
            Form::Packed(pack) => pack.get(index),
            Form::Large(table) => table.random(random).map(Item::Bytes),
        }
    }

    /// Removes a member selected by `random` and passes it to `visit`.
    pub fn pop_with<R>(&mut self, random: u64, visit: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let member = self.random(random)?.to_vec();
        self.remove(&member);
        Some(visit(&member))
    }

    fn convert_to_pack(&mut self) {
        let mut pack = Pack::new();
        self.iter().for_each(|item| pack.push_back(item));
        self.body.convert(Body::packed(pack));
    }

    pub(super) fn make_large(&mut self) {
        let mut table = Box::new(Index::new());
        for item in self.iter() {
            item.with_bytes(|member| {
                table.insert(table.hash(member), MemberRecord::new(member));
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

#[inline]
fn add_to_table(table: &mut Index<MemberRecord>, member: &[u8]) -> bool {
    let hash = table.hash(member);
    if table.get(hash, member).is_some() {
        return false;
    }
    table.insert(hash, MemberRecord::new(member));
    true
}

fn fits_in_pack(len: usize, member: &[u8], limits: &EncodingLimits) -> bool {
    len < limits.set_max_listpack_entries && member.len() <= limits.set_max_listpack_value
}

/// Whether the integers' string forms fit in a pack. The longest is the minimum or the maximum.
fn ints_fit_in_pack(ints: &IntSet, limits: &EncodingLimits) -> bool {
    [0, ints.len().wrapping_sub(1)]
        .into_iter()
        .filter_map(|index| ints.get(index))
        .all(|number| Item::Int(number).len() <= limits.set_max_listpack_value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn set_of(members: &[&str], limits: &EncodingLimits) -> Set {
        let mut set = Set::new();
        members.iter().for_each(|member| {
            set.insert(member.as_bytes(), limits);
        });
        set
    }

    #[test]
    fn encoding_changes_as_in_redis() {
        let limits = EncodingLimits {
            set_max_intset_entries: 3,
            set_max_listpack_entries: 4,
            ..EncodingLimits::default()
        };
        let long = "x".repeat(65);
        for (why, members, want) in [
            ("integers", &["1", "2", "3"][..], Encoding::IntSet),
            ("one integer too many", &["1", "2", "3", "4"], Encoding::HashTable),
            ("a string among integers", &["1", "2", "a"], Encoding::ListPack),
            ("strings", &["a", "b", "c", "d"], Encoding::ListPack),
            ("one string too many", &["a", "b", "c", "d", "e"], Encoding::HashTable),
            ("a long string", &["a", &long], Encoding::HashTable),
            ("a long string among integers", &["1", &long], Encoding::HashTable),
        ] {
            assert_eq!(set_of(members, &limits).encoding(), want, "{why}");
        }
    }

    #[test]
    fn untrusted_packs_are_validated() {
        let limits = EncodingLimits::default();
        let mut pack = Pack::new();
        pack.push_back(Item::Bytes(b"a"));
        pack.push_back(Item::Int(1));
        assert!(Set::from_pack(pack.clone(), &limits).is_ok());
        pack.push_back(Item::Int(1));
        assert!(Set::from_pack(pack, &limits).is_err(), "duplicate member");
    }

    proptest! {
        #[test]
        fn behaves_like_a_set(
            intset in 0usize..12, listpack in 0usize..12,
            edits in prop::collection::vec((0u8..5, prop_oneof!["[0-9]{1,2}", "[0-9]{5}", "[ab]{0,3}", "a{60,70}"]), 0..120)
        ) {
            let limits = EncodingLimits {
                set_max_intset_entries: intset,
                set_max_listpack_entries: listpack,
                ..EncodingLimits::default()
            };
            let (mut set, mut model) = (Set::new(), BTreeSet::new());
            for (kind, member) in edits {
                let member = member.into_bytes();
                match kind {
                    0 => prop_assert_eq!(set.remove(&member), model.remove(&member)),
                    1 => {
                        let popped = set.pop_with(member.len() as u64, <[u8]>::to_vec);
                        prop_assert_eq!(popped.is_none(), model.is_empty());
                        prop_assert!(popped.is_none_or(|popped| model.remove(&popped)));
                    }
                    _ => {
                        prop_assert_eq!(set.insert(&member, &limits), model.insert(member.clone()));
                    }
                }
                prop_assert_eq!(set.contains(&member), model.contains(&member));
                prop_assert_eq!(set.len(), model.len());
            }
            let all: BTreeSet<_> = set.clone().iter().map(Item::to_vec).collect();
            prop_assert_eq!(set.iter().count(), model.len());
            prop_assert_eq!(&all, &model);
            let (mut scanned, mut cursor) = (BTreeSet::new(), 0);
            loop {
                cursor = set.scan(cursor, &mut |member| { scanned.insert(member.to_vec()); });
                if cursor == 0 { break; }
            }
            prop_assert_eq!(&scanned, &model);
            for random in 0..10 {
                let chosen = set.random(random).map(Item::to_vec);
                prop_assert_eq!(chosen.is_none(), model.is_empty());
                prop_assert!(chosen.is_none_or(|chosen| model.contains(&chosen)));
            }
        }
    }
}
