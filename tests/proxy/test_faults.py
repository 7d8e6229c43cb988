"""A cluster's proxy ports during failovers and slot moves."""

import concurrent.futures
import contextlib
import itertools
import signal
import threading
import time

import pytest

from support import harness
from support.command_table import DEBUG
from support.harness import HOST, eventually
from support.proxy import fails, primary, reader, running
from support.resp import Connection, Error, Status
from support.shards import SLOT, hand_over, open_slot, replica_of


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with running(harness.Cluster(tmp_path_factory.mktemp("proxy"), masters=2, options=DEBUG)) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    """`owner` has the key `b`, and `other` is the other master."""
    for node in shared.nodes:
        if not node.alive():
            node.start()
    shared.wait_healthy()
    shared.owner = shared.master_of("b")
    shared.other = next(shared.node_at(port) for port in shared.owners().values() if port != shared.owner.port)
    primary(shared.other).check("FLUSHALL")
    return shared


def exercise(node, stop, rounds):
    """Every reply is known in advance, so a failed, repeated or reordered command shows."""
    client, replica, (x, y) = primary(node), reader(node), (f"{{{tag}}}{node.port}" for tag in "ba")
    for number in itertools.takewhile(lambda _: not stop.wait(0.005), itertools.count(0, 4)):
        *replies, size = client.pipeline([
            ["INCR", x], ["INCRBY", y, 4], ["EVAL", "return redis.call('INCR', KEYS[1])", 1, x], ["INCR", x],
            ["MULTI"], ["INCR", x], ["EXEC"], ["MGET", x, y], ["BLPOP", "{b}none", 0.001], ["KEYS", "*old*"]])
        del replies[4:6]
        assert replies == [number + 1, number + 4, number + 2, number + 3, [number + 4],
                           [b"%d" % (number + 4)] * 2, None]
        assert len(size) == 20
        replica.check("GET", x)
        rounds[node] += 1


@contextlib.contextmanager
def load(entries):
    """Yields a function that waits until every client has made progress."""
    primary(entries[0]).pipeline([["SET", f"{{b}}old{number}", 1] for number in range(20)])
    stop, rounds = threading.Event(), dict.fromkeys(entries, 0)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        futures = [pool.submit(exercise, node, stop, rounds) for node in entries]

        def progress():
            before = dict(rounds)
            eventually(lambda: any(future.done() for future in futures)
                       or all(rounds[node] > before[node] + 1 for node in entries), "progress")

        try:
            progress()
            yield progress
            progress()
        finally:
            stop.set()
            for future in futures:
                future.result()


def move_slot(source, target):
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: target.call("EXISTS", "b") is not None, "the move")


def test_no_request_fails_in_handovers_and_slot_moves(cluster):
    waiters = [primary(node) for node in cluster.nodes]
    for waiter in waiters:
        waiter.send_all([["XREAD", "BLOCK", 0, "STREAMS", "{b}s", "$"], ["BLPOP", "{b}q", 0]])
    eventually(lambda: cluster.owner.info("clients")["blocked_clients"] >= len(waiters), "the clients to block")
    with load(cluster.nodes) as progress:
        source, target = cluster.owner, cluster.other
        for _ in range(2):
            hand_over(cluster, source := replica_of(cluster, source))
            progress()
            move_slot(source, target)
            source, target = target, source
    primary(source).pipeline([["XADD", "{b}s", "1-1", "f", "v"], ["RPUSH", "{b}q", *"wxyz"]])
    assert all(waiter.read()[0][1][0][0] == b"1-1" for waiter in waiters)
    assert sorted(waiter.read()[1] for waiter in waiters) == [b"w", b"x", b"y", b"z"]


def test_a_replica_that_is_behind_the_topology_redirects_reads_of_moved_slots(cluster):
    source, target = cluster.owner, cluster.other
    replica, client = replica_of(cluster, source), primary(source)
    client.check("SET", "b", "v")
    direct = Connection(replica.port)
    direct.call("READONLY")
    eventually(lambda: direct.call("GET", "b") == b"v", "the key")
    source.call("DEBUG", "REPLICATE", "PING", "slots 1000000;0-9;")
    eventually(lambda: fails(direct.call("GET", "b"), "MOVED"), "a redirect")
    assert reader(replica).call("GET", "b") == b"v"

    stream = Connection(source.port)
    stream.send_all([["SYNC"]])
    assert any(line.startswith(b"$") for line in stream.file), "the snapshot begins"
    move_slot(source, target)
    first = next(line for line in stream.file if line.startswith((b"slots ", b"UNLINK")))
    stream.close()
    assert first.startswith(b"slots "), "the master logs its slots before the deletion"
    move_slot(target, source)
    eventually(lambda: direct.call("GET", "b") == b"v", "the slot to return")


