"""Failovers, slot moves, lost data, full memory, joining and leaving in active regions."""

import glob
import pathlib
import shutil
import time

from support import shards
from support.active import Load, active_regions, check_equal, drive, problems, settle
from support.command_table import Client
from support.harness import eventually
from support.regions import disconnected, two_regions
from support.resp import Error

KEYS = [f"key:{number}" for number in range(60)]


def increment(region, by):
    drive(region, [("INCRBY", key, by) for key in KEYS])


def totals(region):
    return set(Client(region.masters()[0]).pipeline([("GET", key) for key in KEYS]))


def test_failovers_and_moves_under_load_need_no_copy(folder):
    with active_regions(folder, (2, 1), replicas=1, options=(*shards.DURABLE, "--io-threads", 3)) as (east, west):
        with Load([east, west]).running() as load:
            for is_cut in (False, True):
                with disconnected(*[east, west] * is_cut):
                    target = next(master for master in east.masters() if master is not east.owner("{b}"))
                    east.run("reshard", "--to", target.address, "--ranges", "2000-6000")
                    region = east if is_cut else west
                    master = region.owner("{b}")
                    master.kill()
                    eventually(lambda: region.owner("{b}") is not master, "the failover")
                    master.start()
                    region.wait_healthy()
        settle(east, west)
        load.check(west)
        load.check_jobs(west)
        assert not any(east.infos("slots_copied") + west.infos("slots_copied"))


def test_lost_data_returns_and_writes_since_are_kept(folder):
    with active_regions(folder) as (east, west):
        node = east.nodes[0]
        increment(east, 1)
        east.call("SET", "deleted", 1)
        settle(east, west)
        with disconnected(east, west):
            increment(east, 10)
            node.call("SAVE")
        increment(east, 100)
        increment(west, 1000)
        west.call("DEL", "deleted")
        settle(east, west)

        with disconnected(east, west):
            node.kill()
            node.start()
            increment(east, 10_000)
            increment(west, 100_000)
            assert totals(east) == {b"10011"}
        settle(east, west)
        assert totals(east) == {b"111111"} and not east.call("EXISTS", "deleted")
        # Slots that had not changed since the snapshot lost only heartbeats.
        assert east.infos("slots_copied") == [len(KEYS) + 1]


def test_a_key_that_has_expired_only_in_an_old_snapshot_keeps_its_newer_data(folder):
    with active_regions(folder, (0, 0)) as (east, west):
        node = east.nodes[0]
        # The TTLs must outlast the snapshot, also on a busy machine.
        Client(node).pipeline([("HSET", "cart", "book", 1), ("PEXPIRE", "cart", 3000),
                               ("HSETEX", "fields", "PX", 3000, "FIELDS", 1, "book", 1), ("HSET", "fields", "a", 1),
                               ("SAVE",)])
        assert Client(node).pipeline([("HSET", "cart", "lamp", 1), ("EXPIRE", "cart", 3600),
                                      ("HEXPIRE", "fields", 3600, "FIELDS", 1, "book")]) == [1, 1, [1]]
        settle(east, west)
        with disconnected(east, west):
            node.kill()
            node.start()
            drive(east, [("SET", "other", 1)])
            eventually(lambda: not node.call("HEXISTS", "fields", "book"), "the old TTLs to end")
            drive(east, [("HSET", "cart", "pen", 1), ("HINCRBY", "fields", "book", 1)])
        settle(east, west)
        assert sorted(west.call("HKEYS", "cart")) == [b"book", b"lamp", b"pen"]
        assert west.call("HGET", "fields", "book") == b"2"


