//! Set commands.

pub(crate) mod card;

use slotward_crdt::Kind as ElementKind;
use slotward_keyspace::{Db, Expiring, Item, Key, Set, SetView, Value, ValueRef};
use slotward_resp::Args;

use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::list::reply_item;
use crate::member_ttl::combined_expiry;
use crate::number::parse_integer;
use crate::sample::{Sample, distinct, repeat};
use crate::scan::{Cursor, ScanKind, ScanOptions, reply_empty_scan, reply_scan_page};
use crate::settings::delete_command;

const READ: Flags = Flags::READ;
const READ_FAST: Flags = Flags::READ.union(Flags::FAST);
const WRITE_FAST: Flags = Flags::WRITE.union(Flags::FAST);
const WRITE_OOM: Flags = Flags::WRITE.union(Flags::DENYOOM);
const WRITE_OOM_FAST: Flags = WRITE_OOM.union(Flags::FAST);

const KEY: &[Arg] = &[Arg::key("key")];
const KEYS: &[Arg] = &[Arg::key("key").multiple()];
const STORE: &[Arg] = &[Arg::key("destination"), Arg::key("key").key_spec(1).multiple()];
const KEY_MEMBERS: &[Arg] = &[Arg::key("key"), Arg::string("member").multiple()];
const PER_MEMBER: &str = "O(N) with the number of members.";
const ALL_SETS_COMPLEXITY: &str = "O(N) with the number of members of all sets.";
const OUTPUT_ORDER: &[&str] = &["nondeterministic_output_order"];
const VARIADIC_HISTORY: &[(&str, &str)] = &[("2.4.0", "Several members.")];
const STORE_KEYS: &[KeySpec] = &[KeySpec::at(1, Access::OVERWRITE), KeySpec::from(2, Access::READ)];

