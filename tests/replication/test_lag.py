"""A master slows its writers for a replica that is behind, but never stops for one that is dead."""

import contextlib
import signal
import socket
import threading
import time

from support.harness import HOST, PlainGroup, eventually
from support.resp import Connection, Status, encode
from support.shards import in_sync_replicas, pair

BUFFER_LIMIT = ("--client-output-buffer-limit", "replica 8mb 0 0")
VALUE = "x" * 100_000


@contextlib.contextmanager
def starved(node):
    """The node runs for a fifth of the time, as on an overloaded host."""
    done = threading.Event()

    def starve():
        while not done.wait(0.01):
            node.process.send_signal(signal.SIGSTOP)
            time.sleep(0.04)
            node.process.send_signal(signal.SIGCONT)
    thread = threading.Thread(target=starve)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextlib.contextmanager
def slow_link(master):
    """A port that leads to the master, and passes 64 KiB per 5 ms from it."""
    def copy(source, target, pause_s):
        with contextlib.suppress(OSError), source:
            while chunk := source.recv(64 << 10):
                target.sendall(chunk)
                time.sleep(pause_s)

    def accept(listener):
        with contextlib.suppress(OSError):
            replica, upstream = listener.accept()[0], socket.create_connection((HOST, master.port))
            threading.Thread(target=copy, args=(replica, upstream, 0), daemon=True).start()
            copy(upstream, replica, 0.005)
    with socket.create_server((HOST, 0)) as listener:
        threading.Thread(target=accept, args=(listener,), daemon=True).start()
        yield listener.getsockname()[1]


def write(master, count):
    client = Connection(master.port)
    for number in range(count):
        assert client.call("SET", number % 10, VALUE) == Status(b"OK")


def test_writes_faster_than_a_replica_cause_no_full_sync(start_node):
    master = start_node(*BUFFER_LIMIT, "--repl-backlog-size", "1mb")
    with slow_link(master) as port:
        start_node("--replicaof", HOST, port)
        master.wait_replicated(1)
        write(master, 400)
        assert "too far behind" not in master.log
        master.wait_replicated(1)
    assert master.info("stats")["slotward_repl_throttled_writes"] > 0


def test_a_frozen_replica_does_not_stop_the_master(start_node):
    master = start_node(*BUFFER_LIMIT, "--repl-backlog-size", "1mb", "--repl-timeout", 3600)
    replica = start_node("--replicaof", HOST, master.port)
    master.wait_replicated(1)
    replica.signal(signal.SIGSTOP)
    write(master, 400)
    replica.signal(signal.SIGCONT)
    eventually(lambda: master.info("stats")["sync_full"] == 2, "a full sync")


def test_a_replica_acknowledges_its_progress_through_a_backlog_of_slow_commands(start_node):
    master = start_node()
    replica = start_node("--replicaof", HOST, master.port)
    master.call("SADD", "source", *range(5000))
    master.wait_replicated(1)
    replica.signal(signal.SIGSTOP)
    start = master.info("replication")["master_repl_offset"]
    client = Connection(master.port)
    client.send(encode(("SUNIONSTORE", "copy", "source")) * 200)
    assert [client.read() for _ in range(200)] == [5000] * 200
    end = master.info("replication")["master_repl_offset"]
    replica.signal(signal.SIGCONT)
    seen = set()
    while (offset := master.info("replication")["slave0"]["offset"]) < end:
        seen.add(offset)
    assert any(start + 1000 < offset < end - 1000 for offset in seen)


def test_a_failover_loses_no_more_than_repl_max_lag(folder):
    group = PlainGroup(folder, nodes=2, options=("--repl-max-lag", 4), sentinel_count=1)
    try:
        master, replica = pair(group.start())
        client = Connection(master.port)
        client.call("SADD", "source", *range(20_000))
        with starved(replica):
            while not master.info("stats")["slotward_repl_throttled_writes"]:
                client.call("SUNIONSTORE", "copy", "source")
                written_at = time.monotonic()
                assert client.call("SET", "written at", written_at) == Status(b"OK")
            assert in_sync_replicas(master) == 1
            master.kill()
        eventually(lambda: replica.info("replication")["role"] == "master", "the promotion")
        assert written_at - float(eventually(lambda: replica.call("GET", "written at"), "a lease")) <= 4
    finally:
        group.kill()


def test_a_frozen_member_leaves_the_set_before_writes_wait_for_it(folder):
    options = ("--repl-max-lag", 2)
    group = PlainGroup(folder, nodes=2, options=options, sentinel_options=("--down-after-ms", 600_000),
                       sentinel_count=1)
    try:
        master, replica = pair(group.start())
        replica.signal(signal.SIGSTOP)
        eventually(lambda: master.call("INCR", "counter") and in_sync_replicas(master) == 0, "the removal")
    finally:
        group.kill()
