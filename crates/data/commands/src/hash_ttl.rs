//! Hash field expiry.

use slotward_crdt::Kind as ElementKind;
use slotward_keyspace::{Expiring, HashView, Key};
use slotward_types::UnixMillis;

use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::expire::Unit;
use crate::keys::{Access, KeySpec};
use crate::list::reply_item;
use crate::member_ttl::{
    CONDITION, Changes, EXPIRY_ARGS, HASH, expiry_option, is_expired, option_expiry_time,
};
use crate::number::parse_integer;

const SETS_TTLS: Flags = Flags::WRITE.union(Flags::FAST).union(Flags::SETS_MEMBER_TTLS);
const FIELDS: Arg =
    Arg::block("fields", &[Arg::integer("numfields"), Arg::string("field").multiple()])
        .token("FIELDS");
const PAIRS: Arg = Arg::block(
    "fields",
    &[
        Arg::integer("numfields"),
        Arg::block("data", &[Arg::string("field"), Arg::string("value")]).multiple(),
    ],
)
.token("FIELDS");
const CHANGED_KEY: &[KeySpec] = &[KeySpec::at(1, Access::CHANGE)];
const READ_KEY: &[KeySpec] = &[KeySpec::at(1, Access::READ)];
const KEY_FIELDS: &[Arg] = &[Arg::key("key"), FIELDS];
const PER_FIELD: &str = "O(N) with the number of fields.";

const fn row(name: &'static str, since: &'static str, arity: u16, flags: Flags) -> Command {
    let arity = Arity::AtLeast(arity);
    let complexity = PER_FIELD;
    Command {
        name,
        since,
        arity,
        flags,
        complexity,
        group: Group::Hash,
        merge: Merge::Always,
        ..Command::BLANK
    }
}

const fn setter(name: &'static str, summary: &'static str, args: &'static [Arg]) -> Command {
    Command { keys: CHANGED_KEY, args, summary, ..row(name, "7.4.0", 6, SETS_TTLS) }
}

