"""Active regions with 12 workers, a round trip of 150 ms and 1 % packet loss: `make test-regions`."""

import contextlib
import random
import time

import pytest

from long.regions_netns import LOSS_PERCENT, SEED, cut, freeze, kill, reshard, restart
from support import shards
from support.active import Load, active_regions, settle
from support.harness import eventually
from support.regions import two_regions
from support.wires import distant_sites

pytestmark = pytest.mark.timeout(3600)


@contextlib.contextmanager
def world(folder, *options):
    with distant_sites(150) as (sites, wire):
        wire.set("loss", LOSS_PERCENT)
        with active_regions(folder, (3, 2), sites=sites, replicas=1, options=(*options, "--io-threads", 12)) as regions:
            yield list(regions), wire


def inject(faults, regions, wire):
    """Injects each fault in each region, with and without a partition. Yields after each."""
    rng = random.Random(SEED)
    rounds = [(fault, region, is_cut) for fault in faults for region in regions for is_cut in (False, True)]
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
        with regions[1].inside():
            restart(regions[1], None)
        regions[1].wait_healthy()
        with Load(regions).running(clients=4) as load:
            for _ in inject([kill, freeze, reshard, restart], regions, wire):
                assert not any(count for region in regions for count in region.infos("slots_copied"))
        settle(*regions)
        for region in regions:
            load.check(region)
        regions[0].run("verify")
        print(f"{sum(map(len, load.counted.values()))} increments and {len(load.deleted)} deletions were acknowledged")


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
        with Load(regions).running(clients=4) as load:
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
