//! Key expiry: `EXPIRE` and related commands.

use slotward_keyspace::{ExpiryPolicy, Key};
use slotward_types::UnixMillis;

use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run, ValueUse};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;
use crate::settings::delete_command;

/// The unit of a time argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Seconds,
    Millis,
}

/// Parses an expiry time: `number` units after `base` milliseconds.
///
/// # Errors
/// If `number` is not an integer, overflows, or violates `must_be_positive`.
pub(crate) fn parse_expiry_time(
    number: &[u8],
    unit: Unit,
    base: i64,
    must_be_positive: bool,
    command: &'static str,
) -> Result<UnixMillis, CmdError> {
    let number = parse_integer(number).ok_or(CmdError::NotAnInteger)?;
    let invalid = CmdError::InvalidExpireTime(command);
    if must_be_positive && number <= 0 {
        return Err(invalid);
    }
    let millis = match unit {
        Unit::Seconds => number.checked_mul(1000).ok_or(invalid.clone())?,
        Unit::Millis => number,
    };
    millis.checked_add(base).map(UnixMillis).ok_or(invalid)
}

const CONDITION: Arg = Arg::one_of(
    "condition",
    &[Arg::word("nx", "NX"), Arg::word("xx", "XX"), Arg::word("gt", "GT"), Arg::word("lt", "LT")],
)
.optional()
.since("7.0.0");

const HISTORY: &[(&str, &str)] = &[("7.0.0", "NX, XX, GT and LT.")];

const CHANGED_KEY: &[KeySpec] = &[KeySpec::at(1, Access::CHANGE)];
const READ_KEY: &[KeySpec] = &[KeySpec::at(1, Access::READ)];
const ONE_KEY: &[Arg] = &[Arg::key("key")];

const fn setter(
    name: &'static str,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
    run: Run,
    script: &'static str,
) -> Command {
    Command {
        name,
        merge: Merge::Always,
        arity: Arity::AtLeast(3),
        flags: Flags::WRITE.union(Flags::FAST),
        keys: CHANGED_KEY,
        value_use: ValueUse::Never,
        args,
        since,
        summary,
        history: HISTORY,
        run,
        script,
        ..Command::BLANK
    }
}

const fn getter(
    name: &'static str,
    since: &'static str,
    summary: &'static str,
    tips: &'static [&'static str],
    run: Run,
    script: &'static str,
) -> Command {
    Command {
        name,
        arity: Arity::Exactly(2),
        flags: Flags::READ.union(Flags::FAST),
        keys: READ_KEY,
        value_use: ValueUse::Never,
        args: ONE_KEY,
        since,
        summary,
        tips,
        run,
        script,
        ..Command::BLANK
    }
}