const fn getter(name: &'static str, summary: &'static str) -> Command {
    Command {
        keys: READ_KEY,
        args: KEY_FIELDS,
        summary,
        ..row(name, "7.4.0", 5, Flags::READ.union(Flags::FAST))
    }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        run: Run::Data(|call| HASH.expire(call, Unit::Seconds, false, "hexpire")),
        script: "> HSET h a 1 b 2\n2\n> HEXPIRE h 10 FIELDS 2 a x\n1) 1\n2) -2\n\
            > HTTL h FIELDS 2 a b\n1) 10\n2) -1\n> HEXPIRE h 20 NX FIELDS 2 a b\n1) 0\n2) 1\n\
            > HEXPIRE h 0 FIELDS 1 a\n1) 2\n> HKEYS h\n1) b\n> HEXPIRE h 10 FIELDS 2 a\n\
            (error) ERR The `numfields` parameter must match the number of arguments\n\
            > HEXPIRE h 10 FOO 1 a\n\
            (error) ERR Mandatory argument FIELDS is missing or not at the right position\n",
        ..setter(
            "hexpire",
            "Sets the TTL of hash fields in seconds.",
            &[Arg::key("key"), Arg::integer("seconds"), CONDITION, FIELDS],
        )
    },
    Command {
        run: Run::Data(|call| HASH.expire(call, Unit::Millis, false, "hpexpire")),
        script: "> HSET h a 1\n1\n> HPEXPIRE h 1500 FIELDS 1 a\n1) 1\n> HPTTL h FIELDS 1 a\n\
            1) 1500\n> HPEXPIRE h 1000 GT FIELDS 1 a\n1) 0\n> HPEXPIRE h 1000 LT FIELDS 1 a\n\
            1) 1\n",
        ..setter(
            "hpexpire",
            "Sets the TTL of hash fields in milliseconds.",
            &[Arg::key("key"), Arg::integer("milliseconds"), CONDITION, FIELDS],
        )
    },
    Command {
        run: Run::Data(|call| HASH.expire(call, Unit::Seconds, true, "hexpireat")),
        script: "> HSET h a 1\n1\n> HEXPIREAT h 33177117420 FIELDS 1 a\n1) 1\n\
            > HEXPIRETIME h FIELDS 1 a\n1) 33177117420\n> HEXPIREAT h 1 FIELDS 1 a\n1) 2\n\
            > EXISTS h\n0\n",
        ..setter(
            "hexpireat",
            "Sets the expiry time of hash fields in Unix seconds.",
            &[Arg::key("key"), Arg::unix_time("unix-time-seconds"), CONDITION, FIELDS],
        )
    },
    Command {
        run: Run::Data(|call| HASH.expire(call, Unit::Millis, true, "hpexpireat")),
        script: "> HSET h a 1\n1\n> HPEXPIREAT h 33177117420000 FIELDS 1 a\n1) 1\n\
            > HPEXPIRETIME h FIELDS 1 a\n1) 33177117420000\n",
        ..setter(
            "hpexpireat",
            "Sets the expiry time of hash fields in Unix milliseconds.",
            &[Arg::key("key"), Arg::unix_time("unix-time-milliseconds"), CONDITION, FIELDS],
        )
    },
    Command {
        run: Run::Data(|call| HASH.ttl(call, Unit::Seconds, false)),
        script: "> HSET h a 1\n1\n> HPEXPIRE h 1500 FIELDS 1 a\n1) 1\n> HTTL h FIELDS 2 a x\n\
            1) 2\n2) -2\n> HTTL absent FIELDS 1 a\n1) -2\n> HTTL h FIELDS 0 a\n\
            (error) ERR Number of fields must be a positive integer\n",
        ..getter("httl", "Returns field TTLs in seconds (-1: no TTL, -2: no such field).")
            .with_tips(&["nondeterministic_output"])
    },
    Command {
        run: Run::Data(|call| HASH.ttl(call, Unit::Millis, false)),
        script: "> HSET h a 1 b 2\n2\n> HPEXPIRE h 1500 FIELDS 1 a\n1) 1\n\
            > HPTTL h FIELDS 2 a b\n1) 1500\n2) -1\n",
        ..getter("hpttl", "Returns field TTLs in milliseconds (-1: no TTL, -2: no such field).")
            .with_tips(&["nondeterministic_output"])
    },
    Command {
        run: Run::Data(|call| HASH.ttl(call, Unit::Seconds, true)),
        script: "> HSET h a 1\n1\n> HEXPIREAT h 33177117420 FIELDS 1 a\n1) 1\n\
            > HEXPIRETIME h FIELDS 2 a x\n1) 33177117420\n2) -2\n",
        ..getter(
            "hexpiretime",
            "Returns field expiry times in Unix seconds (-1: no TTL, -2: no such field).",
        )
    },
    Command {
        run: Run::Data(|call| HASH.ttl(call, Unit::Millis, true)),
        script: "> HSET h a 1\n1\n> HPEXPIRETIME h FIELDS 2 a x\n1) -1\n2) -2\n",
        ..getter(
            "hpexpiretime",
            "Returns field expiry times in Unix milliseconds (-1: no TTL, -2: no such field).",
        )
    },
    Command {
        keys: &[KeySpec::at(1, Access::CHANGE)],
        args: &[Arg::key("key"), FIELDS],
        summary: "Removes the TTL of hash fields.",
        run: Run::Data(|call| HASH.persist(call)),
        script: "> HSET h a 1 b 2\n2\n> HEXPIRE h 10 FIELDS 1 a\n1) 1\n\
            > HPERSIST h FIELDS 3 a b x\n1) 1\n2) -1\n3) -2\n> HTTL h FIELDS 1 a\n1) -1\n",
        ..row("hpersist", "7.4.0", 5, Flags::WRITE.union(Flags::FAST))
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ_UPDATE)],
        args: &[
            Arg::key("key"),
            Arg::one_of(
                "expiration",
                &[
                    EXPIRY_ARGS[0],
                    EXPIRY_ARGS[1],
                    EXPIRY_ARGS[2],
                    EXPIRY_ARGS[3],
                    Arg::word("persist", "PERSIST"),
                ],
            )
            .optional(),
            FIELDS,
        ],
        summary: "Returns the values of fields and optionally changes their TTL.",
        run: Run::Data(hgetex),
        script: "> HSET h a 1 b 2\n2\n> HGETEX h EX 10 FIELDS 2 a x\n1) 1\n2) (nil)\n\
            > HTTL h FIELDS 1 a\n1) 10\n> HGETEX h PERSIST FIELDS 1 a\n1) 1\n\
            > HTTL h FIELDS 1 a\n1) -1\n> HGETEX h PXAT 1 FIELDS 1 a\n1) 1\n> HKEYS h\n1) b\n",
        ..row("hgetex", "8.0.0", 5, SETS_TTLS)
    },
    Command {
        keys: &[KeySpec::at(1, Access::CHANGE)],
        args: &[
            Arg::key("key"),
            Arg::one_of("key-condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")])
                .optional(),
            Arg::one_of("condition", &[Arg::word("fnx", "FNX"), Arg::word("fxx", "FXX")])
                .optional(),
            Arg::one_of(
                "expiration",
                &[
                    EXPIRY_ARGS[0],
                    EXPIRY_ARGS[1],
                    EXPIRY_ARGS[2],
                    EXPIRY_ARGS[3],
                    Arg::word("keepttl", "KEEPTTL"),
                ],
            )
            .optional(),
            PAIRS,
        ],
        summary: "Sets fields of a hash and optionally their TTL.",
        history: &[("9.0.0", "NX and XX (Valkey).")],
        run: Run::Data(hsetex),
        script: "> HSETEX h EX 10 FIELDS 2 a 1 b 2\n1\n> HTTL h FIELDS 1 a\n1) 10\n\
            > HSETEX h FNX FIELDS 1 a 3\n0\n> HSETEX h FXX KEEPTTL FIELDS 1 a 3\n1\n\
            > HTTL h FIELDS 1 a\n1) 10\n> HSETEX h FIELDS 1 a 4\n1\n> HTTL h FIELDS 1 a\n1) -1\n\
            > HSETEX h NX FIELDS 1 a 4\n0\n> HSETEX h FIELDS 2 a 1\n\
            (error) ERR wrong number of arguments for 'hsetex' command\n",
        ..row("hsetex", "8.0.0", 6, Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST))
    },
    Command {
        keys: &[KeySpec::at(1, Access::POP)],
        args: &[Arg::key("key"), FIELDS],
        summary: "Returns the values of fields and removes them.",
        merge: Merge::Always,
        run: Run::Data(hgetdel),
        script: "> HSET h a 1 b 2\n2\n> HGETDEL h FIELDS 2 a x\n1) 1\n2) (nil)\n\
            > HGETDEL h FIELDS 1 b\n1) 2\n> EXISTS h\n0\n",
        ..row("hgetdel", "8.0.0", 5, Flags::WRITE.union(Flags::FAST))
    },
];

