"""Expiry and eviction in active regions: each region deletes on its own, and leaves no part of a key."""

import time

import pytest

from support.active import active_regions, settle
from support.command_table import Client, split
from support.harness import eventually
from support.regions import disconnected

HOUR_MS = 3_600_000
# How a key is created, a change that builds on it, and a read of all of it. K is the key.
TYPES = {
    "counter": ("INCRBY K 100", "INCR K", "GET K"),
    "hash": ("HSET K user ann hits 100", "HINCRBY K hits 1", "HMGET K user hits"),
    "set": ("SADD K a b", "SADD K c", "SORT K ALPHA"),
    "sorted set": ("ZADD K 1 a 2 b", "ZINCRBY K 5 a", "ZRANGE K 0 -1 WITHSCORES"),
    "list": ("RPUSH K a b", "RPUSH K c", "LRANGE K 0 -1"),
    "stream": ("XADD K * n 1", "XADD K * n 2", "XRANGE K - +"),
    "document": ("""JSON.SET K . '{"a":1,"b":{"c":2}}'""", "JSON.NUMINCRBY K .b.c 1", "JSON.GET K"),
}
CREATE, CHANGE, READ = range(3)
HOLD_KEY = """local function now() local time = redis.call('TIME') return time[1] + time[2] / 1e6 end
              local exists, stop = redis.call('EXISTS', KEYS[1]), now() + 0.5
              while now() < stop do end
              return exists"""


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with active_regions(tmp_path_factory.mktemp("expiry"), (0, 0), replicas=1) as regions:
        yield regions


@pytest.fixture
def regions(pair):
    yield pair
    for client in clients(pair):
        client.check("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction", "notify-keyspace-events", "")
    settle(*pair)
    east, _ = clients(pair)
    east.pipeline([("DEL", key) for key in east.check("KEYS", "*")] + [("PING",)])


def clients(regions):
    return [Client(region.masters()[0]) for region in regions]


def run(client, step, prefix):
    return [client.check(*(f"{prefix}:{name}" if word in ("K", b"K") else word for word in split(steps[step])))
            for name, steps in TYPES.items()]


def expire(client, prefix, milliseconds):
    assert client.pipeline([("PEXPIRE", f"{prefix}:{name}", milliseconds) for name in TYPES]) == [1] * len(TYPES)


def test_keys_expire_on_time_while_the_link_is_down(regions):
    east, _ = clients(regions)
    east.check("FT.CREATE", "offers", "PREFIX", 1, "offer:", "SCHEMA", "city", "TAG")
    east.pipeline([("HSET", f"offer:{number}", "city", "oslo", "hold", 1) for number in range(20)])
    east.check("CONFIG", "SET", "notify-keyspace-events", "Exh")
    settle(*regions)
    listener = Client(east.node)
    listener.check("PSUBSCRIBE", "__keyevent@0__:*expired")
    with disconnected(*regions):
        east.pipeline([("PEXPIRE", f"offer:{number}", 100) for number in range(1, 20)])
        east.check("HPEXPIRE", "offer:0", 100, "FIELDS", 1, "hold")
        assert {listener.read()[3] for _ in range(20)} == {b"offer:%d" % number for number in range(20)}
        assert east.check("DBSIZE") == 1
        eventually(lambda: east.check("FT.SEARCH", "offers", "*", "NOCONTENT") == [1, b"offer:0"], "the index")


