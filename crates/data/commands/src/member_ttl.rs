//! The TTL commands that hashes, sets and sorted sets have in common. A hash field counts as a member.

mod add;
mod rows;

use slotward_crdt::Kind as ElementKind;
use slotward_keyspace::{Expiring, ExpiryPolicy, Key, Kind};
use slotward_types::UnixMillis;

use crate::arg::Arg;
use crate::call::Call;
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::expire::{Conditions, Unit};
use crate::number::parse_integer;
pub(crate) use rows::COMMANDS;

/// Maximum expiry time of a member, in Unix milliseconds. Redis stores 46 bits.
const EXPIRY_TIME_MAX: i64 = ((1 << 48) - 2) >> 2;

pub(crate) const CONDITION: Arg = Arg::one_of(
    "condition",
    &[Arg::word("nx", "NX"), Arg::word("xx", "XX"), Arg::word("gt", "GT"), Arg::word("lt", "LT")],
)
.optional();
pub(crate) const MEMBERS: Arg =
    Arg::block("members", &[Arg::integer("nummembers"), Arg::string("member").multiple()])
        .token("MEMBERS");
pub(crate) const EXPIRY_ARGS: [Arg; 4] = [
    Arg::integer("seconds").token("EX"),
    Arg::integer("milliseconds").token("PX"),
    Arg::unix_time("unix-time-seconds").token("EXAT"),
    Arg::unix_time("unix-time-milliseconds").token("PXAT"),
];

/// The names that one type uses.
pub(crate) struct Family {
    kind: Kind,
    pub(crate) element: ElementKind,
    class: EventClass,
    /// Precedes the number of members.
    keyword: &'static str,
    expire_command: &'static [u8],
    persist_command: &'static [u8],
    pub(crate) remove_command: &'static [u8],
    /// For a new TTL, a cleared TTL and a removal.
    change_events: [&'static str; 3],
    /// The second applies if no member is left.
    pub(crate) expired_events: [(EventClass, &'static str); 2],
}

pub(crate) static HASH: Family = Family {
    kind: Kind::Hash,
    element: ElementKind::Hash,
    class: EventClass::HASH,
    keyword: "FIELDS",
    expire_command: b"HPEXPIREAT",
    persist_command: b"HPERSIST",
    remove_command: b"HDEL",
    change_events: ["hexpire", "hpersist", "hdel"],
    expired_events: [(EventClass::HASH, "hexpired"), (EventClass::GENERIC, "del")],
};

pub(crate) static SET: Family = Family {
    kind: Kind::Set,
    element: ElementKind::Set,
    class: EventClass::SET,
    keyword: "MEMBERS",
    expire_command: b"SPEXPIREAT",
    persist_command: b"SPERSIST",
    remove_command: b"SREM",
    change_events: ["sexpire", "spersist", "srem"],
    expired_events: [(EventClass::SET, "sexpired"), (EventClass::GENERIC, "del")],
};

pub(crate) static ZSET: Family = Family {
    kind: Kind::ZSet,
    element: ElementKind::SortedSet,
    class: EventClass::ZSET,
    keyword: "MEMBERS",
    expire_command: b"ZPEXPIREAT",
    persist_command: b"ZPERSIST",
    remove_command: b"ZREM",
    change_events: ["zexpire", "zpersist", "zrem"],
    expired_events: [(EventClass::ZSET, "zexpired"), (EventClass::GENERIC, "del")],
};

impl Family {
    pub(crate) fn of(kind: Kind) -> &'static Family {
        [&HASH, &SET, &ZSET]
            .into_iter()
            .find(|family| family.kind == kind)
            .expect("the type has member TTLs")
    }

    /// Parses the trailing `FIELDS` or `MEMBERS` clause at `index`.
    pub(crate) fn members<'a>(
        &self,
        call: &Call<'a>,
        index: usize,
    ) -> Result<Vec<&'a [u8]>, CmdError> {
        let keyword = self.keyword;
        let noun = || self.keyword.to_ascii_lowercase();
        let error = match call.argv.get(index + 1).and_then(parse_integer) {
            _ if index >= call.argv.len()
                || !(call.is_keyword(index, keyword) || is_replayed(call)) =>
            {
                format!("ERR Mandatory argument {keyword} is missing or not at the right position")
            }
            None | Some(..=0) => format!("ERR Number of {} must be a positive integer", noun()),
            Some(count) if count as usize == call.argv.len() - index - 2 => {
                return Ok(call.argv.from(index + 2).iter().collect());
            }
            Some(_) => {
                format!("ERR The `num{}` parameter must match the number of arguments", noun())
            }
        };
        Err(CmdError::Other(error.into()))
    }

