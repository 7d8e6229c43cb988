"""A value of every type and encoding, and the reads that describe it."""

import collections
import random

from support.command_table import Client, parse, rows, scripts, split
from support.resp import Error

TAG, SLOT = b"{b}", 3300
LATER = 33177117420000
# Replies that depend on time, chance or the layout in memory.
VOLATILE = ("ttl", "pttl", "httl", "hpttl", "object|", "json.debug", "dump", "hscan", "sscan", "zscan", "hrandfield",
            "srandmember", "zrandmember", "vrandmember", "arinfo", "pfdebug", "sttl", "spttl", "zttl", "zpttl")
VOLATILE_FIELDS = {b"idle", b"inactive", b"seen-time", b"active-time", b"memoryUsage", b"Memory usage", b"vset-uid",
                   b"iids-duplicates", b"pids-tracked", b"iids-tracked"}


def large_values():
    """Each type in its large encodings, with all state that belongs to it."""
    draw = random.Random(1)

    def many(form, count=600):
        return " ".join(form.format(n=n, x=draw.gauss(0, 100)) for n in range(count))

    yield from [
        "SETRANGE string 900000 x", f"RPUSH list {many('item{n}', 3000)} {'x' * 9000}", f"SADD set {many('m{n}')}",
        f"SADD integers {many('{n}', 100)}", f"ZADD zset {many('{x} m{n}')} inf top -inf bottom 5e-324 tiny",
        f"HSET hash {many('f{n} {x}')}", f"HPEXPIREAT hash {LATER} FIELDS 2 f1 f2", f"PEXPIREAT hash {LATER + 1}",
        f"PFADD hll {many('{x}', 3000)}", f"ARSET array 5000 {many('{x}')} text 007 -0 1.0",
        f"SADDEX expiring PXAT {LATER} MEMBERS 2100 {many('m{n}', 2100)}", "SADD expiring stays",
        f"ZADDEX ranked PXAT {LATER} MEMBERS 2100 {many('{x} m{n}', 2100)}", "ZADD ranked 1 stays",
        "BF.RESERVE wide 0.01 2000000", "BF.ADD wide 1", f"BF.MADD bloom {many('{n}')}",
        f"CF.INSERT cuckoo CAPACITY 200 ITEMS {many('{n}')}", "CF.DEL cuckoo 1",
        "CMS.INITBYDIM cms 50 3", f"CMS.INCRBY cms {many('{n} {n}')}",
        "TOPK.RESERVE topk 5", f"TOPK.ADD topk {many('{x:.0f}')}",
        "TDIGEST.CREATE digest", f"TDIGEST.ADD digest {many('{x}', 1000)}",
        f"JSON.SET json $ '[{many('{x},')} 1.0, -0.0, 1e300, 5e-324, 18446744073709551615]'",
        "TS.CREATE raw CHUNK_SIZE 48 LABELS a b", "XGROUP CREATE stream g 0 MKSTREAM",
    ]
    for kind in ("sum", "avg", "twa", "first", "last", "range", "std.s", "count"):
        yield from [f"TS.CREATE {kind}", f"TS.CREATERULE raw {kind} AGGREGATION {kind} 70"]
    for n in range(1, 150):
        yield from [f"TS.ADD raw {n} {draw.random()}", f"XADD stream {n}-1 f{n % 3} {n}",
                    f"VADD vectors VALUES 2 {many('{x}', 2)} e{n}", f"FT.SUGADD words w{n} {n / 7} PAYLOAD p"]
    yield from ["XREADGROUP GROUP g c COUNT 20 STREAMS stream >", "XACK stream g 2-1", "XDEL stream 3-1",
                "XGROUP CREATECONSUMER stream g unused", "VREM vectors e7", "TS.DEL raw 5 9"]