fn reply_values(call: &mut Call<'_>, key: &Key<'_>, fields: &[&[u8]]) -> Result<(), CmdError> {
    let hash = call.db.hash(key)?;
    call.reply.array(fields.len());
    for field in fields {
        match hash.and_then(|hash| hash.get(field)) {
            Some(value) => reply_item(call.reply, value),
            None => call.reply.null(),
        }
    }
    Ok(())
}

fn hgetex(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key_for_members();
    call.db.hash(&key)?;
    let (leading, option_at) =
        HASH.leading_members(call, 2).map_or((None, 2), |(fields, end)| (Some(fields), end));
    let expiry_option = expiry_option(call, option_at);
    let persists = call.is_keyword(option_at, "PERSIST");
    let at = expiry_option
        .map(|expiry_option| option_expiry_time(call, option_at + 1, expiry_option, "hgetex"))
        .transpose()?;
    let option_end = option_at + usize::from(persists) + 2 * usize::from(expiry_option.is_some());
    let fields = match leading {
        Some(fields) if option_end == call.argv.len() => fields,
        Some(_) => HASH.members(call, 2)?,
        None => HASH.members(call, option_end)?,
    };
    if fields.len() > 1
        && let Some(hash) = call.db.hash(&key)?
    {
        call.settings
            .memory_limit
            .check(fields.iter().filter_map(|field| Some(hash.get(field)?.len())).sum())?;
    }
    if at.is_none() && !persists {
        return reply_values(call, &key, &fields);
    }
    let is_expired = at.is_some_and(|at| is_expired(call, at));
    call.reply.array(fields.len());
    let Some(hash) = call.db.hash_mut(&key)? else {
        fields.iter().for_each(|_| call.reply.null());
        return Ok(());
    };
    let mut changes = Changes::default();
    for field in fields {
        let Some(value) = hash.get(field) else {
            call.reply.null();
            continue;
        };
        reply_item(call.reply, value);
        match at {
            Some(at) => changes.expire(hash, field, at, is_expired),
            None if hash.member_expiry(field).is_some() => {
                hash.set_member_expiry(field, None);
                changes.persisted.push(field);
            }
            None => {}
        }
    }
    changes.finish(call, &HASH, &key, at.unwrap_or(UnixMillis(0)));
    Ok(())
}

