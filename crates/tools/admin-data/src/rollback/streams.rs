//! Adapts logged stream commands to streams that have moved on since the failover.
//!
//! The log holds their effects: exact IDs, lengths and group positions. Replayed as they are, they
//! would fail, trim newer entries, and rewind consumer groups.

use std::collections::BTreeSet;

use slotward_resp::Value;

use super::router::{Command, Request, Router};

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Whether the command only changes deliveries or trims. The new master has its own record of
/// those. Without them, a lost entry is delivered again, and no other is.
fn is_bookkeeping(words: &[&[u8]]) -> bool {
    const COMMANDS: [&str; 7] =
        ["XCLAIM", "XAUTOCLAIM", "XREADGROUP", "XNACK", "XSETID", "XTRIM", "XIDMPRECORD"];
    match words {
        [name, subcommand, ..] if is(name, "XGROUP") => !is(subcommand, "CREATE"),
        _ => COMMANDS.iter().any(|known| is(words[0], known)),
    }
}

/// Removes the commands that are never replayed. An entry's idempotent ID, which is logged after
/// it, becomes an option of its `XADD`.
pub(super) fn remove_bookkeeping(commands: &mut Vec<Command<'_>>) {
    for index in 1..commands.len() {
        if let [name, key, producer, idempotent_id, _] = commands[index].1[..]
            && is(name, "XIDMPRECORD")
            && Add::parse(&commands[index - 1].1).is_some_and(|add| add.head[1] == key)
        {
            commands[index - 1].1.splice(2..2, [&b"IDMP"[..], producer, idempotent_id]);
        }
    }
    commands.retain(|(_, words)| !is_bookkeeping(words));
}

/// An `XADD`, without its trimming options.
#[derive(Debug, PartialEq, Eq)]
struct Add<'a> {
    /// The command, the key and the other options.
    head: Vec<&'a [u8]>,
    /// The option that makes the server deduplicate the entry. It needs a generated ID.
    idempotency: Vec<&'a [u8]>,
    id: &'a [u8],
    fields: Vec<&'a [u8]>,
}

