//! `HIMPORT`: a connection declares field names once, then sends only values.
//!
//! A fieldset belongs to the connection that prepared it. Only the resulting hashes are replicated.

use std::collections::BTreeMap;

use slotward_keyspace::{Db, Hash, Key, Value};

use super::{WRITE_OOM, hash_command};
use crate::ProxyPolicy;
use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Run};
use crate::effects::Effects;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::settings::DataSettings;

const NAME: Arg = Arg::string("fieldset-name");

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[HIMPORT, HSETC];

/// From a draft of Redis 8.10. No release sends it, but an AOF may contain it.
const HSETC: Command = Command {
    keys: &[KeySpec::at(1, Access::OVERWRITE)],
    args: &[Arg::key("key"), Arg::string("field").multiple(), Arg::string("value").multiple()],
    since: "8.10.0",
    summary: "Creates or replaces a hash from field names followed by their values. Internal.",
    complexity: "O(N) with the number of fields.",
    merge: Merge::Always,
    run: Run::Data(hsetc),
    script: "> HSETC k name age ann 30\nOK\n> HGETALL k\n1) name\n2) ann\n3) age\n4) 30\n\
        > HSETC k name age ann\n(error) ERR wrong number of arguments for 'hsetc' command\n",
    ..hash_command("hsetc", Arity::AtLeast(4), WRITE_OOM)
};

const HIMPORT: Command = Command {
    since: "8.10.0",
    summary: "Imports hashes using prepared fieldsets.",
    complexity: "Depends on subcommand.",
    subcommands: &[
        Command {
            args: &[NAME, Arg::string("field").multiple()],
            since: "8.10.0",
            summary: "Prepares a fieldset, an ordered list of field names, on this connection.",
            complexity: "O(N*log(N)) with the number of fields.",
            run: Run::Data(prepare),
            script: "> HIMPORT PREPARE u name age\nOK\n> HIMPORT PREPARE u a b a\n\
                (error) ERR duplicate field name\n> HIMPORT SET k u ann 30\nOK\n",
            ..hash_command("prepare", Arity::AtLeast(4), Flags::DENYOOM)
        },
        Command {
            keys: &[KeySpec::at(2, Access::OVERWRITE)],
            args: &[Arg::key("key"), NAME, Arg::string("value").multiple()],
            since: "8.10.0",
            summary: "Creates or replaces a hash from a prepared fieldset and values.",
            complexity: "O(N) with the number of fields.",
            merge: Merge::Always,
            run: Run::Data(set),
            script: "> HIMPORT PREPARE u name age\nOK\n> HIMPORT SET k u ann 30\nOK\n\
                > HGETALL k\n1) name\n2) ann\n3) age\n4) 30\n> HIMPORT SET k u ann\n\
                (error) ERR value count does not match the number of fields\n\
                > HIMPORT SET k v ann 30\n(error) ERR no such fieldset\n",
            ..hash_command("set", Arity::AtLeast(5), WRITE_OOM)
        },
        Command {
            args: &[NAME],
            since: "8.10.0",
            summary: "Discards a prepared fieldset.",
            complexity: "O(N) with the number of fieldsets of the connection.",
            run: Run::Data(discard),
            script: "> HIMPORT PREPARE u name age\nOK\n> HIMPORT DISCARD u\n1\n> HIMPORT DISCARD u\n0\n",
            ..hash_command("discard", Arity::Exactly(3), Flags::NONE)
        },
        Command {
            since: "8.10.0",
            summary: "Discards all fieldsets of this connection.",
            complexity: "O(N) with the number of fieldsets of the connection.",
            run: Run::Data(discard_all),
            script: "> HIMPORT PREPARE u a\nOK\n> HIMPORT PREPARE v a\nOK\n> HIMPORT DISCARDALL\n2\n",
            ..hash_command("discardall", Arity::Exactly(2), Flags::NONE)
        },
    ],
    proxy: Some(ProxyPolicy::Unsupported),
    ..hash_command("himport", Arity::AtLeast(2), Flags::NONE)
};

/// A connection's prepared fieldsets. Only one pointer in size until first used.
#[derive(Debug, Default)]
pub struct Fieldsets(Option<Box<PreparedFieldsets>>);

