//! The table entries for sets and sorted sets.

use super::{CONDITION, EXPIRY_ARGS, MEMBERS, SET, ZSET};
use crate::active::Merge;
use crate::arg::Arg;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::expire::Unit;
use crate::keys::{Access, KeySpec};

const WRITE: Flags = Flags::WRITE.union(Flags::FAST);
const KEY: Arg = Arg::key("key");
const SCORED_MEMBERS: Arg = Arg::block(
    "members",
    &[
        Arg::integer("nummembers"),
        Arg::block("data", &[Arg::double("score"), Arg::string("member")]).multiple(),
    ],
)
.token("MEMBERS");
const EXISTENCE: Arg =
    Arg::one_of("condition", &[Arg::word("mnx", "MNX"), Arg::word("mxx", "MXX")]).optional();
const EXPIRATION: Arg = Arg::one_of(
    "expiration",
    &[
        EXPIRY_ARGS[0],
        EXPIRY_ARGS[1],
        EXPIRY_ARGS[2],
        EXPIRY_ARGS[3],
        Arg::word("keepttl", "KEEPTTL"),
    ],
)
.optional();

const fn getter(name: &'static str, group: Group) -> Command {
    Command {
        name,
        group,
        arity: Arity::AtLeast(5),
        flags: Flags::READ.union(Flags::FAST),
        keys: const { &[KeySpec::at(1, Access::READ)] },
        args: &[KEY, MEMBERS],
        since: "8.12.0",
        complexity: "O(M*log(N)) for M of N members.",
        ..Command::BLANK
    }
}

