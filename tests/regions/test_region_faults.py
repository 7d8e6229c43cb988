"""Failovers, slot moves, restarts and bad input on either side of a link."""

import json
import os
import pathlib
import resource
import signal

import pytest

from support import certificates, shards
from support.command_table import DEBUG, Client
from support.harness import eventually, free_port, run_binary
from support.regions import Region, disconnected, two_regions, wait_equal

AOF = ("--appendonly", "yes")


def findings(region):
    return {finding["rule"] for finding in json.loads(region.tool("doctor", "--json")[1])["findings"]}


def restart(region):
    for node in region.nodes:
        assert node.stop() == 0
    for node in region.nodes:
        node.start()
    # Until a node has registered again, the sentinels still report its last run as healthy.
    eventually(lambda: any(node.info("replication")["role"] == "master" for node in region.nodes), "a master")
    region.wait_healthy()


def test_failovers_moves_and_restarts_need_no_copy(folder):
    def fail_over(region):
        master = region.owner("{b}")
        master.kill()
        eventually(lambda: region.owner("{b}") is not master, "the failover")
        east.write("list")
        master.start()
        region.wait_healthy()

    def move(region):
        target = next(master for master in region.masters() if master is not region.owner("{b}"))
        region.run("reshard", "--to", target.address, "--ranges", "3000-5000")

    with two_regions(folder, (2, 2), replicas=1, options=shards.DURABLE) as (east, west):
        # This also resets the counters of copied slots.
        restart(west)
        for faults in ([fail_over], [move, restart]):
            with disconnected(*[east, west] * (len(faults) > 1)):
                for fault in faults:
                    for region in (east, west):
                        east.write("list")
                        fault(region)
                east.write("list")
            wait_equal(east, west)
            assert not any(west.infos("slots_copied"))
        eventually(lambda: not any(rule.startswith("region") for rule in findings(east) | findings(west)), "recovery")


def test_only_slots_whose_writes_left_the_log_are_copied(folder):
    with two_regions(folder, options=(*AOF, "--region-log-size", "1mb")) as (east, west):
        east.write("list")
        wait_equal(east, west)
        with disconnected(east, west):
            for _ in range(80):
                east.call("SET", "large", os.urandom(100_000))
            east.write("list")
            eventually(lambda: {"region-log", "region-link"} <= findings(east), "the findings")
            assert east.infos("log_bytes")[0] < 1.5 * 2 ** 20
        wait_equal(east, west)
        assert west.infos("slots_copied") == [16384 + 1]


def test_the_log_keeps_the_writes_during_a_copy(folder):
    with two_regions(folder, (0, 0), follow=False, options=("--region-log-size", "1mb")) as (east, west):
        (master,) = east.nodes
        master.call("SET", "old", os.urandom(2 << 20))
        master.call("CONFIG", "SET", "region-bytes-per-second", 100_000)
        west.run("follow", "--source", east.source, "--no-wait")
        eventually(lambda: east.infos("wire_bytes")[0] > 20_000, "the copy to begin")
        # More than the log holds in memory and on disk together.
        for _ in range(80):
            master.call("SET", "new", os.urandom(100_000))
        master.call("CONFIG", "SET", "region-bytes-per-second", 0)
        wait_equal(east, west)
        assert west.infos("slots_copied") == [1]
        eventually(lambda: east.infos("log_bytes")[0] < 1.5 * 2 ** 20, "the log to return to its limit")


def test_a_first_copy_needs_no_disk_space(folder):
    with two_regions(folder, (0, 0), follow=False) as (east, west):
        Client(east.nodes[0]).pipeline([["SET", number, os.urandom(10_000)] for number in range(400)])
        for node in east.nodes + west.nodes:
            resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
        west.run("follow", "--source", east.source, "--no-wait")
        wait_equal(east, west)


def test_a_log_of_large_values_counts_as_full_until_its_limit_is_raised(folder):
    with two_regions(folder, (0, 0), options=("--region-log-size", "1mb")) as (east, west):
        wait_equal(east, west)
        assert "region-log" not in findings(east)
        for size in (600_000, 600_000, 1):
            east.call("SET", "large", os.urandom(size))
        eventually(lambda: east.infos("log_full") == [1], "a segment to be removed")
        assert east.infos("log_bytes")[0] < 700_000 and "region-log" in findings(east)
        east.nodes[0].call("CONFIG", "SET", "region-log-size", "100mb")
        eventually(lambda: "region-log" not in findings(east), "the finding to end")


