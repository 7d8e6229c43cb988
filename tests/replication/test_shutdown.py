"""A master that sentinels manage shuts down while something else goes wrong."""

import concurrent.futures
import contextlib
import signal
import threading

import pytest

from support import harness
from support.harness import PlainGroup, eventually
from support.resp import Connection
from support.shards import pair


@pytest.fixture
def start_group(folder):
    groups = []

    def start(*options, nodes=2):
        groups.append(PlainGroup(folder, nodes, options, sentinel_count=1))
        return groups[-1].start()

    yield start
    for group in groups:
        group.kill()
        harness.assert_no_panic(group.nodes + group.sentinels)


@contextlib.contextmanager
def stalled(process):
    process.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.signal(signal.SIGCONT)


def count_until(port, is_done):
    """Increments a counter until that is true or the connection ends. Returns the acknowledged increments."""
    count = 0
    with contextlib.closing(Connection(port)) as writer, contextlib.suppress(ConnectionError):
        while not is_done():
            count += isinstance(writer.call("INCR", "counter"), int)
    return count


def test_a_master_waits_for_a_replica_that_stalls_in_the_handover(start_group):
    group = start_group("--save", "", "--shutdown-timeout", 60)
    master, replica = pair(group)
    with contextlib.ExitStack() as stall:
        # The master finds its replica caught up, and serves on until the sentinel asks for its consent.
        with stalled(group.sentinels[0]):
            master.signal(signal.SIGTERM)
            eventually(lambda: "Received SIGTERM" in master.log, "the shutdown to begin")
            for _ in range(20):
                master.call("INCR", "counter")
            stall.enter_context(stalled(replica))
            promotions = master.log.count("becoming master")
            # More than the sockets between them hold.
            master.call("SET", "large", "x" * 8_000_000)
            count = master.call("INCR", "counter")
        eventually(lambda: master.log.count("becoming master") > promotions or not master.alive(),
                   "the handover to fail")
    assert master.process.wait(harness.DEADLINE_S) == 0
    assert "1 of 1 replicas are in sync when shutting down" in master.log
    eventually(lambda: replica.info("replication")["role"] == "master", "a new master")
    assert int(eventually(lambda: replica.call("GET", "counter"), "the counter")) == count


@pytest.mark.parametrize("nodes", [1, 2])
def test_a_node_serves_again_after_its_final_snapshot_has_failed(start_group, nodes):
    group = start_group("--save", "3600 1", nodes=nodes)
    master = group.wait_settled()
    obstacle = master.folder / "dump.rdb"
    obstacle.unlink(missing_ok=True)
    obstacle.mkdir()
    master.signal(signal.SIGTERM)
    eventually(lambda: "Errors trying to shut down" in master.log, "the shutdown to fail")
    obstacle.rmdir()
    group.wait_settled()
    assert master.stop() == 0


def test_a_shutdown_can_be_aborted_during_its_final_snapshot(start_group):
    group = start_group("--save", "3600 1", "--enable-debug-command", "yes", nodes=1)
    master = group.wait_settled()
    master.call("DEBUG", "POPULATE", 1000)
    master.call("CONFIG", "SET", "rdb-key-save-delay", 100_000)
    with contextlib.closing(Connection(master.port)) as operator:
        master.signal(signal.SIGTERM)
        eventually(lambda: "Saving the final RDB snapshot" in master.log, "the snapshot to begin")
        assert bytes(operator.call("SHUTDOWN", "ABORT")) == b"OK"
        assert operator.call("INCR", "counter") == 1


@pytest.mark.parametrize("command", [["SHUTDOWN", "SAVE", "NOW"], ["DEBUG", "RELOAD"]], ids=" ".join)
def test_a_renewed_lease_admits_no_write_that_the_snapshot_would_miss(start_group, start_node, command):
    group = start_group("--save", "", "--enable-debug-command", "yes")
    master, _ = pair(group)
    master.call("DEBUG", "POPULATE", 10)
    # The snapshot outlasts several heartbeats.
    master.call("CONFIG", "SET", "rdb-key-save-delay", 100_000)
    with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.closing(Connection(master.port)) as operator:
        ended = threading.Event()
        writer = pool.submit(count_until, master.port, ended.is_set)
        eventually(lambda: master.call("GET", "counter"), "a first write")
        try:
            with contextlib.suppress(ConnectionError):
                assert bytes(operator.call(*command)) == b"OK"
        finally:
            ended.set()
    assert "it has changed since the snapshot" not in master.log
    if command[0] == "SHUTDOWN":
        assert master.process.wait(harness.DEADLINE_S) == 0
        group.kill()
        master = start_node("--dir", master.folder)
    assert int(master.call("GET", "counter")) >= writer.result()