impl<'a> Add<'a> {
    fn parse(words: &[&'a [u8]]) -> Option<Add<'a>> {
        let (head, mut rest) = words.split_at_checked(2).filter(|_| is(words[0], "XADD"))?;
        let mut head = head.to_vec();
        let mut idempotency = Vec::new();
        loop {
            let has_operator = matches!(rest.get(1), Some(&b"=" | &b"~"));
            let (count, is_kept) = match &rest.first()?.to_ascii_uppercase()[..] {
                b"MAXLEN" | b"MINID" => (2 + usize::from(has_operator), false),
                b"LIMIT" => (2, false),
                b"KEEPREF" | b"DELREF" | b"ACKED" => (1, false),
                b"NOMKSTREAM" => (1, true),
                b"IDMPAUTO" => (2, true),
                b"IDMP" => (3, true),
                _ => {
                    return Some(Add {
                        head,
                        idempotency,
                        id: rest[0],
                        fields: rest[1..].to_vec(),
                    });
                }
            };
            let (option, after) = rest.split_at_checked(count)?;
            if is_kept && count > 1 {
                idempotency = option.to_vec();
            } else if is_kept {
                head.extend(option);
            }
            rest = after;
        }
    }

    fn with_id(self, id: &'a [u8]) -> Vec<&'a [u8]> {
        let idempotency = if id == b"*" { self.idempotency } else { Vec::new() };
        [self.head, idempotency, vec![id], self.fields].concat()
    }
}

fn parse_id(id: &[u8]) -> Option<(u64, u64)> {
    let (time, sequence) = std::str::from_utf8(id).ok()?.split_once('-')?;
    Some((time.parse().ok()?, sequence.parse().ok()?))
}

/// An entry's database, key and ID in the file.
type EntryName = (u16, Vec<u8>, Vec<u8>);

/// The entries that the files delete.
#[derive(Debug, Clone, Default)]
pub(super) struct DeletedEntries(BTreeSet<EntryName>);

impl DeletedEntries {
    pub(super) fn on_command(&mut self, (db, words): &Command<'_>) {
        let [name, key, rest @ ..] = &words[..] else { return };
        let is_deletion = ["XDEL", "XDELEX", "XACKDEL"].iter().any(|known| is(name, known));
        // With `ACKED`, the entry may have stayed.
        if is_deletion && !rest.iter().any(|word| is(word, "ACKED")) {
            let ids = rest.iter().filter(|word| parse_id(word).is_some());
            self.0.extend(ids.map(|id| (*db, key.to_vec(), id.to_vec())));
        }
    }
}

/// The state of one file's replay.
#[derive(Debug, Default)]
pub(super) struct StreamReplay {
    deleted: DeletedEntries,
    /// The entries that are not in their streams under their logged IDs.
    displaced: BTreeSet<EntryName>,
    /// The number of entries that got new IDs.
    pub(super) renumbered_count: u64,
}

impl StreamReplay {
    pub(super) fn new(deleted: DeletedEntries) -> StreamReplay {
        StreamReplay { deleted, ..StreamReplay::default() }
    }

    /// Returns the command to send, or `None` if there is nothing left to do.
    pub(super) fn adapt<'a>(
        &mut self,
        router: &mut Router,
        (db, mut words): Command<'a>,
    ) -> anyhow::Result<Option<Command<'a>>> {
        if let [name, _, key, group, ..] = words[..]
            && is(name, "XGROUP")
        {
            // Creating a group that exists would fail.
            let pending = Request::new(&[(db, vec![&b"XPENDING"[..], key, group])]);
            return Ok(router.call(&pending)?.is_err().then_some((db, words)));
        }
        let Some(add) = Add::parse(&words) else {
            let has_work = self.drop_displaced_ids(db, &mut words);
            return Ok(has_work.then_some((db, words)));
        };
        let key = add.head[1];
        let mut query = |words: &[&[u8]]| router.call(&Request::new(&[(db, words.to_vec())]));
        // A missing key has no last ID. Any other error comes back with the `XADD`.
        let last_id = query(&[b"XINFO", b"STREAM", key])?.ok().and_then(|info| last_id(&info));
        let is_taken = last_id >= parse_id(add.id);
        if is_taken {
            let found = query(&[b"XRANGE", key, add.id, add.id])?;
            if found.ok().and_then(|found| has_fields(&found, &add.fields)) == Some(true) {
                return Ok(None);
            }
        }
        // Earlier entries of the same transaction have not been sent yet.
        let next = self.displaced.range((db, key.to_vec(), Vec::new())..).next();
        let follows_displaced = next.is_some_and(|other| (other.0, &other.1[..]) == (db, key));
        let id = add.id;
        if !is_taken && !follows_displaced {
            return Ok(Some((db, add.with_id(id))));
        }
        let name = (db, key.to_vec(), id.to_vec());
        let is_deleted = self.deleted.0.contains(&name);
        self.displaced.insert(name);
        self.renumbered_count += u64::from(!is_deleted);
        Ok((!is_deleted).then(|| (db, add.with_id(b"*"))))
    }

    /// Removes the IDs of displaced entries from an acknowledgement or a deletion: they may now
    /// belong to other entries. Returns whether the command should still be sent.
    fn drop_displaced_ids(&self, db: u16, words: &mut Vec<&[u8]>) -> bool {
        let [name, key, ..] = words[..] else { return true };
        let is_displaced = |id: &[u8]| self.displaced.contains(&(db, key.to_vec(), id.to_vec()));
        let first_id = match &name.to_ascii_uppercase()[..] {
            b"XDEL" => 2,
            b"XACK" => 3,
            // These state their number of IDs, and are sent whole or not at all.
            b"XDELEX" | b"XACKDEL" => return !words.iter().any(|word| is_displaced(word)),
            _ => return true,
        };
        let ids = words.split_off(first_id.min(words.len()));
        words.extend(ids.into_iter().filter(|id| !is_displaced(id)));
        words.len() > first_id
    }
}

/// The `last-generated-id` in a reply to `XINFO STREAM`.
fn last_id(info: &Value) -> Option<(u64, u64)> {
    let mut pairs = info.as_array()?.as_chunks::<2>().0.iter();
    parse_id(pairs.find(|pair| pair[0].as_str() == Some("last-generated-id"))?[1].as_bytes()?)
}

/// Whether the first entry in a reply to `XRANGE` has these fields and values.
fn has_fields(entries: &Value, fields: &[&[u8]]) -> Option<bool> {
    let found = entries.as_array()?.first()?.as_array()?.get(1)?.as_array()?;
    Some(found.iter().map(Value::as_bytes).eq(fields.iter().copied().map(Some)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<&[u8]> {
        text.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn an_add_loses_its_trimming_options() {
        for (logged, sent) in [
            ("XADD s 1-1 limit 2", "XADD s * limit 2"),
            ("xadd s MAXLEN = 5 1-1 f v", "xadd s * f v"),
            ("XADD s NOMKSTREAM DELREF minid ~ 7-0 LIMIT 9 8-0 f v", "XADD s NOMKSTREAM * f v"),
            ("XADD s IDMP p i MAXLEN 5 1-1 f v", "XADD s IDMP p i * f v"),
        ] {
            assert_eq!(Add::parse(&words(logged)).unwrap().with_id(b"*"), words(sent));
        }
        for other in ["XADD", "XADD s", "XADD s MAXLEN", "SET s 1-1"] {
            assert_eq!(Add::parse(&words(other)), None, "{other}");
        }
    }

    #[test]
    fn old_ids_of_renumbered_entries_are_not_used() {
        let replay = StreamReplay {
            displaced: [(0, b"s".to_vec(), b"2-0".to_vec())].into(),
            ..StreamReplay::default()
        };
        for (logged, sent) in [
            ("XACK s g 1-0 2-0", Some("XACK s g 1-0")),
            ("XDEL s 2-0", None),
            ("XDELEX s IDS 1 2-0", None),
            ("XDEL other 2-0", Some("XDEL other 2-0")),
        ] {
            let mut command = words(logged);
            let has_work = replay.drop_displaced_ids(0, &mut command);
            assert_eq!(has_work.then_some(command), sent.map(words), "{logged}");
        }
    }
}