def test_a_backup_of_a_follower_states_its_lag(folder):
    def back_up(region, name):
        status, _, warnings = run_binary("backup", f"{folder}/{name}", "--cluster", region.nodes[0].address)
        assert status == 0, warnings
        return warnings

    with two_regions(folder, (0, 0), options=AOF) as (east, west):
        wait_equal(east, west)
        assert "lags" not in back_up(east, "primary")
        assert "lags the other one by up to" in back_up(west, "connected")
        with disconnected(east, west):
            restart(west)
            eventually(lambda: west.infos("lag_ms") == [-1], "the follower's role")
            assert "lags the other one by an unknown time" in back_up(west, "disconnected")


def test_a_damaged_log_is_replaced_by_a_copy(folder):
    with two_regions(folder, options=("--save", "3600 1")) as (east, west):
        (master,) = east.nodes
        with disconnected(east, west):
            east.write("list", 10)
            master.stop()
            (segment,) = master.folder.glob("region-log-*/*.log")
            segment.write_bytes(segment.read_bytes()[:-4] + b"oops")
            master.start()
        wait_equal(east, west)
        assert 1 <= west.infos("slots_copied")[0] - 16384 <= 10
        assert "damaged block: wrong checksum" in master.log


def test_complete_slots_are_emptied_for_a_copy_only_after_the_sentinels_have_logged_that(folder):
    """A forced switch that has found them complete could otherwise commit during the load."""
    with two_regions(folder, (0, 0), options=("--save", "3600 1")) as (east, west):
        (master,), (follower,), (sentinel,) = east.nodes, west.nodes, west.sentinels
        with disconnected(east, west):
            east.write("list", 10)
            master.stop()
            for file in master.folder.glob("region-log-*/*.log"):
                file.unlink()
            master.start()
            sentinel.signal(signal.SIGSTOP)

        def is_announced():
            assert not follower.call("DBSIZE"), "the copy was loaded"
            return json.loads(follower.call("SLOTWARD", "REGIONS", "NODE"))["incomplete"]
        eventually(is_announced, "the follower to ask its sentinel", 20)
        sentinel.signal(signal.SIGCONT)
        wait_equal(east, west)
        assert west.infos("slots_copied") == [2]


def test_no_damage_to_the_log_makes_the_regions_differ(folder):
    damages = [lambda log: b"", lambda log: log[:-7], lambda log: log[:5], lambda log: log + bytes(512),
               lambda log: b"\xef\xbb\xbf" + log, lambda log: log.replace(b"\n", b"\r\n"), lambda log: log * 2]
    with two_regions(folder, (0, 0), options=("--save", "3600 1")) as (east, west):
        (master,) = east.nodes
        for damage in damages:
            with disconnected(east, west):
                east.write("list", 10)
                master.stop()
                for file in master.folder.glob("region-log-*/*"):
                    file.write_bytes(damage(file.read_bytes()))
                master.start()
            wait_equal(east, west)


@pytest.mark.parametrize("command", [("follow", "--replace"), ("switch", "--force")], ids="-".join)
def test_a_primary_that_restarts_empty_does_not_empty_the_follower(folder, command):
    with two_regions(folder) as (east, west):
        east.write("old")
        Client(east.nodes[0]).check("FT.CREATE", "index", "SCHEMA", "a", "TAG")
        eventually(lambda: west.nodes[0].call("FT._LIST"), "the index")
        wait_equal(east, west)
        before = west.digests()
        restart(east)
        east.write("new")
        west.wait_problem("the primary lacks writes that this region has")
        assert "has not caught up" in west.refusal("switch")
        assert "region-stopped" in findings(west) and west.digests() == before
        east.wait_problem("west reports: slots have stopped")
        Client(east.nodes[0]).check("FT.DROPINDEX", "index")
        west.run(*command)
        winner, loser, key = (east, west, "old:199") if "follow" in command else (west, east, "new:199")
        wait_equal(winner, loser)
        assert loser.call("EXISTS", key) == 0
        assert any(key.encode() in path.read_bytes() for path in loser.loss_reports())
        eventually(lambda: bool(west.nodes[0].call("FT._LIST")) == (winner is west), "the winner's indexes")


