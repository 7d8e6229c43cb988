//! Turns the result of a merge into commands.

use std::collections::{BTreeMap, BTreeSet};

use slotward_crdt::{Edit, Kind, Name, Store, decode_expiry, decode_score};
use slotward_json::elements::{assemble, path_argument};
use slotward_keyspace::{DbIndex, List, Stream, ValueRef};
use slotward_resp::{OwnedArgs, format_double};
use slotward_types::UnixMillis;

use super::{KeyspaceStore, list, stream, string};

/// Maximum number of elements per command, and the size at which a command is complete.
pub(super) const ELEMENTS_MAX: usize = 512;
const COMMAND_BYTES: usize = 1 << 20;

/// The commands for one key.
pub(super) struct Commands<'a> {
    db: DbIndex,
    pub(super) key: &'a [u8],
    out: &'a mut Vec<(DbIndex, OwnedArgs)>,
}

impl Commands<'_> {
    pub(super) fn push_words<'w>(&mut self, words: impl IntoIterator<Item = &'w [u8]>) {
        self.out.push((self.db, words.into_iter().collect()));
    }

    /// Adds a command whose key follows its name.
    pub(super) fn push(&mut self, name: &str, arguments: &[&[u8]]) {
        self.push_words([name.as_bytes(), self.key].into_iter().chain(arguments.iter().copied()));
    }

    /// Gives the key the edit's expiry time, unless it has that.
    fn push_expiry(&mut self, edit: &Edit, stored: Option<UnixMillis>) {
        match edit.expires_at {
            at if at == stored => {}
            Some(at) => self.push("PEXPIREAT", &[at.0.to_string().as_bytes()]),
            None => self.push("PERSIST", &[]),
        }
    }

    /// Adds as many commands as these elements need, each of which has `N` arguments.
    pub(super) fn push_batches<const N: usize>(
        &mut self,
        name: &str,
        elements: impl Iterator<Item = [impl AsRef<[u8]>; N]>,
    ) {
        let mut elements = elements.peekable();
        while elements.peek().is_some() {
            let mut command = OwnedArgs::from_iter([name.as_bytes(), self.key]);
            let mut bytes = 0;
            for element in elements.by_ref().take(ELEMENTS_MAX) {
                for argument in &element {
                    command.push(argument.as_ref());
                    bytes += argument.as_ref().len();
                }
                if bytes >= COMMAND_BYTES {
                    break;
                }
            }
            self.out.push((self.db, command));
        }
    }
}

impl KeyspaceStore<'_> {
    /// About how many bytes of names and values an edit adds, less those that it removes.
    pub fn growth(&self, edit: &Edit) -> i64 {
        let old_size = |name: &Name| {
            self.value(&edit.key, name).map_or(0, |old| 1 + name.member.len() + old.len())
        };
        let added: usize =
            edit.set.iter().map(|(name, value)| 1 + name.member.len() + value.len()).sum();
        let patched_len = edit.patches.last().map_or(0, |(offset, bytes)| offset + bytes.len());
        let removed = match self.stored(&edit.key) {
            None => 0,
            Some(value) if edit.deletes => 1 + value.content_bytes(),
            Some(ValueRef::String(old)) if patched_len > 0 => old.len().min(patched_len),
            Some(ValueRef::String(old)) if !edit.set.is_empty() => 1 + old.len(),
            Some(ValueRef::List(old)) => list::removed_bytes(old, &edit.list),
            Some(_) => {
                edit.set.iter().map(|(name, _)| name).chain(&edit.removed).map(old_size).sum()
            }
        };
        (added + patched_len + list::added_bytes(&edit.list)) as i64 - removed as i64
    }

    /// Appends the commands that perform an edit.
    pub fn push_edit(&self, edit: &Edit, out: &mut Vec<(DbIndex, OwnedArgs)>) {
        let commands = &mut Commands { db: DbIndex(edit.key.db), key: &edit.key.name, out };
        let expires_at = edit.expires_at.map(|at| at.0.to_string());
        let mut stored = self.entry(&edit.key);
        if let [(Name { kind: Kind::String, .. }, value)] = &edit.set[..] {
            let ranges = match stored.map(|entry| entry.value) {
                Some(ValueRef::String(old)) if !edit.deletes => {
                    string::changed_ranges(&old.to_vec(), value)
                }
                _ => None,
            };
            let Some(ranges) = ranges else {
                return match &expires_at {
                    Some(at) => commands.push("SET", &[value, b"PXAT", at.as_bytes()]),
                    None => commands.push("SET", &[value]),
                };
            };
            for range in ranges {
                commands.push("SETRANGE", &[range.start.to_string().as_bytes(), &value[range]]);
            }
            return commands.push_expiry(edit, stored.and_then(|entry| entry.expires_at));
        }

        // `JSON.SET` at the root replaces a document by itself.
        if edit.deletes
            && (self.kind(&edit.key), edit.kind()) != (Some(Kind::Json), Some(Kind::Json))
        {
            commands.push("UNLINK", &[]);
            stored = None;
        }
        for (offset, bytes) in &edit.patches {
            commands.push("SETRANGE", &[offset.to_string().as_bytes(), bytes]);
        }
        match (stored.map(|entry| entry.value), edit.kind()) {
            (Some(ValueRef::List(old)), _) => {
                let is_emptied = list::push_edit(old, &edit.list, commands);
                stored = stored.filter(|_| !is_emptied);
            }
            (None, None) => _ = list::push_edit(&List::new(), &edit.list, commands),
            (Some(ValueRef::Stream(old)), _) => stream::push_edit(old, edit, commands),
            (_, Some(Kind::Stream)) => stream::push_edit(&Stream::new(), edit, commands),
            (_, Some(Kind::Json)) => push_document(edit, commands),
            (_, kind) => push_members(kind.or(self.kind(&edit.key)), edit, commands),
        }
        commands.push_expiry(edit, stored.and_then(|entry| entry.expires_at));
    }
}

