"""A command that would allocate far more than `maxmemory` is refused, and says why."""

import json
import socket
import struct

import pytest

from memory.usage import CACHE, MIB, peak_bytes, run_all
from support import harness
from support.resp import Connection, Error

BIG = "x" * 200_000
DATA = [
    ("SET", "string", BIG), ("HSET", "hash", "f", BIG), ("SADD", "set", BIG), ("ZADD", "zset", 1, BIG),
    ("ARSET", "array", 0, BIG), ("VADD", "vectors", "VALUES", 1, 1, BIG), ("RPUSH", "list", *["ring"] * 3000),
    ("XADD", "stream", "1-1", "f", BIG), ("XGROUP", "CREATE", "stream", "g", 0),
    ("JSON.SET", "json", "$", json.dumps([{"s": "x", "a": []}] * 3000)), ("JSON.SET", "text", "$", f'"{BIG}"'),
    ("TS.ADD", "series", 1000, 1, "LABELS", "a", "b"), ("TS.ADD", "series", 1_700_000_000_000, 2),
    ("BF.INSERT", "bloom", "CAPACITY", 2000, "EXPANSION", 30_000, "ITEMS", "a"),
    ("FT.CREATE", "i", "SCHEMA", "f", "TAG"), ("FT.CREATE", "j", "ON", "JSON", "SCHEMA", "$.n", "NUMERIC"),
    ("JSON.SET", "nested", "$", "[" * 120 + f'"{BIG * 4}"' + "]" * 120),
    *(("TS.CREATE", n, "LABELS", "c", "d") for n in range(600)),
    *[("XADD", "jobs", "*", "f", 1)] * 600, ("XGROUP", "CREATE", "jobs", "g", 0),
    *[("XREADGROUP", "GROUP", "g", BIG, "COUNT", 20, "STREAMS", "jobs", ">")] * 30,
]
EMPTY = ("-", "+", "AGGREGATION", "avg", 60_000, "EMPTY")
ALIASES = [word for n in range(900) for word in ("f", "AS", f"a{n}")]
REFUSED = [
    ("SETRANGE", "new", 500_000_000, "x"), ("SETBIT", "string", 4_000_000_000, 1),
    ("BITFIELD", "new", "SET", "u8", 4_000_000_000, 1), ("MGET", *["string"] * 3000), ("HMGET", "hash", *"f" * 3000),
    ("HGETEX", "hash", "EX", 100, "FIELDS", 3000, *"f" * 3000), ("ARMGET", "array", *[0] * 3000),
    ("SRANDMEMBER", "set", -3000), ("ZRANDMEMBER", "zset", -3000), ("HRANDFIELD", "hash", -100_000_000),
    ("VRANDMEMBER", "vectors", -3000), ("SORT", "list", "BY", "nosort", "GET", "st*", "STORE", "new"),
    ("SORT", "list", "BY", "st*", "ALPHA"), ("XREAD", "STREAMS", *["stream"] * 3000, *[0] * 3000),
    ("XCLAIM", "stream", "g", "c", 0, *["1-1"] * 3000, "FORCE"),
    ("JSON.STRAPPEND", "json", "$[*].s", f'"{BIG}"'), ("JSON.ARRAPPEND", "json", "$[*].a", f'"{BIG}"'),
    ("JSON.SET", "json", "$[*].s", f'"{BIG}"'), ("JSON.MSET", "json", "$[*].s", f'"{BIG}"'),
    ("JSON.MERGE", "json", "$[*]", f'{{"{BIG}":1}}'), ("JSON.GET", "json", "INDENT", BIG),
    ("JSON.MGET", *["text"] * 3000, "$"), ("TS.RANGE", "series", *EMPTY), ("TS.MRANGE", *EMPTY, "FILTER", "a=b"),
    ("BF.RESERVE", "new", 0.01, 300_000_000), ("BF.MADD", "bloom", *range(4000)), ("CF.RESERVE", "new", 200_000_000),
    ("CF.LOADCHUNK", "new", 1, struct.pack("<4Q3H", 0, 16_384, 0, 15_000, 2, 20, 1)),
    ("CMS.INITBYDIM", "new", 10_000_000, 10), ("TOPK.RESERVE", "new", 10, 5_000_000, 10, 0.9),
    ("COMMAND", "DOCS", *["client"] * 20_000),
    ("FT.AGGREGATE", "i", "*", "LOAD", 1, "f", *(word for n in range(900) for word in ("APPLY", "upper(@f)", "AS", n))),
    ("FT.AGGREGATE", "i", "*", "LOAD", len(ALIASES), *ALIASES),
    ("FT.SEARCH", "i", "*", "RETURN", len(ALIASES), *ALIASES),
    ("FT.SEARCH", "j", "*", "RETURN", 1, "$..*", "DIALECT", 3),
    ("FT.MGET", "i", *["hash"] * 3000), ("FT.SYNUPDATE", "i", BIG, *range(900)),
    ("TS.MGET", "SELECTED_LABELS", BIG, "FILTER", "c=d"), ("XPENDING", "jobs", "g", "-", "+", 600),
    ("XINFO", "STREAM", "jobs", "FULL", "COUNT", 0), ("XAUTOCLAIM", "jobs", "g", BIG, 0, 0, "COUNT", 600),
    ("XREADGROUP", "GROUP", "g", "c", "STREAMS", *["stream"] * 3000, *[0] * 3000),
]
# A script may use 64 MiB under any limit.
SCRIPTS = ["return #string.rep(ARGV[1], 2000)", "local t = {ARGV[1]} for i = 1, 40 do t = {t, t} end return t",
           "for i = 1, 500 do redis.call('SETRANGE', i, 1000000, 'x') end"]


