"""Two regions with a round trip of 150 ms and 1 % packet loss, under the history checker: `make test-regions`."""

import contextlib
import os
import random
import re
import signal
import time

import pytest
from redis.crc import key_slot

from long.consistency import checks
from long.consistency.client import OK
from long.consistency.workload import Workload
from support import shards
from support.command_table import Client
from support.regions import commands_in, two_regions, wait_equal
from support.values import fill
from support.wires import distant_sites

pytestmark = pytest.mark.timeout(3600)
SEED = int(os.environ.get("SEED", "1"))
SWITCHES = int(os.environ.get("SWITCHES", "20"))
LOSS_PERCENT = 1
QUERIES = [("FT.SEARCH", "documents", "word3 | @n:[0 50]", "SORTBY", "n", "NOCONTENT", "LIMIT", 0, 1000),
           ("FT.AGGREGATE", "documents", "*", "GROUPBY", 1, "@text", "REDUCE", "SUM", 1, "@n", "SORTBY", 1, "@text")]


@pytest.fixture
def world(folder):
    with distant_sites(150) as (sites, wire):
        wire.set("loss", LOSS_PERCENT)
        with two_regions(folder, (3, 2), sites=sites, replicas=1, options=shards.DURABLE) as (east, west):
            yield east, west, wire


@contextlib.contextmanager
def cut(wire):
    wire.set("loss", 100)
    yield
    wire.set("loss", LOSS_PERCENT)


def aim(workload, region):
    workload.ports = [node.port for node in region.nodes]
    return region.inside()


def violations(workload, region):
    """Checks the history against the data of either region: (the lost values, the other violations)."""
    with aim(workload, region):
        (lists, audits, old_keys), history = workload.read_back(), workload.history
    return {message.split()[0] for message in checks.lost_writes(history, lists, ())}, [
        *checks.duplicate_writes(history, lists), *checks.reordered_pipelines(lists),
        *checks.refused_but_executed(history, lists), *checks.stale_reads(history, lists),
        *checks.torn_transactions(history, audits), *checks.missing_old_keys(old_keys)]


def copies(*regions):
    """The number of slots copied so far. Unlike the counter of `INFO`, the logs cover restarts."""
    return sum(int(count) for region in regions for node in region.nodes
               for count in re.findall(r"Copied (\d+) slot", node.log))


def kill(region, rng):
    master = rng.choice(region.masters())
    master.kill()
    time.sleep(rng.uniform(0, 3))
    master.start()


def freeze(region, rng):
    master = rng.choice(region.masters())
    master.signal(signal.SIGSTOP)
    time.sleep(rng.uniform(1, 5))
    master.signal(signal.SIGCONT)


def reshard(region, rng):
    first = rng.randrange(14000)
    owner = region.owner(next(key for key in map(str, range(10 ** 6)) if key_slot(key.encode()) == first))
    target = rng.choice([master for master in region.masters() if master is not owner])
    region.run("reshard", "--to", target.address, "--ranges", f"{first}-{first + 1000}")


def restart(region, _):
    for process in region.nodes + region.sentinels:
        process.stop()
    region.start()


def test_faults_on_both_sides(world):
    east, west, wire = world
    rng, workload = random.Random(SEED), Workload([])
    rounds = [(fault, region, is_cut) for fault in (kill, freeze, reshard, restart)
              for region in (east, west) for is_cut in (False, True)]
    rng.shuffle(rounds)
    with aim(workload, east):
        workload.write_old_keys()
        Client(east.masters()[0]).check("FT.CREATE", "documents", "PREFIX", 1, "document:",
                                        "SCHEMA", "text", "TEXT", "SORTABLE", "n", "NUMERIC", "SORTABLE")
        with workload.running(SEED):
            for number, (fault, region, is_cut) in enumerate(rounds):
                print(f"{fault.__name__} in {region.name}{', link cut' * is_cut}", flush=True)
                with cut(wire) if is_cut else contextlib.nullcontext():
                    if number == len(rounds) // 4:
                        fill(Client(east.owner("{b}")))
                    for n in range(number * 20, number * 20 + 20):
                        east.call("HSET", f"document:{rng.randrange(150)}", "text", f"word{n % 7}", "n", n)
                    with region.inside():
                        fault(region, rng)
                    region.wait_healthy()
                if rng.random() < 0.5:
                    west.wait_following()
                assert copies(west) == 16384
    wait_equal(east, west)
    assert violations(workload, east) == violations(workload, west) == (set(), [])
    answers = []
    for region in (east, west):
        with region.inside():
            answers.append([Client(region.masters()[0]).check(*query) for query in QUERIES])
    assert answers[0] == answers[1] and answers[0][0][0] > 10
    assert copies(east, west) == 16384
    print(f"{len(workload.history)} operations; {len(west.digests())} slots with keys agree")


def test_planned_switches_lose_nothing(world):
    old, new, _ = world
    workload = Workload([], old_slots=0)
    for number in range(SWITCHES):
        with aim(workload, old), workload.running(number):
            time.sleep(1)
            new.wait_following()
            new.run("switch")
        old, new = new, old
    wait_equal(old, new)
    assert violations(workload, old) == (set(), [])
    assert copies(old, new) == 16384 and not old.loss_reports() and not new.loss_reports()
    print(f"{sum(operation.outcome == OK for operation in workload.history)} operations succeeded")


def test_forced_switches_lose_what_they_report(world):
    old, new, wire = world
    for number in range(SWITCHES):
        workload, reports, copied = Workload([], f"run{number}", old_slots=0), old.loss_reports(), copies(old, new)
        with contextlib.ExitStack() as outage:
            with aim(workload, old), workload.running(number):
                time.sleep(1)
                outage.enter_context(cut(wire))
                started = time.monotonic()
                new.run("switch", "--force")
                new.write("resumed", 20)
                seconds = time.monotonic() - started
            with aim(workload, old):
                written = workload.read_back().lists
        wait_equal(new, old)
        with aim(workload, new):
            kept = workload.read_back().lists
        lost = [(key, value) for key, values in written.items() for value in values[len(kept[key]):]]
        reported = [tuple(words[1:]) for words in commands_in(old.loss_reports() - reports) if words[0] == "RPUSH"]
        assert lost and sorted(lost) == sorted(reported)
        missing, others = violations(workload, new)
        assert missing <= {value for _, value in lost} and not others
        assert copies(old, new) - copied == len({key_slot(key.encode()) for key, _ in lost})
        print(f"writes resumed after {seconds:.2f} s; {len(lost)} lost and reported", flush=True)
        assert seconds < 5
        old, new = new, old
