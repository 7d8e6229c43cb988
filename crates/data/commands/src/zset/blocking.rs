//! Blocking sorted set commands: `BZPOPMIN`, `BZPOPMAX`, `BZMPOP`.

use slotward_keyspace::{End, Kind};

use super::pop::{parse_pop_many, pop_first_non_empty, pop_members};
use super::{KEYS, NUMKEYS, WHERE, zset_command};
use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Run};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};

const BLOCKING: Flags = Flags::WRITE.union(Flags::BLOCKING);
const KEYS_TIMEOUT: &[Arg] = &[Arg::key("key").multiple(), Arg::double("timeout")];
const TIMEOUT_HISTORY: &[(&str, &str)] = &[("6.0.0", "Fractional timeouts.")];

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: &[KeySpec::range(1, -2, 1, Access::POP)],
        args: KEYS_TIMEOUT,
        since: "5.0.0",
        summary: "Pops the lowest-scoring member of the first non-empty sorted set, blocking while all are empty.",
        complexity: "O(log(N)) with the number of members.",
        history: TIMEOUT_HISTORY,
        merge: Merge::Always,
        run: Run::Data(bzpopmin),
        script: "> ZADD {z}2 1.5 a 2 b\n2\n> BZPOPMIN {z}1 {z}2 0\n1) {z}2\n2) a\n3) 1.5\n\
            > BZPOPMIN {z}1 0.1\n(nil)\n> BZPOPMIN {z}1 -1\n(error) ERR timeout is negative\n\
            > BZPOPMIN {z}1 x\n(error) ERR timeout is not a float or out of range\n",
        ..zset_command("bzpopmin", Arity::AtLeast(3), BLOCKING.union(Flags::FAST))
    },
    Command {
        keys: &[KeySpec::range(1, -2, 1, Access::POP)],
        args: KEYS_TIMEOUT,
        since: "5.0.0",
        summary: "Pops the highest-scoring member of the first non-empty sorted set, blocking while all are empty.",
        complexity: "O(log(N)) with the number of members.",
        history: TIMEOUT_HISTORY,
        merge: Merge::Always,
        run: Run::Data(bzpopmax),
        script: "> ZADD z 1 a 2 b\n2\n> BZPOPMAX z 0\n1) z\n2) b\n3) 2\n> SET s x\nOK\n> BZPOPMAX s 0\n\
            (error) WRONGTYPE Operation against a key holding the wrong kind of value\n",
        ..zset_command("bzpopmax", Arity::AtLeast(3), BLOCKING.union(Flags::FAST))
    },
    Command {
        keys: &[KeySpec::counted(2, Access::POP)],
        args: &[
            Arg::double("timeout"),
            NUMKEYS,
            KEYS,
            WHERE,
            Arg::integer("count").token("COUNT").optional(),
        ],
        since: "7.0.0",
        summary: "Pops members from the first non-empty sorted set, blocking while all are empty.",
        complexity: "O(K)+O(M*log(N)) with K keys and N members of which M are popped.",
        merge: Merge::Always,
        run: Run::Data(bzmpop),
        script: "> ZADD {z}2 1 a 2 b\n2\n> BZMPOP 0 2 {z}1 {z}2 MIN\n1) {z}2\n2) 1) 1) a\n      2) 1\n\
            > BZMPOP 1 1 {z}1 MAX COUNT 2\n(nil)\n> BZMPOP -1 0 {z}1 MIN\n\
            (error) ERR timeout is negative\n> BZMPOP 1 0 {z}1 MIN\n\
            (error) ERR numkeys should be greater than 0\n",
        ..zset_command("bzmpop", Arity::AtLeast(5), BLOCKING)
    },
];

fn bzpopmin(call: &mut Call<'_>) -> Result<(), CmdError> {
    pop_first(call, End::Front)
}

fn bzpopmax(call: &mut Call<'_>) -> Result<(), CmdError> {
    pop_first(call, End::Back)
}

fn pop_first(call: &mut Call<'_>, end: End) -> Result<(), CmdError> {
    let last = call.argv.len() - 1;
    let deadline = call.timeout_seconds(last)?;
    for index in 1..last {
        let key = call.key(index);
        if !call.is_locked(&key) || call.db.zset(&key)?.is_none() {
            continue;
        }
        call.reply.array(3);
        call.reply.bulk(key.bytes);
        pop_members(call, &key, end, 1, false)?;
        let name: &[u8] = if end == End::Front { b"ZPOPMIN" } else { b"ZPOPMAX" };
        call.effects.propagate([name, key.bytes]);
        return Ok(());
    }
    call.reply.null_array();
    call.wait_for(1..last, Kind::ZSet, deadline);
    Ok(())
}

fn bzmpop(call: &mut Call<'_>) -> Result<(), CmdError> {
    let deadline = call.timeout_seconds(1)?;
    let (keys, end, count) = parse_pop_many(call, 2)?;
    if !pop_first_non_empty(call, keys.clone(), end, count)? {
        call.reply.null_array();
        call.wait_for(keys, Kind::ZSet, deadline);
    }
    Ok(())
}
