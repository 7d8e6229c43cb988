"""Connections move from a busy worker to an idle one, and their clients notice nothing."""

import concurrent.futures
import os
import pathlib
import ssl
import threading

import pytest

from support import resp
from support.certificates import Authority
from support.harness import eventually, free_port


def about(connection):
    line = connection.call("CLIENT", "INFO")[1].decode().removeprefix("txt:")
    return dict(field.split("=", 1) for field in line.split())


def connect(port, is_tls):
    connection = resp.Connection(port)
    if is_tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        connection.file.close()
        connection.socket = context.wrap_socket(connection.socket)
        connection.file = connection.socket.makefile("rb")
    connection.send_all([("HELLO", 3, "AUTH", "app", "secret", "SETNAME", "mine"), ("SELECT", 3)])
    assert [connection.read(), connection.read()][1] == resp.Status(b"OK")
    return connection


def keep_busy(connection, key, is_done):
    """Counts in pipelines that always end in the middle of a command."""
    work = b"".join(map(resp.encode, [("LPOS", key + ":list", "missing"), ("INCR", key)] * 2))
    connection.call("RPUSH", key + ":list", *range(20_000))
    connection.send(work[:9])
    count = 0
    while not is_done.is_set():
        connection.send(work[9:] + work[:9])
        assert [connection.read() for _ in range(4)][1::2] == [count + 1, count + 2]
        count += 2
    connection.send(work[9:])
    assert [connection.read() for _ in range(4)][3] == count + 2


@pytest.mark.parametrize("transport", ["io_uring", "epoll", "tls"])
def test_busy_connections_spread_over_the_workers(start_node, folder, transport):
    tls_port = free_port()
    tls = ["--tls-port", tls_port, "--tls-auth-clients", "no", *Authority(pathlib.Path(folder)).server_options()] \
        if transport == "tls" else []
    node = start_node("--io-threads", 2, "--io-uring", "auto" if transport == "io_uring" else "no", *tls)
    node.call("ACL", "SETUSER", "app", "on", ">secret", "~k*", "+@all")
    opened = [connect(tls_port if tls else node.port, bool(tls)) for _ in range(10)]
    busy = [connection for connection in opened if about(connection)["io-thread"] == "1"][:5]
    # Invalidations for this one are addressed to its worker.
    pinned, tracker = busy[0], next(connection for connection in opened if connection not in busy)
    assert tracker.call("CLIENT", "TRACKING", "ON", "REDIRECT", about(pinned)["id"]) == resp.Status(b"OK")
    before, is_done = [about(connection) for connection in busy], threading.Event()
    with concurrent.futures.ThreadPoolExecutor(len(busy)) as pool:
        running = [pool.submit(keep_busy, connection, f"k{n}", is_done) for n, connection in enumerate(busy)]
        try:
            eventually(lambda: node.info("stats")["connections_moved"] > 0, "a connection to move")
        finally:
            is_done.set()
    for client in running:
        client.result()
    after = [about(connection) for connection in busy]
    assert after[0]["io-thread"] == "1" and any(fields["io-thread"] == "0" for fields in after)
    for field in ("id", "addr", "name", "db", "user", "resp"):
        assert [fields[field] for fields in after] == [fields[field] for fields in before]
    moved, fields = next(pair for pair in zip(busy, after) if pair[1]["io-thread"] == "0")
    assert moved.call("GET", "other").startswith(b"NOPERM")
    assert node.call("CLIENT", "KILL", "ID", fields["id"]) == 1
    with pytest.raises(OSError):
        moved.call("PING")


def test_tls_handshakes_use_several_threads(start, folder):
    port = free_port()
    node = start("--tls-port", port, "--tls-auth-clients", "no", *Authority(pathlib.Path(folder)).server_options())
    node.call("ACL", "SETUSER", "app", "on", ">secret", "+@all")

    def wakeups():
        tasks = [task for task in pathlib.Path(f"/proc/{node.pid}/task").iterdir()
                 if (task / "comm").read_text() == "handshakes\n"]
        return {task.name: int((task / "schedstat").read_text().split()[2]) for task in tasks}

    before = wakeups()
    assert len(before) > 1 or len(os.sched_getaffinity(0)) == 1
    for _ in before:
        connect(port, is_tls=True).close()
    assert all(count > before[name] for name, count in wakeups().items())


def test_clients_that_take_turns_on_the_exclusive_lock_share_a_worker(start_node):
    node = start_node("--io-threads", 4)
    *queues, other = connections = [resp.Connection(node.port) for _ in range(5)]
    for connection in connections:
        # As current libraries do by default.
        connection.call("HELLO", 3)
        assert connection.call("CLIENT", "MAINT_NOTIFICATIONS", "ON") == resp.Status(b"OK")
    before = about(other)["io-thread"]
    assert len({about(connection)["io-thread"] for connection in queues}) == 4

    def share_a_worker():
        for _ in range(20):
            other.call("INCR", "plain")
            for connection in queues:
                connection.call("EVAL", "return redis.call('PUBLISH', 'jobs', redis.call('INCR', ARGV[1]))", 0, "id")
        return len({about(connection)["io-thread"] for connection in queues}) == 1
    eventually(share_a_worker, "the connections to gather")
    assert about(other)["io-thread"] == before
    assert int(node.call("GET", "id")) == 4 * int(node.call("GET", "plain"))
