"""Memory follows the data, and eviction follows the keys, however unevenly clients use a node."""

import collections
import contextlib
import select

import pytest

from memory.usage import CACHE, MIB, run_all, used
from support.command_table import DEBUG
from support.harness import PRODUCTION_WORKERS, eventually
from support.resp import Connection, Error

FIELDS = [f"f{n}" for n in range(400)]


def test_a_database_costs_little_and_nothing_once_it_is_empty(start_node):
    node = start_node("--databases", 2000, "--save", "")
    before = used(node)
    run_all(node, (command for db in range(2000) for command in [("SELECT", db), ("SET", "key", db, "EX", 1000)]))
    assert len(node.info("keyspace")) == 2000 and used(node) < before + 10 * MIB
    node.call("SAVE")
    node.call("FLUSHALL")
    eventually(lambda: used(node) < before + 2 * MIB, "the memory to be freed")
    node.kill()
    node.start()
    eventually(lambda: node.call("GET", "key", db=1999) == "1999", "the last database")


def fill_hashes(node, count):
    run_all(node, (("HSET", key, *(word for field in FIELDS for word in (field, 1))) for key in range(count)))


def test_field_ttls_are_compact(start_node):
    node = start_node()
    fill_hashes(node, 200)
    before = used(node)
    run_all(node, (("HEXPIRE", key, 3600, "FIELDS", len(FIELDS), *FIELDS) for key in range(200)))
    assert used(node) - before < 14 * 200 * len(FIELDS)


def test_field_ttls_are_refused_far_above_the_limit(start_node):
    node = start_node("--save", "")
    client = Connection(node.port)
    client.call("HSET", "hash", "field", 1)
    node.call("CONFIG", "SET", "maxmemory", used(node) + MIB)
    assert client.call("SETRANGE", "filler", 2 * MIB, "x") == 2 * MIB + 1
    assert isinstance(client.call("SET", "key", 1), Error)
    assert client.call("HEXPIRE", "hash", 100, "FIELDS", 1, "field") == [1]
    client.call("DEL", "filler")
    assert client.call("SETRANGE", "filler", 7 * MIB, "x") == 7 * MIB + 1
    assert client.call("HEXPIRE", "hash", 100, "FIELDS", 1, "field").startswith(b"OOM")
    assert client.call("HPERSIST", "hash", "FIELDS", 1, "field") == [1]


def test_a_command_removes_few_expired_members_and_sees_none(start_node):
    master = start_node(*DEBUG)
    replica = start_node(*DEBUG, "--replicaof", "127.0.0.1", master.port)
    master.wait_replicated(1)
    client, names = Connection(master.port), [f"m{n}" for n in range(5000)]
    pairs = [word for name in names for word in (name, 1)]
    run_all(master, [
        ("DEBUG", "SET-ACTIVE-EXPIRE", 0), ("HSET", "hash", "stays", 1), ("SADD", "set", "stays"),
        ("ZADD", "zset", 1, "stays"), ("HSETEX", "hash", "PX", 100, "FIELDS", 5000, *pairs),
        ("SADDEX", "set", "PX", 100, "MEMBERS", 5000, *names),
        ("ZADDEX", "zset", "PX", 100, "MEMBERS", 5000, *reversed(pairs)), ("SET", "last", 1, "PX", 100)])
    eventually(lambda: client.call("EXISTS", "last") == 0, "the members to expire")
    for command, reply in [
        (("HGET", "hash", "m4999"), None), (("HLEN", "hash"), 1), (("HINCRBY", "hash", "m4000", 5), 5),
        (("HSETNX", "hash", "m4001", 1), 1), (("HDEL", "hash", "m4002"), 0), (("SCARD", "set"), 1),
        (("SMEMBERS", "set"), [b"stays"]), (("SADD", "set", "m4000"), 1), (("SREM", "set", "m4001"), 0),
        (("ZSCORE", "zset", "m4000"), None), (("ZINCRBY", "zset", 5, "m4001"), b"5"), (("ZCARD", "zset"), 2),
    ]:
        assert client.call(*command) == reply, command
    assert master.info("stats")["expired_subkeys"] < 4000
    master.wait_replicated(1)
    assert replica.call("DEBUG", "DIGEST") == master.call("DEBUG", "DIGEST")