const fn set_command(name: &'static str, arity: Arity, flags: Flags) -> Command {
    Command { name, arity, flags, group: Group::Set, since: "1.0.0", ..Command::BLANK }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: &[KeySpec::at(1, Access::ADD)],
        args: KEY_MEMBERS,
        summary: "Adds members to a set and returns the number added.",
        complexity: PER_MEMBER,
        history: VARIADIC_HISTORY,
        merge: Merge::Always,
        run: Run::Data(sadd),
        script: "> SADD s a b a\n2\n> SADD s b\n0\n> SET k x\nOK\n> SADD k a\n\
            (error) WRONGTYPE Operation against a key holding the wrong kind of value\n",
        ..set_command("sadd", Arity::AtLeast(3), WRITE_OOM_FAST)
    },
    Command {
        keys: &[KeySpec::at(1, Access::TRIM)],
        args: KEY_MEMBERS,
        summary: "Removes members from a set and returns the number removed.",
        complexity: PER_MEMBER,
        history: VARIADIC_HISTORY,
        merge: Merge::Always,
        run: Run::Data(srem),
        script: "> SADD s a b\n2\n> SREM s a x\n1\n> SREM s b\n1\n> EXISTS s\n0\n",
        ..set_command("srem", Arity::AtLeast(3), WRITE_FAST)
    },
    Command {
        keys: &[KeySpec::at(1, Access::POP), KeySpec::at(2, Access::ADD)],
        args: &[Arg::key("source"), Arg::key("destination").key_spec(1), Arg::string("member")],
        summary: "Moves a member from a set to another.",
        merge: Merge::Always,
        run: Run::Data(smove),
        script: "> SADD {s}1 a b\n2\n> SMOVE {s}1 {s}2 a\n1\n> SMOVE {s}1 {s}2 x\n0\n\
            > SMOVE {s}1 {s}1 b\n1\n> SMEMBERS {s}2\n1) a\n",
        ..set_command("smove", Arity::Exactly(4), WRITE_FAST)
    },
    Command {
        keys: &[KeySpec::at(1, Access::PEEK)],
        args: &[Arg::key("key"), Arg::string("member")],
        summary: "Checks whether a value is a member of a set.",
        run: Run::Data(sismember),
        script: "> SADD s a\n1\n> SISMEMBER s a\n1\n> SISMEMBER s b\n0\n",
        ..set_command("sismember", Arity::Exactly(3), READ_FAST)
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ)],
        args: KEY_MEMBERS,
        since: "6.2.0",
        summary: "Checks which of the given values are members of a set.",
        complexity: PER_MEMBER,
        run: Run::Data(smismember),
        script: "> SADD s a\n1\n> SMISMEMBER s a b\n1) 1\n2) 0\n> SMISMEMBER absent a\n1) 0\n",
        ..set_command("smismember", Arity::AtLeast(3), READ_FAST)
    },
    Command {
        keys: &[KeySpec::at(1, Access::PEEK)],
        args: KEY,
        summary: "Counts the members of a set.",
        run: Run::Data(scard),
        script: "> SADD s a b\n2\n> SCARD s\n2\n> SCARD absent\n0\n",
        ..set_command("scard", Arity::Exactly(2), READ_FAST)
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ)],
        args: KEY,
        summary: "Returns all members of a set.",
        complexity: PER_MEMBER,
        tips: OUTPUT_ORDER,
        run: Run::Data(smembers),
        script: "> SADD s 3 1 2\n3\n> SMEMBERS s\n1) 1\n2) 2\n3) 3\n> SMEMBERS absent\n(empty array)\n",
        ..set_command("smembers", Arity::Exactly(2), READ)
    },
    Command {
        keys: &[KeySpec::at(1, Access::POP)],
        args: &[Arg::key("key"), Arg::integer("count").optional().since("3.2.0")],
        summary: "Removes and returns members chosen at random.",
        complexity: "O(N) with the number of members returned.",
        history: &[("3.2.0", "A count.")],
        tips: &["nondeterministic_output"],
        merge: Merge::Always,
        run: Run::Data(spop),
        script: "> SADD s a\n1\n> SPOP s 0\n(empty array)\n> SPOP s\na\n> SPOP s\n(nil)\n> SPOP s 1\n\
            (empty array)\n> SADD s a\n1\n> SPOP s 5\n1) a\n> EXISTS s\n0\n> SPOP s -1\n\
            (error) ERR value is out of range, must be positive\n",
        has_count: true,
        ..set_command("spop", Arity::AtLeast(2), WRITE_FAST)
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ)],
        args: &[Arg::key("key"), Arg::integer("count").optional().since("2.6.0")],
        summary: "Returns members chosen at random.",
        complexity: "O(N) with the number of members returned.",
        history: &[("2.6.0", "A count.")],
        tips: &["nondeterministic_output"],
        run: Run::Data(srandmember),
        script: "> SADD s a\n1\n> SRANDMEMBER s\na\n> SRANDMEMBER s 5\n1) a\n> SRANDMEMBER s -2\n\
            1) a\n2) a\n> SRANDMEMBER absent\n(nil)\n> SRANDMEMBER absent 2\n(empty array)\n",
        ..set_command("srandmember", Arity::AtLeast(2), READ)
    },
    Command {
        keys: &[KeySpec::from(1, Access::READ)],
        args: KEYS,
        summary: "Computes the intersection of sets.",
        complexity: "O(N*M) with N members in the smallest of M sets.",
        tips: OUTPUT_ORDER,
        run: Run::Data(sinter),
        script: "> SADD {s}1 1 2 3\n3\n> SADD {s}2 2 3 4\n3\n> SINTER {s}1 {s}2\n1) 2\n2) 3\n\
            > SINTER {s}1 {s}absent\n(empty array)\n",
        ..set_command("sinter", Arity::AtLeast(2), READ)
    },
    Command {
        keys: STORE_KEYS,
        args: STORE,
        summary: "Computes the intersection of sets and stores it.",
        complexity: "O(N*M) with N members in the smallest of M sets.",
        merge: Merge::Always,
        run: Run::Data(sinterstore),
        script: "> SADD {s}1 1 2\n2\n> SADD {s}2 2 3\n2\n> SINTERSTORE {s}3 {s}1 {s}2\n1\n\
            > SMEMBERS {s}3\n1) 2\n> SINTERSTORE {s}3 {s}1 {s}absent\n0\n> EXISTS {s}3\n0\n",
        ..set_command("sinterstore", Arity::AtLeast(3), WRITE_OOM)
    },
    Command {
        keys: &[KeySpec::from(1, Access::READ)],
        args: KEYS,
        summary: "Computes the union of sets.",
        complexity: ALL_SETS_COMPLEXITY,
        tips: OUTPUT_ORDER,
        run: Run::Data(sunion),
        script: "> SADD {s}1 1 2\n2\n> SADD {s}2 2 3\n2\n> SUNION {s}1 {s}2\n1) 1\n2) 2\n3) 3\n",
        ..set_command("sunion", Arity::AtLeast(2), READ)
    },
    Command {
        keys: STORE_KEYS,
        args: STORE,
        summary: "Computes the union of sets and stores it.",
        complexity: ALL_SETS_COMPLEXITY,
        merge: Merge::Always,
        run: Run::Data(sunionstore),
        script: "> SADD {s}1 1 2\n2\n> SUNIONSTORE {s}2 {s}1 {s}absent\n2\n> SUNIONSTORE {s}2 {s}x\n0\n\
            > EXISTS {s}2\n0\n",
        ..set_command("sunionstore", Arity::AtLeast(3), WRITE_OOM)
    },
    Command {
        keys: &[KeySpec::from(1, Access::READ)],
        args: KEYS,
        summary: "Computes the difference between the first set and the others.",
        complexity: ALL_SETS_COMPLEXITY,
        tips: OUTPUT_ORDER,
        run: Run::Data(sdiff),
        script: "> SADD {s}1 1 2 3\n3\n> SADD {s}2 2\n1\n> SDIFF {s}1 {s}2\n1) 1\n2) 3\n",
        ..set_command("sdiff", Arity::AtLeast(2), READ)
    },
    Command {
        keys: STORE_KEYS,
        args: STORE,
        summary: "Computes the difference between the first set and the others, and stores it.",
        complexity: ALL_SETS_COMPLEXITY,
        merge: Merge::Always,
        run: Run::Data(sdiffstore),
        script: "> SADD {s}1 1 2\n2\n> SADD {s}2 2\n1\n> SDIFFSTORE {s}1 {s}1 {s}2\n1\n> SMEMBERS {s}1\n\
            1) 1\n",
        ..set_command("sdiffstore", Arity::AtLeast(3), WRITE_OOM)
    },
    Command {
        keys: &[KeySpec::at(1, Access::READ)],
        args: &[
            Arg::key("key"),
            Arg::integer("cursor"),
            Arg::pattern("pattern").token("MATCH").optional(),
            Arg::integer("count").token("COUNT").optional(),
        ],
        since: "2.8.0",
        summary: "Iterates over a set's members with a cursor.",
        complexity: "O(1) for each call, O(N) for a full iteration.",
        tips: &["nondeterministic_output"],
        run: Run::Data(sscan),
        script: "> SADD s a b\n2\n> SSCAN s 0 MATCH b\n1) 0\n2) 1) b\n> SSCAN s 0 COUNT 0\n\
            (error) ERR syntax error\n",
        ..set_command("sscan", Arity::AtLeast(3), READ)
    },
];

