"""Replicas, the AOF and a follower region apply mixed streams on several threads, and reach the same data."""

import concurrent.futures
import random
import signal
import threading

import pytest

from support.command_table import Client
from support.harness import HOST, PRODUCTION_WORKERS
from support.regions import disconnected, two_regions, wait_equal
from support.resp import Error


def mixed_stream(count, is_cluster=False):
    """Commands whose results depend on their order. Outside a cluster they cross slots and databases."""
    draw, commands = random.Random(count), []
    while len(commands) < count:
        number, tag = len(commands), f"{{{draw.randrange(50)}}}" if is_cluster else ""
        a, b, c = (f"{tag}{key}" for key in draw.sample(range(8 if is_cluster else 400), 3))
        commands += draw.choice([
            [("APPEND", f"s{a}", number), ("SET", f"s{b}", "x" * 60, "EX", 10_000), ("DEL", f"s{c}")],
            [("MSET", f"s{a}", number, f"s{b}", number), ("UNLINK", f"s{b}", f"s{c}")],
            [("RPUSH", f"l{a}", number, 1), ("LMOVE", f"l{a}", f"l{b}", "LEFT", "RIGHT"), ("LTRIM", f"l{b}", -9, -1)],
            [("SET", f"s{a}", number), ("RENAME", f"s{a}", f"s{b}"), ("COPY", f"s{b}", f"s{c}")],
            [("MULTI",), ("INCR", f"{tag}plus"), ("APPEND", f"s{a}", "t"), ("DECR", f"{tag}minus"), ("EXEC",)],
            [] if is_cluster else [("SELECT", 1), ("APPEND", f"s{a}", number), ("SELECT", 0)],
        ])
    return commands


def send(node, commands):
    replies = Client(node).pipeline(commands)
    assert not [reply for reply in replies if isinstance(reply, Error)]


def test_a_backlog_of_mixed_writes_gives_the_same_data_everywhere(start):
    master = start("--appendonly", "yes")
    replica = start("--replicaof", HOST, master.port)
    master.call("MSET", "plus", 0, "minus", 0)
    master.wait_replicated(1)
    is_done = threading.Event()

    def read_transactions():
        reader = Client(replica)
        while not is_done.is_set():
            assert all(sum(map(int, pair)) == 0 for pair in reader.pipeline([("MGET", "plus", "minus")] * 20))

    replica.signal(signal.SIGSTOP)
    send(master, mixed_stream(30_000))
    replica.signal(signal.SIGCONT)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        reading = pool.submit(read_transactions)
        try:
            master.wait_replicated(1)
        finally:
            is_done.set()
    reading.result()
    digest = master.call("DEBUG", "DIGEST")
    assert replica.call("DEBUG", "DIGEST") == digest
    assert master.info("stats")["sync_full"] == 1
    master.call("DEBUG", "LOADAOF")
    assert master.call("DEBUG", "DIGEST") == digest


def test_a_compaction_rule_from_the_same_batch_is_followed(start):
    master = start("--appendonly", "yes")
    filler = [("SET", number, "x") for number in range(1000)]
    series = [("TS.CREATE", "raw"), ("TS.CREATE", "sums"), ("TS.CREATERULE", "raw", "sums", "AGGREGATION", "sum", 10),
              *(("TS.ADD", "raw", time, 1) for time in range(1, 50))]
    send(master, filler + series + filler)
    expected = master.call("TS.RANGE", "sums", "-", "+")
    master.stop()
    master.start()
    assert len(expected) == 4 and master.call("TS.RANGE", "sums", "-", "+") == expected


@pytest.mark.parametrize("masters", [(1, 2), (0, 0)], ids=["cluster", "group"])
def test_a_follower_region_catches_up_on_mixed_writes(folder, masters):
    with two_regions(folder, masters, replicas=1, options=("--io-threads", PRODUCTION_WORKERS)) as (east, west):
        west.wait_following()
        copied = sum(west.infos("slots_copied"))
        with disconnected(east, west):
            # Large values arrive faster than the log is counted.
            large = [("SET", f"large{number % 4}", bytes([number]) * 500_000) for number in range(20)]
            send(east.masters()[0], large + mixed_stream(15_000, is_cluster=bool(east.master_count)))
        wait_equal(east, west)
        # The positions agree too: the roles can be switched without a copy.
        west.switch()
        west.write("after")
        wait_equal(west, east)
        assert (sum(west.infos("slots_copied")), sum(east.infos("slots_copied"))) == (copied, 0)