def test_info_counts_a_moving_slot_once(cluster):
    client = primary(cluster.other)
    client.pipeline([["SET", f"{{b}}{number}", "x" * 10_000] for number in range(200)])
    cluster.owner.call("CONFIG", "SET", "slot-migration-bytes-per-second", 50_000)
    try:
        cluster.other.call("CLUSTER", "MIGRATION", "IMPORT", SLOT, SLOT)
        eventually(lambda: cluster.other.call("DBSIZE"), "the first keys")
        assert b"db0:keys=200," in client.call("INFO", "keyspace")
    finally:
        cluster.owner.call("CONFIG", "SET", "slot-migration-bytes-per-second", 0)
    eventually(lambda: cluster.owner.call("DBSIZE") == 0, "the move")


def test_a_pipeline_runs_whole_although_its_client_has_closed(cluster):
    for number in range(1, 11):
        client = primary(cluster.other)
        client.send_all([["INCR", "b"], ["PING"]] * 4)
        client.close()
        eventually(lambda: cluster.owner.call("GET", "b") == str(4 * number), "all increments")


def test_no_request_fails_when_the_owner_stops(cluster):
    with load([node for node in cluster.nodes if node is not cluster.owner]):
        assert cluster.owner.stop() == 0


def test_no_request_fails_while_keys_migrate_one_by_one(cluster):
    source, target, client = cluster.owner, cluster.other, primary(cluster.owner)
    with load(cluster.nodes) as progress:
        open_slot(source, target)
        while keys := source.call("CLUSTER", "GETKEYSINSLOT", SLOT, 9):
            source.call("MIGRATE", HOST, target.port, "", 0, 5000, "KEYS", *keys)
            progress()
            assert client.call("DBSIZE") == 28
            assert len(client.call("SCAN", 0, "MATCH", "*old*", "COUNT", 1)[1]) == 20
        assert client.pipeline([["WATCH", "{b}old0"], ["MULTI"], ["INCR", "{b}old0"], ["EXEC"]])[-1] == [2]
        for node in (target, source):
            node.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.call("CLUSTER", "MYID"))


@pytest.mark.real_timing
def test_handovers_under_wait_and_in_sync_queries(cluster):
    def repeat(node, *commands):
        client = primary(node)
        client.check("CLIENT", "WRITE-ACKS", "INSYNC" if len(commands) == 1 else "ASYNC")
        while not stop.is_set():
            for command in commands:
                client.check(*command.split())

    def full_syncs():
        return sum(node.info("stats")["sync_full"] for node in cluster.nodes)

    stop, before, master = threading.Event(), full_syncs(), cluster.owner
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        futures = [pool.submit(repeat, cluster.other, "INCR b", "WAIT 2 1", "WAIT 2 1") for _ in range(2)]
        futures += [pool.submit(repeat, node, "TS.MGET FILTER a=b") for node in cluster.nodes]
        try:
            for _ in range(4):
                hand_over(cluster, master := replica_of(cluster, master))
        finally:
            stop.set()
    assert [future.exception() for future in futures] == [None] * 6 and full_syncs() == before


def test_a_starting_entry_waits_for_the_topology(cluster):
    entry = replica_of(cluster, cluster.owner)
    entry.kill()
    entry.command += ["--replica-serve-stale-data", "no"]
    entry.start(wait=False)
    del entry.command[-2:]
    client = eventually(lambda: primary(entry), "the port")
    assert client.check("PING") and client.call("DBSIZE") == 0
    entry.kill()


def test_scan_misses_no_key_across_a_handover(cluster):
    client, keys = primary(cluster.other), {b"{b}%d" % number for number in range(500)}
    client.pipeline([["SET", key, 1] for key in keys])
    cursor, first = client.call("SCAN", 0, "COUNT", 250)
    hand_over(cluster, successor := replica_of(cluster, cluster.owner))
    # A node that has just restarted waits for a lease before it serves.
    eventually(lambda: successor.call("EXISTS", "{b}0"), "the new master to serve")
    assert len(first) < 500 and {*first, *client.call("SCAN", cursor, "COUNT", 1000)[1]} == keys


