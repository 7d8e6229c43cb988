"""Clients are served alike through io_uring and through epoll, and a kernel that refuses the first is told of."""

import ctypes
import errno
import socket
import struct
import subprocess
import threading
from collections.abc import Callable

import pytest

from support import harness
from support.harness import HOST, Process, eventually
from support.resp import Connection, Status, encode

IO_URING_SETUP = 425
StartNode = Callable[..., Process]


def is_allowed() -> bool:
    """Whether this kernel gives us a ring with a single issuer, as Linux 6.0 does."""
    libc, parameters = ctypes.CDLL(None), ctypes.create_string_buffer(120)
    struct.pack_into("I", parameters, 8, 1 << 12)
    ring = libc.syscall(IO_URING_SETUP, 8, parameters)
    return ring >= 0 and libc.close(ring) == 0


def forbid_io_uring() -> None:
    """For this process and its children, as the default rules of containers do."""
    steps = [(0x20, 0, 0, 0), (0x15, 0, 1, IO_URING_SETUP), (0x06, 0, 0, 0x50000 | errno.EPERM),
             (0x06, 0, 0, 0x7FFF0000)]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    libc, no_new_privileges, seccomp = ctypes.CDLL(None), 38, 22
    assert libc.prctl(no_new_privileges, 1, 0, 0, 0) == 0
    assert libc.prctl(seccomp, 2, struct.pack("HP", len(steps), ctypes.addressof(program)), 0, 0) == 0


@pytest.fixture(params=["io_uring", "epoll"])
def node(request: pytest.FixtureRequest, start_node: StartNode) -> Process:
    if request.param == "io_uring" and not is_allowed():
        pytest.skip("this kernel allows no io_uring")
    node = start_node("--io-threads", "1", "--io-uring", "no" if request.param == "epoll" else "yes")
    assert node.info("server")["multiplexing_api"] == request.param
    assert node.log.count("Clients are served through") == 1 and f"through {request.param}" in node.log
    return node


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


def test_where_it_is_forbidden_auto_does_without_and_yes_does_not_start(folder: str) -> None:
    refused = subprocess.run(harness.node(folder, "--io-uring", "yes").command, preexec_fn=forbid_io_uring,
                             capture_output=True, text=True, timeout=60)
    assert refused.returncode != 0 and "the kernel refuses io_uring" in refused.stdout + refused.stderr
    node = harness.node(folder)
    with open(node.log_path, "wb") as log:
        node.process = subprocess.Popen(node.command, preexec_fn=forbid_io_uring, stdout=log, stderr=log)
    try:
        node.wait_ready()
        assert node.info("server")["multiplexing_api"] == "epoll"
        assert "served through epoll: the kernel refuses io_uring: Operation not permitted" in node.log
    finally:
        node.kill()