fn hgetdel(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key_for_members();
    call.db.hash(&key)?;
    let fields = HASH.members(call, 2)?;
    call.reply.array(fields.len());
    let Some(hash) = call.db.hash_mut(&key)? else {
        fields.iter().for_each(|_| call.reply.null());
        call.effects.elements.removed_missing(&key, HASH.element, fields);
        return Ok(());
    };
    let mut changes = Changes::default();
    for field in fields {
        match hash.get(field) {
            Some(value) => reply_item(call.reply, value),
            None => call.reply.null(),
        }
        if hash.remove(field) {
            changes.removed.push(field);
        } else {
            call.effects.elements.removed_missing(&key, HASH.element, [field]);
        }
    }

    changes.finish(call, &HASH, &key, UnixMillis(0));
    Ok(())
}

/// The options of `HSETEX`.
#[derive(Debug, Default)]
struct SetOptions {
    /// Whether the key must exist (`XX`) or must not (`NX`).
    key_exists: Option<bool>,
    /// Whether all fields must exist (`FXX`) or none may (`FNX`).
    fields_exist: Option<bool>,
    keeps_ttl: bool,
    expires_at: Option<UnixMillis>,
    /// The indexes of the fields and values.
    pairs: std::ops::Range<usize>,
}

impl SetOptions {
    fn parse(call: &Call<'_>) -> Result<SetOptions, CmdError> {
        const CONFLICTING_TTL: CmdError = CmdError::text(
            "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
        );
        let mut options = SetOptions::default();
        let mut index = 2;
        while let Some(word) = call.argv.get(index) {
            if let Some(expiry_option) = expiry_option(call, index) {
                if options.keeps_ttl || options.expires_at.is_some() {
                    return Err(CONFLICTING_TTL);
                }
                index += 1;
                options.expires_at =
                    Some(option_expiry_time(call, index, expiry_option, "hsetex")?);
            } else {
                match word.to_ascii_uppercase().as_slice() {
                    b"KEEPTTL"
                        if (options.keeps_ttl && !crate::member_ttl::is_replayed(call))
                            || options.expires_at.is_some() =>
                    {
                        return Err(CONFLICTING_TTL);
                    }
                    b"KEEPTTL" => options.keeps_ttl = true,
                    word @ (b"FNX" | b"FXX") => {
                        if options.fields_exist.replace(word == b"FXX").is_some() {
                            return Err(CmdError::text(
                                "ERR Only one of FXX or FNX arguments can be specified",
                            ));
                        }
                    }
                    word @ (b"NX" | b"XX") => {
                        if options.key_exists.replace(word == b"XX").is_some() {
                            return Err(CmdError::Syntax);
                        }
                    }
                    b"FIELDS" if options.pairs.is_empty() => {
                        options.pairs = index + 2..Self::end_of_pairs(call, index + 1)?;
                        index = options.pairs.end - 1;
                    }
                    _ if !options.pairs.is_empty() => {
                        return Err(CmdError::WrongArgCount("hsetex"));
                    }
                    _ => {
                        let word = String::from_utf8_lossy(word).into_owned();
                        return Err(CmdError::Other(
                            format!("ERR unknown argument: {word}").into(),
                        ));
                    }
                }
            }
            index += 1;
        }
        if options.pairs.is_empty() { Err(CmdError::WrongArgCount("hsetex")) } else { Ok(options) }
    }

    /// Parses the number of fields at `index`, and returns the index after the last value.
    fn end_of_pairs(call: &Call<'_>, index: usize) -> Result<usize, CmdError> {
        let count = call.argv.get(index).ok_or(CmdError::WrongArgCount("hsetex"))?;
        let count = parse_integer(count).and_then(|count| u64::try_from(count).ok());
        let count = count.filter(|count| *count > 0);
        let count = count.ok_or(CmdError::text("ERR invalid number of fields"))?;
        let end = (2 * count as usize).checked_add(index + 1);
        end.filter(|end| *end <= call.argv.len()).ok_or(CmdError::WrongArgCount("hsetex"))
    }

