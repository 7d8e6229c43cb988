//! Reads values as elements.

use std::ops::Range;

use slotward_crdt::{
    Access, EntryId, KeyName, Kind, Name, PATH_SEPARATOR, Store, encode_expiry, encode_score,
};
use slotward_json::elements::{self, Element};
use slotward_keyspace::{Db, DbIndex, EntryRef, Expiring, Item, Stream, StreamId, ValueRef};
use slotward_types::Slot;

use super::stream::encode_fields;

const _: () = assert!(PATH_SEPARATOR == elements::SEPARATOR);

/// The locked slots of all databases.
pub struct KeyspaceStore<'a>(pub Db<'a>);

fn kind_of(value: ValueRef<'_>) -> Kind {
    match value {
        ValueRef::String(_) => Kind::String,
        ValueRef::Hash(_) => Kind::Hash,
        ValueRef::Set(_) => Kind::Set,
        ValueRef::ZSet(_) => Kind::SortedSet,
        ValueRef::Json(_) => Kind::Json,
        ValueRef::List(_) => Kind::List,
        ValueRef::Stream(_) => Kind::Stream,
        _ => Kind::Unsupported,
    }
}

impl KeyspaceStore<'_> {
    pub(super) fn entry(&self, key: &KeyName) -> Option<EntryRef<'_>> {
        self.0.stored_in(DbIndex(key.db), &self.0.key(&key.name))
    }

    pub(super) fn stored(&self, key: &KeyName) -> Option<ValueRef<'_>> {
        Some(self.entry(key)?.value)
    }

    fn stream(&self, key: &KeyName) -> Option<&Stream> {
        let ValueRef::Stream(stream) = self.stored(key)? else { return None };
        Some(stream)
    }

    fn json(&self, key: &KeyName, name: &Name) -> Option<Element<'_>> {
        let ValueRef::Json(document) = self.stored(key)? else { return None };
        Element::find(document, &name.member)
    }
}

