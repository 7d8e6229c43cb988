//! Commands for keys of any type.

use slotward_keyspace::{DbIndex, Key, Kind, Value, ValueRef};
use slotward_types::{ModuleValue, UnixMillis};

use crate::access_scope::{AccessScope, Databases};
use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Run, ValueUse};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::series::rule_links;

const KEYS_ARG: &[Arg] = &[Arg::key("key").multiple()];
const ONE_KEY: &[Arg] = &[Arg::key("key")];
const PER_KEY: &str = "O(N) with the number of keys.";
const SHARD_SUM: &[&str] = &["request_policy:multi_shard", "response_policy:agg_sum"];

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "del",
        edits_values: false,
        arity: Arity::AtLeast(2),
        flags: Flags::WRITE.union(Flags::USUALLY_FAST),
        keys: &[KeySpec::from(1, Access::REMOVE)],
        value_use: ValueUse::Never,
        args: KEYS_ARG,
        since: "1.0.0",
        summary: "Removes keys and returns the number removed.",
        complexity: PER_KEY,
        tips: SHARD_SUM,
        merge: Merge::Always,
        run: Run::Data(del),
        script: "> MSET a 1 b 2\nOK\n> DEL a b c\n2\n> EXISTS a\n0\n",
        ..Command::BLANK
    },
    Command {
        name: "unlink",
        edits_values: false,
        arity: Arity::AtLeast(2),
        flags: Flags::WRITE.union(Flags::FAST),
        keys: &[KeySpec::from(1, Access::REMOVE)],
        value_use: ValueUse::Never,
        args: KEYS_ARG,
        since: "4.0.0",
        summary: "Removes keys; large values are freed in the background.",
        complexity: PER_KEY,
        tips: SHARD_SUM,
        merge: Merge::Always,
        run: Run::Data(del),
        script: "> MSET a 1 b 2\nOK\n> UNLINK a a b\n2\n",
        ..Command::BLANK
    },
    Command {
        name: "exists",
        arity: Arity::AtLeast(2),
        flags: Flags::READ.union(Flags::FAST),
        keys: &[KeySpec::from(1, Access::PEEK)],
        value_use: ValueUse::Never,
        args: KEYS_ARG,
        since: "1.0.0",
        summary: "Counts the given keys that exist; a key named twice counts twice.",
        complexity: PER_KEY,
        history: &[("3.0.3", "Several keys.")],
        tips: SHARD_SUM,
        run: Run::Data(exists),
        script: "> SET a 1\nOK\n> EXISTS a a b\n2\n",
        ..Command::BLANK
    },
    Command {
        name: "touch",
        arity: Arity::AtLeast(2),
        flags: Flags::READ.union(Flags::FAST),
        keys: &[KeySpec::from(1, Access::PEEK)],
        value_use: ValueUse::Never,
        args: KEYS_ARG,
        since: "3.2.1",
        summary: "Updates the access time of keys and returns the number that exist.",
        complexity: PER_KEY,
        tips: SHARD_SUM,
        run: Run::Data(touch),
        script: "> SET a 1\nOK\n> TOUCH a b\n1\n",
        ..Command::BLANK
    },
    Command {
        name: "type",
        arity: Arity::Exactly(2),
        flags: Flags::READ.union(Flags::FAST),
        keys: &[KeySpec::at(1, Access::PEEK)],
        value_use: ValueUse::Never,
        args: ONE_KEY,
        since: "1.0.0",
        summary: "Returns the type of the key's value.",
        run: Run::Data(type_),
        script: "> SET a 1\nOK\n> TYPE a\nstring\n> TYPE absent\nnone\n",
        ..Command::BLANK
    },
    Command {
        name: "rename",
        arity: Arity::Exactly(3),
        flags: Flags::WRITE.union(Flags::FOLLOWS_COMPACTION_RULES),
        keys: &[KeySpec::at(1, Access::POP), KeySpec::at(2, Access::OVERWRITE)],
        args: &[Arg::key("key"), Arg::key("newkey").key_spec(1)],
        since: "1.0.0",
        summary: "Renames a key, replacing any key with the new name.",
        merge: Merge::Always,
        run: Run::Data(rename),
        script: "> SET a 1 EX 100\nOK\n> SET b 2\nOK\n> RENAME a b\nOK\n> GET b\n1\n> TTL b\n100\n\
            > RENAME a b\n(error) ERR no such key\n> RENAME b b\nOK\n",
        ..Command::BLANK
    },
    Command {
        name: "renamenx",
        arity: Arity::Exactly(3),
        flags: Flags::WRITE.union(Flags::FAST).union(Flags::FOLLOWS_COMPACTION_RULES),
        keys: &[KeySpec::at(1, Access::POP), KeySpec::at(2, Access::OW.union(Access::INSERT))],
        args: &[Arg::key("key"), Arg::key("newkey").key_spec(1)],
        since: "1.0.0",
        summary: "Renames a key unless the new name is in use.",
        merge: Merge::Always,
        run: Run::Data(renamenx),
        script: "> MSET a 1 b 2\nOK\n> RENAMENX a b\n0\n> RENAMENX a c\n1\n> GET c\n1\n",
        ..Command::BLANK
    },
    Command {
        name: "copy",
        edits_values: false,
        arity: Arity::AtLeast(3),
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: &[KeySpec::at(1, Access::READ), KeySpec::at(2, Access::OVERWRITE)],
        scope: AccessScope::databases(Databases::SelectedAndAfter("DB", 3)),
        args: &[
            Arg::key("source"),
            Arg::key("destination").key_spec(1),
            Arg::integer("destination-db").token("DB").optional(),
            Arg::word("replace", "REPLACE").optional(),
        ],
        since: "6.2.0",
        summary: "Copies a key's value and TTL to another key.",
        complexity: "O(N) with the size of the value.",
        merge: Merge::Always,
        run: Run::Data(copy),
        script: "> SET a 1\nOK\n> COPY a b\n1\n> GET b\n1\n> COPY a b\n0\n> SET a 2\nOK\n\
            > COPY a b REPLACE\n1\n> GET b\n2\n> COPY a a\n\
            (error) ERR source and destination objects are the same\n> COPY a a DB 1\n1\n\
            > COPY a b DB 99\n(error) ERR DB index is out of range\n",
        ..Command::BLANK
    },
    Command {
        name: "move",
        arity: Arity::Exactly(3),
        flags: Flags::WRITE.union(Flags::FAST),
        keys: &[KeySpec::at(1, Access::READ_UPDATE)],
        scope: AccessScope::databases(Databases::SelectedAndAt(2)),
        args: &[Arg::key("key"), Arg::integer("db")],
        since: "1.0.0",
        summary: "Moves a key to another database, unless it exists there.",
        merge: Merge::Always,
        run: Run::Data(move_),
        script: "> SET a 1\nOK\n> MOVE a 1\n1\n> EXISTS a\n0\n> MOVE a 1\n0\n> MOVE a 0\n\
            (error) ERR source and destination objects are the same\n> MOVE a 99\n\
            (error) ERR DB index is out of range\n",
        ..Command::BLANK
    },
    Command {
        name: "object",
        arity: Arity::AtLeast(2),
        since: "2.2.3",
        summary: "Inspects a value's encoding and access statistics.",
        complexity: "Depends on subcommand.",
        subcommands: OBJECT,
        script: "> OBJECT\n(error) ERR wrong number of arguments for 'object' command\n\
            > OBJECT COLOUR k\n(error) ERR unknown subcommand 'COLOUR'. Try OBJECT HELP.\n",
        ..Command::BLANK
    },
];

