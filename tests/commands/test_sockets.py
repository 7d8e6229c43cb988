"""Clients get every reply in order, however they split their input and however late they read."""

import socket
import threading
from collections.abc import Callable

import pytest

from support import harness
from support.harness import HOST, Process, eventually
from support.resp import Connection, Status, encode

StartNode = Callable[..., Process]


@pytest.fixture
def node(start_node: StartNode) -> Process:
    return start_node("--io-threads", "1")


def test_small_and_large_commands_take_turns(node: Process) -> None:
    connection = Connection(node.port)
    for number, size in enumerate([1, 2047, 2048, 5000, 3_000_000, *[10] * 12, 8192, 70_000, 3] * 3):
        value = bytes([65 + number % 26]) * size
        connection.send(encode(["SET", "key", value]) + encode(["GET", "key"]))
        assert [connection.read(), connection.read()] == [Status(b"OK"), value]


def test_hundreds_of_clients_send_at_once(node: Process) -> None:
    connections = [Connection(node.port) for _ in range(400)]
    for round_number in range(3):
        node.signal(harness.signal.SIGSTOP)
        for number, connection in enumerate(connections):
            connection.send(encode(["ECHO", f"{number} {round_number} " * 200]) * 2)
        node.signal(harness.signal.SIGCONT)
        for number, connection in enumerate(connections):
            assert [connection.read(), connection.read()] == [f"{number} {round_number} ".encode() * 200] * 2
    for connection in connections:
        connection.close()
    eventually(lambda: node.info("clients")["connected_clients"] == 1, "the clients to be gone")


def test_a_client_that_reads_late_gets_every_reply_in_order(node: Process) -> None:
    node.call("SET", "key", "x" * 4000)
    connection, count = Connection(node.port), 5000
    connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for _ in range(count):
        connection.send(encode(["GET", "key"]) + encode(["INCR", "count"]))
    for number in range(1, count + 1):
        assert [connection.read(), connection.read()] == [b"x" * 4000, number]


def test_commands_sent_during_a_wait_are_served_after_it(node: Process) -> None:
    connection = Connection(node.port)
    connection.send(encode(["BLPOP", "list", 0]))
    eventually(lambda: node.info("clients")["blocked_clients"], "it to wait")
    sender = threading.Thread(target=connection.send, args=(encode(["INCR", "count"]) * 20_000,))
    sender.start()
    node.call("RPUSH", "list", "x")
    assert connection.read() == [b"list", b"x"]
    assert [connection.read() for _ in range(20_000)] == list(range(1, 20_001))
    sender.join()


def test_connections_end_from_either_side(node: Process) -> None:
    half_closed, killed, quitting = (Connection(node.port) for _ in range(3))
    half_closed.send(encode(["PING"]))
    half_closed.socket.shutdown(socket.SHUT_WR)
    assert half_closed.file.read() == b"+PONG\r\n"
    assert node.call("CLIENT", "KILL", "ID", killed.call("CLIENT", "ID")) == 1
    assert killed.file.read() == b""
    quitting.send(encode(["QUIT"]))
    assert quitting.file.read() == b"+OK\r\n"


def test_a_client_becomes_a_replica(node: Process, start_node: StartNode) -> None:
    node.call("SET", "before", "1")
    replica = start_node("--replicaof", f"{HOST} {node.port}")
    eventually(lambda: replica.call("GET", "before"), "the data")
    client = node.client()
    assert client.set("after", "2") and client.wait(1, 20_000) == 1
    assert node.call("CLIENT", "KILL", "TYPE", "replica") == 1
    eventually(lambda: node.info("stats")["sync_partial_ok"], "the replica to come back")
