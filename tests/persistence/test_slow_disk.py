"""Only those who need the disk wait for it."""

import contextlib
import select

import pytest

from support import harness, resp
from support.disks import Disk
from support.harness import eventually

MIB = "x" * (1 << 20)


@pytest.fixture
def start_with_disk(folder):
    """Starts a node that takes a hung disk for a slow one. Returns it and its disk."""
    started = []

    def start(*options):
        node = harness.node(folder, "--save", "", "--disk-timeout-ms", 600_000, *options)
        started.append(node)
        disk = Disk(node)
        return node.start(), disk

    yield start
    for node in started:
        node.kill()
    harness.assert_no_panic(started)


def connect(node):
    return contextlib.closing(resp.Connection(node.port))


def has_reply(connection, timeout_s=0.0):
    return bool(select.select([connection.socket], [], [], timeout_s)[0])


def assert_reads_are_served(reader):
    assert reader.call("GET", "page") == b"home"
    assert reader.call("GET", "expired") is None
    assert reader.call("EVAL", "return redis.call('GET', KEYS[1])", 1, "page") == b"home"
    assert [reader.call(*command) for command in (["MULTI"], ["GET", "page"], ["EXEC"])][-1] == [b"home"]
    assert reader.call("PING") and reader.call("INFO") and reader.call("SELECT", 1)
    assert reader.call("DBSIZE") == 0


def test_a_slow_fsync_holds_only_writers(start_with_disk):
    node, disk = start_with_disk("--appendonly", "yes", "--enable-debug-command", "yes")
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    with contextlib.ExitStack() as stack:
        reader, follower, popper, *writers = (stack.enter_context(connect(node)) for _ in range(6))
        follower.send_all([("XREAD", "BLOCK", 0, "STREAMS", "stream", 0)])
        popper.send_all([("BLPOP", "list", 0)])
        eventually(lambda: node.info("clients")["blocked_clients"] == 2, "the clients to block")
        disk.slow_down(600_000)
        # A pooled connection has written before, and those writes are not on disk either.
        reader.call("SET", "page", "home")
        reader.call("SET", "expired", 1, "PX", 1)
        eventually(lambda: node.info("persistence")["aof_delayed_fsync"], "the fsync to be late")

        writers[0].send_all([("XADD", "stream", "*", "field", 1)])
        writers[1].send_all([("EVAL", "return redis.call('RPUSH', KEYS[1], 1, 2)", 1, "list")])
        writers[2].send_all([("FUNCTION", "FLUSH")])
        assert follower.read()
        eventually(lambda: reader.call("LLEN", "list") == 1, "the pop")
        assert reader.call("PUBLISH", "channel", "text") == 0
        assert_reads_are_served(reader)
        assert not any(map(has_reply, [popper, *writers])), "a crash must not lose more than a few seconds"


def test_a_stuck_write_holds_only_writers(start_with_disk):
    node, disk = start_with_disk("--appendonly", "yes", "--appendfsync", "no")
    with connect(node) as reader, connect(node) as writer, connect(node) as publisher:
        disk.break_down("hung")
        reader.call("SET", "page", "home")
        for _ in range(65):
            writer.send_all([("SET", "large", MIB)])
            if has_reply(writer, 1):
                writer.read()

        def is_held():
            publisher.send_all([("PUBLISH", "channel", "text")])
            return not has_reply(publisher, 1) or publisher.read() != 0
        eventually(is_held, "the log to be full")
        assert_reads_are_served(reader)
        disk.repair()
        assert publisher.read() == 0


def test_a_change_of_the_topology_does_not_block_its_worker(start_with_disk):
    node, disk = start_with_disk("--cluster-enabled", "yes", "--io-threads", 1)
    disk.break_down("hung")
    with connect(node) as admin:
        admin.send_all([("CLUSTER", "ADDSLOTSRANGE", 0, 16383)])
        eventually(lambda: any(node.folder.glob(".slotward-topology-*")), "the write to begin")
        assert node.call("PING") and not has_reply(admin)
        disk.repair()
        assert admin.read() == resp.Status(b"OK")