#[derive(Debug, Default)]
struct PreparedFieldsets {
    sets: BTreeMap<Box<[u8]>, Fields>,
    /// Approximate memory used by all names and fields.
    bytes: usize,
}

type Fields = Box<[Box<[u8]>]>;

/// Maximum size of a connection's fieldsets, in bytes. Eviction cannot reclaim this memory.
const BYTES_MAX: usize = 16 << 20;

/// The accounted size of a fieldset.
fn fieldset_bytes(name: &[u8], fields: &[Box<[u8]>]) -> usize {
    let overhead = size_of::<Box<[u8]>>();
    let fields: usize = fields.iter().map(|field| field.len() + overhead).sum();
    name.len() + 2 * overhead + fields
}

impl Fieldsets {
    /// Removes all fieldsets and returns their number.
    pub fn clear(&mut self) -> usize {
        self.0.take().map_or(0, |prepared| prepared.sets.len())
    }

    fn get(&self, name: &[u8]) -> Option<&Fields> {
        self.0.as_ref()?.sets.get(name)
    }

    /// Inserts or replaces a fieldset. Returns false if that would exceed the size limit.
    fn insert(&mut self, name: &[u8], fields: Fields) -> bool {
        let prepared = self.0.get_or_insert_default();
        let bytes = fieldset_bytes(name, &fields);
        let old = prepared.sets.get(name).map_or(0, |old| fieldset_bytes(name, old));
        assert!(old <= prepared.bytes, "stored fieldsets are accounted for");
        if prepared.bytes - old + bytes > BYTES_MAX {
            return false;
        }
        prepared.bytes = prepared.bytes - old + bytes;
        prepared.sets.insert(name.into(), fields);
        true
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        let Some(prepared) = &mut self.0 else { return false };
        let Some(fields) = prepared.sets.remove(name) else { return false };
        prepared.bytes -= fieldset_bytes(name, &fields);
        if prepared.sets.is_empty() {
            self.0 = None;
        }
        true
    }
}

fn prepare(call: &mut Call<'_>) -> Result<(), CmdError> {
    let fields: Fields = call.argv.from(3).iter().map(Box::from).collect();
    let mut sorted: Vec<&[u8]> = fields.iter().map(|field| &**field).collect();
    sorted.sort_unstable();
    if sorted.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(CmdError::text("ERR duplicate field name"));
    }
    if !call.fieldsets.insert(call.argv.get(2).unwrap_or_default(), fields) {
        return Err(CmdError::text("ERR the fieldsets of this connection are too large"));
    }
    call.reply.ok();
    Ok(())
}

fn set(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let values = call.argv.from(4);
    let fields = call.fieldsets.get(call.arg(3)).ok_or(CmdError::text("ERR no such fieldset"))?;
    if values.len() != fields.len() {
        return Err(CmdError::text("ERR value count does not match the number of fields"));
    }
    let pairs: Vec<(&[u8], &[u8])> =
        fields.iter().map(|field| &**field).zip(values.iter()).collect();
    replace_hash(&mut call.db, call.settings, call.effects, &key, &pairs)?;
    let reported = if call.effects.reports_fields() { fields.to_vec() } else { Vec::new() };
    call.notify_fields("hset", key.bytes, reported.iter().map(|field| &**field));
    call.reply.ok();
    Ok(())
}

fn hsetc(call: &mut Call<'_>) -> Result<(), CmdError> {
    let count = (call.argv.len() - 2) / 2;
    if !call.argv.len().is_multiple_of(2) {
        return Err(CmdError::WrongArgCount("hsetc"));
    }
    let key = call.key(1);
    let fields = call.argv.from(2);
    let values = call.argv.from(2 + count);
    let pairs: Vec<(&[u8], &[u8])> = fields.iter().take(count).zip(values.iter()).collect();
    replace_hash(&mut call.db, call.settings, call.effects, &key, &pairs)?;
    call.notify_fields("hset", key.bytes, fields.iter().take(count));
    call.reply.ok();
    Ok(())
}