fn sadd(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key_for_members();
    let set = call.db.set_or_new(&key)?;
    let limits = &call.settings.limits;
    let added = set.insert_all(call.argv.from(2).iter(), limits);
    call.effects.elements.assigned(&key, ElementKind::Set, call.argv.from(2).iter());
    if added == 0 {
        call.db.mark_unchanged();
    } else {
        call.effects.add_changes(added as u64);
        call.notify(EventClass::SET, "sadd", key.bytes);
    }
    call.reply.integer(added as i64);
    Ok(())
}

fn srem(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key_for_members();
    let Some(set) = call.db.set_mut(&key)? else {
        call.effects.elements.removed_missing(&key, ElementKind::Set, call.argv.from(2).iter());
        call.reply.integer(0);
        return Ok(());
    };
    let removed = call
        .argv
        .from(2)
        .iter()
        .filter(|member| set.remove(member))
        .inspect(|member| call.effects.elements.removed(&key, ElementKind::Set, member))
        .count();
    let emptied = set.is_empty();
    if removed < call.argv.len() - 2 {
        call.effects.elements.removed_missing(&key, ElementKind::Set, call.argv.from(2).iter());
    }
    if removed == 0 {
        call.db.mark_unchanged();
    } else {
        call.effects.add_changes(removed as u64);
        call.notify(EventClass::SET, "srem", key.bytes);
    }
    delete_if_emptied(call, &key, emptied);
    call.reply.integer(removed as i64);
    Ok(())
}