def test_an_expired_key_returns_whole_if_another_region_has_extended_it(regions):
    east, west = clients(regions)
    for prefix in ("extended", "idle", "deleted"):
        run(east, CREATE, prefix)
    east.check("HSET", "fields", "extended", 100, "idle", 1, "lasting", 1)
    settle(*regions)
    with disconnected(*regions):
        for prefix in ("extended", "idle", "deleted"):
            expire(west, prefix, 1)
        west.check("HPEXPIRE", "fields", 1, "FIELDS", 2, "extended", "idle")
        eventually(lambda: west.pipeline([("DBSIZE",), ("HLEN", "fields")]) == [1, 1], "the expiry")
        assert west.check("DEL", *(f"deleted:{name}" for name in TYPES)) == 0
        expire(east, "deleted", HOUR_MS)
        expire(east, "extended", HOUR_MS)
        run(east, CHANGE, "extended")
        east.pipeline([("HINCRBY", "fields", "extended", 1), ("HPEXPIRE", "fields", HOUR_MS, "FIELDS", 1, "extended")])
        whole = run(east, READ, "extended")
    settle(*regions)
    assert run(east, READ, "extended") == run(west, READ, "extended") == whole
    assert west.check("DBSIZE") == len(TYPES) + 1 and west.check("PTTL", "extended:hash") > 0
    assert west.check("HMGET", "fields", "extended", "idle", "lasting") == [b"101", None, b"1"]


def test_an_eviction_removes_a_whole_key_or_nothing(regions):
    east, west = clients(regions)
    run(east, CREATE, "changed")
    run(east, CREATE, "idle")
    east.check("SADD", "large", *range(10_000))
    settle(*regions)
    with disconnected(*regions):
        west.check("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 1)
        eventually(lambda: west.check("DBSIZE") == 0, "the eviction")
        west.check("CONFIG", "SET", "maxmemory", 0)
        run(east, CHANGE, "changed")
        east.check("SADD", "large", "new")
        whole = run(east, READ, "changed")
    settle(*regions)
    assert run(east, READ, "changed") == run(west, READ, "changed") == whole
    assert west.pipeline([("SCARD", "large"), ("DBSIZE",)]) == [10_001, len(TYPES) + 1]


def test_reads_count_in_every_region(regions):
    east, west = clients(regions)
    for client in (east, west):
        client.check("CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0)
    east.check("MSET", "hot", 1, "cold", 1)
    settle(*regions)

    def is_hot_in_west():
        east.pipeline([("GET", "hot"), ("EXISTS", "cold")] * 5)
        return west.check("OBJECT", "FREQ", "hot") > 50
    eventually(is_hot_in_west, "the reads to count")
    assert west.check("OBJECT", "FREQ", "cold") < 10


def serve_beside_a_locked_queue(client):
    """The pop runs without the slot of its first key, so it must not look whether that key is new."""
    worker, script = Client(client.node), Client(client.node)
    worker.send_all([("BLPOP", "urgent", "jobs", 0)])
    eventually(lambda: client.node.info("clients")["blocked_clients"] == 1, "the worker to block")
    script.send_all([("EVAL", HOLD_KEY, 1, "urgent")])
    time.sleep(0.1)
    client.check("RPUSH", "jobs", 1, 2)
    assert worker.read() == [b"jobs", b"1"] and script.read() == 0
    client.check("DEL", "jobs")


def test_keys_that_no_other_region_has_seen_leave_no_metadata(regions):
    east, west = clients(regions)
    run(east, CREATE, "earlier")
    settle(*regions)
    with disconnected(*regions):
        eventually(lambda: east.node.info("regions")["region_stable_age_ms"] > 5100, "the outage to last")
        serve_beside_a_locked_queue(east)
        for turn in range(20):
            run(east, CREATE, turn)
            run(east, CHANGE, turn)
            expire(east, turn, turn % 2)
        eventually(lambda: east.check("DBSIZE") == len(TYPES), "the expiry")
        eventually(lambda: regions[0].infos("metadata_bytes") == [0, 0], "no metadata on the master and its replica")
        # These replace what the other region has, so their deletion must cross.
        east.pipeline([("SET", f"earlier:{name}", 1, "PX", 1) for name in TYPES])
        run(east, CREATE, "kept")
    settle(*regions)
    assert sorted(west.check("KEYS", "*")) == sorted(f"kept:{name}".encode() for name in TYPES)
