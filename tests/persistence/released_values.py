"""The values in a release's archive, and the replies that show them to be whole."""

import json
import pathlib
import shlex

from support import harness
from support.harness import eventually, run_binary

FAR = 4_000_000_000_000
# The hash tags of a slot in the first and in the second of two shards. One has snapshots and the other an AOF, so each
# value is stored in both forms.
TAGS = ("{b}", "{a}")
LIBRARY = "#!lua name=kept\nredis.register_function('answer', function() return 42 end)"
# The whole reply of XINFO would change with each new field.
TRACKED_IDS = "redis.setresp(3) return redis.call('XINFO', 'STREAM', KEYS[1]).map['iids-tracked']"
NUMBERS = " ".join(map(str, range(300)))

# A key's name, the commands that write it, and those that read it. The reads must also work in a follower region, and
# give the same replies years later.
VALUES = [
    ("string", [f"SET KEY text PXAT {FAR}"], ["GET KEY", "PEXPIRETIME KEY"]),
    ("number", ["INCRBY KEY 7"], ["GET KEY"]),
    ("binary", ["SETBIT KEY 0 1"], ["BITFIELD_RO KEY GET u16 0"]),
    ("list", [f"RPUSH KEY {NUMBERS}"], ["LRANGE KEY 0 -1"]),
    ("hash", ["HSET KEY a 1 b two"], ["HMGET KEY a b"]),
    ("fields", [f"HSETEX KEY PXAT {FAR} FIELDS 1 a 1"], ["HPEXPIRETIME KEY FIELDS 1 a"]),
    ("set", ["SADD KEY a b 3"], ["SORT_RO KEY ALPHA"]),
    ("set-ttls",
     [f"SADDEX KEY PXAT {FAR} MEMBERS 1 a", "SADD KEY b c", f"SPEXPIREAT KEY {FAR + 1} MEMBERS 1 b"],
     ["SPEXPIRETIME KEY MEMBERS 3 a b c"]),
    ("zset", ["ZADD KEY 1.5 a -2 b"], ["ZRANGE KEY 0 -1 WITHSCORES"]),
    ("zset-ttls",
     [f"ZADDEX KEY PXAT {FAR} MEMBERS 1 1.5 a", "ZADD KEY -2 b 3 c", f"ZPEXPIREAT KEY {FAR + 1} MEMBERS 1 b"],
     ["ZRANGE KEY 0 -1 WITHSCORES", "ZPEXPIRETIME KEY MEMBERS 3 a b c"]),
    ("stream", ["XADD KEY 1-1 a 1"], ["XRANGE KEY - +"]),
    ("group", ["XGROUP CREATE KEY readers 0 MKSTREAM"], ["XPENDING KEY readers"]),
    ("released",
     ["XADD KEY 1-1 a 1", "XADD KEY 2-1 a 2", "XGROUP CREATE KEY readers 0",
      "XREADGROUP GROUP readers one STREAMS KEY >", "XNACK KEY readers FAIL IDS 1 1-1"],
     ["XPENDING KEY readers"]),
    # An idempotent ID expires by the time in its entry's ID, which the first entry moves far ahead.
    ("idempotent",
     [f"XADD KEY {FAR}-1 a 1", "XADD KEY IDMP producer first * a 2"],
     ["XRANGE KEY - +", f'EVAL_RO "{TRACKED_IDS}" 1 KEY']),
    ("unique", [f"PFADD KEY {NUMBERS}"], ["PFCOUNT KEY"]),
    ("array", ["ARSET KEY 1000 a 20.0"], ["ARMGET KEY 1000 1001"]),
    ("vectors", ["VADD KEY VALUES 2 1 2 a"], ["VEMB KEY a"]),
    ("json", ["""JSON.SET KEY $ '{"a":[1,2.5,null]}'"""], ["JSON.GET KEY"]),
    ("series", ["TS.ADD KEY 1000 1.5 LABELS a b"], ["TS.RANGE KEY - +"]),
    ("bloom", ["BF.ADD KEY a"], ["BF.EXISTS KEY a"]),
    ("cuckoo", ["CF.ADD KEY a"], ["CF.COUNT KEY a"]),
    ("counts", ["CMS.INITBYDIM KEY 10 2", "CMS.INCRBY KEY a 3"], ["CMS.QUERY KEY a"]),
    ("top", ["TOPK.RESERVE KEY 2", "TOPK.ADD KEY a a b"], ["TOPK.LIST KEY WITHCOUNT"]),
    ("digest", ["TDIGEST.CREATE KEY", "TDIGEST.ADD KEY 1 2 3"], ["TDIGEST.BYRANK KEY 0 1 2"]),
    ("suggestions", ["FT.SUGADD KEY apple 1"], ["FT.SUGGET KEY ap"]),
]

Command = list[object]


def slotward(*arguments: object) -> str:
    status, out, err = run_binary(*arguments)
    assert status == 0, out + err
    return out


def ask(port: int, command: Command) -> str:
    """The reply of whichever node has the key, as redis-cli prints it."""
    return harness.redis_cli("-c", "-p", port, *command)


def run(port: int, command: Command) -> str:
    """Like `ask`, but fails on an error reply, which would otherwise be archived as the expected one."""
    return harness.redis_cli("-e", "-c", "-p", port, *command)


def for_key(line: str, key: str) -> Command:
    return [key if word == "KEY" else word for word in shlex.split(line)]


def write_keys(port: int) -> list[Command]:
    """Writes all values into each shard. Returns the commands that read them."""
    commands = []
    for tag in TAGS:
        for name, writes, reads in VALUES:
            for line in writes:
                run(port, for_key(line, name + tag))
            commands += [for_key(line, name + tag) for line in reads]
    return commands


def write_definitions(port: int) -> list[Command]:
    """Creates a function library and an index. Returns the commands that read them."""
    run(port, ["FUNCTION", "LOAD", LIBRARY])
    run(port, ["FT.CREATE", "index", "PREFIX", 1, "hash" + TAGS[0], "SCHEMA", "b", "TEXT"])
    search = ["FT.SEARCH", "index", "two", "NOCONTENT"]
    eventually(lambda: "hash" in run(port, search), "the index")
    return [["FUNCTION", "LIST"], search]


def record_replies(port: int, folder: pathlib.Path, **parts: list[Command]) -> None:
    replies = {}
    for part, commands in parts.items():
        replies[part] = [[command, run(port, command)] for command in commands]
    (folder / "replies.json").write_text(json.dumps(replies, indent=1))


def recorded_replies(folder: pathlib.Path, part: str) -> list[tuple[Command, str]]:
    return json.loads((folder / "replies.json").read_text())[part]