/// Creates or replaces the hash at `key`. Fails if the key has another type.
fn replace_hash(
    db: &mut Db<'_>,
    settings: &DataSettings,
    effects: &mut Effects,
    key: &Key<'_>,
    pairs: &[(&[u8], &[u8])],
) -> Result<(), CmdError> {
    let existed = db.hash(key)?.is_some();
    let mut hash = Hash::new();
    for (field, value) in pairs {
        hash.insert(field, value, &settings.limits);
    }
    db.insert(key, Value::Hash(hash), None);
    effects.elements.replaced(key);
    effects.add_changes(pairs.len() as u64);
    if existed {
        effects.propagate([b"DEL", key.bytes]);
    }
    let words = pairs.iter().flat_map(|(field, value)| [*field, *value]);
    effects.propagate([b"HSET", key.bytes].into_iter().chain(words));
    Ok(())
}

fn discard(call: &mut Call<'_>) -> Result<(), CmdError> {
    let name = call.arg(2);
    let removed = call.fieldsets.remove(name);
    call.reply.integer(i64::from(removed));
    Ok(())
}

fn discard_all(call: &mut Call<'_>) -> Result<(), CmdError> {
    let removed = call.fieldsets.clear();
    call.reply.integer(removed as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Node, assert_propagation};

    #[test]
    fn import_replaces_the_hash() {
        let mut node = Node::new(1, 1_700_000_000_000);
        let wrong = "(error) WRONGTYPE Operation against a key holding the wrong kind of value";
        for (why, command, want) in [
            ("names may be empty", "HIMPORT PREPARE \"\" \"\" b", "OK"),
            ("and values", "HIMPORT SET h \"\" 1 \"\"", "OK"),
            ("the empty field", "HGET h \"\"", "1"),
            ("another field before", "HSET h old x", "1"),
            ("with an expiry", "EXPIRE h 100", "1"),
            ("replaces it", "HIMPORT SET h \"\" 3 4", "OK"),
            ("all of it", "HGET h old", "(nil)"),
            ("the expiry too", "TTL h", "-1"),
            ("the name is redefined", "HIMPORT PREPARE \"\" x", "OK"),
            (
                "so the old count is wrong",
                "HIMPORT SET h \"\" 3 4",
                "(error) ERR value count does not match the number of fields",
            ),
            ("a failed one", "HIMPORT PREPARE p a a", "(error) ERR duplicate field name"),
            ("is not kept", "HIMPORT SET h p 1 2", "(error) ERR no such fieldset"),
            ("a string", "SET s x", "OK"),
            ("is not replaced", "HIMPORT SET s \"\" 1", wrong),
        ] {
            assert_eq!(node.run(command), want, "{why}");
        }
    }

    #[test]
    fn import_propagates_as_hset() {
        assert_propagation(
            "not fieldsets",
            &[
                "HIMPORT PREPARE f a b",
                "HIMPORT SET h f 1 2",
                "HIMPORT SET h f 3 4",
                "HIMPORT DISCARDALL",
            ],
            &["HSET h a 1 b 2", "DEL h", "HSET h a 3 b 4"],
        );
    }

    #[test]
    fn hsetc_replaces_the_hash() {
        let mut node = Node::new(1, 1_700_000_000_000);
        for (command, want) in [
            ("HSET h old x", "1"),
            ("EXPIRE h 100", "1"),
            ("HSETC h a b 1 2", "OK"),
            ("HMGET h a b old", "1) 1\n2) 2\n3) (nil)"),
            ("TTL h", "-1"),
        ] {
            assert_eq!(node.run(command), want, "{command}");
        }
        let want = ["HSET h old x", "DEL h", "HSET h a 1 b 2"];
        assert_propagation("ours get an old command", &["HSET h old x", "HSETC h a b 1 2"], &want);
    }

    #[test]
    fn fieldset_memory_is_limited() {
        let mut fieldsets = Fieldsets::default();
        let fields = || -> Fields { [vec![b'f'; BYTES_MAX / 4].into_boxed_slice()].into() };
        assert!((0..3).all(|name: u8| fieldsets.insert(&[name], fields())));
        assert!(!fieldsets.insert(b"3", fields()), "a fourth exceeds the limit");
        assert!(fieldsets.insert(&[0], fields()), "a replacement fits");
        assert!(fieldsets.remove(&[1]) && !fieldsets.remove(&[1]));
        assert!(fieldsets.insert(b"3", fields()), "discarded fieldsets no longer count");
        assert_eq!(fieldsets.clear(), 3);
        assert_eq!(fieldsets.clear(), 0);
    }
}
