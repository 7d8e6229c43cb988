"""A script or transaction that the node interrupts reaches every copy whole or not at all."""

import os
import pathlib

import pytest

from support.harness import HOST, PlainGroup, eventually
from support.resp import Connection, Error, Status, encode
from support.shards import pair

# Moves 100 once somebody subscribes to `approved`. The third key makes it impossible to undo if its value is large.
TRANSFER = """redis.call('DECRBY', KEYS[1], 100)
    redis.call('APPEND', KEYS[3], 'x')
    redis.call('DBSIZE')
    repeat for i = 1, 1e5 do end until redis.call('PUBSUB', 'NUMSUB', 'approved')[2] > 0
    return redis.call('INCRBY', KEYS[2], 100)"""
LIBRARY = f"#!lua name=bank\nredis.register_function('transfer', function(KEYS) {TRANSFER} end)"
KEYS = (3, "from", "to", "journal")
CALLS = {
    "script": [("EVAL", TRANSFER, *KEYS)],
    "function": [("FCALL", "transfer", *KEYS)],
    "transaction": [("MULTI",), ("INCR", "attempts"), ("EVAL", TRANSFER, *KEYS), ("INCR", "attempts"), ("EXEC",)],
}
JOURNALS = {"small": "j", "large": "j" * 100_000}
OPTIONS = ("--busy-reply-threshold", 50, "--busy-reply-scope", "held-up")
UNTOUCHED = ["100", "0", "0"]


def accounts(node):
    return node.call("MGET", "from", "to", "attempts")


def begin_transfer(node, kind, journal):
    node.call("FUNCTION", "LOAD", LIBRARY)
    node.call("MSET", "from", 100, "to", 0, "attempts", 0, "journal", JOURNALS[journal])
    client = Connection(node.port)
    client.send(b"".join(map(encode, CALLS[kind])))
    eventually(lambda: isinstance(Connection(node.port).call("GET", "from"), Error), "the script to hold its keys")
    return client


def last_reply(client, kind):
    return [client.read() for _ in CALLS[kind]][-1]


def approve(node):
    subscriber = Connection(node.port)
    subscriber.call("SUBSCRIBE", "approved")
    return subscriber


@pytest.mark.parametrize("journal", JOURNALS)
def test_a_shutdown_waits_for_a_script_that_ends(start_node, journal):
    node = start_node(*OPTIONS, "--appendonly", "yes", "--save", "")
    client = begin_transfer(node, "script", journal)
    node.process.terminate()
    eventually(lambda: "scheduling shutdown" in node.log, "the shutdown to begin")
    subscriber = approve(node)
    assert client.read() == 100
    assert node.process.wait(60) == 0
    subscriber.close()
    assert accounts(node.start()) == ["0", "100", "0"]


@pytest.mark.parametrize(("kind", "journal"), [("script", "large"), ("function", "small"), ("transaction", "small"),
                                               ("transaction", "large")])
def test_shutdown_nosave_discards_a_stuck_script(start_node, kind, journal):
    node = start_node(*OPTIONS, "--appendonly", "yes", "--save", "3600 1", "--io-threads", 4)
    replica = start_node("--replicaof", HOST, node.port)
    node.wait_replicated(1)
    client = begin_transfer(node, kind, journal)
    node.call("SET", "later", "kept")
    Connection(node.port).send(encode(("SHUTDOWN", "NOSAVE")))
    assert node.process.wait(60) == 0
    client.close()
    assert accounts(replica) == UNTOUCHED and replica.call("GET", "later") == "kept"
    assert accounts(node.start()) == UNTOUCHED and node.call("GET", "later") == "kept"


def test_a_stuck_script_is_undone_or_left_out_of_the_final_snapshot(start_node):
    """The three nodes wait at the same time."""
    undone, refusing, unsaved = nodes = [start_node(*OPTIONS, "--save", "3600 1", "--shutdown-timeout", 6)
                                         for _ in range(3)]
    unsaved.call("MSET", "from", 100, "to", 0, "attempts", 0)
    unsaved.call("SAVE")
    clients = [begin_transfer(node, "script", "small" if node is undone else "large") for node in nodes]
    operator = Connection(refusing.port)
    operator.send(encode(("SHUTDOWN",)))
    undone.process.terminate()
    unsaved.process.terminate()

    assert b"interrupted" in clients[0].read()
    assert undone.process.wait(60) == 0
    assert accounts(undone.start()) == UNTOUCHED

    assert isinstance(operator.read(), Error) and "no snapshot can be saved" in refusing.log
    subscriber = approve(refusing)
    assert clients[1].read() == 100
    subscriber.close()

    assert unsaved.process.wait(60) == 1
    assert accounts(unsaved.start()) == UNTOUCHED


@pytest.mark.parametrize("journal", JOURNALS)
@pytest.mark.parametrize("kind", ["script", "transaction"])
def test_a_role_change_undoes_a_script_or_waits_for_it(start_node, kind, journal):
    node = start_node(*OPTIONS, "--appendonly", "yes")
    client = begin_transfer(node, kind, journal)
    operator = Connection(node.port)
    # Nothing listens there, so no full sync hides what the node has kept.
    operator.send(encode(("REPLICAOF", HOST, 1)))
    if journal == "small":
        assert b"interrupted" in last_reply(client, kind)
        expected = UNTOUCHED
    else:
        eventually(lambda: node.client().config_get("replicaof")["replicaof"], "the role change to begin")
        subscriber = approve(node)
        assert not isinstance(last_reply(client, kind), Error)
        subscriber.close()
        expected = ["0", "100", "2" if kind == "transaction" else "0"]
    assert operator.read() == Status(b"OK")
    assert accounts(node) == expected
    node.stop()
    assert accounts(node.start()) == expected


