"""Slow commands and greedy clients do not change what other commands see, or starve them."""

import contextlib
import threading
import time

from support.harness import eventually
from support.resp import Connection, Error

FILL = "for n = 1, ARGV[1] do redis.call('SADD', KEYS[1], 'member' .. n) end"
SLOW = ("SORT", "set:0", "ALPHA", "LIMIT", 0, 1)


def test_overlapping_slow_reads_do_not_starve_the_barrier(start):
    node, reads, stop = start("--save", ""), [], threading.Event()
    node.call("EVAL", FILL, 1, "set:0", 100_000)

    def read(key):
        with contextlib.closing(Connection(node.port, timeout=120)) as client:
            client.call("COPY", "set:0", key)
            while not stop.is_set():
                reads.append(client.call("SINTERCARD", 2, key, key))

    readers = [threading.Thread(target=read, args=(f"set:{n}",)) for n in range(1, 5)]
    admin = Connection(node.port)
    admin.call("SELECT", 1)
    for reader in readers:
        reader.start()
    try:
        eventually(lambda: len(reads) > 8, "the readers")
        for _ in range(3):
            before = len(reads)
            assert not isinstance(admin.call("FLUSHDB"), Error)
            assert len(reads) - before <= 8 * len(readers)
    finally:
        stop.set()
        for reader in readers:
            reader.join()


def test_a_command_behind_a_slow_one_reads_the_clock_again(start):
    node = start()
    node.call("EVAL", FILL, 1, "set:0", 100_000)
    client, began_ms = Connection(node.port), time.time() * 1000
    client.send_all([("SET", "token", 1, "PX", 2), SLOW, SLOW, ("GET", "token"), ("SET", "lock", 1, "PX", 100_000),
                     ("PEXPIRETIME", "lock")])
    *_, token, _, expires_at = [client.read() for _ in range(6)]
    slow_ms = node.info("commandstats")["cmdstat_sort"]["usec"] / 1000
    assert token is None
    assert expires_at - 100_000 >= began_ms + slow_ms * 0.9 - 2


def test_a_blocked_client_that_left_with_unread_input_takes_no_job(start):
    node = start()
    client = Connection(node.port)
    client.send_all([("BLPOP", "jobs", 0)])
    eventually(lambda: node.info("clients")["blocked_clients"] == 1, "the client to block")
    client.send_all([("SET", n, "x" * 100_000) for n in range(30)])
    client.close()
    eventually(lambda: node.info("clients")["blocked_clients"] == 0, "the node to notice")
    assert (node.call("RPUSH", "jobs", "job"), node.call("LLEN", "jobs")) == (1, 1)
