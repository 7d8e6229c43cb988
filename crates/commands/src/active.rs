//! Connects the keyspace to active-active replication: values as elements, and edits as commands.

use slotward_crdt::{Edit, KeyName, Kind, Name, Store, decode_score, encode_expiry, encode_score};
use slotward_keyspace::{Db, DbIndex, EntryRef, Item, ValueRef};
use slotward_resp::{OwnedArgs, format_double};
use slotward_types::Slot;

use crate::CmdError;

/// Maximum number of elements per command, and the size at which a command is complete.
const ELEMENTS_MAX: usize = 512;
const COMMAND_BYTES: usize = 1 << 20;

/// The error for something that regions cannot merge.
pub fn unmergeable_error(what: &str) -> CmdError {
    CmdError::Other(format!("ERR {what} is not supported with active-active replication").into())
}

/// Whether regions can merge this value.
pub fn is_mergeable(value: ValueRef<'_>) -> bool {
    match value.as_expiring() {
        Some(collection) => collection.next_expiry().is_none(),
        None => matches!(value, ValueRef::String(_)),
    }
}

/// The locked slots of all databases.
pub struct KeyspaceStore<'a>(pub Db<'a>);

impl KeyspaceStore<'_> {
    /// About how many bytes of names and values an edit adds, less those that it removes.
    pub fn growth(&self, edit: &Edit) -> i64 {
        let stored = self.entry(&edit.key).map(|entry| entry.value);
        let old_size = |name: &Name| {
            self.value(&edit.key, name).map_or(0, |old| 1 + name.member.len() + old.len())
        };
        let added: usize =
            edit.set.iter().map(|(name, value)| 1 + name.member.len() + value.len()).sum();
        let removed = match stored {
            None => 0,
            Some(value) if edit.deletes => 1 + value.content_bytes(),
            Some(ValueRef::String(old)) if !edit.set.is_empty() => 1 + old.len(),
            Some(_) => {
                edit.set.iter().map(|(name, _)| name).chain(&edit.removed).map(old_size).sum()
            }
        };
        added as i64 - removed as i64
    }

    fn entry(&self, key: &KeyName) -> Option<EntryRef<'_>> {
        self.0.stored_in(DbIndex(key.db), &self.0.key(&key.name))
    }
}

impl Store for KeyspaceStore<'_> {
    fn shape(&self, key: &KeyName) -> Option<(Kind, usize)> {
        Some(match self.entry(key)?.value {
            value if !is_mergeable(value) => (Kind::Unsupported, 1),
            ValueRef::Hash(hash) => (Kind::Hash, hash.len()),
            ValueRef::Set(set) => (Kind::Set, set.len()),
            ValueRef::ZSet(zset) => (Kind::SortedSet, zset.len()),
            _ => (Kind::String, 1),
        })
    }

    fn value(&self, key: &KeyName, Name { kind, member }: &Name) -> Option<Vec<u8>> {
        let entry = self.entry(key)?;
        match (kind, entry.value) {
            (Kind::Expiry, _) => entry.expires_at.map(encode_expiry),
            (Kind::String, ValueRef::String(string)) => Some(string.to_vec()),
            (Kind::Hash, ValueRef::Hash(hash)) => hash.get(member).map(Item::to_vec),
            (Kind::Set, ValueRef::Set(set)) => set.contains(member).then(Vec::new),
            (Kind::SortedSet, ValueRef::ZSet(zset)) => zset.score(member).map(encode_score),
            _ => None,
        }
    }

    fn for_each_name(&self, key: &KeyName, visit: &mut dyn FnMut(Name)) {
        let mut member = |kind, item: Item<'_>| visit(Name { kind, member: item.to_vec() });
        match self.entry(key).map(|entry| entry.value) {
            Some(ValueRef::Hash(hash)) => hash.iter().for_each(|(it, _)| member(Kind::Hash, it)),
            Some(ValueRef::Set(set)) => set.iter().for_each(|it| member(Kind::Set, it)),
            Some(ValueRef::ZSet(zset)) => {
                zset.iter().for_each(|(it, _)| member(Kind::SortedSet, it))
            }
            Some(ValueRef::String(_)) => visit(Name::STRING),
            _ => {}
        }
    }

    fn keys(&self, slot: Slot) -> Vec<KeyName> {
        let mut keys = Vec::new();
        self.0.for_each_stored(slot, &mut |db, entry| {
            keys.push(KeyName { db: db.0, name: entry.key.to_vec() });
        });
        keys
    }
}

/// Appends the commands that perform an edit.
pub fn push_edit(edit: Edit, out: &mut Vec<(DbIndex, OwnedArgs)>) {
    let key = &edit.key.name[..];
    let mut push = |command: OwnedArgs| out.push((DbIndex(edit.key.db), command));
    let command = |words: &[&[u8]]| OwnedArgs::from_iter(words.iter().copied());
    let expires_at = edit.expires_at.map(|at| at.0.to_string());

    if let [(Name { kind: Kind::String, .. }, value)] = &edit.set[..] {
        return push(match &expires_at {
            Some(at) => command(&[b"SET", key, value, b"PXAT", at.as_bytes()]),
            None => command(&[b"SET", key, value]),
        });
    }
    if edit.deletes {
        push(command(&[b"UNLINK", key]));
    }
    // Additions come first, so that the key never becomes empty and loses its TTL.
    let additions = edit.set.into_iter().map(|(name, value)| (name, Some(value)));
    push_elements(key, additions, &mut push);
    push_elements(key, edit.removed.into_iter().map(|name| (name, None)), &mut push);
    if edit.changes_expiry {
        push(match &expires_at {
            Some(at) => command(&[b"PEXPIREAT", key, at.as_bytes()]),
            None => command(&[b"PERSIST", key]),
        });
    }
}

/// Batches elements of one type that are either all set to a value, or all removed.
fn push_elements(
    key: &[u8],
    elements: impl Iterator<Item = (Name, Option<Vec<u8>>)>,
    push: &mut dyn FnMut(OwnedArgs),
) {
    let mut elements = elements.peekable();
    while let Some((name, value)) = elements.peek() {
        let verb = match (name.kind, value) {
            (Kind::Hash, Some(_)) => "HSET",
            (Kind::Hash, None) => "HDEL",
            (Kind::SortedSet, Some(_)) => "ZADD",
            (Kind::SortedSet, None) => "ZREM",
            (_, Some(_)) => "SADD",
            (_, None) => "SREM",
        };
        let mut command = OwnedArgs::from_iter([verb.as_bytes(), key]);
        let mut bytes = 0;
        for (Name { kind, member }, value) in elements.by_ref().take(ELEMENTS_MAX) {
            let value = value.as_deref();
            if let Some(score) = value.filter(|_| kind == Kind::SortedSet).and_then(decode_score) {
                command.push(format_double(score).as_bytes());
            }
            command.push(&member);
            if let Some(value) = value.filter(|_| kind == Kind::Hash) {
                command.push(value);
            }
            bytes += member.len() + value.map_or(0, <[u8]>::len);
            if bytes >= COMMAND_BYTES {
                break;
            }
        }
        push(command);
    }
}
