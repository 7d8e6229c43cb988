"""A web page can send an HTTP request to any port on loopback. Its body must not run as commands."""

import contextlib
import socket

import pytest

from support import harness

HEADS = ["POST / HTTP/1.1\r\nHost: localhost", "POST / HTTP/1.0", "PUT / HTTP/1.1\r\nAccept: */*\r\nhost: localhost"]


def replies_to(port, head, body):
    """All that the server sends until it closes the connection."""
    received = b""
    with socket.create_connection((harness.HOST, port), timeout=10) as connection:
        connection.sendall(f"{head}\r\n\r\n{body}\r\nPING\r\nQUIT\r\n".encode())
        with contextlib.suppress(ConnectionResetError):
            while data := connection.recv(4096):
                received += data
    return received


@pytest.mark.parametrize("is_proxy_port", [False, True])
def test_a_node_runs_no_http_body(start_node, is_proxy_port):
    proxy_port = harness.free_port()
    node = start_node("--proxy-port", proxy_port)
    node.call("SET", "order", "paid")
    for head in HEADS:
        assert b"PONG" not in replies_to(proxy_port if is_proxy_port else node.port, head, "FLUSHALL")
        assert node.call("GET", "order") == "paid", head


def test_a_sentinel_runs_no_http_body(folder):
    (sentinel,) = harness.sentinels(folder, 1)
    with contextlib.ExitStack() as stack:
        stack.callback(sentinel.start().kill)
        for head in HEADS:
            assert b"PONG" not in replies_to(sentinel.port, head, "SENTINEL MASTERS"), head