    /// Whether the conditions hold for the hash, if there is one.
    fn conditions_hold(&self, hash: Option<HashView<'_>>, pairs: &[(&[u8], &[u8])]) -> bool {
        let has = |field: &[u8]| hash.is_some_and(|hash| hash.contains(field));
        self.key_exists.is_none_or(|exists| exists == hash.is_some())
            && self
                .fields_exist
                .is_none_or(|exist| pairs.iter().all(|(field, _)| has(field) == exist))
    }
}

fn hsetex(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = SetOptions::parse(call)?;
    let key = call.key_for_members();
    let args: Vec<&[u8]> =
        call.argv.to(options.pairs.end).iter().skip(options.pairs.start).collect();
    let (pairs, _) = args.as_chunks::<2>();
    let pairs: Vec<(&[u8], &[u8])> = pairs.iter().map(|[field, value]| (*field, *value)).collect();
    let hash = call.db.hash(&key)?;
    if !options.conditions_hold(hash, &pairs) {
        call.reply.integer(0);
        return Ok(());
    }
    let existed = hash.is_some();
    let limits = &call.settings.limits;
    let is_expired = options.expires_at.is_some_and(|at| is_expired(call, at));
    if is_expired {
        expire_immediately(call, &key, &pairs, existed)?;
    } else {
        let hash = call.db.hash_or_new(&key)?;
        for (field, value) in &pairs {
            if options.keeps_ttl {
                hash.set_value(field, value, limits);
            } else {
                hash.insert(field, value, limits);
            }
            if options.expires_at.is_some() {
                hash.set_member_expiry(field, options.expires_at);
            }
        }
        call.effects.add_changes(pairs.len() as u64);
        propagate_set(call, &key, &options, &args);
        let fields = pairs.iter().map(|(field, _)| *field);
        call.effects.elements.assigned_with_ttl(
            &key,
            ElementKind::Hash,
            fields,
            options.expires_at,
        );
        call.notify_fields("hset", key.bytes, pairs.iter().map(|(field, _)| *field));
        if options.expires_at.is_some() {
            call.notify_fields("hexpire", key.bytes, pairs.iter().map(|(field, _)| *field));
        }
    }
    call.reply.integer(1);
    Ok(())
}

/// Handles an expiry time in the past by deleting the fields.
fn expire_immediately(
    call: &mut Call<'_>,
    key: &Key<'_>,
    pairs: &[(&[u8], &[u8])],
    existed: bool,
) -> Result<(), CmdError> {
    call.notify_fields("hset", key.bytes, pairs.iter().map(|(field, _)| *field));
    if let Some(hash) = call.db.hash_mut(key)?.filter(|_| existed) {
        pairs.iter().for_each(|(field, _)| _ = hash.remove(field));
        let removed = pairs.iter().map(|(field, _)| *field).collect();
        Changes { removed, ..Changes::default() }.finish(call, &HASH, key, UnixMillis(0));
    } else {
        call.notify_fields("hdel", key.bytes, pairs.iter().map(|(field, _)| *field));
        call.notify(EventClass::GENERIC, "del", key.bytes);
    }
    Ok(())
}

/// Propagates `HSETEX` without its conditions and with an absolute expiry time.
fn propagate_set(call: &mut Call<'_>, key: &Key<'_>, options: &SetOptions, args: &[&[u8]]) {
    let mut digits = itoa::Buffer::new();
    let count = digits.format(args.len() / 2).as_bytes();
    let mut expiry_time = itoa::Buffer::new();
    let mut command: Vec<&[u8]> = Vec::with_capacity(args.len() + 6);
    match options.expires_at {
        Some(at) => {
            let at = expiry_time.format(at.0).as_bytes();
            command.extend([b"HSETEX", key.bytes, b"PXAT", at, b"FIELDS", count]);
        }
        None if options.keeps_ttl => {
            command.extend([b"HSETEX", key.bytes, b"KEEPTTL", b"FIELDS", count]);
        }
        // Every version supports `HSET`.
        None => command.extend([b"HSET", key.bytes]),
    }
    command.extend(args);
    call.effects.propagate(command);
}

#[cfg(test)]
mod tests {
    use crate::testing::{Node, assert_propagation};

