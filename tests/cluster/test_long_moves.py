"""Slot moves that outlast the buffers, and what they cost the clients of both masters."""

import contextlib
import time

import pytest

from cluster.test_slot_moves import has_ended, move
from memory.usage import used
from support import harness
from support.harness import eventually
from support.heavy_writes import MB, OVERFLOW_MB, SMALL_BUFFER, keys, overwrite, renew_ttls
from support.recovery import run
from support.shards import SLOT
from support.slow_link import SlowLink

OPTIONS = ("--save", "", "--enable-debug-command", "yes", "--io-threads", 1)
# {b} moves. {c} stays with the source, and {a} is the target's.
MOVING, STAYING, TARGETS = "{b}", "{c}", "{a}"


@pytest.fixture
def start_masters(start):
    def begin(*options):
        cluster = start(*OPTIONS, *options, masters=2, replicas=0, sentinels=1)
        return cluster.master_of(MOVING), cluster.master_of(TARGETS)
    return begin


def limit_moves(source, bytes_per_second):
    source.call("CONFIG", "SET", "slot-migration-bytes-per-second", int(bytes_per_second))


def failed_attempts(source):
    return [line for line in source.log.splitlines() if "slot move" in line and ", attempt " in line]


def begin_slow_move(source, target):
    """Returns the attempts so far: a target refuses a connection until it has learned of the move."""
    limit_moves(source, MB / 10)
    move(source, target, SLOT, SLOT)
    eventually(lambda: target.call("DBSIZE") > 0, "the first keys to arrive")
    return failed_attempts(source)


def digests(node, names):
    return node.call("DEBUG", "DIGEST-VALUE", *names)


def finish_without_restart(source, target, names, refused):
    expected = digests(source, names)
    limit_moves(source, 0)
    has_ended(source)
    assert failed_attempts(source) == refused
    assert digests(target, names) == expected


@pytest.mark.parametrize("written", [STAYING, MOVING])
def test_a_move_outlasts_the_buffer(start_masters, written):
    source, target = start_masters(*SMALL_BUFFER)
    names = keys(MOVING, 5)
    overwrite(source, names)
    refused = begin_slow_move(source, target)
    for _ in range(OVERFLOW_MB // 2):
        overwrite(source, keys(written, 2))
    finish_without_restart(source, target, names, refused)


def test_new_ttls_of_moving_keys_do_not_copy_them_in_memory(start_masters):
    source, target = start_masters("--maxmemory", "80mb")
    names = keys(MOVING, 40)
    overwrite(source, names)
    refused = begin_slow_move(source, target)
    before = used(source)
    renew_ttls(source, names)
    assert used(source) - before < 20 * MB
    finish_without_restart(source, target, names[::20], refused)
    assert target.call("TTL", names[-1]) > 0


@pytest.mark.real_timing
def test_a_target_that_deletes_a_cancelled_copy_has_no_stuck_worker(start_masters):
    source, target = start_masters()
    source.call("DEBUG", "POPULATE", 220_000, MOVING)
    limit_moves(source, 4 * MB)
    move(source, target, SLOT, SLOT)
    eventually(lambda: target.call("DBSIZE") > 140_000, "most keys to arrive")
    limit_moves(source, 1)
    # It stands in for the default and ten million keys.
    target.call("CONFIG", "SET", "worker-timeout-ms", 500)
    source.call("CLUSTER", "CANCELSLOTMIGRATIONS")
    eventually(lambda: target.call("DBSIZE") == 0, "the copy to be deleted")
    assert "is stuck" not in target.log


def test_arriving_slots_do_not_stall_the_writers_of_a_target_with_a_slow_replica(folder):
    cluster = harness.Cluster(folder, 3, 0, (*OPTIONS, "--maxmemory", "128mb"), sentinel_count=1)
    source, target, replica = cluster.nodes
    with SlowLink(target.port) as link, contextlib.ExitStack() as ending:
        ending.callback(cluster.kill)
        target.command += ["--announce-port", str(link.port)]
        announced = f"{harness.HOST}:{link.port}"
        cluster.start()
        run("cluster", "create", "--masters", 2, source.address, announced)
        run("cluster", "add", replica.address, "--replica-of", announced, "--cluster", source.address)
        overwrite(source, keys(MOVING, 40))
        link.bytes_per_second = 3 * MB
        move(source, target, SLOT, SLOT)
        client, end = target.client(), time.monotonic() + 3
        while (started := time.monotonic()) < end:
            client.incr(TARGETS)
            assert time.monotonic() - started < 2
            time.sleep(0.05)
        link.lift_limit()
        has_ended(source)
        assert target.info("stats")["sync_full"] == 1