def fill(client):
    """Stores the values of all rows' scripts and the large ones. Returns the reads that fit them."""
    reads, by_type = [], collections.defaultdict(dict)
    for script in scripts(TAG + b"%d:"):
        for command in script:
            reply, row = client.run(command), command.row
            is_stable = not row.name.startswith(VOLATILE) and not {b"BLOCK", b"IDLE"} & {*command.words}
            if "readonly" in row.flags and command.keys and is_stable and not isinstance(reply, Error):
                reads.append(command)
                by_type[client.call("TYPE", command.keys[0])][repr(command.with_keys(lambda _: b""))] = command
    for key in client.call("KEYS", "*"):
        client.call("PEXPIREAT", key, LATER, "XX")
        for read, *bounds in [("HKEYS",), ("SMEMBERS",), ("ZRANGE", 0, -1)]:
            if isinstance(names := client.call(read, key, *bounds), list) and names:
                keyword = "FIELDS" if read == "HKEYS" else "MEMBERS"
                client.call(f"{read[0]}PEXPIREAT", key, LATER, "XX", keyword, len(names), *names)
    for line in large_values():
        client.check(*parse(client, rows(), split(line)).with_keys(lambda key: TAG + b"large:" + key).words)
    for key in client.call("KEYS", TAG + b"large:*"):
        kind = by_type[client.call("TYPE", key)]
        reads += [command.with_keys(lambda _: key) for command in kind.values() if command.row.name != "lcs"]
    types = [{client.call("TYPE", key) for key in client.call("KEYS", pattern)} for pattern in ("*", TAG + b"large:*")]
    assert types[0] == types[1], "a type has no large value"
    return reads


def fill_megabytes(client):
    """Stores a value with a TTL and a payload above 1 MiB for each type that is copied in pieces. Returns the keys."""
    draw = random.Random(1)
    commands = [
        ["SETRANGE", "string", 1_200_000, "x"], ["JSON.SET", "json", "$", '{"a":{"b":[]}}'],
        ["BF.RESERVE", "bloom", 0.01, 1_000_000], ["CF.RESERVE", "cuckoo", 2_000_000],
        ["CMS.INITBYDIM", "cms", 100_000, 3], ["TOPK.RESERVE", "topk", 50, 50_000, 3, 0.9],
        ["TS.CREATE", "series", "UNCOMPRESSED", "CHUNK_SIZE", 48, "LABELS", "a", "b"],
    ]
    for n in range(150):
        text = draw.randbytes(4000).hex()
        commands += [
            ["RPUSH", "list", text], ["HSET", "hash", n, text], ["SADD", "set", text], ["ZADD", "zset", n / 7, text],
            ["ARSET", "array", n * 1000, text], ["JSON.ARRAPPEND", "json", "$.a.b", f'"{text}"'],
            ["XADD", "stream", f"{n + 1}-1", "f", text], ["FT.SUGADD", "words", f"w{n}", n, "PAYLOAD", text],
            ["VADD", "vectors", "VALUES", 2, draw.random(), draw.random(), n, "SETATTR", f'{{"a":"{text}"}}'],
            ["BF.ADD", "bloom", n], ["CF.ADD", "cuckoo", n], ["CMS.INCRBY", "cms", n, n], ["TOPK.ADD", "topk", n],
            ["TS.MADD", *(word for at in range(400) for word in (TAG + b"series", n * 400 + at + 1, at))],
        ]
    keys = sorted({TAG + words[1].encode() for words in commands if isinstance(words[1], str)})
    for name, key, *rest in commands:
        client.check(name, TAG + key.encode() if isinstance(key, str) else key, *rest)
    client.check("HPEXPIREAT", TAG + b"hash", LATER, "FIELDS", 1, 7)
    client.check("XGROUP", "CREATE", TAG + b"stream", "g", 0)
    client.check("XREADGROUP", "GROUP", "g", "c", "COUNT", 20, "STREAMS", TAG + b"stream", ">")
    for key in keys:
        client.check("PEXPIREAT", key, LATER)
    return keys


def masked(reply, fields):
    if not isinstance(reply, list):
        return reply
    return [None if isinstance(name, bytes) and bytes(name) in fields else masked(item, fields)
            for name, item in zip([None, *reply], reply)]


def answers(node, reads, fields):
    for command, reply in zip(reads, Client(node).pipeline([command.words for command in reads])):
        is_unordered = "nondeterministic_output_order" in command.row.tips or command.row.name == "sort_ro"
        if isinstance(reply, list) and is_unordered:
            reply = sorted(reply, key=repr)
        if isinstance(reply, list) and command.row.name == "xpending" and len(command.words) > 3:
            reply = [(entry, owner, deliveries) for entry, owner, _idle, deliveries in reply]
        yield masked(reply, fields)
