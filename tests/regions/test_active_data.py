"""What active regions merge, and what they refuse."""

import itertools
import json
import random
import time

import pytest

from support import harness
from support.active import active_regions, check_equal, settle
from support.command_table import DEBUG, Client, rows, scripts, split
from support.harness import eventually
from support.regions import disconnected
from support.resp import Error

REFUSAL = b" is not supported with active-active replication"
SOON, LATER = 33177117420, 43177117420
DOCUMENT = """JSON.SET K . '{"a":{"y":2,"x":1},"l":[]}'"""
# The setup, the writes in east, the later ones in west, a read, and its result. K is the case's key.
CONFLICTS = {
    "the later string wins": ("", "SET K east", "SET K west", "GET K", b"west"),
    "increments add up": ("SET K 10", "INCRBY K 5; DECR K", "INCREX K BYINT 7", "GET K", b"21"),
    "INCREX is an increment": ("", "INCREX K BYINT 5", "INCREX K BYINT 7", "GET K", b"12"),
    "huge numbers do not wrap": ("", "INCRBYFLOAT K 9e20", "INCRBYFLOAT K 9e20", "GET K", b"9" + b"0" * 20),
    "so do fractions": ("", "INCRBYFLOAT K 0.1", "INCRBYFLOAT K 0.2", "GET K", b"0.3"),
    "and fields": ("HSET K n 1", "HINCRBY K n 2", "HINCRBYFLOAT K n 0.5", "HGET K n", b"3.5"),
    "and scores": ("ZADD K 1 m", "ZINCRBY K 2 m", "ZADD K INCR 4 m", "ZSCORE K m", b"7"),
    "a sum may exceed 64 bits": ("", f"INCRBY K {2 ** 62}", f"INCRBY K {2 ** 62}", "GET K", b"%d" % 2 ** 63),
    "SET resets what it saw": ("INCRBY K 10", "INCRBY K 5", "SET K 100", "GET K", b"105"),
    "so does DEL": ("INCRBY K 10", "INCRBY K 5", "DEL K", "GET K", b"5"),
    "text absorbs increments": ("SET K 1", "SET K text", "INCR K", "GET K", b"text"),
    "a deletion is final": ("SADD K a b", "DEL K", "SREM K a", "EXISTS K", 0),
    "a new field survives DEL": ("HSET K a 1", "HSET K b 2", "DEL K", "HKEYS K", [b"b"]),
    "with its TTL": (f"HSET K a 1; EXPIREAT K {SOON}", "HSET K b 2", "DEL K", "EXPIRETIME K", SOON),
    "adding again beats a removal": ("SADD K a", "SADD K a", "SREM K a", "SMEMBERS K", [b"a"]),
    "two removals empty a key": ("ZADD K 1 a 2 b", "ZPOPMIN K", "ZPOPMAX K", "EXISTS K", 0),
    "GT keeps the higher score": ("", "ZADD K GT 9 m", "ZADD K GT 3 m", "ZSCORE K m", b"9"),
    "LT keeps the lower one": ("", "ZADD K LT 3 m", "ZADD K LT 9 m", "ZSCORE K m", b"3"),
    "the longer TTL wins": ("SET K v", f"EXPIREAT K {LATER}", f"EXPIREAT K {SOON}", "EXPIRETIME K", LATER),
    "but a string keeps its own": ("", f"SET K a EXAT {LATER}", f"SET K b EXAT {SOON}", "EXPIRETIME K", SOON),
    "KEEPTTL gives no TTL": (f"SET K a EXAT {SOON}", f"EXPIREAT K {LATER}", "SET K b keepttl", "EXPIRETIME K", LATER),
    "PERSIST is the longest": (f"SET K v EXAT {SOON}", "PERSIST K", f"EXPIREAT K {LATER}", "TTL K", -1),
    "expired data does not return": ("", "HSET K a 1; PEXPIRE K 1", "SET K live", "GET K", b"live"),
    "nor take later data with it": ("", "HSET K a 1; PEXPIRE K 1", "HSET K b 2", "HKEYS K", [b"b"]),
    "nor count in a new window": ("", "INCRBY K 100; PEXPIRE K 1", f"INCR K; EXPIREAT K {SOON}", "GET K", b"1"),
    "a hash beats a string": ("", "HSET K a 1", "SET K v", "HKEYS K", [b"a"]),
    "RENAME moves what it saw": ("SADD K a", "SADD K b", "RENAME K K2", "SDIFF K2 K", [b"a"]),
    "the longer field TTL wins": ("HSET K a 1", f"HEXPIREAT K {LATER} FIELDS 1 a", f"HEXPIREAT K {SOON} FIELDS 1 a",
                                  "HEXPIRETIME K FIELDS 1 a", [LATER]),
    "a field's TTL goes with its value": ("", "HSETEX K PX 1 FIELDS 1 a 1", "HSET K a 2", "HGET K a", b"2"),
    "an expired field is gone": ("HSET K b 1", "HSETEX K PX 1 FIELDS 1 a 100", "HINCRBY K a 7", "HGET K a", b"7"),
    "a surviving member keeps its TTL": (f"ZADDEX K EXAT {SOON} MEMBERS 1 1 m", "ZINCRBY K 1 m", "ZREM K m",
                                         "ZEXPIRETIME K MEMBERS 1 m", [SOON]),
    "bits merge": ("", "SETBIT K 1 1; SETBIT K 80 1", "SETBIT K 2 1; BITFIELD K SET u4 4 15", "BITCOUNT K", 7),
    "also in a written string": ("SET K abc", "SETRANGE K 0 X", "SETRANGE K 2 YZ", "GET K", b"XbYZ"),
    "the later bit wins": ("", "BITFIELD K SET u8 0 255", "SETBIT K 0 0", "GET K", b"\x7f"),
    "even if it was set there": ("BITFIELD K SET u2 0 3", "BITFIELD K SET u2 0 0",
                                 "SETBIT K 0 1; BITFIELD K SET u1 1 1", "BITCOUNT K", 2),
    "a new bit survives DEL": ("SETBIT K 0 1", "SETBIT K 7 1", "DEL K", "GET K", b"\x01"),
    "but not a new string": ("SET K old", "SET K new", "SETRANGE K 0 X", "GET K", b"new"),
    "the later APPEND wins": ("SET K a", "APPEND K b", "APPEND K c", "GET K", b"ac"),
    "HyperLogLogs unite": ("PFADD K a", "PFADD K b c", "PFADD K c d", "PFCOUNT K", 4),
    "nested members merge": (DOCUMENT, "JSON.SET K .a.x 5", """JSON.MERGE K . '{"a":{"y":6}}'""", "JSON.GET K",
                             b'{"a":{"y":6,"x":5},"l":[]}'),
    "JSON integers add up": (DOCUMENT, "JSON.NUMINCRBY K .a.x 5", "JSON.NUMINCRBY K .a.x 7", "JSON.GET K .a.x", b"13"),
    "an array is one value": (DOCUMENT, "JSON.ARRAPPEND K .l 1", "JSON.ARRAPPEND K .l 2", "JSON.GET K .l", b"[2]"),
    "a member keeps its object": (DOCUMENT, "JSON.SET K .a.z 5", "DEL K", "JSON.GET K", b'{"a":{"z":5}}'),
    "all pushes survive": ("RPUSH K m", "LPUSH K a; RPUSH K b c", "LPUSH K x; RPUSH K y", "LRANGE K 0 -1",
                           b"x a m b c y".split()),
    "both pop the same element": ("RPUSH K a a b", "LPOP K", "LPOP K", "LRANGE K 0 -1", [b"a", b"b"]),
    "a push survives DEL": ("RPUSH K a", "RPUSH K b", "DEL K", "LRANGE K 0 -1", [b"b"]),
    "an entry survives a trim": ("XADD K * n 1", "XADD K * n 2", "XADD K * n 3; XTRIM K MAXLEN 0", "XLEN K", 1),
    "transactions and scripts": ("", "MULTI; INCR K; INCR K; EXEC", "EVAL \"redis.call('INCR','K')\" 0", "GET K", b"3"),
}


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    with active_regions(tmp_path_factory.mktemp("active"), (0, 0), replicas=1) as pair:
        yield pair