def test_unread_invalidations_do_not_evict_data(start_node):
    node = start_node(*CACHE, *DEBUG, "--maxmemory", "16mb")
    node.call("DEBUG", "POPULATE", 10_000, "old", 1000)
    with contextlib.ExitStack() as stack:
        for _ in range(10):
            idle = stack.enter_context(contextlib.closing(Connection(node.port)))
            idle.call("HELLO", 3)
            idle.call("CLIENT", "TRACKING", "ON", "BCAST")
        run_all(node, (("SET", f"{n:0500}", "x" * 500) for n in range(12_000)))
        assert node.call("DBSIZE") > 5000


def many_names(count):
    return [f"name:{n}" for n in range(count)]


# A number of clients, the command of each, and an `INFO clients` field that counts those that have run it.
GREEDY = {
    "blocked": (20, ("BLPOP", *many_names(3000), 0), "blocked_clients"),
    "subscribed": (20, ("SUBSCRIBE", *many_names(2000)), "pubsub_clients"),
    "watching": (20, ("WATCH", *many_names(3000)), "watching_clients"),
    "paused, large": (20, ("SET", "large", "x" * 700_000), "blocked_clients"),
    "paused, many": (200, ("SET", "small", 1), "blocked_clients"),
}


@pytest.mark.parametrize("kind", GREEDY)
def test_the_state_of_clients_does_not_evict_data(start_node, kind):
    count, command, counter = GREEDY[kind]
    node = start_node(*CACHE, *DEBUG, "--maxmemory", "16mb")
    node.call("DEBUG", "POPULATE", 11_000, "old", 1000)
    if kind.startswith("paused"):
        node.call("CLIENT", "PAUSE", 60_000, "WRITE")
    clients = [Connection(node.port) for _ in range(count)]
    for client in clients:
        client.send_all([command])
    eventually(lambda: node.info("clients")[counter] == len(clients), "the commands")
    node.call("CLIENT", "UNPAUSE")
    run_all(node, [("SET", "small", 1)] * 1000)
    assert node.call("DBSIZE") > 6000


def test_a_large_query_does_not_evict_data(start_node):
    node = start_node(*CACHE, "--maxmemory", "24mb", "--io-threads", PRODUCTION_WORKERS)
    node.call("FT.CREATE", "all", "SCHEMA", "n", "NUMERIC")
    run_all(node, (("HSET", n, "n", n, "text", "x" * 4000) for n in range(6000)))
    reader, writer, keys = Connection(node.port), Connection(node.port), node.call("DBSIZE")
    reader.send_all([("FT.AGGREGATE", "all", "*", "LOAD", "*", "TIMEOUT", 0)])
    while not select.select([reader.socket], [], [], 0)[0]:
        writer.call("SET", "small", 1)
    assert len(reader.read()) > keys * 0.8 and node.call("DBSIZE") > keys * 0.8


@pytest.mark.parametrize("prefix", ["", "{tag}"])
def test_randomkey_finds_the_one_key_that_has_not_expired(start_node, prefix):
    node = start_node(*DEBUG)
    run_all(node, [("DEBUG", "SET-ACTIVE-EXPIRE", 0), ("SET", f"{prefix}stays", 1),
                   *(("SET", f"{prefix}{n}", 1, "PX", 1) for n in range(20_000))])
    eventually(lambda: node.call("EXISTS", f"{prefix}19999") == 0, "the keys to expire")
    assert node.call("RANDOMKEY") == f"{prefix}stays"


def test_random_keys_are_uniform_beside_a_huge_hash_tag(start_node):
    node = start_node(*DEBUG)
    run_all(node, [("DEBUG", "POPULATE", 9000, "{tag}"), ("DEBUG", "POPULATE", 1000, "other")])
    client = Connection(node.port)
    client.send_all([("RANDOMKEY",)] * 1000)
    counts = collections.Counter(client.read()[:5] for _ in range(1000))
    assert 30 < counts[b"other"] < 250


def test_eviction_takes_old_keys_from_a_busy_hash_tag(start_node):
    node = start_node(*CACHE, *DEBUG, "--io-threads", PRODUCTION_WORKERS)
    node.call("DEBUG", "POPULATE", 17_000, "{tenant}:old", 1000)
    eventually(lambda: node.call("OBJECT", "IDLETIME", "{tenant}:old:16999") >= 2, "the keys to age")
    node.call("DEBUG", "POPULATE", 1000, "hot", 1000)
    node.call("CONFIG", "SET", "maxmemory", used(node) + 300_000)
    script = Connection(node.port)
    script.send_all([("EVAL", "local e = os.clock() + 0.3 repeat until os.clock() > e", 1, "{tenant}:report")])
    run_all(node, (("SET", f"new:{n}", "x" * 1000) for n in range(3000)))
    assert script.read() is None
    assert len(node.call("KEYS", "hot:*")) > 900
