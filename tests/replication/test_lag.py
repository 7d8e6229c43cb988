"""A master slows its writers for a replica that is behind, but never stops for one that is dead."""

import contextlib
import signal
import threading
import time

from support.harness import HOST, PlainGroup, eventually
from support.heavy_writes import MB, keys, overwrite, repeating
from support.resp import Connection, Status, encode
from support.shards import in_sync_replicas, pair
from support.slow_link import SlowLink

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


def write(master, count):
    client = Connection(master.port)
    for number in range(count):
        assert client.call("SET", number % 10, VALUE) == Status(b"OK")


def test_writes_faster_than_a_replica_cause_no_full_sync(start_node):
    master = start_node(*BUFFER_LIMIT, "--repl-backlog-size", "1mb")
    with SlowLink(master.port, 12 * MB) as link:
        start_node("--replicaof", HOST, link.port)
        master.wait_replicated(1)
        write(master, 400)
        assert "too far behind" not in master.log
        master.wait_replicated(1)
    assert master.info("stats")["slotward_repl_throttled_writes"] > 0


def test_hundreds_of_writers_with_large_values_cause_no_full_sync(start_node):
    master = start_node(*BUFFER_LIMIT, "--repl-backlog-size", "1mb")
    with SlowLink(master.port, 25 * MB) as link, contextlib.ExitStack() as ending:
        start_node("--replicaof", HOST, link.port)
        master.wait_replicated(1)
        clients = [ending.enter_context(contextlib.closing(Connection(master.port))) for _ in range(400)]
        request = encode(("SET", "key", VALUE))
        for client in clients:
            client.send(request)
        assert all(client.read() == Status(b"OK") for client in clients)
        master.wait_replicated(1)
    assert master.info("stats")["sync_full"] == 1


def test_a_paced_replica_becomes_promotable_again_after_a_pause(folder):
    group = PlainGroup(folder, nodes=2, options=("--repl-max-lag", 3), sentinel_count=1)
    master, replica = group.nodes
    with SlowLink(master.port, 6 * MB) as link, contextlib.ExitStack() as ending:
        ending.callback(group.kill)
        master.command += ["--announce-port", str(link.port)]
        for process in (*group.sentinels, master):
            process.start()
        eventually(lambda: master.call("SET", "key", 1), "a master")
        replica.start()
        eventually(lambda: in_sync_replicas(master) == 1, "the replica to join")
        replica.signal(signal.SIGSTOP)
        eventually(lambda: master.call("INCR", "key") and in_sync_replicas(master) == 0, "the removal")
        # The import has a head start, and then runs at the speed of the link.
        overwrite(master, keys("import", 8))
        with repeating(lambda: overwrite(master, keys("import", 1)), pause_s=0.01):
            replica.signal(signal.SIGCONT)
            eventually(lambda: in_sync_replicas(master) == 1, "the replica to join again", deadline_s=20)
        assert master.info("stats")["sync_full"] == 1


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