def clients(regions):
    return [Client(region.masters()[0]) for region in regions]


def is_refusal(reply):
    return isinstance(reply, Error) and REFUSAL in reply


def test_concurrent_writes_merge_as_documented(regions):
    east, west = clients(regions)

    def run(client, column):
        return {name: [client.check(*split(line.replace(" K", f" case{number}:").replace("'K'", f"'case{number}:'")))
                       for line in case[column].split(";") if line]
                for number, (name, case) in enumerate(CONFLICTS.items())}

    run(east, 0)
    settle(*regions)
    with disconnected(*regions):
        run(east, 1)
        time.sleep(0.01)
        run(west, 2)
        eventually(lambda: all(regions[0].infos("metadata_bytes")), "metadata on the master and its replica")
    settle(*regions)
    assert run(east, 3) == run(west, 3) == {name: [case[4]] for name, case in CONFLICTS.items()}
    status = json.loads(regions[0].run("regions", "--json"))
    assert sum(status[side]["masters"][0]["conflicts"] for side in ("local", "peer")) >= 4
    assert "region-conflicts" in "".join(region.tool("doctor", "--json")[1] for region in regions)
    assert "in region east" in regions[1].run("verify")


def test_each_command_is_refused_or_reaches_all_nodes(regions):
    east, west = clients(regions)
    nodes = [Client(node) for region in regions for node in region.nodes]
    refused = set()
    allowed = []
    for row, script in zip((row for row in rows().values() if row.script), scripts(b"%d:")):
        own = next(command for command in script if command.row is row)
        east.call("MULTI")
        reply = east.call(*own.words)
        east.call("DISCARD")
        if is_refusal(reply):
            assert reply == Error(b"ERR " + row.name.upper().replace("|", " ").encode() + REFUSAL)
            refused.add(row.name)
        elif "write" in row.flags:
            allowed.append(script)
    assert {"linsert", "xsetid", "ts.add", "bf.add"} <= refused and len(allowed) > 130

    # The nodes are compared after each step, because a later write could cover up for an earlier one.
    for step in itertools.zip_longest(*allowed):
        for command in filter(None, step):
            if is_refusal(east.run(command)) and command.row.name == "xadd":
                east.call("XADD", command.words[1], "*", "field", "value")
        eventually(lambda: len({node.check("DEBUG", "DIGEST") for node in nodes}) == 1 or check_equal(*regions), step)
    settle(*regions)
    assert west.check("DBSIZE") > 50