def test_an_alias_that_an_index_hides_does_not_fail_the_copy(folder):
    with two_regions(folder, (0, 0), follow=False) as (east, west):
        for line in ("FT.CREATE b SCHEMA t TAG", "FT.ALIASADD a b", "FT.CREATE a SCHEMA t TAG"):
            Client(east.nodes[0]).check(*line.split())
        west.run("follow", "--source", east.source)
        assert sorted(west.nodes[0].call("FT._LIST")) == ["a", "b"]


def test_a_snapshot_covers_the_pairing(folder):
    with two_regions(folder, (0, 0), options=("--save", "1 1")) as (east, west):
        (master,) = east.nodes
        eventually(lambda: b"slotward-positions" in (master.folder / "dump.rdb").read_bytes(), "a snapshot")
        master.kill()
        master.start()
        east.write("list")
        wait_equal(east, west)


def test_a_follower_keeps_up_with_a_full_cache(folder):
    with two_regions(folder, (0, 0), options=("--maxmemory", "40mb", "--maxmemory-policy", "allkeys-lru")) as regions:
        regions[0].write("list", 4000, "x" * 20_000)
        assert regions[0].nodes[0].info("stats")["evicted_keys"] > 1000
        wait_equal(*regions)


def test_a_full_follower_stops_and_evicts_nothing(folder):
    with two_regions(folder, follow=False, options=("--maxmemory-policy", "allkeys-lru")) as (east, west):
        client = Client(west.nodes[0])
        east.write("list", 100, "x" * 100_000)
        client.check("CONFIG", "SET", "maxmemory", "8mb")
        assert "its maxmemory is 8" in west.refusal("follow", "--source", east.source)
        client.check("CONFIG", "SET", "maxmemory", "40mb")
        west.run("follow", "--source", east.source)
        # Each batch fits into the memory of the region log, however slow the disk is.
        east.write("more", 200, "x" * 100_000)
        wait_equal(east, west)
        east.write("most", 300, "x" * 100_000)
        west.wait_problem("raise maxmemory")
        # The stopped slots must not keep this open for a divergence that comes later.
        west.run("follow", "--replace", "--no-wait")
        eventually(lambda: west.status()["region"]["resync"] == "never", "the replacement to end")
        assert west.nodes[0].info("stats")["evicted_keys"] == 0 and len(client.call("KEYS", "list:*")) == 100
        client.check("CONFIG", "SET", "maxmemory", 0)
        wait_equal(east, west)
        assert west.infos("slots_copied") == [16384]


def test_follow_refuses_what_cannot_work(folder):
    authority, stranger = (certificates.Authority(pathlib.Path(folder) / name) for name in ("ca", "stranger"))
    with (Region(folder, "west", authority) as west, Region(folder, "east", authority) as east,
          Region(folder, "group", authority, 0) as group, Region(folder, "other", stranger) as other):
        west.write("own", 1)
        for source, cause in [(other.source, "region-ca-cert-file"), (group.source, "only follow a cluster"),
                              (west.source, "cannot follow itself"), ("no-port", "HOST:PORT"),
                              (east.source, "--replace discards them")]:
            assert cause in west.refusal("follow", "--source", source)
            assert west.call("EXISTS", "own:0") == 1 and west.infos("role") == east.infos("role") == ["none"]
        (client := Client(east.nodes[0])).check("ACL", "SETUSER", "default", ">other")
        assert "masterauth" in west.refusal("follow", "--source", east.source, "--replace", "--with-users")
        client.check("ACL", "SETUSER", "default", "nopass")
        west.run("follow", "--source", east.source, "--replace")
        assert west.call("EXISTS", "own:0") == 0
        assert "is the primary of west" in east.refusal("follow", "--source", west.source)


def test_only_a_node_with_a_region_port_can_be_added(folder, start_node):
    node = start_node("--cluster-enabled", "yes")
    with two_regions(folder) as (east, west):
        for region, role in [(east, ["--master"]), (west, [])]:
            assert "has no region-port" in region.refusal("add", *role, node.address)
            assert "has no region-port" in region.refusal("apply", "--masters", 2, region.nodes[0].address,
                                                          node.address)
            port, command = free_port(), region.nodes[0].command
            options = command[command.index("--region-cert-file"):]
            valid = start_node(*DEBUG, "--cluster-enabled", "yes", "--region-name", region.name, "--region-port", port,
                               *options)
            region.run("add", valid.address)
            region.nodes.append(valid)
        east.write("list")
        wait_equal(east, west)
        assert len(node.call("CLUSTER NODES")) == 1
        west.run("unfollow")
        eventually(lambda: west.run("add", "--dry-run", node.address), "a plan without regions")