@pytest.mark.real_timing
def test_a_write_to_a_frozen_master_is_not_repeated(cluster):
    writer, getter, watcher, waiter = (primary(cluster.other) for _ in range(4))
    waiter.check("SET", "{b}w", 1)
    assert writer.pipeline([["INCR", "b"], ["WAIT", 1, 0]]) == [1, 1]
    watcher.check("WATCH", "b")
    cluster.owner.signal(signal.SIGSTOP)
    getter.send_all([["GET", "b"]])
    assert fails(writer.call("INCR", "b"), "UNCONFIRMED") and getter.read() == b"1"
    assert watcher.pipeline([["MULTI"], ["INCR", "b"], ["EXEC"]])[-1] is None
    assert fails(waiter.call("WAIT", 0, 0), "UNCONFIRMED")
    assert writer.call("INCR", "b") == 2
    cluster.owner.kill()


def test_a_lost_shard_fails_a_long_pipeline_after_one_timeout(cluster):
    for node in (replica_of(cluster, cluster.owner), cluster.owner):
        node.kill()
    client = primary(cluster.other)
    client.send_all([["GET", "b"]] * 2000)
    assert all(fails(client.read(), cluster.owner.address) for _ in range(2000))


def test_a_removed_entry_closes_its_clients(folder):
    with running(harness.Cluster(folder, masters=1, sentinel_count=1)) as cluster:
        master = cluster.master_of("b")
        entry = replica_of(cluster, master)
        client = primary(entry)
        assert client.call("BLPOP", "b", 0.2) is None
        assert harness.run_binary("cluster", "remove", entry.address, "--accept-risk", entry.address,
                                  "--cluster", master.address)[0] == 0
        assert client.file.read() == b""


@pytest.mark.parametrize("maxmemory", [0, "1gb"])
def test_a_transaction_that_was_queued_before_a_handover_is_redirected(cluster, maxmemory):
    old, new = cluster.owner, replica_of(cluster, cluster.owner)
    old.call("CONFIG", "SET", "maxmemory", maxmemory)
    direct, proxied = Connection(old.port), primary(old)
    for client in (direct, proxied):
        assert client.call("MULTI") and client.call("INCR", "b") == Status(b"QUEUED")
    hand_over(cluster, new)
    assert fails(direct.call("EXEC"), f"MOVED {SLOT} {new.address}")
    assert proxied.call("EXEC") == [1]
    old.call("CONFIG", "SET", "maxmemory", 0)


def test_clients_are_not_refused_in_a_handover_that_has_waited_for_a_script(cluster):
    old, new = cluster.owner, replica_of(cluster, cluster.owner)
    other_key = next(key for key in map(str, itertools.count()) if cluster.master_of(key) is old)
    # A change to a large value cannot be undone, so the handover must let the script end.
    # The script outlasts the master's lease. It returns 1 if the reader is still paused by then.
    script = """local function field(name) return tonumber(string.match(redis.call('INFO'), name .. ':(%d+)')) end
                redis.call('APPEND', KEYS[1], 'x')
                repeat until field('blocked_clients') > 0
                local deadline = field('server_time_usec') + 1500000
                repeat until field('blocked_clients') == 0 or field('server_time_usec') > deadline
                return field('blocked_clients')"""
    old.call("SET", "b", "x" * 100_000)
    holder, client = Connection(old.port), Connection(old.port)
    holder.send_all([["EVAL", script, 1, "b"]])

    def read_until_refused():
        while not isinstance(reply := client.call("GET", other_key), Error):
            pass
        return reply

    with concurrent.futures.ThreadPoolExecutor() as pool:
        first_error = pool.submit(read_until_refused)
        hand_over(cluster, new)
        assert fails(first_error.result(), "MOVED")
    assert holder.read() == 1


def test_a_handover_does_not_wait_for_a_transaction_that_it_has_paused(cluster):
    old, new = cluster.owner, replica_of(cluster, cluster.owner)
    other_key = next(key for key in map(str, itertools.count()) if cluster.master_of(key) is old)
    holder, client = Connection(old.port), Connection(old.port)
    holder.send_all([["EVAL", "while true do redis.call('GET', KEYS[1]) end", 1, "b"]])
    # A handover ends a script at once if that has run for a second.
    time.sleep(1.2)
    client.send_all([["INCR", other_key], ["MULTI"], ["INCR", "b"], ["EXEC"]])
    eventually(lambda: old.call("GET", other_key) == "1", "the first write")
    hand_over(cluster, new)
    first, _, _, result = (client.read() for _ in range(4))
    # It would run on the old master if the handover had waited until its pause ended.
    assert first == 1 and isinstance(result, Error)