const OBJECT_KEY: &[KeySpec] = &[KeySpec::at(2, Access::PEEK)];

const fn object(
    name: &'static str,
    since: &'static str,
    summary: &'static str,
    run: Run,
    script: &'static str,
) -> Command {
    Command {
        name,
        arity: Arity::Exactly(3),
        flags: Flags::READ,
        keys: OBJECT_KEY,
        value_use: ValueUse::Never,
        args: ONE_KEY,
        since,
        summary,
        tips: &["nondeterministic_output"],
        run,
        script,
        ..Command::BLANK
    }
}

const OBJECT: &[Command] = &[
    object(
        "encoding",
        "2.2.3",
        "Returns the encoding of the key's value.",
        Run::Data(object_encoding),
        "> SET k 12\nOK\n> OBJECT ENCODING k\nint\n> SET k twelve\nOK\n> OBJECT ENCODING k\nembstr\n\
        > OBJECT ENCODING absent\n(nil)\n",
    ),
    object(
        "refcount",
        "2.2.3",
        "Returns the value's reference count, which is always 1.",
        Run::Data(object_refcount),
        "> SET k a\nOK\n> OBJECT REFCOUNT k\n1\n> OBJECT REFCOUNT absent\n(nil)\n",
    ),
    object(
        "idletime",
        "2.2.3",
        "Returns the key's idle time in seconds.",
        Run::Data(object_idletime),
        "> SET k a\nOK\n> OBJECT IDLETIME k\n0\n> OBJECT IDLETIME absent\n(nil)\n",
    ),
    object(
        "freq",
        "4.0.0",
        "Returns the key's logarithmic access counter. Requires an LFU policy.",
        Run::Data(object_freq),
        "> OBJECT FREQ absent\n(nil)\n",
    ),
    Command {
        name: "help",
        arity: Arity::Exactly(2),
        flags: Flags::ANYTIME,
        since: "6.2.0",
        summary: "Lists the subcommands.",
        run: Run::Data(object_help),
        ..Command::BLANK
    },
];