/// Removes a key whose set has become empty.
fn delete_if_emptied(call: &mut Call<'_>, key: &Key<'_>, emptied: bool) {
    if emptied {
        call.db.remove_if_empty(key);
        call.effects.elements.emptied(key);
        call.notify(EventClass::GENERIC, "del", key.bytes);
    }
}

fn smove(call: &mut Call<'_>) -> Result<(), CmdError> {
    let source = call.key(1);
    let target = call.key(2);
    let member = call.arg(3);
    for key in [&source, &target] {
        call.db.limit_to_members(key, [member].into_iter());
    }
    let Some(set) = call.db.set(&source)? else {
        call.reply.integer(0);
        return Ok(());
    };
    let is_member = set.contains(member);
    let expires_at = set.member_expiry(member);
    call.db.set(&target)?;
    if source.bytes == target.bytes || !is_member {
        call.reply.integer(i64::from(is_member));
        return Ok(());
    }
    let set = call.db.set_mut(&source)?.ok_or(CmdError::NoSuchKey)?;
    set.remove(member);
    call.effects.elements.removed(&source, ElementKind::Set, member);
    call.effects.elements.assigned_with_ttl(&target, ElementKind::Set, [member], expires_at);
    let emptied = set.is_empty();
    call.notify(EventClass::SET, "srem", source.bytes);
    delete_if_emptied(call, &source, emptied);
    call.effects.add_changes(1);
    let set = call.db.set_or_new(&target)?;
    if set.insert(member, &call.settings.limits) || set.member_expiry(member) != expires_at {
        set.set_member_expiry(member, expires_at);
        call.effects.add_changes(1);
        call.notify(EventClass::SET, "sadd", target.bytes);
    } else {
        call.db.mark_unchanged();
    }
    call.reply.integer(1);
    Ok(())
}

fn sismember(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let member = call.arg(2);
    let is_member = call.db.set(&key)?.is_some_and(|set| set.contains(member));
    call.reply.integer(i64::from(is_member));
    Ok(())
}

