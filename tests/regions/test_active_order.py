"""Outside a cluster, another region sees writes in their order, and transactions and scripts whole."""

import concurrent.futures
import contextlib
import random
import threading

import pytest

from support.active import active_regions, settle
from support.command_table import Client
from support.harness import eventually
from support.regions import disconnected

ACCOUNTS = [f"account:{number}" for number in range(50)]
TRANSFER = "redis.call('DECRBY', KEYS[1], 7) return redis.call('INCRBY', KEYS[2], 7)"
JOBS = 1500


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    with active_regions(tmp_path_factory.mktemp("order"), (0, 0), replicas=1, options=("--io-threads", 4)) as pair:
        yield pair


@contextlib.contextmanager
def repeating(*calls):
    """Calls each function over and over on a thread of its own, and raises what they raise."""
    stopping = threading.Event()

    def repeat(call):
        while not stopping.is_set():
            call()
    with concurrent.futures.ThreadPoolExecutor(len(calls)) as pool:
        futures = [pool.submit(repeat, call) for call in calls]
        try:
            yield
        finally:
            stopping.set()
    for future in futures:
        future.result()


def test_transactions_and_scripts_arrive_whole(regions):
    east, west = regions
    seen = set()

    def teller(region):
        client = Client(region.masters()[0])

        def transfer():
            source, target, other = random.sample(ACCOUNTS, 3)
            client.pipeline([("MULTI",), ("DECR", source), ("INCR", target), ("EXEC",),
                             ("EVAL", TRANSFER, 2, target, other)])
        return transfer

    def auditor(node):
        client = Client(node)

        def audit():
            balances = tuple(int(balance or 0) for balance in client.check("MGET", *ACCOUNTS))
            assert sum(balances) == 0, node.address
            seen.add(balances)
        return audit

    def see_more():
        count = len(seen)
        eventually(lambda: len(seen) > count + 100, "more transfers to arrive")

    with repeating(teller(east), teller(east), *map(auditor, west.nodes)):
        see_more()
        with disconnected(east, west), repeating(teller(west)):
            see_more()
        see_more()
    settle(east, west)


@pytest.mark.parametrize("has_outage", [False, True])
def test_a_job_arrives_after_its_data(regions, has_outage):
    producer, worker = (Client(region.masters()[0]) for region in regions)

    def work():
        for number in range(JOBS):
            _, job = worker.check("BRPOP", "jobs", 60)
            assert job == b"job:%d" % number
            assert worker.pipeline([("HEXISTS", job, "data"), ("DEL", job)]) == [1, 1], job

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        with disconnected(*regions * has_outage):
            for number in range(JOBS):
                producer.pipeline([("HSET", f"job:{number}", "data", "x" * 2000), ("LPUSH", "jobs", f"job:{number}")])
        working.result()
    settle(*regions)


@pytest.mark.parametrize("remover", [0, 1], ids=["same region", "other region"])
@pytest.mark.parametrize("removal", [("DEL", "text"), ("SET", "text", "")], ids=["DEL", "SET"])
def test_an_appended_string_arrives_with_its_transaction(regions, remover, removal):
    """The link has carried the same bytes before, but the receiver no longer has them."""
    clients = producer, worker = [Client(region.masters()[0]) for region in regions]
    for _ in range(2):
        producer.pipeline([("MULTI",), ("APPEND", "text", "x" * 5000), ("LPUSH", "texts", 1), ("EXEC",)])
        assert worker.pipeline([("BRPOP", "texts", 60), ("STRLEN", "text")]) == [[b"texts", b"1"], 5000]
        clients[remover].check(*removal)
        settle(*regions)