def test_no_other_way_leads_to_data_that_cannot_merge(regions, folder):
    east, _ = clients(regions)
    plain = Client(harness.node(folder, *DEBUG).start())
    plain.check("BF.ADD", "filter", 1)
    east.check("SADD", "numbers", 1)
    for command in [("FLUSHALL",), ("FLUSHDB",), ("SWAPDB", 0, 1), ("XADD", "refused", "1-1", "a", 1),
                    ("RESTORE", "refused", 0, plain.check("DUMP", "filter")),
                    ("EVAL", "return redis.call('BF.ADD', 'refused', 1)", 0), ("DEBUG", "POPULATE", 1),
                    ("MIGRATE", harness.HOST, plain.node.port, "numbers", 0, 1000),
                    ("FT.ADD", "index", "refused", 1, "FIELDS", "a", 1)]:
        assert is_refusal(east.call(*command)), command
    error = harness.run_binary("migrate", "--from", plain.node.address, "--to", east.node.address, "--replace",
                               cwd=folder)[2]
    assert "migrate is not supported" in " ".join(error.split())
    plain.node.kill()
    replies = east.pipeline([("MULTI",), ("SET", "refused", 1), ("BF.ADD", "filter", 1), ("EXEC",)])
    assert replies[-1].startswith(b"EXECABORT")
    assert east.pipeline([("EXISTS", "refused"), ("EXISTS", "numbers")]) == [0, 1]
    target = [f"{folder}/backup", "--cluster", east.node.address]
    assert harness.run_binary("backup", *target)[0] == 0
    for options in ([], ["--replace"]):
        assert "cluster leave" in " ".join(harness.run_binary("restore", *target, *options)[2].split())
    for command in (["switch"], ["unfollow"], ["follow", "--source", regions[1].source]):
        assert "slotward cluster leave" in regions[0].refusal(*command)


def test_a_key_expires_only_if_no_region_has_extended_it(regions):
    east, west = clients(regions)
    keys = ("extended", "expired")
    # The TTL must outlast the replication and the disconnection, also on a busy machine.
    east.check("MSETEX", 2, keys[0], 1, keys[1], 1, "PX", 8000)
    eventually(lambda: west.check("EXISTS", *keys) == 2, "the keys")
    with disconnected(*regions):
        assert east.check("PEXPIRE", "extended", 10 ** 6) == 1
        eventually(lambda: west.check("MGET", *keys) == [None, None], "the TTL to end")
    eventually(lambda: west.check("MGET", *keys) == [b"1", None], "the extension")
    eventually(lambda: west.check("DBSIZE") == len(west.check("KEYS", "*")), "the deletion")