fn smismember(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let set = call.db.set(&key)?;
    let members = call.argv.from(2);
    call.reply.array(members.len());
    for member in members.iter() {
        call.reply.integer(i64::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

fn scard(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let len = call.db.set(&key)?.map_or(0, SetView::len);
    call.reply.integer(len as i64);
    Ok(())
}

fn smembers(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let set = call.db.set(&key)?;
    call.reply.set(set.map_or(0, SetView::len));
    for member in set.into_iter().flat_map(SetView::iter) {
        reply_item(call.reply, member);
    }
    Ok(())
}

fn spop(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 3 {
        return Err(CmdError::Syntax);
    }
    let key = call.key(1);
    let Some(count) = call.argv.get(2) else { return spop_one(call, &key) };
    let count = parse_integer(count).ok_or(CmdError::MustBePositive)?;
    let count = usize::try_from(count).map_err(|_| CmdError::MustBePositive)?;
    let Some(set) = call.db.set_mut(&key)? else {
        call.reply.set(0);
        return Ok(());
    };
    let count = count.min(set.len());
    call.reply.set(count);
    let pops_all = count == set.len();
    if pops_all {
        set.iter().for_each(|member| reply_item(call.reply, member));
        call.db.remove(&key);
        call.effects.propagate([delete_command(call.settings.lazy_free.server_del), key.bytes]);
    } else if count > 0 {
        let mut popped: Vec<Vec<u8>> = Vec::with_capacity(count);
        for _ in 0..count {
            set.pop_with(call.random.next_u64(), |member| popped.push(member.to_vec()));
        }
        for member in &popped {
            call.reply.bulk(member);
            call.effects.elements.removed(&key, ElementKind::Set, member);
        }
        let command = [b"SREM".as_slice(), key.bytes];
        call.effects.propagate(command.into_iter().chain(popped.iter().map(Vec::as_slice)));
    } else {
        call.db.mark_unchanged();
        return Ok(());
    }
    call.effects.add_changes(count as u64);
    call.notify(EventClass::SET, "spop", key.bytes);
    if pops_all {
        call.effects.elements.deleted(&key);
        call.notify(EventClass::GENERIC, "del", key.bytes);
    }
    Ok(())
}

fn spop_one(call: &mut Call<'_>, key: &Key<'_>) -> Result<(), CmdError> {
    let random = call.random.next_u64();
    let Some(set) = call.db.set_mut(key)? else {
        call.reply.null();
        return Ok(());
    };
    set.pop_with(random, |member| {
        call.reply.bulk(member);
        call.effects.elements.removed(key, ElementKind::Set, member);
        call.effects.propagate([b"SREM", key.bytes, member]);
    });
    let emptied = set.is_empty();
    call.effects.add_changes(1);
    call.notify(EventClass::SET, "spop", key.bytes);
    delete_if_emptied(call, key, emptied);
    Ok(())
}

fn srandmember(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    match call.argv.len() {
        2 => {
            let random = call.random.next_u64();
            match call.db.set(&key)?.and_then(|set| set.sampler()(random)) {
                Some(member) => reply_item(call.reply, member),
                None => call.reply.null(),
            }
            return Ok(());
        }
        3 => {}
        _ => return Err(CmdError::Syntax),
    }
    let sample = Sample::from_count(call.int(2)?)?;
    let Some(set) = call.db.set(&key)? else {
        call.reply.array(0);
        return Ok(());
    };
    let draw = set.sampler();
    match sample {
        Sample::Distinct(count) => {
            let members = distinct(call.random, set.len(), count, set.iter(), draw);
            call.reply.array(members.len());
            members.into_iter().for_each(|member| reply_item(call.reply, member));
        }
        Sample::Repeating(count) => {
            call.reply.array(count);
            repeat(call.reply, count, call.settings.memory_limit, |reply| {
                if let Some(member) = draw(call.random.next_u64()) {
                    reply_item(reply, member);
                }
            })?;
        }
    }
    Ok(())
}

/// A set operation.
#[derive(Clone, Copy)]
enum SetOp {
    Inter,
    Union,
    Diff,
}

/// The sets at these keys. Missing keys yield `None`.
fn sets_at<'v>(db: &'v mut Db<'_>, keys: &[Key<'_>]) -> Result<Vec<Option<SetView<'v>>>, CmdError> {
    let hidden_before = db.hidden_before();
    let as_set = |value| match value {
        None => Ok(None),
        Some(ValueRef::Set(set)) => Ok(Some(SetView::new(set, hidden_before))),
        Some(_) => Err(CmdError::WrongType),
    };
    db.values(keys).into_iter().map(as_set).collect()
}

/// Calls `visit` with each member of the result until it returns false. A union may yield
/// duplicates.
fn combine<'v>(sets: &[Option<SetView<'v>>], op: SetOp, visit: &mut dyn FnMut(Item<'v>) -> bool) {
    let has = |set: &SetView<'_>, member: Item<'_>| member.with_bytes(|bytes| set.contains(bytes));
    match op {
        SetOp::Union => {
            let mut members = sets.iter().flatten().flat_map(|set| set.iter());
            members.all(visit);
        }
        SetOp::Inter => {
            let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<_>>>() else { return };
            sets.sort_by_key(|set| set.len());
            let Some((smallest, rest)) = sets.split_first() else { return };
            let mut intersection =
                smallest.iter().filter(|member| rest.iter().all(|set| has(set, *member)));
            intersection.all(visit);
        }
        SetOp::Diff => {
            let Some((Some(first), rest)) = sets.split_first() else { return };
            let mut rest: Vec<SetView<'_>> = rest.iter().copied().flatten().collect();
            // Check the largest set first, as it is the most likely to contain a member.
            rest.sort_by_key(|set| std::cmp::Reverse(set.len()));
            let mut difference =
                first.iter().filter(|member| !rest.iter().any(|set| has(set, *member)));
            difference.all(visit);
        }
    }
}