    #[test]
    fn replicas_get_absolute_times_and_deletions() {
        for (why, commands, want) in [
            (
                "a TTL becomes an absolute time, for existing fields only",
                &["HSET h a 1 b 2", "HEXPIRE h 10 FIELDS 2 a x"][..],
                &["HSET h a 1 b 2", "HPEXPIREAT h 1700000010000 FIELDS 1 a"][..],
            ),
            (
                "an expiry in the past deletes",
                &["HSET h a 1 b 2", "HPEXPIREAT h 1 FIELDS 1 a"],
                &["HSET h a 1 b 2", "HDEL h a"],
            ),
            (
                "setting with a TTL",
                &["HSETEX h FNX EX 10 FIELDS 1 a 1", "HSETEX h KEEPTTL FIELDS 1 a 2"],
                &["HSETEX h PXAT 1700000010000 FIELDS 1 a 1", "HSETEX h KEEPTTL FIELDS 1 a 2"],
            ),
            ("setting without one", &["HSETEX h FIELDS 1 a 1"], &["HSET h a 1"]),
            ("setting with an expiry in the past", &["HSETEX h PXAT 1 FIELDS 1 a 1"], &[]),
            (
                "reading with a TTL",
                &["HSET h a 1", "HGETEX h PX 5 FIELDS 1 a", "HGETEX h PERSIST FIELDS 1 a"],
                &["HSET h a 1", "HPEXPIREAT h 1700000000005 FIELDS 1 a", "HPERSIST h FIELDS 1 a"],
            ),
            ("reading alone", &["HSET h a 1", "HGETEX h FIELDS 1 a"], &["HSET h a 1"]),
            (
                "reading and removing",
                &["HSET h a 1 b 2", "HGETDEL h FIELDS 2 a x"],
                &["HSET h a 1 b 2", "HDEL h a"],
            ),
        ] {
            assert_propagation(why, commands, want);
        }
    }

    #[test]
    fn expired_fields_are_invisible() {
        let mut node = Node::new(1, 1_700_000_000_000);
        let line = "HSETEX h PX 100 FIELDS 2 a 1 b 2";
        for (why, command, want) in [
            ("HGET", "HGET h a", "(nil)"),
            ("HMGET", "HMGET h a c", "1) (nil)\n2) 3"),
            ("HGETALL", "HGETALL h", "1) c\n2) 3"),
            ("HLEN", "HLEN h", "1"),
            ("HEXISTS", "HEXISTS h a", "0"),
            ("HSTRLEN", "HSTRLEN h a", "0"),
            ("HSCAN", "HSCAN h 0", "1) 0\n2) 1) c\n   2) 3"),
            ("HRANDFIELD", "HRANDFIELD h -2", "1) c\n2) c"),
            ("HINCRBY", "HINCRBY h a 5", "5"),
            ("HSETNX", "HSETNX h a 5", "1"),
            ("HDEL", "HDEL h a", "0"),
            ("HTTL", "HTTL h FIELDS 1 a", "1) -2"),
            ("HPERSIST", "HPERSIST h FIELDS 1 a", "1) -2"),
            ("HGETDEL", "HGETDEL h FIELDS 1 a", "1) (nil)"),
        ] {
            node.run("DEL h");
            node.run(line);
            node.run("HSET h c 3");
            node.now.0 += 101;
            assert_eq!(node.run(command), want, "{why}");
        }
        for (why, command, want) in
            [("EXISTS", "EXISTS h", "0"), ("TYPE", "TYPE h", "none"), ("DUMP", "DUMP h", "(nil)")]
        {
            node.run("DEL h");
            node.run(line);
            node.now.0 += 101;
            assert_eq!(node.run(command), want, "{why} of a hash without any left");
        }
    }

    #[test]
    fn field_expiry_propagates_before_the_triggering_command() {
        let mut node = Node::new(1, 1_700_000_000_000);
        node.run("HSETEX h PX 100 FIELDS 1 a 1");
        node.now.0 += 101;
        node.run("HSET h b 1");
        let stream = ["HSETEX h PXAT 1700000000100 FIELDS 1 a 1", "HDEL h a", "HSET h b 1"];
        assert_eq!(node.stream_text(), stream);
    }

    #[test]
    fn increments_and_renames_preserve_field_ttls() {
        let mut node = Node::new(1, 1_700_000_000_000);
        node.run("HSETEX h PX 5000 FIELDS 1 a 1");
        for command in ["HINCRBY h a 1", "HINCRBYFLOAT h a 0.5", "COPY h {h}2", "RENAME {h}2 h"] {
            node.run(command);
            assert_eq!(node.run("HPTTL h FIELDS 1 a"), "1) 5000", "{command}");
        }
        node.run("HSET h a 1");
        assert_eq!(node.run("HPTTL h FIELDS 1 a"), "1) -1");
    }
}