def test_watches_and_client_caches_notice_a_hidden_expiry(regions):
    early, late, caching = (Client(regions[0].masters()[0]) for _ in range(3))
    transaction = [("MULTI",), ("ECHO", "done"), ("EXEC",)]
    caching.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON")])
    with disconnected(*regions):
        # The TTL must outlast the read below, also on a busy machine.
        early.pipeline([("SET", "lock", 1, "PX", 5000), ("WATCH", "lock")])
        caching.send_all([("GET", "lock")])
        # A flush that precedes the reply does not count.
        while "invalidate" in str(reply := caching.read()):
            pass
        assert reply == b"1"
        assert "invalidate" in str(caching.read())
        eventually(lambda: not late.check("EXISTS", "lock"), "the TTL to end")
        late.check("WATCH", "lock")
        assert early.pipeline(transaction)[-1] != [b"done"]
    eventually(lambda: late.check("DBSIZE") == len(late.check("KEYS", "*")), "the deletion")
    assert late.pipeline(transaction)[-1] == [b"done"]


def test_a_region_reports_an_expiry_that_another_has_deleted_first(regions):
    east, west = clients(regions)
    east.pipeline([("DEBUG", "SET-ACTIVE-EXPIRE", 0), ("SET", "timer:key", 1), ("HSET", "timer:field", "a", 1, "b", 1),
                   ("HSET", "timer:last", "a", 1), ("SET", "timer:cancelled", 1, "EXAT", SOON)])
    settle(*regions)
    listener = Client(east.node)
    listener.check("PSUBSCRIBE", "__keyspace@0__:timer:*")
    east.pipeline([("MULTI",), ("PEXPIRE", "timer:key", 200), ("HPEXPIRE", "timer:field", 200, "FIELDS", 1, "a"),
                   ("HPEXPIRE", "timer:last", 200, "FIELDS", 1, "a"),
                   ("CONFIG", "SET", "notify-keyspace-events", "KA"), ("EXEC",)])
    west.check("DEL", "timer:cancelled")
    try:
        events = sorted(b" ".join(listener.read()[2:]).split(b":")[-1] for _ in range(5))
    finally:
        east.pipeline([("DEBUG", "SET-ACTIVE-EXPIRE", 1), ("CONFIG", "SET", "notify-keyspace-events", "")])
    assert events == [b"cancelled del", b"field hexpired", b"key expired", b"last del", b"last hexpired"]
    settle(*regions)
    assert east.pipeline([("HKEYS", "timer:field"), ("DEL", "timer:field")]) == [[b"b"], 1]


def test_deleting_counters_does_not_log_those_deleted_earlier(regions):
    east, west = clients(regions)

    def logged_bytes():
        return east.node.info("replication")["master_repl_offset"]

    costs = []
    with disconnected(*regions):
        for period in range(30):
            east.pipeline([("HINCRBY", "views", f"{period}:{page}", 1) for page in range(50)])
            before = logged_bytes()
            east.check("DEL", "views")
            costs.append(logged_bytes() - before)
        west.check("HINCRBY", "views", "0:0", 5)
    assert min(costs[-5:]) < 2 * min(costs[:5])
    settle(*regions)
    assert east.pipeline([("HGETALL", "views"), ("DEL", "views")]) == [[b"0:0", b"5"], 1]


def test_nor_does_the_other_region_get_them_again(regions):
    east, west = clients(regions)
    totals = []
    for period in range(20):
        east.pipeline([("HINCRBY", "views", f"{period}:{page}", 1) for page in range(200)]
                      + [("DEL", "views"), ("SET", "period", period)])
        while west.check("GET", "period") != b"%d" % period:
            time.sleep(0.002)
        totals.append((east.node.info("regions")["region_sent_bytes"],
                       west.node.info("replication")["master_repl_offset"]))
    for column in zip(*totals):
        costs = [after - before for before, after in itertools.pairwise(column)]
        assert min(costs[-5:]) < 2 * max(costs[:2])