impl Store for KeyspaceStore<'_> {
    fn keys(&self, slot: Slot) -> Vec<KeyName> {
        let mut keys = Vec::new();
        self.0.for_each_stored(slot, &mut |db, entry| {
            keys.push(KeyName { db: db.0, name: entry.key.to_vec() });
        });
        keys
    }

    fn kind(&self, key: &KeyName) -> Option<Kind> {
        self.stored(key).map(kind_of)
    }

    fn access(&self, key: &KeyName) -> Option<Access> {
        let (idle_seconds, count) = self.0.access_in(DbIndex(key.db), &self.0.key(&key.name))?;
        Some(Access { idle_seconds, count })
    }

    fn count(&self, key: &KeyName, limit: usize) -> usize {
        match self.stored(key) {
            None => 0,
            Some(ValueRef::List(list)) => list.len(),
            Some(ValueRef::Stream(stream)) => {
                1 + stream.log().len() as usize + stream.groups().len()
            }
            Some(ValueRef::Json(document)) => Element::root(document).walk().take(limit).count(),
            Some(value) => value.as_expiring().map_or(1, Expiring::member_count),
        }
    }

    fn value(&self, key: &KeyName, name: &Name) -> Option<Vec<u8>> {
        let entry = self.entry(key)?;
        let member = &name.member;
        match (name.kind, entry.value) {
            (Kind::Expiry, _) => entry.expires_at.map(encode_expiry),
            (Kind::String, ValueRef::String(string)) => Some(string.to_vec()),
            (Kind::Hash, ValueRef::Hash(hash)) => hash.get(member).map(Item::to_vec),
            (Kind::Set, ValueRef::Set(set)) => set.contains(member).then(Vec::new),
            (Kind::SortedSet, ValueRef::ZSet(zset)) => zset.score(member).map(encode_score),
            (Kind::Json, ValueRef::Json(document)) => Some(Element::find(document, member)?.text()),
            (Kind::Stream, ValueRef::Stream(stream)) => match (name.as_entry(), name.as_group()) {
                (Some(id), _) => stream.log().get(id.into()).map(encode_fields),
                (_, Some(group)) => stream.group(group).map(|_| Vec::new()),
                (None, None) => member.is_empty().then(Vec::new),
            },
            (kind, value) if kind.partner() == Some(kind_of(value)) => {
                value.as_expiring()?.member_expiry(member).map(encode_expiry)
            }
            _ => None,
        }
    }

    fn string_range(&self, key: &KeyName, range: Range<usize>) -> Vec<u8> {
        let Some(ValueRef::String(string)) = self.stored(key) else { return Vec::new() };
        string.with_bytes(|bytes| {
            bytes.get(range.start..range.end.min(bytes.len())).unwrap_or_default().to_vec()
        })
    }

    fn for_each_member(&self, key: &KeyName, visit: &mut dyn FnMut(Name, Vec<u8>)) {
        let Some(value) = self.stored(key) else { return };
        let kind = kind_of(value);
        let name = |member: Item<'_>| Name { kind, member: member.to_vec() };
        match value {
            ValueRef::Hash(hash) => {
                hash.iter().for_each(|(field, value)| visit(name(field), value.to_vec()))
            }
            ValueRef::Set(set) => set.iter().for_each(|member| visit(name(member), Vec::new())),
            ValueRef::ZSet(zset) => {
                zset.iter().for_each(|(member, score)| visit(name(member), encode_score(score)))
            }
            ValueRef::Json(document) => Element::root(document)
                .walk()
                .for_each(|it| visit(Name::new(kind, &it.path), it.text())),
            ValueRef::Stream(stream) => {
                visit(Name::STREAM, Vec::new());
                for entry in stream.log().range(StreamId::MIN, StreamId::MAX) {
                    visit(Name::entry(entry.id.into()), encode_fields(entry));
                }
                stream.groups().for_each(|(group, _)| visit(Name::group(group), Vec::new()));
            }
            _ => {}
        }
        if let Some((members, kind)) = value.as_expiring().zip(kind.partner()) {
            for (member, at) in members.first_to_expire(usize::MAX) {
                visit(Name { kind, member: member.into() }, encode_expiry(at));
            }
        }
    }

    fn list_range(&self, key: &KeyName, range: Range<usize>) -> Vec<Vec<u8>> {
        let Some(ValueRef::List(list)) = self.stored(key) else { return Vec::new() };
        list.iter_from(range.start).take(range.len()).map(Item::to_vec).collect()
    }

    fn descendants(&self, key: &KeyName, object: &Name) -> Vec<Name> {
        let inner = self.json(key, object).into_iter().flat_map(Element::walk).skip(1);
        inner.map(|element| Name { kind: Kind::Json, member: element.path }).collect()
    }

    fn offset(&self, key: &KeyName, name: &Name) -> Option<usize> {
        Some(self.json(key, name)?.offset())
    }

    fn groups(&self, key: &KeyName) -> Vec<(Vec<u8>, EntryId)> {
        let groups = self.stream(key).into_iter().flat_map(Stream::groups);
        groups.map(|(name, group)| (name.to_vec(), group.last_id.into())).collect()
    }

    fn pending(&self, key: &KeyName, group: &[u8]) -> Vec<EntryId> {
        let Some(group) = self.stream(key).and_then(|stream| stream.group(group)) else {
            return Vec::new();
        };
        group.pending_from(StreamId::MIN).map(|(id, _)| id.into()).collect()
    }

    fn entries(&self, key: &KeyName, after: EntryId, last: EntryId) -> Vec<EntryId> {
        let Some((stream, first)) = self.stream(key).zip(StreamId::from(after).next()) else {
            return Vec::new();
        };
        stream.log().range(first, last.into()).map(|entry| entry.id.into()).collect()
    }

    fn union(&self, first: &[u8], second: &[u8]) -> Option<Vec<u8>> {
        crate::hyperloglog::union(first, second)
    }
}
