"""A region keeps serving while another is unreachable, with a bound on its metadata."""

import signal
import time

from support.active import active_regions, drive, settle, wait_merge_version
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
        wait_merge_version([east, west])
        drive(east, [("MSET", "deleted", 1, "contested", 1), ("HSET", "hash", "deleted", 1, "kept", 1),
                     ("RPUSH", "queue", "popped", "kept"), ("SADD", "online", "kept")])
        settle(east, west)
        with disconnected(east, west):
            drive(east, [("DEL", "deleted", "contested"), ("HDEL", "hash", "deleted"), ("LPOP", "queue")])
            drive(west, [("SET", "contested", 2), ("HSET", "hash", "new", 1), ("SADD", "online", "new")])
            eventually(lambda: east.masters()[0].info("regions")["region_stable_age_ms"] > 5100, "the outage to last")
            flood(east, lambda name: [("SADD", "online", name), ("SREM", "online", name)])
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


def test_a_cache_serves_while_one_of_three_regions_is_lost(folder):
    options = ("--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru")
    with active_regions(folder, (0, 0, 0), options=options) as regions:
        east, west, north = regions
        wait_merge_version(regions)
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
        wait_merge_version([east, west])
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
        wait_merge_version(regions)
        with disconnected(*regions):
            for age in ("old", "new"):
                for region in regions:
                    drive(region, [("SET", f"{age}:{region.name}:{number}", "x" * 5000) for number in range(2000)])
                # Idle times count whole seconds.
                time.sleep(2)
        settle(*regions)
        assert len(regions[0].nodes[0].call("KEYS", "new:*")) > 3000