def test_clients_and_indexes_see_merged_writes(regions):
    east, west = clients(regions)
    blocked = Client(west.node)
    blocked.send_all([("BZPOPMIN", "queue", 0)])
    west.check("FT.CREATE", "index", "PREFIX", 1, "document:", "SCHEMA", "title", "TEXT")
    west.check("WATCH", "document:1")
    east.pipeline([("ZADD", "queue", 1, "job"), ("HSET", "document:1", "title", "hello")])
    assert blocked.read() == [b"queue", b"job", b"1"]
    eventually(lambda: west.check("FT.SEARCH", "index", "hello", "NOCONTENT") == [1, b"document:1"], "the index")
    assert not isinstance(west.pipeline([("MULTI",), ("PING",), ("EXEC",)])[-1], list)
    west.check("FT.DROPINDEX", "index", "DD")
    eventually(lambda: east.check("EXISTS", "queue", "document:1") == 0, "the pop and the deletion")


def test_a_large_key_is_renamed_without_a_record_per_member(regions):
    east, west = clients(regions)
    east.check("EVAL", "for n = 1, 60000 do redis.call('HSET', KEYS[1], n, n) end", 1, "large")
    settle(*regions)
    with disconnected(*regions):
        east.check("RENAME", "large", "renamed")
        assert max(regions[0].infos("metadata_bytes")) < 100_000
        east.check("HINCRBY", "renamed", 7, 10)
        west.check("HINCRBY", "renamed", 7, 100)
    settle(*regions)
    assert west.pipeline([("HLEN", "renamed"), ("HGET", "renamed", 7), ("DEL", "renamed")]) == [60000, b"117", 1]


def test_a_small_change_of_a_large_string_sends_and_logs_little(regions):
    east, west = clients(regions)

    def costs():
        offsets = [client.node.info("replication")["master_repl_offset"] for client in (east, west)]
        return [*offsets, east.node.info("regions")["region_sent_bytes"]]

    east.check("SET", "string", random.randbytes(1 << 20), "EXAT", SOON)
    settle(*regions)
    before = costs()
    for command in [("APPEND", "string", "end"), ("APPEND", "string", "more"), ("SETRANGE", "string", 500_000, "text"),
                    ("SETBIT", "string", 8_400_000, 1), ("BITFIELD", "string", "INCRBY", "u8", 64, 1),
                    ("EXPIREAT", "string", LATER), ("APPEND", "string", "last")]:
        east.check(*command)
        eventually(lambda: east.check("DEBUG", "DIGEST") == west.check("DEBUG", "DIGEST"), command)
        assert max(after - start for start, after in zip(before, costs())) < 200_000, command
    settle(*regions)
    assert west.pipeline([("EXPIRETIME", "string"), ("DEL", "string")]) == [LATER, 1]


def test_a_region_rounds_its_own_increments_like_one_server(regions):
    east, west = clients(regions)
    score = 0
    for increment in [1e15, 0.1, -1e15, 0.1, 0.2, 1e-30, 0.3]:
        score += increment
        assert float(east.check("ZINCRBY", "rounded", repr(increment), "m")) == score
        eventually(lambda: float(west.check("ZSCORE", "rounded", "m") or 0) == score, "the same score")


def test_a_transaction_may_queue_a_script_that_declares_writes(regions):
    east, west = clients(regions)
    script = "#!lua\nreturn redis.call('INCR', KEYS[1])"
    assert east.pipeline([["MULTI"], ["EVAL", script, 1, "queued"], ["EXEC"]])[-1] == [1]
    eventually(lambda: west.check("GET", "queued") == b"1", "the write to be replicated")