fn push_document(edit: &Edit, commands: &mut Commands<'_>) {
    let replaced: BTreeSet<&Name> =
        edit.set.iter().map(|(name, _)| name).chain(&edit.removed).collect();
    for name in
        edit.removed.iter().filter(|name| !name.ancestors().any(|it| replaced.contains(&it)))
    {
        commands.push("JSON.DEL", &[path_argument(&name.member).as_bytes()]);
    }
    let elements: Vec<_> =
        edit.set.iter().map(|(name, text)| (&name.member[..], &text[..])).collect();
    for (path, text) in assemble(&elements) {
        commands.push("JSON.SET", &[path_argument(path).as_bytes(), &text]);
    }
}

/// Additions come first, so that the key never becomes empty and loses its TTL.
fn push_members(kind: Option<Kind>, edit: &Edit, commands: &mut Commands<'_>) {
    let added = edit
        .set
        .iter()
        .filter(|(name, _)| name.kind.is_data())
        .map(|(name, value)| (&name.member, value));
    let [remove, expire, persist, keyword] = match kind {
        Some(Kind::Hash) => {
            commands.push_batches("HSET", added.map(<[_; 2]>::from));
            ["HDEL", "HPEXPIREAT", "HPERSIST", "FIELDS"]
        }
        Some(Kind::SortedSet) => {
            let text = |score: &[u8]| {
                format_double(decode_score(score).unwrap_or_default()).as_bytes().to_vec()
            };
            commands
                .push_batches("ZADD", added.map(|(member, score)| [text(score), member.clone()]));
            ["ZREM", "ZPEXPIREAT", "ZPERSIST", "MEMBERS"]
        }
        _ => {
            commands.push_batches("SADD", added.map(|(member, _)| [member]));
            ["SREM", "SPEXPIREAT", "SPERSIST", "MEMBERS"]
        }
    };
    let removed = edit.removed.iter().filter(|name| name.kind.is_data());
    commands.push_batches(remove, removed.map(|name| [&name.member]));

    let mut by_time = BTreeMap::<_, Vec<&[u8]>>::new();
    let times = edit.set.iter().map(|(name, at)| (name, decode_expiry(at)));
    for (name, at) in times.chain(edit.removed.iter().map(|name| (name, None))) {
        if name.kind.is_expiry() {
            by_time.entry(at).or_default().push(&name.member);
        }
    }
    for (at, members) in by_time {
        let at = at.map(|at| at.0.to_string());
        for batch in members.chunks(ELEMENTS_MAX) {
            let count = batch.len().to_string();
            let head = at.as_deref().into_iter().chain([keyword, &count]).map(str::as_bytes);
            let name = if at.is_some() { expire } else { persist };
            commands.push(name, &Vec::from_iter(head.chain(batch.iter().copied())));
        }
    }
}
