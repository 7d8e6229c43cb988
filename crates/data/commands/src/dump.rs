//! `DUMP` and `RESTORE`: Redis-compatible value serialization. `RESTORE-PIECE` continues a large
//! value.

#[cfg(test)]
mod piece_tests;

use slotward_keyspace::{ExpiryPolicy, ValueRef};
use slotward_rdb::{RdbError, ReadLimits};
use slotward_types::UnixMillis;

use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Run, ValueUse};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::settings::{DataSettings, delete_command};

const RESTORE_ARGS: &[Arg] = &[
    Arg::key("key"),
    Arg::integer("ttl"),
    Arg::string("serialized-value"),
    Arg::word("replace", "REPLACE").optional().since("3.0.0"),
    Arg::word("absttl", "ABSTTL").optional().since("5.0.0"),
    Arg::integer("seconds").token("IDLETIME").optional().since("5.0.0"),
    Arg::integer("frequency").token("FREQ").optional().since("5.0.0"),
];

const RESTORE: Command = Command {
    name: "restore",
    edits_values: false,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.union(Flags::DENYOOM),
    categories: &["dangerous"],
    keys: &[KeySpec::at(1, Access::OVERWRITE)],
    value_use: ValueUse::Never,
    args: RESTORE_ARGS,
    since: "2.6.0",
    summary: "Creates a key from a `DUMP` payload.",
    complexity: "O(N) with the size of the value; O(log(N)) more for each member of a sorted set.",
    history: &[("3.0.0", "REPLACE."), ("5.0.0", "ABSTTL, IDLETIME and FREQ.")],
    merge: Merge::Always,
    run: Run::Data(restore),
    script: "> RESTORE k 0 \"\\x00\\xc0\\n\\n\\x00n\\x9fWE\\x0e\\xaec\\xbb\"\nOK\n> GET k\n10\n\
        > RESTORE k 0 x\n(error) BUSYKEY Target key name already exists.\n\
        > RESTORE k 0 x REPLACE\n(error) ERR DUMP payload version or checksum are wrong\n\
        > RESTORE k -1 x REPLACE\n(error) ERR Invalid TTL value, must be >= 0\n\
        > RESTORE k 5000 \"\\x00\\xc0\\n\\n\\x00n\\x9fWE\\x0e\\xaec\\xbb\" REPLACE\nOK\n\
        > PTTL k\n5000\n",
    ..Command::BLANK
};

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "dump",
        arity: Arity::Exactly(2),
        flags: Flags::READ,
        keys: &[KeySpec::at(1, Access::READ)],
        args: &[Arg::key("key")],
        since: "2.6.0",
        summary: "Serializes the key's value for `RESTORE`.",
        complexity: "O(N) with the size of the value.",
        tips: &["nondeterministic_output"],
        run: Run::Data(dump),
        script: "> SET k 10\nOK\n> DUMP k\n\\x00\\xc0\\n\\n\\x00n\\x9fWE\\x0e\\xaec\\xbb\n\
            > DUMP absent\n(nil)\n",
        ..Command::BLANK
    },
    RESTORE,
    Command {
        name: "restore-asking",
        flags: Flags::WRITE.union(Flags::DENYOOM).union(Flags::ASKING),
        since: "3.0.0",
        summary: "Like `RESTORE`, for a slot that is being imported.",
        script: "> RESTORE-ASKING k 0 \"\\x00\\xc0\\n\\n\\x00n\\x9fWE\\x0e\\xaec\\xbb\"\nOK\n",
        ..RESTORE
    },
    Command {
        name: "restore-piece",
        arity: Arity::Exactly(3),
        flags: Flags::WRITE.union(Flags::DENYOOM),
        categories: &["dangerous"],
        keys: &[KeySpec::at(1, Access::CHANGE)],
        args: &[Arg::key("key"), Arg::string("piece")],
        since: "1.0.0",
        summary: "Internal: extends a large value that a slot move or a restore copies in pieces.",
        complexity: "O(N) with the size of the piece.",
        run: Run::Data(restore_piece),
        script: concat!(
            "> RPUSH k a\n1\n",
            r#"> RESTORE-PIECE k "\x02\x01\x01\x01b\x00\n\x00\x00\x00\x00\x00\x00\x00\x00\x00""#,
            "\n1\n> LRANGE k 0 -1\n1) a\n2) b\n",
            "> RESTORE-PIECE k x\n(error) ERR DUMP payload version or checksum are wrong\n",
        ),
        ..Command::BLANK
    },
];

fn dump(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    match call.db.peek(&key) {
        Some(ValueRef::Module(value)) => {
            let saved = value
                .object
                .save()
                .map_err(|text| CmdError::Other(format!("ERR {text}").into()))?;
            call.reply.bulk(&slotward_rdb::dump(&ValueRef::Module(&saved.into()), true));
        }

        Some(value) => call.reply.bulk(&slotward_rdb::dump_detached(&value, true)),
        None => call.reply.null(),
    }
    Ok(())
}

#[derive(Debug, Default)]
struct Options {
    replace: bool,
    is_absolute_ttl: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(call: &Call<'_>) -> Result<Options, CmdError> {
        let mut options = Options::default();
        let mut index = 4;
        while index < call.argv.len() {
            let has_value = index + 1 < call.argv.len();
            if call.is_keyword(index, "REPLACE") {
                options.replace = true;
            } else if call.is_keyword(index, "ABSTTL") {
                options.is_absolute_ttl = true;
            } else if call.is_keyword(index, "IDLETIME") && has_value && options.frequency.is_none()
            {
                index += 1;
                let seconds = u64::try_from(call.int(index)?);
                options.idle_seconds = Some(
                    seconds
                        .map_err(|_| CmdError::text("ERR Invalid IDLETIME value, must be >= 0"))?,
                );
            } else if call.is_keyword(index, "FREQ") && has_value && options.idle_seconds.is_none()
            {
                index += 1;
                let frequency = u8::try_from(call.int(index)?);
                options.frequency = Some(frequency.map_err(|_| {
                    CmdError::text("ERR Invalid FREQ value, must be >= 0 and <= 255")
                })?);
            } else {
                return Err(CmdError::Syntax);
            }
            index += 1;
        }
        Ok(options)
    }
}