def random_command(rng):
    """A write to a list, a document, a stream or fields with TTLs."""
    def value(depth=2):
        if depth and rng.random() < 0.6:
            return {name: value(depth - 1) for name in rng.sample(names, rng.randrange(4))}
        return rng.choice([1, 2.5, "text", None, [1, {"a": 2}]])

    names = ["a", "b", "", '"]\\\n', "long" * 70]
    path = "$" + "".join(rng.choice([f"[{json.dumps(rng.choice(names))}]"] * 5 + [".*", "..a", "[1]"])
                         for _ in range(rng.choice([0, 1, 1, 1, 2, 2, 3])))
    own, other = (f"{{random}}{rng.randrange(2)}" for _ in range(2))
    number, kind, end = rng.randrange(30), rng.choice("ljxh"), rng.choice(["LEFT", "RIGHT"])
    key = own + kind
    if rng.random() < 0.03:
        return rng.choice([("DEL", key), ("COPY", key, other + kind, "REPLACE"), ("EXPIREAT", key, SOON)])
    return rng.choice({
        "l": [(rng.choice(["LPUSH", "RPUSH"]), key, *rng.choices([*range(30), "slotward:removed0"], k=1 + 2 * number)),
              ("LMPOP", 1, key, end, "COUNT", 3), ("LREM", key, rng.randrange(-2, 3), number), ("LTRIM", key, 1, 200),
              ("LSET", key, number, "set"), ("LMOVEM", key, other + kind, end, "LEFT", "COUNT", 2, "OBO")],
        "j": [(rng.choice(["JSON.SET", "JSON.MERGE", "JSON.ARRAPPEND"]), key, path, json.dumps(value())),
              ("JSON.MSET", key, path, json.dumps(value()), other + kind, "$.b", 1), ("JSON.NUMINCRBY", key, path, 2),
              ("JSON.SET", key, "$", json.dumps(value(3)), "NX"), (rng.choice(["JSON.DEL", "JSON.CLEAR"]), key, path)],
        "x": [("XADD", key, "MAXLEN", "~", 20, "*", number, "x" * 30 * number), ("XADD", key, "*", "a", 1),
              ("XTRIM", key, "MAXLEN", number, "ACKED"), ("XGROUP", "CREATE", key, number % 2, 0, "MKSTREAM"),
              ("XREADGROUP", "GROUP", number % 2, "me", "COUNT", 2, *["NOACK"] * (number < 15), "STREAMS", key, ">"),
              ("XGROUP", "DELCONSUMER", key, number % 2, "me")],
        "h": [("HSETEX", key, "EXAT", SOON + number, "FIELDS", 1, number % 4, 1), ("HINCRBY", key, number % 4, 1),
              ("HSET", key, number % 4, 2), (rng.choice(["HPERSIST", "HGETDEL"]), key, "FIELDS", 1, number % 4)],
    }[kind])


def test_random_writes_to_ordered_and_nested_types_converge(regions):
    def has_converged():
        return len({tuple(node.check("DEBUG", "DIGEST-VALUE", *keys)) for node in nodes}) == 1

    def deliveries(node):
        return [(node.call("XINFO", "GROUPS", key), node.call("XPENDING", key, 0)) for key in keys]

    rng, writers = random.Random(1), clients(regions)
    keys = [f"{{random}}{number}{kind}" for number in range(2) for kind in "ljxh"]
    nodes = [Client(node) for region in regions for node in region.nodes]
    for _ in range(60):
        commands = [random_command(rng) for _ in range(60)]
        for command in commands:
            rng.choice(writers).call(*command)
        eventually(has_converged, commands)
    eventually(lambda: all(deliveries(nodes[n]) == deliveries(nodes[n + 1]) for n in (0, 2)), "equal deliveries")
    assert not any("cannot be applied" in node.node.log for node in nodes)


def test_a_group_delivers_late_entries_and_skips_acknowledged_ones(regions):
    def read(client):
        reply = client.check("XREADGROUP", "GROUP", "group", "me", "STREAMS", "events", ">")
        return [entry[0] for entry in reply[0][1]] if isinstance(reply, list) else []

    east, west = clients(regions)
    east.check("XGROUP", "CREATE", "events", "group", "$", "MKSTREAM")
    eventually(lambda: west.check("EXISTS", "events"), "the empty stream")
    with disconnected(*regions):
        pairs = [[client.check("XADD", "events", "*", "n", number) for client in (east, west)] for number in range(150)]
        early, late = map(list, zip(*pairs))
        assert read(west) == late
        west.check("XACK", "events", "group", *late[1:])
    eventually(lambda: east.check("XLEN", "events") == west.check("XLEN", "events") == 300, "all entries")
    assert b"yet to deliver" in west.call("XGROUP", "DELCONSUMER", "events", "group", "slotward:late")
    assert west.check("XINFO", "GROUPS", "events")[0][-1] == len(early)
    assert read(west) == early
    assert sorted(read(east)) == sorted([*early, late[0]])
    assert read(east) == read(west) == []
    east.check("XACK", "events", "group", *early, late[0])
    eventually(lambda: west.check("XPENDING", "events", "group")[0] == 0, "the acknowledgements")
    assert east.check("XINFO", "GROUPS", "events")[0][-1] == west.check("XINFO", "GROUPS", "events")[0][-1] == 0
    west.check("RESTORE", "restored", 0, west.check("DUMP", "events"))
    eventually(lambda: east.check("XRANGE", "restored", "-", "+") == east.check("XRANGE", "events", "-", "+"), "a copy")