fn del(call: &mut Call<'_>) -> Result<(), CmdError> {
    let mut removed = 0;
    for index in 1..call.argv.len() {
        let key = call.key(index);
        if call.db.remove(&key) {
            call.effects.elements.deleted(&key);
            call.notify(EventClass::GENERIC, "del", key.bytes);
            removed += 1;
        } else {
            call.effects.elements.deleted_missing(&key);
        }
    }
    call.effects.add_changes(removed);
    call.reply.integer(removed as i64);
    Ok(())
}

fn exists(call: &mut Call<'_>) -> Result<(), CmdError> {
    let found = (1..call.argv.len())
        .filter(|index| {
            let key = call.key(*index);
            call.db.exists(&key)
        })
        .count();
    call.reply.integer(found as i64);
    Ok(())
}

fn touch(call: &mut Call<'_>) -> Result<(), CmdError> {
    // Applies even under `CLIENT NO-TOUCH`.
    call.db.set_access_tracking(true);
    let found = (1..call.argv.len())
        .filter(|index| {
            let key = call.key(*index);
            // Unlike `exists`, this counts as an access.
            call.db.touch(&key)
        })
        .count();
    call.reply.integer(found as i64);
    Ok(())
}

fn type_(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let kind = if call.db.exists(&key) { call.db.kind(&key) } else { None };
    call.reply.simple(kind.map_or("none", Kind::name));
    Ok(())
}

fn rename(call: &mut Call<'_>) -> Result<(), CmdError> {
    rename_to(call, true)?;
    call.reply.ok();
    Ok(())
}

fn renamenx(call: &mut Call<'_>) -> Result<(), CmdError> {
    let done = rename_to(call, false)?;
    call.reply.integer(i64::from(done));
    Ok(())
}

fn rename_to(call: &mut Call<'_>, replace: bool) -> Result<bool, CmdError> {
    let from = call.key(1);
    let to = call.key(2);
    if !call.db.exists(&from) {
        return Err(CmdError::NoSuchKey);
    }
    if from.bytes == to.bytes {
        return Ok(false);
    }
    if !replace && call.db.exists(&to) {
        return Ok(false);
    }
    if call.db.kind(&from) == Some(Kind::Series) && rule_links::rename(call, &from, &to).is_err() {
        // The command is retried with the slots of the linked series locked.
        return Ok(false);
    }
    let has_override = call.db.has_encoding_override(&from);
    call.db.announce_rename(&from, &to);
    let (value, expires_at) =
        call.db.take(&from).expect("the source key was checked under this lock");
    put(call, &to, value, expires_at, has_override);
    call.effects.add_changes(1);
    call.effects.elements.deleted(&from);
    call.notify(EventClass::GENERIC, "rename_from", from.bytes);
    call.effects.elements.replaced(&to);
    call.notify(EventClass::GENERIC, "rename_to", to.bytes);
    Ok(true)
}

/// Stores a moved or copied value, preserving its reported encoding.
fn put(
    call: &mut Call<'_>,
    key: &Key<'_>,
    value: Value,
    expires_at: Option<UnixMillis>,
    encoding_override: bool,
) {
    call.db.insert(key, value, expires_at);
    if encoding_override {
        call.db.set_encoding_override(key);
    }
}

/// Parses an argument as a database index.
fn db_argument(call: &Call<'_>, index: usize) -> Result<DbIndex, CmdError> {
    let number = call.int(index)?;
    u16::try_from(number)
        .ok()
        .filter(|number| *number < call.settings.databases)
        .map(DbIndex)
        .ok_or(CmdError::DbOutOfRange)
}

