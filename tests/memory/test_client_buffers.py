"""The default of `maxmemory-clients` spares clients that keep up, and bounds the memory of those that do not."""

import contextlib
import socket

import pytest

from memory.usage import CACHE, MIB, run_all, used
from support.command_table import DEBUG
from support.harness import eventually
from support.resp import Connection, Error, encode

# What clients may use under a small `maxmemory`: the first if they are stuck, the second in any case.
LIMIT, CEILING = 64 * MIB, 128 * MIB
LARGE = b"x" * (4 * MIB)


@pytest.fixture
def cache(start_node):
    node = start_node(*CACHE, *DEBUG, "--maxmemory", "32mb")
    node.call("DEBUG", "POPULATE", 33_000, "old", 1000)
    node.call("SET", "full", 1)
    yield node
    assert node.call("DBSIZE") > 10_000


@pytest.fixture
def connect(cache):
    with contextlib.ExitStack() as stack:
        def open_connection(*commands):
            client = stack.enter_context(contextlib.closing(Connection(cache.port)))
            # Otherwise, the kernel would hold most of what the tests leave unread.
            client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
            for command in commands:
                client.call(*command)
            return client
        yield open_connection


def evicted(node):
    return node.info("stats")["evicted_clients"]


# How a client listens, and the command that sends it a large message.
PUSHES = {
    "channel": ([("SUBSCRIBE", "news")], ("PUBLISH", "news", LARGE)),
    "pattern": ([("PSUBSCRIBE", "n*")], ("PUBLISH", "news", LARGE)),
    "shard": ([("SSUBSCRIBE", "news")], ("SPUBLISH", "news", LARGE)),
    "monitor": ([("MONITOR",)], ("EXISTS", LARGE)),
    "tracking": ([("HELLO", 3), ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "x")], ("SET", LARGE, 1)),
}


@pytest.mark.parametrize("kind", PUSHES)
def test_a_shared_message_counts_once(cache, connect, kind):
    listen, send = PUSHES[kind]
    clients = [connect(*listen) for _ in range(40)]
    run_all(cache, [send])
    assert used(cache) < 32 * MIB + LIMIT
    for client in clients:
        assert client.file.read(len(LARGE)).endswith(LARGE[:1000])
    assert evicted(cache) == 0


def test_only_subscribers_that_do_not_read_are_disconnected(cache, connect):
    reader = connect(("SUBSCRIBE", 0))
    for channel in range(12):
        connect(("SUBSCRIBE", channel))
    publisher = connect()
    for _ in range(6):
        for channel in range(12):
            publisher.call("PUBLISH", channel, LARGE)
        assert reader.read()[2] == LARGE
        assert used(cache) < 32 * MIB + 1.5 * CEILING
    eventually(lambda: evicted(cache) and used(cache) < 40 * MIB + LIMIT, "the memory to return")
    assert reader.call("PING") == [b"pong", b""]


def test_clients_that_trickle_are_limited_too(cache, connect):
    cache.call("HSET", "hash", "field", LARGE)
    clients = [connect() for _ in range(6)]
    for client in clients:
        client.send_all([("HGET", "hash", "field")] * 12)

    def trickle():
        for client in clients:
            with contextlib.suppress(ConnectionError):
                client.socket.recv(128 << 10)
        return evicted(cache) and used(cache) < 40 * MIB + CEILING

    eventually(trickle, "the memory to return")


def test_a_pipeline_may_be_sent_before_its_replies_are_read(cache, connect):
    clients, count = [connect(), connect()], 45
    for client in clients:
        client.send_all([("ECHO", bytes(MIB))] * count)
    assert all(len(client.read()) == MIB for client in clients for _ in range(count))


def test_concurrent_large_requests_are_served(cache, connect):
    clients, request = [connect() for _ in range(24)], encode(("EXISTS", LARGE))
    for client in clients:
        client.send(request[:-10])
    eventually(lambda: used(cache) > 40 * MIB + LIMIT, "the requests to arrive")
    for client in clients:
        client.send(request[-10:])
        assert client.read() == 0


def test_a_client_that_is_disconnected_for_its_transaction_is_told_why(cache, connect):
    clients = [connect(("MULTI",)) for _ in range(5)]

    def queue(client):
        with contextlib.suppress(ConnectionError):
            client.send_all([("EXISTS", LARGE)])
        return client.read()

    replies = (queue(client) for _ in range(12) for client in clients)
    assert b"'maxmemory-clients'" in next(reply for reply in replies if isinstance(reply, Error))


def test_buffers_that_workers_keep_take_no_memory_from_the_data(start_node):
    node = start_node("--save", "", "--maxmemory", "32mb", "--io-threads", 12)
    node.call("RPUSH", "list", *[b"x" * 1000] * 120)

    def counted():
        memory = node.info("memory")
        return memory["used_memory"] - memory["mem_not_counted_for_evict"]

    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Connection(node.port))) for _ in range(48)]
        for client in clients:
            client.call("PING")
        before = counted()
        for client in clients:
            client.send_all([("LRANGE", "list", 0, -1)] * 2)
        assert all(len(client.read()) == 120 for client in clients * 2)
        assert counted() - before < MIB
