"""A full cache stays within `maxmemory`, and evicts no more than that takes."""

import random

import pytest

from memory.usage import CACHE, MIB, run_all, used
from support import harness
from support.harness import eventually
from support.resp import Connection

VECTOR = "VECTOR {} TYPE UINT8 DIM 512 DISTANCE_METRIC L2"
FIELDS = ["TEXT", "TAG", VECTOR.format("FLAT 6"), VECTOR.format("HNSW 10 M 4 EF_CONSTRUCTION 8")]


def documents(first, count):
    """Hashes with 512 bytes of unique words."""
    draw = random.Random(first)
    return [("HSET", f"doc:{n}", "f", draw.randbytes(248).hex(",", 15)) for n in range(first, first + count)]


def indexed(node):
    return Connection(node.port).call("FT.SEARCH", "i", "*", "LIMIT", 0, 0)[0]


@pytest.mark.parametrize("field", FIELDS)
def test_an_index_shrinks_with_its_evicted_keys(start_node, field):
    node = start_node(*CACHE)
    empty = used(node)
    node.call("FT.CREATE", "i", "SCHEMA", "f", *field.split())
    run_all(node, documents(0, 5000))
    assert indexed(node) == 5000
    limit = (empty + used(node)) // 2
    node.call("CONFIG", "SET", "maxmemory", limit)
    eventually(lambda: used(node) < limit * 1.02, "an idle node to reach the limit")
    for first in range(5000, 11_000, 1000):
        assert 1300 < node.call("DBSIZE") < 3000
        run_all(node, documents(first, 1000))
        assert used(node) < limit + 2 * MIB
    node.call("CONFIG", "SET", "maxmemory", 0)
    eventually(lambda: indexed(node) == node.call("DBSIZE"), "the last eviction to end")


def test_an_abandoned_cursor_does_not_empty_the_cache(start_node):
    node = start_node(*CACHE)
    node.call("FT.CREATE", "i", "SCHEMA", "f", "TAG")
    run_all(node, documents(0, 3000))
    client = Connection(node.port)
    _, cursor = client.call("FT.AGGREGATE", "i", "*", "LOAD", 1, "f", "WITHCURSOR", "COUNT", 1)
    node.call("CONFIG", "SET", "maxmemory", used(node))
    run_all(node, documents(3000, 6000))
    assert node.call("DBSIZE") > 2000
    assert b"Cursor not found" in client.call("FT.CURSOR", "READ", "i", cursor)


def test_large_writes_do_not_outrun_eviction(start_node):
    node = start_node(*CACHE, "--enable-debug-command", "yes")
    node.call("DEBUG", "POPULATE", 60_000, "small", 300)
    limit = used(node)
    node.call("CONFIG", "SET", "maxmemory", limit)
    run_all(node, [("SETRANGE", n, MIB - 1, "x") for n in range(100)])
    assert node.info("memory")["used_memory_peak"] < limit + 8 * MIB


def test_memory_that_is_being_freed_evicts_nothing(start_node):
    node = start_node(*CACHE)
    run_all(node, [("SADD", n, *(f"{member:0400}" for member in range(1100))) for n in range(30)])
    node.call("CONFIG", "SET", "maxmemory", used(node) + MIB)
    run_all(node, [("UNLINK", *range(10)), *(("SETRANGE", f"new{n}", 100_000, "x") for n in range(30))])
    assert node.info("stats")["evicted_keys"] == 0
    run_all(node, [("SETRANGE", f"more{n}", 100_000, "x") for n in range(40)])
    eventually(lambda: node.info("memory")["lazyfree_pending_objects"] == 0, "the lazy-free thread")
    assert used(node) > node.info("memory")["maxmemory"] - 2 * MIB


def test_an_embedded_sentinel_leaves_room_for_data(start_node):
    nodes = [start_node("--cluster-enabled", "yes", "--cluster-port", harness.free_port()) for _ in range(3)]
    harness.redis_cli("--cluster", "create", *(node.address for node in nodes), "--cluster-yes")
    assert max(map(used, nodes)) < 12 * MIB