const fn setter(name: &'static str, group: Group) -> Command {
    Command {
        arity: Arity::AtLeast(6),
        merge: Merge::Always,
        flags: WRITE.union(Flags::SETS_MEMBER_TTLS),
        keys: const { &[KeySpec::at(1, Access::CHANGE)] },
        ..getter(name, group)
    }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        args: &[KEY, Arg::integer("seconds"), CONDITION, MEMBERS],
        summary: "Sets the TTL of set members in seconds.",
        run: Run::Data(|call| SET.expire(call, Unit::Seconds, false, "sexpire")),
        script: "> SADD k a b\n2\n> SEXPIRE k 100 MEMBERS 2 a x\n1) 1\n2) -2\n\
            > SEXPIRE k 200 NX MEMBERS 2 a b\n1) 0\n2) 1\n> SEXPIRE k 0 MEMBERS 1 a\n1) 2\n\
            > SCARD k\n1\n",
        ..setter("sexpire", Group::Set)
    },
    Command {
        args: &[KEY, Arg::integer("milliseconds"), CONDITION, MEMBERS],
        summary: "Sets the TTL of set members in milliseconds.",
        run: Run::Data(|call| SET.expire(call, Unit::Millis, false, "spexpire")),
        script: "> SADD k a b\n2\n> SPEXPIRE k 150000 MEMBERS 1 a\n1) 1\n\
            > SPEXPIRE k 100000 MEMBERS 1 a GT\n1) 0\n",
        ..setter("spexpire", Group::Set)
    },
    Command {
        args: &[KEY, Arg::unix_time("unix-time-seconds"), CONDITION, MEMBERS],
        summary: "Sets the expiry time of set members in Unix seconds.",
        run: Run::Data(|call| SET.expire(call, Unit::Seconds, true, "sexpireat")),
        script: "> SADD k a b\n2\n> SEXPIREAT k 33177117420 MEMBERS 1 a\n1) 1\n\
            > SEXPIREAT k 1 MEMBERS 2 a b\n1) 2\n2) 2\n> EXISTS k\n0\n",
        ..setter("sexpireat", Group::Set)
    },
    Command {
        args: &[KEY, Arg::unix_time("unix-time-milliseconds"), CONDITION, MEMBERS],
        summary: "Sets the expiry time of set members in Unix milliseconds.",
        run: Run::Data(|call| SET.expire(call, Unit::Millis, true, "spexpireat")),
        script: "> SADD k a b\n2\n> SPEXPIREAT k 33177117420000 MEMBERS 1 a\n1) 1\n",
        ..setter("spexpireat", Group::Set)
    },
    Command {
        tips: &["nondeterministic_output"],
        summary: "Returns member TTLs in seconds (-1: no TTL, -2: no such member).",
        run: Run::Data(|call| SET.ttl(call, Unit::Seconds, false)),
        script: "> SADD k a b\n2\n> SPEXPIRE k 150000 MEMBERS 1 a\n1) 1\n\
            > STTL k MEMBERS 3 a b x\n1) 150\n2) -1\n3) -2\n",
        ..getter("sttl", Group::Set)
    },
    Command {
        tips: &["nondeterministic_output"],
        summary: "Returns member TTLs in milliseconds (-1: no TTL, -2: no such member).",
        run: Run::Data(|call| SET.ttl(call, Unit::Millis, false)),
        script: "> SADD k a b\n2\n> SPEXPIRE k 150000 MEMBERS 1 a\n1) 1\n\
            > SPTTL k MEMBERS 1 a\n1) 150000\n",
        ..getter("spttl", Group::Set)
    },
    Command {
        summary: "Returns member expiry times in Unix seconds (-1: no TTL, -2: no such member).",
        run: Run::Data(|call| SET.ttl(call, Unit::Seconds, true)),
        script: "> SADD k a b\n2\n> SPEXPIREAT k 33177117420000 MEMBERS 1 a\n1) 1\n\
            > SEXPIRETIME k MEMBERS 1 a\n1) 33177117420\n",
        ..getter("sexpiretime", Group::Set)
    },
    Command {
        summary: "Returns member expiry times in Unix milliseconds (-1: no TTL, -2: no such member).",
        run: Run::Data(|call| SET.ttl(call, Unit::Millis, true)),
        script: "> SADD k a b\n2\n> SPEXPIREAT k 33177117420000 MEMBERS 1 a\n1) 1\n\
            > SPEXPIRETIME k MEMBERS 1 a\n1) 33177117420000\n",
        ..getter("spexpiretime", Group::Set)
    },
    Command {
        arity: Arity::AtLeast(5),
        summary: "Removes the TTL of set members.",
        run: Run::Data(|call| SET.persist(call)),
        script: "> SADD k a b\n2\n> SPEXPIREAT k 33177117420000 MEMBERS 1 a\n1) 1\n\
            > SPERSIST k MEMBERS 3 a b x\n1) 1\n2) -1\n3) -2\n",
        ..setter("spersist", Group::Set)
    },
    Command {
        arity: Arity::AtLeast(5),
        flags: WRITE.union(Flags::DENYOOM),
        args: &[KEY, EXISTENCE, EXPIRATION, MEMBERS],
        summary: "Adds members to a set, and sets or clears their TTL.",
        run: Run::Data(|call| SET.add(call, "saddex", "sadd")),
        script: "> SADDEX k EXAT 33177117420 MEMBERS 2 a b\n1\n> SADDEX k MNX MEMBERS 2 a c\n0\n\
            > SADDEX k MXX KEEPTTL MEMBERS 1 a\n1\n> SADDEX k MEMBERS 1 b\n1\n\
            > SEXPIRETIME k MEMBERS 3 a b c\n1) 33177117420\n2) -1\n3) -2\n",
        ..setter("saddex", Group::Set)
    },
    Command {
        args: &[KEY, Arg::integer("seconds"), CONDITION, MEMBERS],
        summary: "Sets the TTL of sorted set members in seconds.",
        run: Run::Data(|call| ZSET.expire(call, Unit::Seconds, false, "zexpire")),
        script: "> ZADD k 1 a 2 b\n2\n> ZEXPIRE k 100 MEMBERS 2 a x\n1) 1\n2) -2\n\
            > ZEXPIRE k 200 NX MEMBERS 2 a b\n1) 0\n2) 1\n> ZEXPIRE k 0 MEMBERS 1 a\n1) 2\n\
            > ZCARD k\n1\n",
        ..setter("zexpire", Group::SortedSet)
    },
    Command {
        args: &[KEY, Arg::integer("milliseconds"), CONDITION, MEMBERS],
        summary: "Sets the TTL of sorted set members in milliseconds.",
        run: Run::Data(|call| ZSET.expire(call, Unit::Millis, false, "zpexpire")),
        script: "> ZADD k 1 a 2 b\n2\n> ZPEXPIRE k 150000 MEMBERS 1 a\n1) 1\n\
            > ZPEXPIRE k 100000 MEMBERS 1 a GT\n1) 0\n",
        ..setter("zpexpire", Group::SortedSet)
    },
    Command {
        args: &[KEY, Arg::unix_time("unix-time-seconds"), CONDITION, MEMBERS],
        summary: "Sets the expiry time of sorted set members in Unix seconds.",
        run: Run::Data(|call| ZSET.expire(call, Unit::Seconds, true, "zexpireat")),
        script: "> ZADD k 1 a 2 b\n2\n> ZEXPIREAT k 33177117420 MEMBERS 1 a\n1) 1\n\
            > ZEXPIREAT k 1 MEMBERS 2 a b\n1) 2\n2) 2\n> EXISTS k\n0\n",
        ..setter("zexpireat", Group::SortedSet)
    },
    Command {
        args: &[KEY, Arg::unix_time("unix-time-milliseconds"), CONDITION, MEMBERS],
        summary: "Sets the expiry time of sorted set members in Unix milliseconds.",
        run: Run::Data(|call| ZSET.expire(call, Unit::Millis, true, "zpexpireat")),
        script: "> ZADD k 1 a 2 b\n2\n> ZPEXPIREAT k 33177117420000 MEMBERS 1 a\n1) 1\n",
        ..setter("zpexpireat", Group::SortedSet)
    },
    Command {
        tips: &["nondeterministic_output"],
        summary: "Returns member TTLs in seconds (-1: no TTL, -2: no such member).",
        run: Run::Data(|call| ZSET.ttl(call, Unit::Seconds, false)),
        script: "> ZADD k 1 a 2 b\n2\n> ZPEXPIRE k 150000 MEMBERS 1 a\n1) 1\n\
            > ZTTL k MEMBERS 3 a b x\n1) 150\n2) -1\n3) -2\n",
        ..getter("zttl", Group::SortedSet)
    },
    Command {
        tips: &["nondeterministic_output"],
        summary: "Returns member TTLs in milliseconds (-1: no TTL, -2: no such member).",
        run: Run::Data(|call| ZSET.ttl(call, Unit::Millis, false)),
        script: "> ZADD k 1 a 2 b\n2\n> ZPEXPIRE k 150000 MEMBERS 1 a\n1) 1\n\
            > ZPTTL k MEMBERS 1 a\n1) 150000\n",
        ..getter("zpttl", Group::SortedSet)
    },
    Command {
        summary: "Returns member expiry times in Unix seconds (-1: no TTL, -2: no such member).",
        run: Run::Data(|call| ZSET.ttl(call, Unit::Seconds, true)),
        script: "> ZADD k 1 a 2 b\n2\n> ZPEXPIREAT k 33177117420000 MEMBERS 1 a\n1) 1\n\
            > ZEXPIRETIME k MEMBERS 1 a\n1) 33177117420\n",
        ..getter("zexpiretime", Group::SortedSet)
    },
    Command {
        summary: "Returns member expiry times in Unix milliseconds (-1: no TTL, -2: no such member).",
        run: Run::Data(|call| ZSET.ttl(call, Unit::Millis, true)),
        script: "> ZADD k 1 a 2 b\n2\n> ZPEXPIREAT k 33177117420000 MEMBERS 1 a\n1) 1\n\
            > ZPEXPIRETIME k MEMBERS 1 a\n1) 33177117420000\n",
        ..getter("zpexpiretime", Group::SortedSet)
    },
    Command {
        arity: Arity::AtLeast(5),
        summary: "Removes the TTL of sorted set members.",
        run: Run::Data(|call| ZSET.persist(call)),
        script: "> ZADD k 1 a 2 b\n2\n> ZPEXPIREAT k 33177117420000 MEMBERS 1 a\n1) 1\n\
            > ZPERSIST k MEMBERS 3 a b x\n1) 1\n2) -1\n3) -2\n",
        ..setter("zpersist", Group::SortedSet)
    },
    Command {
        arity: Arity::AtLeast(6),
        flags: WRITE.union(Flags::DENYOOM),
        args: &[KEY, EXISTENCE, EXPIRATION, SCORED_MEMBERS],
        summary: "Adds members to a sorted set, and sets or clears their TTL.",
        run: Run::Data(|call| ZSET.add(call, "zaddex", "zadd")),
        script: "> ZADDEX k EXAT 33177117420 MEMBERS 2 1 a 2 b\n1\n\
            > ZADDEX k MNX MEMBERS 2 1 a 3 c\n0\n> ZADDEX k MXX KEEPTTL MEMBERS 1 4 a\n1\n\
            > ZADDEX k MEMBERS 1 2 b\n1\n\
            > ZEXPIRETIME k MEMBERS 3 a b c\n1) 33177117420\n2) -1\n3) -2\n",
        ..setter("zaddex", Group::SortedSet)
    },
];