fn read_limits(settings: &DataSettings) -> ReadLimits {
    ReadLimits {
        string_bytes_max: settings.stored_bytes_max() as u64,
        decompressed_bytes_max: settings.memory_limit.bytes as u64,
    }
}

fn payload_error(error: RdbError, settings: &DataSettings) -> CmdError {
    match error {
        RdbError::BadVersion(_) | RdbError::BadChecksum => {
            CmdError::text("ERR DUMP payload version or checksum are wrong")
        }
        RdbError::DecompressedTooLarge => settings.memory_limit.error(),
        RdbError::ModuleValue { module, .. } => CmdError::Other(
            format!("ERR Bad data format: the module type {module} is not known here").into(),
        ),
        RdbError::ModuleRejected { module, reason, .. } => CmdError::Other(
            format!("ERR Bad data format for the module type {module}: {reason}").into(),
        ),
        RdbError::UnknownKind { kind, name, .. } => {
            let kind = name.map_or(kind.to_string(), |name| format!("{kind} ({name})"));
            CmdError::Other(format!("ERR Bad data format: the type {kind} is not known").into())
        }
        _ => CmdError::text("ERR Bad data format"),
    }
}

/// Replies 0 if the key is missing, as after an eviction.
fn restore_piece(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let piece = call.arg(2);
    let added = slotward_rdb::add_piece(&mut call.db, &key, piece, read_limits(call.settings));
    let is_added = added.map_err(|error| payload_error(error, call.settings))?;
    if is_added {
        call.effects.add_changes(1);
    }
    call.reply.integer(i64::from(is_added));
    Ok(())
}

fn restore(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call)?;
    let key = call.key(1);
    if !options.replace && call.db.exists(&key) {
        return Err(CmdError::text("BUSYKEY Target key name already exists."));
    }
    let ttl = call.int(2)?;
    if ttl < 0 {
        return Err(CmdError::text("ERR Invalid TTL value, must be >= 0"));
    }
    // This is how a module's write reaches a replica. If the old value were freed after the new one is
    // loaded, a module that keeps an index of its keys would take the key out of it.
    if call.db.policy() == ExpiryPolicy::Ignore && call.db.module_value(&key).is_some() {
        call.db.remove(&key);
    }
    let value =
        slotward_rdb::restore(call.arg(3), &call.settings.limits, read_limits(call.settings));
    let value = value.map_err(|error| payload_error(error, call.settings))?;
    call.effects.elements.check(Merge::of(value.as_ref()), || {
        let ttls = if value.as_ref().as_expiring().is_some() { " with member TTLs" } else { "" };
        format!("RESTORE of a {}{ttls}", value.as_ref().type_name())
    })?;
    let base = if options.is_absolute_ttl { 0 } else { call.now().0 };
    let expires_at = (ttl > 0).then(|| UnixMillis(ttl.saturating_add(base)));
    let is_expired = expires_at.is_some_and(|at| at <= call.now());
    if is_expired && call.db.policy() == ExpiryPolicy::Delete {
        // The new value has already expired, but the old one must still be deleted.
        if call.db.remove(&key) {
            call.effects.add_changes(1);
            call.effects.propagate([delete_command(call.settings.lazy_free.server_del), key.bytes]);
            call.effects.elements.deleted(&key);
            call.notify(EventClass::GENERIC, "del", key.bytes);
        }
        call.reply.ok();
        return Ok(());
    }
    call.db.insert(&key, value, expires_at);
    if options.idle_seconds.is_some() || options.frequency.is_some() {
        let idle = options.idle_seconds.map(|idle| u32::try_from(idle).unwrap_or(u32::MAX));
        call.db.restore_access(&key, idle, options.frequency);
    }
    call.effects.add_changes(1);
    if let Some(at) = expires_at
        && !options.is_absolute_ttl
    {
        let mut digits = itoa::Buffer::new();
        let at = digits.format(at.0).as_bytes();
        let argv = call.argv;
        let args = argv.iter().enumerate().map(|(index, arg)| if index == 2 { at } else { arg });
        call.effects.propagate(args.chain([&b"ABSTTL"[..]]));
    }
    call.effects.elements.replaced(&key);
    call.notify(EventClass::GENERIC, "restore", key.bytes);
    call.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::assert_propagation;

    #[test]
    fn ttl_propagates_as_absolute_time() {
        const VALUE: &str = "\"\\x00\\xc0\\n\\n\\x00n\\x9fWE\\x0e\\xaec\\xbb\"";
        let restore = |rest: &str| format!("RESTORE k 5 {VALUE}{rest}");
        let over = format!("RESTORE k 5 {VALUE} ABSTTL REPLACE");
        assert_propagation("what is over removes", &["SET k v", &over], &["SET k v", "DEL k"]);
        assert_propagation("what was not there neither", &[&over], &[]);
        let mut node = crate::testing::Node::new(1, 1_700_000_000_000);
        node.run(&restore(" IDLETIME 100"));
        let sent = node.stream[0].1.as_args();
        assert_eq!(&sent[2], b"1700000000005");
        assert_eq!(&sent[sent.len() - 1], b"ABSTTL");
        assert_eq!(node.run("OBJECT IDLETIME k"), "100");
    }
}