def test_a_region_recovers_from_a_clock_that_was_ahead_at_its_start(folder):
    clock = pathlib.Path(folder) / "clock"

    def set_clock(offset):
        clock.with_suffix(".new").write_text(offset)
        clock.with_suffix(".new").rename(clock)

    with active_regions(folder, (0, 0), options=("--appendonly", "yes", "--appendfsync", "always")) as (east, west):
        node = west.nodes[0]
        drive(west, [("RPUSH", "list", "before"), ("INCR", "counter")])
        settle(east, west)
        with disconnected(east, west):
            node.kill()
            set_clock("+1h")
            (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
            node.environment = {"LD_PRELOAD": library, "FAKETIME_TIMESTAMP_FILE": str(clock),
                                "FAKETIME_CACHE_DURATION": "1", "DONT_FAKE_MONOTONIC": "1"}
            node.start()
            drive(west, [("RPUSH", "list", "ahead"), ("INCR", "counter"), ("SET", "string", "west")])
            set_clock("+0")
            eventually(lambda: node.call("TIME")[0] < time.time() + 2, "the correction")
            drive(west, [("RPUSH", "list", "corrected")])
        eventually(lambda: east.call("GET", "string"), "the writes to cross")
        drive(east, [("RPUSH", "list", "east"), ("SET", "string", "east")])
        settle(east, west)
        assert west.call("LRANGE", "list", 0, -1) == b"before ahead corrected east".split()
        assert west.call("MGET", "counter", "string") == [b"2", b"east"]


def test_unsent_writes_survive_in_every_kind_of_file(folder):
    def restart(node):
        assert node.stop() == 0
        node.start()

    def rewrite(node, preamble):
        node.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble)
        node.call("BGREWRITEAOF")
        eventually(lambda: not any(node.info("persistence")[f"aof_rewrite_{state}"]
                                   for state in ("in_progress", "scheduled")), "the rewrite")

    with active_regions(folder, (0, 0), options=("--appendonly", "yes")) as (east, west):
        node = east.nodes[0]
        with disconnected(east, west):
            increment(west, 10)
            for preamble in ("yes", "no"):
                increment(east, 1)
                east.call("LPUSH", "list", 1, 2)
                rewrite(node, preamble)
                increment(east, 1)
                east.call("RPOP", "list")
                restart(node)
        settle(east, west)
        assert totals(west) == {b"14"} and east.infos("slots_copied") == [0]

        # Without any file, the founder copies the other region instead of emptying it.
        node.kill()
        shutil.rmtree(node.folder / "appendonlydir")
        node.start()
        increment(east, 100)
        settle(east, west)
        assert totals(west) == {b"114"}


def test_a_full_region_stops_merging_or_evicts(folder):
    with active_regions(folder, (0, 0), options=("--repl-backlog-size", "64kb")) as (east, west):
        node = west.nodes[0]
        node.call("CONFIG", "SET", "maxmemory", node.info("memory")["used_memory"] + 4_000_000)
        # A full region still merges what frees its memory, and deletes what has expired.
        large = [f"{{large}}{number}" for number in range(10)]
        drive(east, [("MSET", *(word for key in large for word in (key, "x" * 800_000)))])
        eventually(lambda: node.call("DBSIZE") == 10, "the large keys")
        drive(east, [("SET", "{large}small", 1), ("DEL", *large)])
        eventually(lambda: node.call("DBSIZE") == 1, "their deletion")
        with disconnected(east, west):
            drive(east, [("SET", "{large}new", "x" * 1000)])
            drive(west, [("EVAL", "redis.call('SET', KEYS[1], string.rep('x', 8e6), 'PX', 1)", 1, large[0])])
        east.nodes[0].call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        eventually(lambda: node.call("EXISTS", "{large}new"), "the expired key to make room")

        drive(east, [("SET", f"large:{number}", "x" * 20_000) for number in range(600)])
        eventually(lambda: "raise maxmemory" in str(problems(west)), "stopped slots")
        assert node.call("DBSIZE") < 600
        node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        settle(east, west)
        assert 0 < east.nodes[0].call("DBSIZE") < 600 and not problems(west)


def test_join_checks_first_and_leave_loses_nothing(folder):
    with two_regions(folder, follow=False, options=("--appendonly", "yes")) as (east, west):
        increment(east, 1)
        east.call("RPUSH", "older", 1, 2)
        east.call("BF.ADD", "filter", 1)
        west.call("RPUSH", "own", 1)
        assert '"filter"' in west.refusal("join", "--peer", east.source, "--replace")
        east.call("DEL", "filter")
        assert "--replace" in west.refusal("join", "--peer", east.source)
        assert "itself" in east.refusal("join", "--peer", east.source)
        east.nodes[0].call("SAVE")
        files = [path for path in east.nodes[0].folder.rglob("*") if path.suffix in (".aof", ".rdb")]
        assert files and not any(b"crdt" in path.read_bytes() for path in files)

        # The nodes complete a join that the tool has only started, even across a restart.
        west.run("join", "--peer", east.source, "--replace", "--no-wait")
        with disconnected(east, west):
            increment(west, 10)
            assert west.nodes[0].stop() == 0
            west.nodes[0].start()
        settle(east, west)
        assert totals(east) == {b"11"} and not west.call("EXISTS", "own") and shards.rollback_files(west.nodes[0])

        # West can reach east, but east cannot fetch its last writes.
        with disconnected(west):
            increment(west, 100)
            assert west.call("LPOP", "older") == b"1"
            assert "do not acknowledge" in west.refusal("leave")
        west.nodes[0].call("SLOTWARD", "LEAVEREGION")
        client = Client(west.nodes[0])
        eventually(lambda: isinstance(client.call("INCR", "late"), Error), "writes to stop")
        west.run("leave")
        assert totals(east) == {b"111"}
        check_equal(east, west)
        for region in (east, west):
            drive(region, [("BF.ADD", "filter", 1), ("DEL", "filter")])

        east.run("join", "--peer", west.source, "--replace")
        with disconnected(east, west):
            assert "--force" in west.refusal("leave")
            west.run("leave", "--region", "east", "--force")
        eventually(lambda: "leave --force" in str(problems(east)), "the advice")