const NONDETERMINISTIC: &[&str] = &["nondeterministic_output"];

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        edits_values: false,
        ..setter(
            "expire",
            "1.0.0",
            "Sets the key's TTL in seconds.",
            &[Arg::key("key"), Arg::integer("seconds"), CONDITION],
            Run::Data(expire),
            "> EXPIRE absent 10\n0\n> SET k v\nOK\n> EXPIRE k 10\n1\n> TTL k\n10\n> EXPIRE k 20 NX\n0\n\
        > EXPIRE k 20 XX\n1\n> EXPIRE k 10 GT\n0\n> EXPIRE k 10 LT\n1\n> TTL k\n10\n\
        > EXPIRE k 5 NX XX\n\
        (error) ERR NX and XX, GT or LT options at the same time are not compatible\n\
        > EXPIRE k 5 GT LT\n\
        (error) ERR GT and LT options at the same time are not compatible\n\
        > EXPIRE k 5 ZZ\n(error) ERR Unsupported option ZZ\n\
        > EXPIRE k 9223372036854775807\n(error) ERR invalid expire time in 'expire' command\n\
        > EXPIRE k -1\n1\n> EXISTS k\n0\n",
        )
    },
    Command {
        edits_values: false,
        ..setter(
            "pexpire",
            "2.6.0",
            "Sets the key's TTL in milliseconds.",
            &[Arg::key("key"), Arg::integer("milliseconds"), CONDITION],
            Run::Data(pexpire),
            "> SET k v\nOK\n> PEXPIRE k 1500\n1\n> PTTL k\n1500\n> TTL k\n2\n",
        )
    },
    Command {
        edits_values: false,
        ..setter(
            "expireat",
            "1.2.0",
            "Sets the key's expiry time in Unix seconds.",
            &[Arg::key("key"), Arg::unix_time("unix-time-seconds"), CONDITION],
            Run::Data(expireat),
            "> SET k v\nOK\n> EXPIREAT k 33177117420\n1\n> EXPIRETIME k\n33177117420\n\
        > EXPIREAT k 1\n1\n> EXISTS k\n0\n",
        )
    },
    Command {
        edits_values: false,
        ..setter(
            "pexpireat",
            "2.6.0",
            "Sets the key's expiry time in Unix milliseconds.",
            &[Arg::key("key"), Arg::unix_time("unix-time-milliseconds"), CONDITION],
            Run::Data(pexpireat),
            "> SET k v\nOK\n> PEXPIREAT k 33177117420000\n1\n> PEXPIRETIME k\n33177117420000\n",
        )
    },
    getter(
        "ttl",
        "1.0.0",
        "Returns the key's TTL in seconds (-1: no TTL, -2: no such key).",
        NONDETERMINISTIC,
        Run::Data(ttl),
        "> SET k v\nOK\n> TTL k\n-1\n> EXPIRE k 100\n1\n> TTL k\n100\n> TTL absent\n-2\n",
    ),
    getter(
        "pttl",
        "2.6.0",
        "Returns the key's TTL in milliseconds (-1: no TTL, -2: no such key).",
        NONDETERMINISTIC,
        Run::Data(pttl),
        "> SET k v PX 100000\nOK\n> PTTL k\n100000\n> PTTL absent\n-2\n",
    ),
    getter(
        "expiretime",
        "7.0.0",
        "Returns the key's expiry time in Unix seconds (-1: no TTL, -2: no such key).",
        &[],
        Run::Data(expiretime),
        "> SET k v EXAT 33177117420\nOK\n> EXPIRETIME k\n33177117420\n> PERSIST k\n1\n\
        > EXPIRETIME k\n-1\n> EXPIRETIME absent\n-2\n",
    ),
    getter(
        "pexpiretime",
        "7.0.0",
        "Returns the key's expiry time in Unix milliseconds (-1: no TTL, -2: no such key).",
        &[],
        Run::Data(pexpiretime),
        "> SET k v PXAT 33177117420001\nOK\n> PEXPIRETIME k\n33177117420001\n",
    ),
    Command {
        name: "persist",
        edits_values: false,
        arity: Arity::Exactly(2),
        flags: Flags::WRITE.union(Flags::FAST),
        keys: &[KeySpec::at(1, Access::CHANGE)],
        value_use: ValueUse::Never,
        args: &[Arg::key("key")],
        since: "2.2.0",
        summary: "Removes the key's TTL.",
        merge: Merge::Always,
        run: Run::Data(persist),
        script: "> SET k v EX 100\nOK\n> PERSIST k\n1\n> TTL k\n-1\n> PERSIST k\n0\n\
            > PERSIST absent\n0\n",
        group: Group::Generic,
        ..Command::BLANK
    },
];

fn expire(call: &mut Call<'_>) -> Result<(), CmdError> {
    let base = call.now().0;
    set_expiry(call, Unit::Seconds, base, "expire")
}

fn pexpire(call: &mut Call<'_>) -> Result<(), CmdError> {
    let base = call.now().0;
    set_expiry(call, Unit::Millis, base, "pexpire")
}

fn expireat(call: &mut Call<'_>) -> Result<(), CmdError> {
    set_expiry(call, Unit::Seconds, 0, "expireat")
}

fn pexpireat(call: &mut Call<'_>) -> Result<(), CmdError> {
    set_expiry(call, Unit::Millis, 0, "pexpireat")
}