def test_setid_keeps_pending_entries_elsewhere_and_delref_removes_them(regions):
    east, west = clients(regions)
    east.check("XGROUP", "CREATE", "tasks", "group", 0, "MKSTREAM")
    ids = [east.check("XADD", "tasks", "*", "n", number) for number in range(5)]
    east.check("XREADGROUP", "GROUP", "group", "me", "COUNT", 4, "STREAMS", "tasks", ">")
    east.check("XACK", "tasks", "group", ids[3])
    eventually(lambda: west.call("XPENDING", "tasks", "group")[0] == 3, "the late entries")
    west.pipeline([("XDELEX", "tasks", "DELREF", "IDS", 1, ids[1]), ("XTRIM", "tasks", "MAXLEN", 3, "DELREF"),
                   ("XGROUP", "SETID", "tasks", "group", "$")])
    eventually(lambda: ids[4] in east.check("XINFO", "GROUPS", "tasks")[0], "the new ID")
    assert [client.check("XPENDING", "tasks", "group")[:2] for client in (east, west)] == [[1, ids[2]], [0, None]]


def test_queues_documents_and_messages_reach_waiting_clients(regions):
    east, west = clients(regions)
    popping, *subscribers = (Client(node) for node in [west.node, *regions[0].nodes, *regions[1].nodes])
    popping.send_all([("BLMOVE", "jobs", "running", "LEFT", "LEFT", 0)])
    west.check("FT.CREATE", "cities", "ON", "JSON", "PREFIX", 1, "user:", "SCHEMA", "$.home.city", "AS", "city", "TAG")
    east.pipeline([("RPUSH", "jobs", "job"), ("JSON.SET", "user:1", "$", '{"z":1,"home":{}}'),
                   ("HSET", "fields", "kept", 1), ("HSETEX", "fields", "PX", 200, "FIELDS", 1, "brief", 1)])
    assert popping.read() == b"job"
    eventually(lambda: east.pipeline([("LLEN", "jobs"), ("LLEN", "running")]) == [0, 1], "the move")
    east.pipeline([("JSON.SET", "user:1", "$.home.zip", 1), ("JSON.SET", "user:1", "$.home.city", '"Oslo"')])
    eventually(lambda: west.check("FT.SEARCH", "cities", "@city:{Oslo}", "NOCONTENT") == [1, b"user:1"], "the index")
    assert west.check("JSON.GET", "user:1") == b'{"z":1,"home":{"zip":1,"city":"Oslo"}}'

    for subscriber in subscribers:
        subscriber.check("SUBSCRIBE", "news")
    for publisher in (east, west, east):
        publisher.pipeline([("PUBLISH", "news", f"{publisher.node.port} {number}") for number in range(50)])
        for subscriber in subscribers:
            assert [subscriber.read()[2] for _ in range(50)] == [b"%d %d" % (publisher.node.port, n) for n in range(50)]
    for number in range(20):
        east.pipeline([("SET", "announced", number), ("PUBLISH", "news", number)])
        assert subscribers[-1].read()[2] == west.check("GET", "announced")
    for value in ("no", "yes"):
        east.check("CONFIG", "SET", "region-pubsub", value)
        east.check("PUBLISH", "news", value)
    assert subscribers[-1].read()[2] == b"yes"
    settle(*regions)
    assert west.check("HKEYS", "fields") == [b"kept"]


def test_a_large_trim_needs_no_record_per_element(regions):
    east, west = clients(regions)
    east.check("RPUSH", "long", *range(20_000))
    settle(*regions)
    with disconnected(*regions):
        east.check("LTRIM", "long", -2, -1)
        assert max(regions[0].infos("metadata_bytes")) < 100_000
        west.pipeline([("RPOP", "long"), ("LPUSH", "long", "new")])
    eventually(lambda: all(c.check("LRANGE", "long", 0, 9) == [b"new", b"19998"] for c in (east, west)), "the merge")