@pytest.mark.parametrize("size", [1000, 200_000])
def test_a_snapshot_takes_no_room_from_the_cache(start_node, size):
    node = start_node(*CACHE, "--maxmemory", "12mb", "--rdb-key-save-delay", 1_000_000)

    def fill(prefix):
        run_all(node, [("SET", f"{prefix}{n}", "x" * size) for n in range(14 * MIB // size)])
        # Eviction may fall a few MiB behind while the snapshot's thread holds a slot.
        eventually(is_within_limit, "eviction to catch up")
        return node.call("DBSIZE")

    def is_within_limit():
        memory = node.info("memory")
        return memory["used_memory"] - memory["mem_not_counted_for_evict"] < memory["maxmemory"] * 1.02

    capacity = fill("a")
    node.call("BGSAVE")
    assert 0.85 < fill("b") / capacity < 1.15
    node.call("FLUSHDB", "ASYNC")
    assert 0.85 < fill("c") / capacity < 1.15
    assert node.info("persistence")["rdb_bgsave_in_progress"]


def test_loaded_keys_start_with_the_frequency_of_new_keys(start_node):
    node = start_node("--maxmemory-policy", "allkeys-lfu", "--lfu-decay-time", 0, "--enable-debug-command", "yes")
    run_all(node, [("SET", "key", 1), ("DEBUG", "RELOAD")])
    assert Connection(node.port).call("OBJECT", "FREQ", "key") == 5


def test_the_buffers_of_a_large_write_are_freed(start_node):
    master = start_node("--appendonly", "yes", "--repl-backlog-size", "1mb", "--repl-ping-replica-period", 1)
    replica = start_node("--replicaof", harness.HOST, master.port, "--repl-backlog-size", "1mb")
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link")
    client = Connection(master.port)
    for command in [("MULTI",), *[("SET", "a", bytes(MIB))] * 20, ("EXEC",), ("SET", "a", bytes(20 * MIB)),
                    ("DEL", "a"), ("WAIT", 1, 0)]:
        client.call(*command)
    assert b" multi-mem=0 " in client.call("CLIENT", "INFO")
    for node in (master, replica):
        eventually(lambda node=node: used(node) < 16 * MIB, "the buffers to be freed")


@pytest.mark.parametrize("steps", ["LOAD 1 f GROUPBY 0 REDUCE COUNT_DISTINCT 1 @f",
                                   "LOAD 1 f GROUPBY 1 @f SORTBY 1 @f MAX 1"])
def test_a_query_evicts_nothing(start_node, steps):
    node = start_node(*CACHE, "--io-threads", 1, "--hz", 500)
    node.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    run_all(node, documents(0, 20_000))
    assert indexed(node) == 20_000
    node.call("CONFIG", "SET", "maxmemory", used(node) + 4 * MIB)
    run_all(node, [("FT.AGGREGATE", "i", "*", "TIMEOUT", 0, *steps.split())] * 5)
    assert node.call("DBSIZE") == 20_000


def test_a_limit_set_while_an_index_catches_up_keeps_the_keys_that_fit(start_node):
    node, draw = start_node(*CACHE), random.Random(1)
    node.call("FT.CREATE", "i", "SCHEMA", "f", "TEXT")
    commands = [("HSET", n, "f", draw.randbytes(80).hex(" ", 4)) for n in range(10_000)]
    run_all(node, [("MULTI",), *commands, ("EXEC",), ("CONFIG", "SET", "maxmemory", "24mb")])
    eventually(lambda: indexed(node) == node.call("DBSIZE") < 10_000 and used(node) < 25 * MIB, "the limit", 120)
    assert node.call("DBSIZE") > 2000


@pytest.mark.parametrize("commands", [
    lambda: [("EVAL", f"return #'{n}{'x' * 200_000}'", 0) for n in range(200)],
    lambda: [("CLIENT", "TRACKING", "ON"), *(("GET", f"{n:0>20000}") for n in range(1500))]], ids=["EVAL", "tracking"])
def test_server_side_caches_leave_room_for_keys(start_node, commands):
    node = start_node(*CACHE, "--maxmemory", "24mb")
    run_all(node, [("SET", n, "x" * 1000) for n in range(10_000)])
    client = Connection(node.port)
    for command in commands():
        client.call(*command)
    assert node.call("DBSIZE") == 10_000


def test_flushed_scripts_release_their_memory(start_node):
    node = start_node()
    empty = used(node)
    run_all(node, [*(("EVAL", f"return #'{n}{'x' * 200_000}'", 0) for n in range(100)), ("SCRIPT", "FLUSH")])
    eventually(lambda: used(node) < empty + 3 * MIB, "the memory to return")


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_writes_that_wait_for_the_aof_do_not_count_towards_the_limit(start_node, policy):
    node = start_node("--save", "", "--appendonly", "yes", "--auto-aof-rewrite-percentage", 0, "--maxmemory", "24mb",
                      "--maxmemory-policy", policy, "--enable-debug-command", "yes")
    run_all(node, [("SET", n, "x" * 10_000) for n in range(1000)])
    node.call("DEBUG", "AOF-FLUSH-SLEEP", 200_000)
    value, buffered = "x" * MIB, 0
    for _ in range(150):
        node.call("SET", "large", value)
        buffered = max(buffered, node.info("persistence")["aof_buffer_length"])
    assert node.call("DBSIZE") == 1001 and buffered > MIB