    /// Splits off a clause at `index` that is followed by an option. Returns the members and the option's
    /// index.
    pub(crate) fn leading_members<'a>(
        &self,
        call: &Call<'a>,
        index: usize,
    ) -> Option<(Vec<&'a [u8]>, usize)> {
        let count = usize::try_from(parse_integer(call.argv.get(index + 1)?)?).ok()?;
        let end = index + 2 + count;
        (count > 0 && end < call.argv.len() && call.is_keyword(index, self.keyword))
            .then(|| (call.argv.to(end).from(index + 2).iter().collect(), end))
    }

    /// Parses the clause at argument 3, with one optional word before or after it.
    pub(crate) fn members_with_option<'a, T>(
        &self,
        call: &Call<'a>,
        parse: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<(Vec<&'a [u8]>, Option<T>), CmdError> {
        if let Some((members, end)) = self.leading_members(call, 3)
            && end + 1 == call.argv.len()
            && let Some(option) = parse(call.arg(end))
        {
            return Ok((members, Some(option)));
        }
        let option = parse(call.arg(3));
        let index = 3 + usize::from(option.is_some());
        if self.kind == Kind::Hash
            && call.is_keyword(index, self.keyword)
            && parse_integer(call.arg(index + 1)) < Some(1)
        {
            return Err(CmdError::text("ERR Parameter `numFields` should be greater than 0"));
        }
        Ok((self.members(call, index)?, option))
    }

    /// `HEXPIRE` and its relatives.
    pub(crate) fn expire(
        &self,
        call: &mut Call<'_>,
        unit: Unit,
        is_absolute: bool,
        name: &'static str,
    ) -> Result<(), CmdError> {
        let key = call.key_for_members();
        call.db.expiring(&key, self.kind)?;
        let at = option_expiry_time(call, 2, (unit, is_absolute), name)?;
        let keywords = || call.argv.from(3).iter().map_while(Conditions::from_keyword);
        let (members, conditions) = match keywords().count() {
            count @ 2.. if is_replayed(call) => {
                (self.members(call, 3 + count)?, keywords().reduce(Conditions::and))
            }
            _ => self.members_with_option(call, Conditions::from_keyword)?,
        };
        let conditions = conditions.unwrap_or_default();
        let is_expired = is_expired(call, at);
        let mut stored = call.db.expiring_mut(&key);
        let mut changes = Changes::default();
        call.reply.array(members.len());
        for member in members {
            call.reply.integer(
                match stored.as_deref_mut().filter(|stored| stored.has_member(member)) {
                    None => -2,
                    Some(stored) if !conditions.allows(stored.member_expiry(member), at) => 0,
                    Some(stored) => {
                        changes.expire(stored, member, at, is_expired);
                        if is_expired { 2 } else { 1 }
                    }
                },
            );
        }
        changes.finish(call, self, &key, at);
        Ok(())
    }

    /// `HTTL` and its relatives. Seconds are rounded up.
    pub(crate) fn ttl(
        &self,
        call: &mut Call<'_>,
        unit: Unit,
        is_absolute: bool,
    ) -> Result<(), CmdError> {
        let key = call.key(1);
        let members = self.members(call, 2);
        let base = if is_absolute { 0 } else { call.now().0 };
        let view = call.db.expiring(&key, self.kind)?;
        let members = members?;
        call.reply.array(members.len());
        for member in members {
            let expiry =
                view.filter(|view| view.contains(member)).map(|view| view.member_expiry(member));
            call.reply.integer(match (expiry, unit) {
                (None, _) => -2,
                (Some(None), _) => -1,
                (Some(Some(at)), Unit::Millis) => at.0 - base,
                (Some(Some(at)), Unit::Seconds) => (at.0 - base).saturating_add(999) / 1000,
            });
        }
        Ok(())
    }

    /// `HPERSIST` and its relatives.
    pub(crate) fn persist(&self, call: &mut Call<'_>) -> Result<(), CmdError> {
        let key = call.key_for_members();
        call.db.expiring(&key, self.kind)?;
        let members = self.members(call, 2)?;
        let mut stored = call.db.expiring_mut(&key);
        let mut changes = Changes::default();
        call.reply.array(members.len());
        for member in members {
            call.reply.integer(
                match stored.as_deref_mut().filter(|stored| stored.has_member(member)) {
                    None => -2,
                    Some(stored) if stored.member_expiry(member).is_none() => -1,
                    Some(stored) => {
                        stored.set_member_expiry(member, None);
                        changes.persisted.push(member);
                        1
                    }
                },
            );
        }
        changes.finish(call, self, &key, UnixMillis(0));
        Ok(())
    }

    /// Propagates that the members now have this expiry time, or none.
    pub(crate) fn propagate_expiry(
        &self,
        call: &mut Call<'_>,
        key: &Key<'_>,
        at: Option<UnixMillis>,
        members: &[&[u8]],
    ) {
        if members.is_empty() {
            return;
        }
        let mut time = itoa::Buffer::new();
        let mut count = itoa::Buffer::new();
        let name = if at.is_some() { self.expire_command } else { self.persist_command };
        let head = [name, key.bytes].into_iter().chain(at.map(|at| time.format(at.0).as_bytes()));
        let clause = [self.keyword, count.format(members.len())].map(str::as_bytes);
        call.effects.propagate(head.chain(clause).chain(members.iter().copied()));
    }
}