def test_a_manual_failover_undoes_a_stuck_script(folder):
    group = PlainGroup(folder, nodes=2, options=OPTIONS, sentinel_count=1)
    try:
        old, new = pair(group.start())
        client = begin_transfer(old, "function", "small")
        (name,) = group.sentinels[0].client().sentinel_masters()
        group.sentinels[0].call("SENTINEL", "FAILOVER", name)
        eventually(lambda: new.info("replication")["role"] == "master", "the handover")
        for node in (old, new):
            assert eventually(lambda node=node: accounts(node), "the accounts") == UNTOUCHED
        client.close()
    finally:
        group.kill()


DEBIT = "redis.call('DECRBY', 'from', 100) redis.call('HSET', 'transfer', 'state', 'begun') "
BEYOND_LIMITS = {
    "data": [("EVAL", DEBIT + "for i = 1, 1000 do redis.call('SETRANGE', 'part' .. i, 4e6, 'x') end", 0)],
    "value": [("EVAL", DEBIT + "redis.call('SETRANGE', 'part', 4e8, 'x')", 0)],
    "Lua heap": [("EVAL", DEBIT + "local s = string.rep('x', 4e8)", 0)],
    "transaction": [("MULTI",), ("DECRBY", "from", 100), ("SETRANGE", "part", 400_000_000, "x"),
                    ("INCRBY", "to", 100), ("EXEC",)],
}


def test_a_memory_limit_leaves_no_write(start_node):
    node = start_node("--maxmemory", "16mb")
    replica = start_node("--replicaof", HOST, node.port)
    node.call("MSET", "from", 100, "to", 0, "attempts", 0)
    client = Connection(node.port)
    for limit, commands in BEYOND_LIMITS.items():
        reply = [client.call(*command) for command in commands][-1]
        assert isinstance(reply, Error) and b"maxmemory" in reply, (limit, reply)
        node.wait_replicated(1)
        for copy in (node, replica):
            assert (accounts(copy), copy.call("DBSIZE")) == (UNTOUCHED, 3), limit


def test_errors_that_redis_has_too_undo_nothing(start_node, start_redis):
    cleanup = "if redis.pcall('SET', 'k', 1).err then redis.call('DEL', 'a') return redis.error_reply('full') end"
    for server in (start_node(), start_redis()):
        client = Connection(server.port)
        client.call("MSET", "a", 1, "b", 1)
        for command in [("MULTI",), ("DEL", "b"), ("EVAL", "return redis.error_reply('OOM my quota')", 0)]:
            client.call(*command)
        assert client.call("EXEC")[0] == 1
        client.call("CONFIG", "SET", "maxmemory", 1)
        assert isinstance(client.call("EVAL", cleanup, 0), Error)
        assert client.call("DBSIZE") == 0


def test_a_script_that_fails_by_itself_keeps_its_writes_as_in_redis(start_node, start_redis):
    for server in (start_node(), start_redis()):
        client = Connection(server.port)
        assert isinstance(client.call("EVAL", "redis.call('SET', 'a', 1) redis.call('LPUSH', 'a', 1)", 0), Error)
        assert client.call("GET", "a") == b"1"


def test_no_thread_that_takes_locks_has_a_low_priority(start_node):
    node = start_node(*OPTIONS, "--rdb-key-save-delay", 1_000_000)
    node.call("MSET", *range(200))
    node.call("BGSAVE")

    def priorities():
        threads = pathlib.Path(f"/proc/{node.pid}/task").iterdir()
        return {((thread / "comm").read_text().strip(), os.getpriority(os.PRIO_PROCESS, int(thread.name)))
                for thread in threads}
    eventually(lambda: node.info("persistence")["rdb_bgsave_in_progress"], "the snapshot")
    client = begin_transfer(node, "script", "small")
    assert {"script", "snapshot"} <= {name for name, _ in priorities()}
    normal = os.getpriority(os.PRIO_PROCESS, node.pid)
    assert {name for name, priority in priorities() if priority != normal} <= {"http"}
    client.close()


def test_a_page_of_scan_locks_only_the_slots_that_it_passes(start_node):
    node = start_node(*OPTIONS)
    node.call("MSET", *range(20_000))
    code = """local page = redis.call('SCAN', 0)[2]
        redis.call('PUBLISH', 'page', page[1])
        repeat for i = 1, 1e5 do end until redis.call('PUBSUB', 'NUMSUB', 'approved')[2] > 0"""
    listener, script, client = (Connection(node.port) for _ in range(3))
    listener.call("SUBSCRIBE", "page")
    script.send(encode(("EVAL", code, 0)))
    seen = listener.read()[2]
    assert client.call("GET", seen).startswith(b"BUSY")
    assert client.call("SET", "{a}in a late slot", 1) == Status(b"OK")
    subscriber = approve(node)
    assert script.read() is None
    subscriber.close()