def test_huge_values_and_replies_are_refused(start_node):
    node = start_node(*CACHE, "--maxmemory", "12mb", "--io-threads", 1, "--enable-debug-command", "yes")
    run_all(node, DATA)
    client, digest, peak = Connection(node.port), node.call("DEBUG", "DIGEST"), peak_bytes(node)
    for command in REFUSED:
        reply = client.call(*command)
        assert isinstance(reply, Error) and b"'maxmemory'" in reply, (command[:2], str(reply)[:100])
        assert peak_bytes(node) < peak + 64 * MIB, command[:2]
        node.call("MEMORY", "PURGE")
        assert node.call("DEBUG", "DIGEST") == digest, command[:2]
    assert b"of parameters" in client.call("FT.SEARCH", "i", "@f:{$a} " * 900, "PARAMS", 2, "a", BIG, "DIALECT", 2)


def test_commands_that_expand_compact_collections_are_refused(start_node):
    node = start_node("--maxmemory", "12mb")
    run_all(node, [("RPUSH", "list", *range(1000))] * 200)
    run_all(node, [("SADD", "set", *range(first, first + 1000)) for first in range(0, 320_000, 1000)])
    client = Connection(node.port)
    for command in [("SORT", "list", "LIMIT", 0, 1), ("SORT", "list", "BY", "nosort", "STORE", "new"),
                    ("ZUNIONSTORE", "new", 1, "set"), ("ZINTERSTORE", "new", 1, "set"), ("ZDIFF", 1, "set")]:
        assert b"more than the 12582912 bytes that 'maxmemory'" in client.call(*command), command
    assert client.call("SORT", "list", "BY", "nosort", "DESC", "LIMIT", 1, 2) == [b"998", b"997"]


@pytest.mark.parametrize("script", SCRIPTS)
def test_scripts_are_limited(start_node, script):
    node = start_node("--maxmemory", "12mb")
    peak = peak_bytes(node)
    assert b"'maxmemory'" in Connection(node.port).call("EVAL", script, 0, BIG)
    assert peak_bytes(node) < peak + 200 * MIB