/// The `NX`, `XX`, `GT` and `LT` conditions.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Conditions {
    if_no_ttl: bool,
    if_has_ttl: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Conditions {
    /// The conditions of both.
    pub(crate) fn and(self, other: Conditions) -> Conditions {
        Conditions {
            if_no_ttl: self.if_no_ttl || other.if_no_ttl,
            if_has_ttl: self.if_has_ttl || other.if_has_ttl,
            if_later: self.if_later || other.if_later,
            if_earlier: self.if_earlier || other.if_earlier,
        }
    }

    fn parse(call: &Call<'_>) -> Result<Conditions, CmdError> {
        let mut conditions = Conditions::default();
        for index in 3..call.argv.len() {
            let flag = match call.arg(index).to_ascii_uppercase().as_slice() {
                b"NX" => &mut conditions.if_no_ttl,
                b"XX" => &mut conditions.if_has_ttl,
                b"GT" => &mut conditions.if_later,
                b"LT" => &mut conditions.if_earlier,
                _ => {
                    let word = String::from_utf8_lossy(call.arg(index)).into_owned();
                    return Err(CmdError::Other(format!("ERR Unsupported option {word}").into()));
                }
            };
            *flag = true;
        }
        if conditions.if_no_ttl
            && (conditions.if_has_ttl || conditions.if_later || conditions.if_earlier)
        {
            return Err(CmdError::text(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if conditions.if_later && conditions.if_earlier {
            return Err(CmdError::text(
                "ERR GT and LT options at the same time are not compatible",
            ));
        }
        Ok(conditions)
    }

    /// Parses a single condition keyword.
    pub(crate) fn from_keyword(word: &[u8]) -> Option<Conditions> {
        let mut conditions = Conditions::default();
        let flag = match word.to_ascii_uppercase().as_slice() {
            b"NX" => &mut conditions.if_no_ttl,
            b"XX" => &mut conditions.if_has_ttl,
            b"GT" => &mut conditions.if_later,
            b"LT" => &mut conditions.if_earlier,
            _ => return None,
        };
        *flag = true;
        Some(conditions)
    }

    /// A key without a TTL is treated as having an infinite one.
    pub(crate) fn allows(self, old: Option<UnixMillis>, new: UnixMillis) -> bool {
        !(self.if_no_ttl && old.is_some()
            || self.if_has_ttl && old.is_none()
            || self.if_later && old.is_none_or(|old| new <= old)
            || self.if_earlier && old.is_some_and(|old| new >= old))
    }
}

fn set_expiry(
    call: &mut Call<'_>,
    unit: Unit,
    base: i64,
    name: &'static str,
) -> Result<(), CmdError> {
    let conditions = Conditions::parse(call)?;
    let at = parse_expiry_time(call.arg(2), unit, base, false, name)?;
    let key = call.key(1);
    let applies = match call.db.expires_at(&key) {
        Some(old) => conditions.allows(old, at),
        None => false,
    };
    if applies {
        apply_expiry(call, &key, at);
    } else if call.argv.len() == 3 && at <= call.now() {
        // Without a condition, only a missing key gets here.
        call.effects.elements.deleted_missing(&key);
    }
    call.reply.integer(i64::from(applies));
    Ok(())
}

fn apply_expiry(call: &mut Call<'_>, key: &Key<'_>, at: UnixMillis) {
    call.effects.add_changes(1);
    // Only a master deletes expired keys. Replicas wait for the propagated deletion.
    if at <= call.now() && matches!(call.db.policy(), ExpiryPolicy::Delete) {
        call.db.remove(key);
        call.effects.propagate([delete_command(call.settings.lazy_free.expire), key.bytes]);
        call.effects.elements.deleted(key);
        call.notify(EventClass::GENERIC, "del", key.bytes);
        return;
    }
    call.db.set_expires_at(key, Some(at));
    let mut digits = itoa::Buffer::new();
    call.effects.propagate([b"PEXPIREAT", key.bytes, digits.format(at.0).as_bytes()]);
    call.effects.elements.expiry(key);
    call.notify(EventClass::GENERIC, "expire", key.bytes);
}

/// Replies with `convert(expiry time, now)`, -1 if there is no TTL, or -2 if there is no key.
fn reply_expiry(call: &mut Call<'_>, convert: impl Fn(i64, i64) -> i64) -> Result<(), CmdError> {
    let key = call.key(1);
    let now = call.now().0;
    let number = match call.db.expires_at(&key) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => convert(at.0, now),
    };
    call.reply.integer(number);
    Ok(())
}

fn ttl(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_expiry(call, |at, now| (at.saturating_sub(now).max(0).saturating_add(500)) / 1000)
}

fn pttl(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_expiry(call, |at, now| at.saturating_sub(now).max(0))
}

fn expiretime(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_expiry(call, |at, _| at.saturating_add(500) / 1000)
}

fn pexpiretime(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_expiry(call, |at, _| at)
}

fn persist(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let had_expiry = matches!(call.db.expires_at(&key), Some(Some(_)));
    if had_expiry {
        call.db.set_expires_at(&key, None);
        call.effects.add_changes(1);
        call.effects.elements.expiry(&key);
        call.notify(EventClass::GENERIC, "persist", key.bytes);
    }
    call.reply.integer(i64::from(had_expiry));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflowing_expiry_times_are_rejected() {
        for (why, number, unit, base, positive, want) in [
            ("seconds", "10", Unit::Seconds, 5, true, Some(10_005)),
            ("milliseconds", "10", Unit::Millis, 5, true, Some(15)),
            ("zero", "0", Unit::Millis, 5, true, None),
            ("in the past is legal for EXPIRE", "-1", Unit::Seconds, 5, false, Some(-995)),
            ("seconds overflow", "9223372036854776", Unit::Seconds, 0, false, None),
            ("sum too large", "9223372036854775807", Unit::Millis, 1, false, None),
        ] {
            let moment = parse_expiry_time(number.as_bytes(), unit, base, positive, "x");
            assert_eq!(moment.ok(), want.map(UnixMillis), "{why}");
        }
    }

    #[test]
    fn no_ttl_compares_as_infinite() {
        let later = Conditions { if_later: true, ..Conditions::default() };
        let earlier = Conditions { if_earlier: true, ..Conditions::default() };
        assert!(!later.allows(None, UnixMillis(5)));
        assert!(earlier.allows(None, UnixMillis(5)));
        assert!(!later.allows(Some(UnixMillis(5)), UnixMillis(5)));
        assert!(!earlier.allows(Some(UnixMillis(5)), UnixMillis(5)));
    }
}
