"""A region keeps serving while another is unreachable, with a bound on its metadata."""

import signal
import time

from support.active import active_regions, drive, settle
from support.command_table import Client
from support.harness import eventually
from support.regions import disconnected, separated
from support.resp import Error

ALLOWANCE_BYTES = 32 << 20
# Long names make few tombstones fill the allowance.
PADDING = "-" * 2000
WRITES = 25_000


def flood(region, commands_of):
    """Leaves more tombstones than the allowance holds."""
    client = Client(region.masters()[0])
    for first in range(0, WRITES, 250):
        commands = [command for number in range(first, first + 250) for command in commands_of(f"{number}{PADDING}")]
        assert not [reply for reply in client.pipeline(commands) if isinstance(reply, Error)]
    eventually(lambda: max(region.infos("metadata_bytes")) < ALLOWANCE_BYTES, "metadata within its allowance")


def test_deletions_cross_after_their_tombstones_are_pruned(folder):
    options = ("--maxmemory", "40mb", "--appendonly", "yes", "--appendfsync", "no")
    with active_regions(folder, (0, 0), replicas=1, options=options) as (east, west):
        drive(east, [("MSET", "deleted", 1, "contested", 1), ("HSET", "hash", "deleted", 1, "kept", 1),
                     ("RPUSH", "queue", "popped", "kept"), ("SADD", "online", "kept")])
        logouts = ["logout", "logout:reused", "logout:expired", "logout:emptied"]
        drive(east, [("HSET", key, "user", "ann") for key in [*logouts, "extended", "fields"]])
        drive(east, [("HSET", "fields", "extended", 1), ("HEXPIRE", "fields", 600, "FIELDS", 1, "user")])
        settle(east, west)
        with disconnected(east, west):
            drive(east, [("DEL", "logout", "logout:reused"), ("SET", "logout:reused", 1, "PX", 50),
                         ("HDEL", "logout:emptied", "user"), ("HDEL", "fields", "user"),
                         ("PEXPIRE", "logout:expired", 50), ("PEXPIRE", "extended", 50),
                         ("HSET", "fields", "other", 1), ("HPEXPIRE", "fields", 50, "FIELDS", 1, "extended")])
            drive(west, [("HSET", key, "seen", 1) for key in [*logouts, "extended"]])
            drive(west, [("HEXPIRE", "fields", 900, "FIELDS", 2, "user", "extended")])
            drive(east, [("DEL", "deleted", "contested"), ("HDEL", "hash", "deleted"), ("LPOP", "queue")])
            drive(west, [("SET", "contested", 2), ("HSET", "hash", "new", 1), ("SADD", "online", "new")])
            eventually(lambda: east.masters()[0].info("regions")["region_stable_age_ms"] > 5100, "the outage to last")
            flood(east, lambda name: [("SADD", "online", name), ("SREM", "online", name)])
            assert east.call("DEL", "logout:expired") == 0
            # The replica must know what its master has pruned.
            master = east.masters()[0]
            assert Client(master).pipeline([("SET", "last", 1), ("WAIT", 1, 0)])[1] == 1
            master.kill()
            eventually(east.masters, "the failover")
        settle(east, west)
        client = Client(west.masters()[0])
        assert client.check("MGET", "deleted", "contested") == [None, b"2"]
        assert sorted(client.check("HKEYS", "hash")) == sorted(client.check("SMEMBERS", "online")) == [b"kept", b"new"]
        assert client.check("LRANGE", "queue", 0, -1) == [b"kept"]
        assert {key: client.check("HKEYS", key) for key in logouts} == {key: [b"seen"] for key in logouts}
        assert sorted(client.check("HKEYS", "extended")) == [b"seen", b"user"]
        assert sorted(client.check("HKEYS", "fields")) == [b"extended", b"other"]