fn copy(call: &mut Call<'_>) -> Result<(), CmdError> {
    let source_db = call.db.index();
    let mut target_db = source_db;
    let mut replace = false;
    let mut index = 3;
    while index < call.argv.len() {
        if call.is_keyword(index, "REPLACE") {
            replace = true;
        } else if call.is_keyword(index, "DB") && index + 1 < call.argv.len() {
            target_db = db_argument(call, index + 1)?;
            index += 1;
        } else {
            return Err(CmdError::Syntax);
        }
        index += 1;
    }
    if call.settings.is_single_db_cluster() && target_db != DbIndex(0) {
        return Err(CmdError::text(
            "ERR Copying to another database is not allowed in cluster mode",
        ));
    }
    let from = call.key(1);
    let to = call.key(2);
    if source_db == target_db && from.bytes == to.bytes {
        return Err(CmdError::SameObject);
    }
    let done = copy_to(call, &from, &to, target_db, replace);
    call.db.select(source_db);
    call.reply.integer(i64::from(done?));
    Ok(())
}

/// Copies the key. Leaves `target_db` selected if the source exists.
fn copy_to(
    call: &mut Call<'_>,
    from: &Key<'_>,
    to: &Key<'_>,
    target_db: DbIndex,
    replace: bool,
) -> Result<bool, CmdError> {
    let Some(expires_at) = call.db.expires_at(from) else { return Ok(false) };
    let has_override = call.db.has_encoding_override(from);
    let mut value = match call.db.value(from) {
        None => return Ok(false),
        Some(ValueRef::Module(value)) => {
            let copy = value.object.copy(from.bytes, to.bytes);
            let object = copy.ok_or(CmdError::text("ERR not supported for this module key"))?;
            Value::Module(ModuleValue { object, bytes: value.bytes })
        }
        Some(value) => value.to_value(),
    };
    if let Value::Series(series) = &mut value {
        series.detach();
    }
    call.db.select(target_db);
    if !replace && call.db.exists(to) {
        return Ok(false);
    }
    put(call, to, value, expires_at, has_override);
    call.effects.add_changes(1);
    call.effects.elements.replaced_in(target_db, to);
    call.notify(EventClass::GENERIC, "copy_to", to.bytes);
    Ok(true)
}

fn move_(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.settings.is_single_db_cluster() {
        return Err(CmdError::text("ERR MOVE is not allowed in cluster mode"));
    }
    let source_db = call.db.index();
    let target_db = db_argument(call, 2)?;
    if source_db == target_db {
        return Err(CmdError::SameObject);
    }
    let key = call.key(1);
    let done = move_to(call, &key, source_db, target_db);
    call.db.select(source_db);
    call.reply.integer(i64::from(done));
    Ok(())
}

/// Moves the key. May leave either database selected.
fn move_to(call: &mut Call<'_>, key: &Key<'_>, source_db: DbIndex, target_db: DbIndex) -> bool {
    call.db.select(target_db);
    if call.db.exists(key) {
        return false;
    }
    call.db.select(source_db);
    let has_override = call.db.has_encoding_override(key);
    let Some((value, expires_at)) = call.db.take(key) else { return false };
    call.effects.elements.deleted(key);
    call.notify(EventClass::GENERIC, "move_from", key.bytes);
    call.db.select(target_db);
    put(call, key, value, expires_at, has_override);
    call.effects.elements.replaced_in(target_db, key);
    call.notify(EventClass::GENERIC, "move_to", key.bytes);
    call.effects.add_changes(1);
    true
}

fn object_encoding(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    match call.db.object_info(&key) {
        Some(info) => call.reply.bulk(info.encoding.name().as_bytes()),
        None => call.reply.null(),
    }
    Ok(())
}

fn object_refcount(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    match call.db.object_info(&key) {
        Some(_) => call.reply.integer(1),
        None => call.reply.null(),
    }
    Ok(())
}

fn object_idletime(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let Some(info) = call.db.object_info(&key) else {
        call.reply.null();
        return Ok(());
    };
    if call.settings.is_lfu {
        return Err(CmdError::text(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
             switching between policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    call.reply.integer(info.idle_seconds as i64);
    Ok(())
}

fn object_freq(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let Some(info) = call.db.object_info(&key) else {
        call.reply.null();
        return Ok(());
    };
    if !call.settings.is_lfu {
        return Err(CmdError::text(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take some \
             time to adjust.",
        ));
    }
    call.reply.integer(info.lfu_count.into());
    Ok(())
}

fn object_help(call: &mut Call<'_>) -> Result<(), CmdError> {
    crate::introspect::help("OBJECT", OBJECT, call.reply);
    Ok(())
}