/// The members that a command changed, by kind of change.
#[derive(Default)]
pub(crate) struct Changes<'a> {
    pub(crate) expiring: Vec<&'a [u8]>,
    pub(crate) removed: Vec<&'a [u8]>,
    pub(crate) persisted: Vec<&'a [u8]>,
}

impl<'a> Changes<'a> {
    /// Sets an existing member's expiry time, or deletes the member if that time has passed.
    pub(crate) fn expire(
        &mut self,
        stored: &mut dyn Expiring,
        member: &'a [u8],
        at: UnixMillis,
        is_expired: bool,
    ) {
        if is_expired {
            stored.remove_member(member);
            self.removed.push(member);
        } else {
            stored.set_member_expiry(member, Some(at));
            self.expiring.push(member);
        }
    }

    /// Propagates the changes, emits events, and removes the key if it is empty.
    pub(crate) fn finish(
        self,
        call: &mut Call<'_>,
        family: &Family,
        key: &Key<'_>,
        at: UnixMillis,
    ) {
        let count = self.expiring.len() + self.removed.len() + self.persisted.len();
        if count == 0 {
            call.db.mark_unchanged();
            return;
        }
        call.effects.add_changes(count as u64);
        let elements = &mut call.effects.elements;
        elements.member_expiries(
            key,
            family.element,
            self.expiring.iter().chain(&self.persisted).copied(),
        );
        self.removed.iter().for_each(|member| elements.removed(key, family.element, member));
        family.propagate_expiry(call, key, Some(at), &self.expiring);
        family.propagate_expiry(call, key, None, &self.persisted);
        if !self.removed.is_empty() {
            call.effects.propagate(
                [family.remove_command, key.bytes].into_iter().chain(self.removed.iter().copied()),
            );
        }
        for (members, event) in
            [self.expiring, self.persisted, self.removed].into_iter().zip(family.change_events)
        {
            match family.kind {
                _ if members.is_empty() => {}
                Kind::Hash => call.notify_fields(event, key.bytes, members),
                _ => call.notify(family.class, event, key.bytes),
            }
        }
        if call.db.remove_if_empty(key) {
            call.effects.elements.emptied(key);
            call.notify(EventClass::GENERIC, "del", key.bytes);
        }
    }
}

/// A member's expiry time in the result of a set operation, given those in the inputs that contain it.
/// It lasts as long as the operation would still yield it.
pub(crate) fn combined_expiry(
    mut times: impl Iterator<Item = Option<UnixMillis>>,
    is_union: bool,
) -> Option<UnixMillis> {
    if is_union {
        times.try_fold(UnixMillis(0), |latest, at| Some(latest.max(at?)))
    } else {
        times.flatten().min()
    }
}

/// Whether the command comes from a master or an AOF. Valkey accepts more forms than Redis.
pub(crate) fn is_replayed(call: &Call<'_>) -> bool {
    call.db.policy() == ExpiryPolicy::Ignore
}

/// Parses an expiry time: `number` units after `base` milliseconds.
fn expiry_time(
    number: &[u8],
    unit: Unit,
    base: i64,
    command: &'static str,
) -> Result<UnixMillis, CmdError> {
    let number = parse_integer(number).ok_or(CmdError::NotAnInteger)?;
    if number < 0 {
        return Err(CmdError::text("ERR invalid expire time, must be >= 0"));
    }
    let millis = match unit {
        Unit::Seconds => number.checked_mul(1000),
        Unit::Millis => Some(number),
    };
    let at = millis.and_then(|millis| millis.checked_add(base));
    at.map(UnixMillis).ok_or(CmdError::InvalidExpireTime(command))
}

/// Whether a member expiring at `at` must be deleted now. Only a master does so; replicas wait for
/// the propagated deletion.
pub(crate) fn is_expired(call: &Call<'_>, at: UnixMillis) -> bool {
    at <= call.now() && call.db.policy() == ExpiryPolicy::Delete
}

/// Parses `EX`, `PX`, `EXAT` or `PXAT`. Returns the unit and whether the time is absolute.
pub(crate) fn expiry_option(call: &Call<'_>, index: usize) -> Option<(Unit, bool)> {
    let (unit, is_absolute) = match call.argv.get(index)?.to_ascii_uppercase().as_slice() {
        b"EX" => (Unit::Seconds, false),
        b"PX" => (Unit::Millis, false),
        b"EXAT" => (Unit::Seconds, true),
        b"PXAT" => (Unit::Millis, true),
        _ => return None,
    };
    Some((unit, is_absolute))
}

pub(crate) fn option_expiry_time(
    call: &Call<'_>,
    index: usize,
    (unit, is_absolute): (Unit, bool),
    command: &'static str,
) -> Result<UnixMillis, CmdError> {
    let number = call.argv.get(index).ok_or(CmdError::WrongArgCount(command))?;
    let at = expiry_time(number, unit, if is_absolute { 0 } else { call.now().0 }, command)?;
    if at.0 <= EXPIRY_TIME_MAX || is_replayed(call) {
        Ok(at)
    } else {
        Err(CmdError::InvalidExpireTime(command))
    }
}