fn parse_keys<'a>(call: &Call<'a>, keys: Args<'a>) -> Vec<Key<'a>> {
    keys.iter().map(|bytes| call.db.key(bytes)).collect()
}

/// Applies the operation to the keys from argument `first` on, and returns a new set.
fn compute_set(call: &mut Call<'_>, first: usize, op: SetOp) -> Result<Set, CmdError> {
    let keys = parse_keys(call, call.argv.from(first));
    let limits = &call.settings.limits;
    let sets = sets_at(&mut call.db, &keys)?;
    let mut result = Set::new();
    let has_ttls = sets.iter().flatten().any(|set| set.has_ttls());
    combine(&sets, op, &mut |member| {
        member.with_bytes(|member| {
            if result.insert(member, limits) && has_ttls {
                let holders = sets.iter().flatten().filter(|set| set.contains(member));
                let times = holders.map(|set| set.member_expiry(member));
                result
                    .set_member_expiry(member, combined_expiry(times, matches!(op, SetOp::Union)));
            }
        });
        true
    });
    Ok(result)
}

/// Replies with the result of an operation that yields no duplicates.
fn reply_combined(call: &mut Call<'_>, op: SetOp) -> Result<(), CmdError> {
    let keys = parse_keys(call, call.argv.from(1));
    let sets = sets_at(&mut call.db, &keys)?;
    let at = call.reply.deferred_array();
    let mut count = 0;
    combine(&sets, op, &mut |member| {
        reply_item(call.reply, member);
        count += 1;
        true
    });
    call.reply.set_set_len(at, count);
    Ok(())
}

fn store(call: &mut Call<'_>, op: SetOp, event: &'static str) -> Result<(), CmdError> {
    let result = compute_set(call, 2, op)?;
    let target = call.key(1);
    let len = result.len();
    if len > 0 {
        call.db.insert(&target, Value::Set(result), None);
        call.effects.add_changes(1);
        call.effects.elements.replaced(&target);
        call.notify(EventClass::SET, event, target.bytes);
    } else if call.db.remove(&target) {
        call.effects.add_changes(1);
        call.effects.elements.deleted(&target);
        call.notify(EventClass::GENERIC, "del", target.bytes);
    }
    call.reply.integer(len as i64);
    Ok(())
}

fn sinter(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_combined(call, SetOp::Inter)
}

fn sdiff(call: &mut Call<'_>) -> Result<(), CmdError> {
    reply_combined(call, SetOp::Diff)
}

fn sunion(call: &mut Call<'_>) -> Result<(), CmdError> {
    let result = compute_set(call, 1, SetOp::Union)?;
    call.reply.set(result.len());
    result.iter().for_each(|member| reply_item(call.reply, member));
    Ok(())
}

fn sinterstore(call: &mut Call<'_>) -> Result<(), CmdError> {
    store(call, SetOp::Inter, "sinterstore")
}

fn sunionstore(call: &mut Call<'_>) -> Result<(), CmdError> {
    store(call, SetOp::Union, "sunionstore")
}

fn sdiffstore(call: &mut Call<'_>) -> Result<(), CmdError> {
    store(call, SetOp::Diff, "sdiffstore")
}

fn sscan(call: &mut Call<'_>) -> Result<(), CmdError> {
    let mut cursor = Cursor::parse(call)?;
    let key = call.key(1);
    if call.db.set(&key)?.is_none() {
        reply_empty_scan(call);
        return Ok(());
    }
    let options = ScanOptions::parse(call, ScanKind::Set)?;
    let mut found = Vec::new();
    let mut scanned = 0;
    if let Some(set) = call.db.set(&key)? {
        loop {
            cursor.position = set.scan(cursor.position, &mut |member| {
                scanned += 1;
                if member.with_bytes(|member| options.matches(member)) {
                    found.push(member.to_vec());
                }
            });
            if cursor.ends_page(scanned, &options) {
                break;
            }
        }
    }
    reply_scan_page(call, cursor, &found);
    Ok(())
}
