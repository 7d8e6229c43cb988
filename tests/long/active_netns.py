"""Three active regions with 12 workers. West has a round trip of 150 ms and 1 % packet loss: `make test-regions`."""

import contextlib
import itertools
import random
import time

import pytest

from long.regions_netns import LOSS_PERCENT, SEED, cut, freeze, kill, reshard, restart
from support import shards
from support.active import NAMES, Load, active_regions, drive, settle
from support.harness import eventually
from support.regions import separated, two_regions
from support.wires import distant_sites

pytestmark = pytest.mark.timeout(3600)


@contextlib.contextmanager
def world(folder, *options):
    with distant_sites(150, NAMES[:3]) as (sites, wire):
        wire.set("loss", LOSS_PERCENT)
        # Frequent rewrites also bound the log that a restarted node replays while the others keep the cores busy.
        options = (*options, "--io-threads", 12, "--auto-aof-rewrite-min-size", "8mb")
        with active_regions(folder, (2, 2, 1), sites=sites, replicas=1, options=options) as regions:
            yield regions, wire


def inject(faults, regions, wire):
    """Injects each fault in each region, with and without a partition. Yields after each."""
    rng = random.Random(SEED)
    rounds = [(fault, region, is_cut) for fault in faults for region in regions for is_cut in (False, True)
              if fault is not reshard or region.master_count > 1]
    rng.shuffle(rounds)
    for fault, region, is_cut in rounds:
        print(f"{fault.__name__} in {region.name}{', link cut' * is_cut}", flush=True)
        with cut(wire) if is_cut else contextlib.nullcontext():
            with region.inside():
                fault(region, rng)
            region.wait_healthy()
        time.sleep(rng.uniform(0, 6))
        yield


def test_in_sync_mode_loses_nothing_and_copies_nothing(folder):
    with world(folder, *shards.DURABLE) as (regions, wire):
        # This resets the counters of copied slots.
        for region in regions[1:]:
            with region.inside():
                restart(region, None)
            region.wait_healthy()
        with Load(regions).running(clients=2) as load:
            for _ in inject([kill, freeze, reshard, restart], regions, wire):
                assert not any(count for region in regions for count in region.infos("slots_copied"))
        settle(*regions)
        for region in regions:
            load.check(region)
        regions[0].run("verify")
        load.check_jobs(regions[1])
        print(f"{sum(map(len, load.counted.values()))} increments and {len(load.deleted)} deletions were acknowledged")


def test_a_region_is_removed_while_all_three_write(folder):
    with world(folder, *shards.DURABLE) as (regions, wire):
        east, west, north = regions
        load, doomed = Load([east, north]), Load([west])
        doomed.numbers = load.numbers
        with load.running(clients=2):
            with doomed.running(clients=2):
                time.sleep(10)
                east.run("leave", "--region", "west", "--force")
                time.sleep(3)
            west.run("leave", "--force")
            west.run("join", "--peer", north.source, "--replace")
        load.regions = regions
        with load.running(clients=2), cut(wire):
            time.sleep(10)
        settle(*regions)
        load.check(west)
        load.check_jobs(west)


def test_five_regions_converge_over_a_chain_of_links(folder):
    with active_regions(folder, (1,) * 5, options=shards.DURABLE) as regions:
        shortcuts = set(itertools.combinations(regions, 2)) - set(itertools.pairwise(regions))
        with separated(*shortcuts):
            with Load(regions, pause_s=0.05).running() as load:
                restart(regions[0], None)
                drive(regions[0], [("SET", "far", 1)])
                eventually(lambda: regions[-1].call("EXISTS", "far"), "a write over four links", 120)
                time.sleep(5)
            settle(*regions)
        regions[0].run("verify")
        load.check(regions[-1])
        load.check_jobs(regions[-1])


def fall_back(region, rng):
    """Restarts every node from a snapshot that is some seconds old."""
    for node in region.nodes:
        node.call("SAVE")
    time.sleep(rng.uniform(1, 4))
    for node in region.nodes:
        node.kill()
    for node in region.nodes:
        node.start()


def test_regions_converge_after_losing_data(folder):
    with world(folder) as (regions, wire):
        copied = 0
        with Load(regions).running(clients=2) as load:
            for _ in inject([kill, fall_back, fall_back, reshard], regions, wire):
                copied = max(copied, sum(regions[0].infos("slots_copied")))
        settle(*regions)
        for region in regions:
            load.check_counters(region)
        assert copied > 0


def test_a_huge_key_causes_no_failover(folder):
    members = 3_000_000
    add = "for n = ARGV[1], ARGV[1] + 99999 do redis.call('SADD', KEYS[1], n) end"
    with two_regions(folder, follow=False, replicas=1) as (east, west):
        masters = east.masters() + west.masters()
        for first in range(0, members, 100_000):
            masters[0].call("EVAL", add, 1, "{a}old", first)
        west.run("join", "--peer", east.source)
        west.call("RENAME", "{a}old", "{a}new")
        eventually(lambda: east.call("SCARD", "{a}new") == members, "the new key", 120)
        east.call("DEL", "{a}new")
        eventually(lambda: not any(node.call("DBSIZE") for node in east.nodes + west.nodes), "the deletion", 120)
        settle(east, west)
        assert east.masters() + west.masters() == masters
        assert not any("is stuck" in master.log for master in masters)