def test_deletions_after_a_restart_from_an_old_snapshot_hold_or_are_refused(folder):
    options = ("--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru")
    with active_regions(folder, (0, 0), options=options) as regions:
        east, west = regions
        node = east.nodes[0]
        drive(east, [("SET", f"page:{number}", "x" * 10_000) for number in range(1500)] + [("SADD", "set", "kept")])
        node.call("SAVE")
        removals = [("DEL", "a"), ("UNLINK", "b"), ("GETDEL", "c"), ("EXPIRE", "d", 0), ("DELEX", "e"),
                    ("JSON.DEL", "json"), ("HDEL", "hash", "a"), ("HGETDEL", "hash", "FIELDS", 1, "b"),
                    ("SREM", "set", "a"), ("ZREM", "zset", "a")]
        drive(east, [("SET", key, 1) for key in "abcde"])
        drive(east, [("JSON.SET", "json", "$", 1), ("HSET", "hash", "a", 1, "b", 1), ("SADD", "set", "a"),
                     ("ZADD", "zset", 1, "a"), ("SET", "returns", 1)])
        settle(east, west)
        with disconnected(east, west):
            node.kill()
            node.start()
            drive(east, removals)
            eventually(lambda: east.infos("stable_age_ms")[0] > 5100, "the outage to last")
            client = Client(node)
            for first in range(0, WRITES, 250):
                reply = client.pipeline([("DEL", *(f"{number}{PADDING}" for number in range(first, first + 250)))])[0]
            assert isinstance(reply, Error) and b"cluster leave" in reply
            assert not isinstance(node.call("SET", "written", 1), Error)
            assert east.infos("metadata_bytes")[0] < ALLOWANCE_BYTES and not node.info("stats")["evicted_keys"]
        settle(east, west)
        assert sorted(west.call("KEYS", "[^p]*")) == [b"returns", b"set", b"written"]
        assert west.call("SMEMBERS", "set") == [b"kept"] and east.call("DEL", "written") == 1


def test_a_cache_serves_while_one_of_three_regions_is_lost(folder, monkeypatch):
    # West stalls for as long as the writes take. If it were voted down, it would wait for north in its new epoch.
    monkeypatch.setenv("SLOTWARD_DOWN_AFTER_MS", "600000")
    options = ("--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru")
    with active_regions(folder, (0, 0, 0), options=options) as regions:
        east, west, north = regions
        drive(east, [("SET", "deleted", 1)])
        settle(*regions)
        with separated((east, north), (west, north)):
            drive(east, [("DEL", "deleted")])
            eventually(lambda: east.infos("stable_age_ms")[0] > 5100, "the outage to last")
            # Unlike a region that is alone, east sends these keys, so their evictions leave tombstones.
            # It keeps those for west at first, which has stalled but still counts as keeping up.
            west.nodes[0].signal(signal.SIGSTOP)
            try:
                flood(east, lambda name: [("SET", name, 1)])
            finally:
                west.nodes[0].signal(signal.SIGCONT)
            drive(east, [("SET", "last", 1)])
            eventually(lambda: west.call("GET", "last"), "the remaining regions to exchange writes")
            assert east.nodes[0].call("DBSIZE") > 1000
        settle(*regions)
        assert north.call("MGET", "deleted", "last") == [None, b"1"]


def test_a_survivor_that_has_restarted_frees_its_expired_keys(folder):
    # With a higher limit, the allowance would grow.
    with active_regions(folder, (0, 0), options=("--maxmemory", "128mb")) as (east, west):
        node = east.nodes[0]
        with disconnected(east, west):
            node.call("SAVE")
            node.kill()
            node.start()
            drive(east, [("SET", "kept", 1)])
            flood(east, lambda name: [("SET", name, 1, "PX", 1)])
            eventually(lambda: node.call("DBSIZE") < WRITES / 2, "the expired keys to be freed")
        settle(east, west)
        assert west.call("KEYS", "*") == [b"kept"]


def test_two_caches_that_have_filled_apart_keep_the_newest_keys(folder):
    options = ("--maxmemory", "40mb", "--maxmemory-policy", "allkeys-lru")
    with active_regions(folder, (0, 0), options=options) as regions:
        with disconnected(*regions):
            for age in ("old", "new"):
                for region in regions:
                    drive(region, [("SET", f"{age}:{region.name}:{number}", "x" * 5000) for number in range(2000)])
                # Idle times count whole seconds.
                time.sleep(2)
        settle(*regions)
        assert len(regions[0].nodes[0].call("KEYS", "new:*")) > 3000
