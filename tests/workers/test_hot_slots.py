"""Many workers on one slot: no lasting queue, and no starvation."""

import concurrent.futures
import statistics
import subprocess
import threading

from support import harness
from support.command_table import Client
from support.harness import HOST, eventually


def test_a_queue_on_a_hot_key_dissolves(start):
    harness.need("redis-benchmark")
    node, requests = start(), 200_000
    client = Client(node)
    client.check("SADD", "{a}big", *range(20_000))
    load = subprocess.Popen(["redis-benchmark", "-h", HOST, "-p", str(node.port), "-n", str(requests), "-c", "100",
                             "-P", "16", "-q", "INCR", "{a}n"], stdout=subprocess.DEVNULL)
    eventually(lambda: client.call("GET", "{a}n"), "the load to start")
    client.check("SINTERCARD", 2, "{a}big", "{a}big")
    assert load.wait() == 0
    assert int(client.call("GET", "{a}n")) >= requests
    # A parked command goes on with the rest of its pipeline.
    assert node.info("stats")["commands_set_aside"] < requests / 10


def test_a_waiter_on_a_saturated_slot_gets_its_turn(start):
    """Each worker has two clients that would use the slot without a pause. Waits are counted in their commands."""
    node, is_done = start(), threading.Event()
    client, hogs = Client(node), [Client(node) for _ in range(2 * harness.PRODUCTION_WORKERS)]
    client.check("RPUSH", "{a}list", *range(20_000))
    work = [("LPOS", "{a}list", "missing"), ("INCR", "{a}n")] * 16

    def saturate(hog):
        rounds = 0
        while not is_done.is_set():
            hog.pipeline(work)
            rounds += 1
        return rounds

    with concurrent.futures.ThreadPoolExecutor(len(hogs)) as pool:
        running = [pool.submit(saturate, hog) for hog in hogs]
        try:
            eventually(lambda: client.call("GET", "{a}n"), "the load to start")
            # The scripts release the slot between the reads, and make the second wait anew.
            reads = [("GET", "{a}n"), ("EVAL", "for i = 1, 100000 do end", 0), ("MGET", "{a}n", "other")]
            waits = [int(after[0]) - int(before) for before, _, after in (client.pipeline(reads) for _ in range(15))]
        finally:
            is_done.set()
    assert all(hog.result() > 0 for hog in running)
    assert statistics.median(waits) <= 32 * len(hogs), waits
