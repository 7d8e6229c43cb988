"""A stuck worker is noticed; a long script is not stuck."""

import http.client

import pytest

from support import harness
from support.harness import HOST, eventually
from support.resp import Connection, Error

OPTIONS = ("--enable-debug-command", "yes", "--worker-timeout-ms", 2000)


def hang(node, seconds):
    connection = Connection(node.port)
    connection.send_all([["DEBUG", "SLEEP", seconds]])
    return connection


def health(port):
    connection = http.client.HTTPConnection(HOST, port, timeout=10)
    connection.request("GET", "/health")
    return connection.getresponse().status


def test_a_stuck_node_is_unhealthy_and_sigterm_ends_it(start_node):
    port = harness.free_port()
    node = start_node(*OPTIONS, "--http-port", port, "--appendonly", "yes")
    node.call("SET", "key", "value")
    assert health(port) == 200
    connection = hang(node, 600)
    eventually(lambda: health(port) == 503, "the health check to fail")
    eventually(lambda: " is stuck" in node.log and 'last_command="debug"' in node.log, "the log entry")
    assert node.stop() == 1
    connection.close()
    assert node.start().call("GET", "key") == "value"


@pytest.mark.real_timing
def test_a_replica_takes_over_and_the_master_follows_when_it_recovers(folder):
    group = harness.PlainGroup(folder, nodes=2, options=OPTIONS)
    try:
        master = group.start().wait_settled()
        connection = hang(master, 8)
        eventually(lambda: group.master_port() != master.port, "a failover")
        assert group.wait_settled() is not master
        connection.close()
    finally:
        group.kill()
        harness.assert_no_panic(group.nodes)


def test_a_long_script_is_not_stuck(start_node):
    node = start_node(*OPTIONS, "--busy-reply-threshold", 3000)
    script, other = Connection(node.port), Connection(node.port)
    script.send_all([["EVAL", "while true do end", 1, "key"]])
    eventually(lambda: isinstance(other.call("GET", "key"), Error), "BUSY")
    other.call("SCRIPT", "KILL")
    assert b"killed" in script.read() and "stuck" not in node.log