@pytest.mark.parametrize("command", ["SET", "PUBLISH"])
def test_the_buffered_effects_of_a_script_are_limited(start_node, command):
    node = start_node("--maxmemory", "12mb", "--appendonly", "yes")
    peak, client = peak_bytes(node), Connection(node.port)
    script = "for i = 1, 400 do redis.call('INCR', 'n') redis.call(ARGV[1], 'k', ARGV[2]) end"
    assert b"'maxmemory'" in client.call("EVAL", script, 0, command, bytes(MIB))
    assert peak_bytes(node) < peak + 300 * MIB
    count = client.call("GET", "n")
    node.stop()
    assert Connection(node.start().port).call("GET", "n") is count is None


def test_a_transaction_is_limited(start_node):
    client = Connection(start_node("--maxmemory", "12mb").port)
    for command in [("MULTI",), *(("SETRANGE", n, 8_000_000, "x") for n in range(100)), ("DEL", 0)]:
        client.call(*command)
    refused = client.call("EXEC")
    assert refused.startswith(b"EXECABORT") and b"'maxmemory'" in refused and client.call("DBSIZE") == 0


def test_a_request_that_cannot_fit_evicts_nothing(start_node):
    node = start_node(*CACHE)
    client = Connection(node.port)
    client.call("SETRANGE", "zeros", 14 * MIB, "x")
    payload = client.call("DUMP", "zeros")
    run_all(node, [("DEL", "zeros"), ("SET", "kept", 1), ("CONFIG", "SET", "maxmemory", "12mb")])
    assert b"'maxmemory'" in client.call("RESTORE", "zeros", 0, payload)
    assert b"'maxmemory'" in client.call("SET", "huge", bytes(50 * MIB))
    assert node.call("KEYS", "*") == ["kept"]


def test_accepted_writes_replay_under_a_lower_limit(start_node):
    master = start_node()
    replica = start_node("--replicaof", harness.HOST, master.port, "--maxmemory", "8mb")
    harness.eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link")
    run_all(master, [("SETRANGE", "a", 20 * MIB, "x"), ("SET", "b", bytes(10 * MIB)), ("WAIT", 1, 0)])
    assert [len(replica.call("GET", key)) for key in "ab"] == [20 * MIB + 1, 10 * MIB]


def test_a_cuckoo_filter_stops_growing_on_the_replica_too(start_node):
    master = start_node("--maxmemory", "12mb")
    replica = start_node("--replicaof", harness.HOST, master.port)
    harness.eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link")
    client = Connection(master.port)
    client.call("CF.RESERVE", "f", 4096, "EXPANSION", 32768)
    assert set(client.call("CF.INSERT", "f", "ITEMS", *"a" * 10, "b")) == {1, -1}
    assert b"'maxmemory'" in client.call("CF.ADD", "f", "a")
    client.call("WAIT", 1, 0)
    assert Connection(replica.port).call("DUMP", "f") == client.call("DUMP", "f")


def test_large_replies_do_not_fail_the_writes_of_a_transaction(start_node):
    client = Connection(start_node("--maxmemory", "12mb").port)
    for command in [("MULTI",), ("HSET", "h", "f", BIG), *[("HGET", "h", "f")] * 500, ("INCR", "n")]:
        client.call(*command)
    *_, refused, written = client.call("EXEC")
    assert b"'maxmemory'" in refused and written == 1


def test_a_script_is_not_charged_for_garbage_and_evicts_nothing(start_node):
    node = start_node(*CACHE, "--maxmemory", "12mb", "--io-threads", 1)
    run_all(node, [("SET", n, "x" * 1000) for n in range(3000)])
    script = """local live, text = {}, ('x'):rep(1e4)
        for i = 1, 4000 do live[i] = i .. text end
        for i = 1, 30000 do local garbage = text .. i end
        return #live"""
    assert node.call("EVAL", script, 0) == 4000
    assert node.call("DBSIZE") == 3000


def test_a_client_that_never_reads_is_disconnected(start_node):
    node = start_node("--maxmemory", "12mb")
    node.call("HSET", "h", "f", BIG)
    with socket.create_connection((harness.HOST, node.port)) as client:
        client.sendall(b"HGET h f\r\n" * 3000)
        harness.eventually(lambda: node.info("stats")["client_output_buffer_limit_disconnections"], "a disconnect")
    assert peak_bytes(node) < 250 * MIB
