//! The keyspace of a simulated node: one slot. The specification sees each value as a number.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use slotward_crdt::{
    Edit, EntryId, JSON_OBJECT, KeyName, Kind, ListEdit, Name, Store, decode_score, encode_expiry,
    encode_score,
};
use slotward_types::{Slot, UnixMillis};

/// Stands for a JSON object. From this number on, values absorb concurrent increments.
pub(super) const OBJECT: f64 = 1e9;
/// Stands for an empty HyperLogLog. Each of its elements adds one bit.
pub(super) const SKETCH: f64 = 2e9;
const SKETCH_TAG: u8 = b'h';

/// A consumer group.
#[derive(Debug, Clone, Default)]
pub(super) struct Group {
    pub(super) last: EntryId,
    pub(super) pending: BTreeSet<EntryId>,
}

impl Group {
    pub(super) fn is_open(&self, id: EntryId) -> bool {
        id > self.last || self.pending.contains(&id)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Data {
    /// Includes expiry times, but not lists.
    pub(super) elements: BTreeMap<(KeyName, Name), Vec<u8>>,
    pub(super) lists: BTreeMap<KeyName, Vec<Vec<u8>>>,
    pub(super) groups: BTreeMap<(KeyName, Vec<u8>), Group>,
}

pub(super) fn encode(kind: Kind, number: f64) -> Vec<u8> {
    match kind {
        _ if kind.is_expiry() => encode_expiry(UnixMillis(number as i64)),
        Kind::SortedSet => encode_score(number),
        Kind::Set | Kind::Stream if number == 0.0 => Vec::new(),
        _ if number == OBJECT => JSON_OBJECT.to_vec(),
        _ if number >= SKETCH => vec![SKETCH_TAG, (number - SKETCH) as u8],
        _ => (number as i64).to_string().into_bytes(),
    }
}

pub(super) fn decode(kind: Kind, value: &[u8]) -> f64 {
    let number = match value {
        _ if kind.is_expiry() => {
            value.try_into().ok().map(|bytes| i64::from_be_bytes(bytes) as f64)
        }
        _ if kind == Kind::SortedSet => decode_score(value),
        [] => Some(0.0),
        JSON_OBJECT => Some(OBJECT),
        [SKETCH_TAG, bits] => Some(SKETCH + f64::from(*bits)),
        _ => String::from_utf8_lossy(value).parse().ok(),
    };
    number.unwrap_or(f64::NAN)
}

/// The union of two HyperLogLogs.
pub(super) fn union(first: f64, second: f64) -> f64 {
    SKETCH + f64::from((first - SKETCH) as u8 | (second - SKETCH) as u8)
}

impl Data {
    pub(super) fn number(&self, key: &KeyName, name: &Name) -> Option<f64> {
        Some(decode(name.kind, &self.value(key, name)?))
    }

    pub(super) fn set(&mut self, key: &KeyName, name: &Name, value: Option<Vec<u8>>) {
        match (name.as_group().map(|group| (key.clone(), group.to_vec())), &value) {
            (Some(group), Some(_)) => _ = self.groups.entry(group).or_default(),
            (Some(group), None) => _ = self.groups.remove(&group),
            (None, _) => {}
        }
        let address = (key.clone(), name.clone());
        match value {
            Some(value) => self.elements.insert(address, value),
            None => self.elements.remove(&address),
        };
    }

    pub(super) fn delete(&mut self, key: &KeyName) {
        self.elements.retain(|(other, _), _| other != key);
        self.groups.retain(|(other, _), _| other != key);
        self.lists.remove(key);
    }

    pub(super) fn edit_list(&mut self, key: &KeyName, index: usize, edit: ListEdit) {
        let list = self.lists.entry(key.clone()).or_default();
        match edit {
            ListEdit::Insert(value) => list.insert(index, value),
            ListEdit::Set(value) => list[index] = value,
            ListEdit::Remove => _ = list.remove(index),
        }
        self.lists.retain(|_, list| !list.is_empty());
    }

    pub(super) fn apply(&mut self, edit: Edit) {
        let key = &edit.key;
        if edit.deletes {
            self.delete(key);
        }
        // As with commands, overwriting a value takes its TTL and its contents with it.
        for name in edit.set.iter().map(|(name, _)| name).chain(&edit.removed) {
            let expiry = name.partner().filter(|partner| partner.kind.is_expiry());
            for inner in self.descendants(key, name).into_iter().chain(expiry) {
                self.set(key, &inner, None);
            }
        }
        edit.set.into_iter().for_each(|(name, value)| self.set(key, &name, Some(value)));
        edit.removed.iter().for_each(|name| self.set(key, name, None));
        for (offset, bytes) in edit.patches {
            let mut string = self.value(key, &Name::STRING).unwrap_or_default();
            string.resize(string.len().max(offset + bytes.len()), 0);
            string[offset..offset + bytes.len()].copy_from_slice(&bytes);
            self.set(key, &Name::STRING, Some(string));
        }
        edit.list.into_iter().rev().for_each(|(index, change)| self.edit_list(key, index, change));
        for change in edit.groups {
            let group = self.groups.get_mut(&(key.clone(), change.name)).expect("the group exists");
            group.last = change.last;
            group.pending.extend(change.late);
            group
                .pending
                .retain(|id| !change.acknowledged.contains(id) && !change.skipped.contains(id));
        }
        if edit.changes_expiry {
            self.set(key, &Name::EXPIRY, edit.expires_at.map(encode_expiry));
        }
    }

    /// The data elements of a key other than a list.
    pub(super) fn names(&self, key: &KeyName) -> impl Iterator<Item = &Name> {
        let names =
            self.elements.keys().filter(move |(other, _)| other == key).map(|(_, name)| name);
        names.filter(|name| name.kind.is_data())
    }
}

impl Store for Data {
    fn keys(&self, _slot: Slot) -> Vec<KeyName> {
        self.elements.keys().map(|(key, _)| key).chain(self.lists.keys()).cloned().collect()
    }

    fn kind(&self, key: &KeyName) -> Option<Kind> {
        self.lists.get(key).map(|_| Kind::List).or_else(|| Some(self.names(key).next()?.kind))
    }

    fn count(&self, key: &KeyName, limit: usize) -> usize {
        self.lists.get(key).map_or_else(|| self.names(key).count(), Vec::len).min(limit)
    }

    fn value(&self, key: &KeyName, name: &Name) -> Option<Vec<u8>> {
        self.elements.get(&(key.clone(), name.clone())).cloned()
    }

    fn string_range(&self, key: &KeyName, range: Range<usize>) -> Vec<u8> {
        let string = self.value(key, &Name::STRING).unwrap_or_default();
        string.into_iter().take(range.end).skip(range.start).collect()
    }

    fn for_each_member(&self, key: &KeyName, visit: &mut dyn FnMut(Name, Vec<u8>)) {
        for ((other, name), value) in &self.elements {
            if other == key && name.kind > Kind::String {
                visit(name.clone(), value.clone());
            }
        }
    }

    fn list_range(&self, key: &KeyName, range: Range<usize>) -> Vec<Vec<u8>> {
        self.lists
            .get(key)
            .into_iter()
            .flatten()
            .take(range.end)
            .skip(range.start)
            .cloned()
            .collect()
    }

    fn descendants(&self, key: &KeyName, object: &Name) -> Vec<Name> {
        let is_inside =
            |name: &&Name| name.kind == Kind::Json && name.ancestors().any(|it| it == *object);
        self.names(key).filter(is_inside).cloned().collect()
    }

    fn groups(&self, key: &KeyName) -> Vec<(Vec<u8>, EntryId)> {
        let groups = self.groups.iter().filter(|((other, _), _)| other == key);
        groups.map(|((_, name), group)| (name.clone(), group.last)).collect()
    }

    fn pending(&self, key: &KeyName, group: &[u8]) -> Vec<EntryId> {
        let group = self.groups.get(&(key.clone(), group.to_vec()));
        group.into_iter().flat_map(|group| &group.pending).copied().collect()
    }

    fn entries(&self, key: &KeyName, after: EntryId, last: EntryId) -> Vec<EntryId> {
        self.names(key).filter_map(Name::as_entry).filter(|id| after < *id && *id <= last).collect()
    }

    fn union(&self, first: &[u8], second: &[u8]) -> Option<Vec<u8>> {
        let ([SKETCH_TAG, first], [SKETCH_TAG, second]) = (first, second) else { return None };
        Some(vec![SKETCH_TAG, first | second])
    }
}
