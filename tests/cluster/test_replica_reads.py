"""What the reader of a replica sees: its shard's data or a refusal, and writes in their order."""

import contextlib
import signal
import socket

import pytest

from support import harness, resp
from support.harness import HOST, eventually
from support.shards import SLOT, hand_over, replica_of, write

KEY = "{b}key0"
SCRIPT = "return redis.call('GET', KEYS[1])"
READS = [("GET", KEY), ("EXISTS", KEY), ("EVAL", SCRIPT, 1, KEY), ("EVAL_RO", SCRIPT, 1, KEY), ("SCAN", 0),
         ("KEYS", "*"), ("RANDOMKEY",), ("DBSIZE",)]
# A snapshot of 100 keys then takes longer than any test.
SLOW_SNAPSHOTS = ("CONFIG", "SET", "rdb-key-save-delay", 1_000_000)
FAST_SNAPSHOTS = ("CONFIG", "SET", "rdb-key-save-delay", 0)


def reader(node):
    connection = resp.Connection(node.port)
    connection.call("READONLY")
    return connection


def assert_refuses_reads(node, *codes):
    with contextlib.closing(reader(node)) as connection:
        for command in READS:
            reply = connection.call(*command)
            assert isinstance(reply, resp.Error) and any(code in str(reply) for code in codes), (command, reply)
        assert not isinstance(connection.call("PING"), resp.Error)


def listed_ports(node):
    with contextlib.closing(resp.Connection(node.port)) as connection:
        return {entry[1] for slots in connection.call("CLUSTER", "SLOTS") for entry in slots[2:]}


def test_a_replica_without_sentinels_answers_no_read_before_its_first_sync(start_node):
    master = start_node()
    write(master, "key")
    master.call(*SLOW_SNAPSHOTS)
    replica = start_node("--replicaof", HOST, master.port)
    assert_refuses_reads(replica, "LOADING")
    master.call(*FAST_SNAPSHOTS)
    eventually(lambda: replica.call("GET", KEY) == "x", "the first sync")
    master.call("FLUSHALL")
    eventually(lambda: replica.call("DBSIZE") == 0, "the flush")
    master.kill()
    eventually(lambda: replica.info("replication")["master_link_status"] == "down", "the link to end")
    assert replica.call("GET", KEY) is None, "this empty data set is the master's"


@pytest.mark.parametrize("has_files", [False, True])
def test_a_restarted_replica_is_neither_listed_nor_read_until_it_has_synced(start, has_files):
    cluster = start("--save", "", "--repl-backlog-size", "16kb", masters=1, sentinels=1)
    master, replica = cluster.nodes
    if has_files:
        replica.call("SAVE")
    replica.kill()
    eventually(lambda: listed_ports(master) == {master.port}, "the replica to be down")
    write(master, "key", value="x" * 20_000)
    master.call(*SLOW_SNAPSHOTS)
    replica.start()

    def is_syncing():
        assert listed_ports(master) == {master.port}
        return replica.info("replication").get("master_sync_in_progress")
    eventually(is_syncing, "the full sync")
    assert_refuses_reads(replica, "LOADING", "MOVED")
    assert listed_ports(master) == {master.port}
    master.call(*FAST_SNAPSHOTS)
    eventually(lambda: replica.port in listed_ports(master), "the replica to be listed")
    with contextlib.closing(reader(replica)) as connection:
        assert connection.call("EXISTS", KEY) == 1


def test_a_replica_of_another_shard_answers_no_read_before_it_has_that_shards_data(start):
    cluster = start(masters=2, sentinels=1)
    master, other = cluster.nodes[:2]
    replica = replica_of(cluster, other)
    write(master, "key")
    master.call(*SLOW_SNAPSHOTS)
    replica.call("CLUSTER", "REPLICATE", master.call("CLUSTER", "MYID"))
    eventually(lambda: replica.info("replication")["master_port"] == master.port, "the new master")
    assert_refuses_reads(replica, "LOADING", "MOVED")


def test_a_replica_lists_no_key_of_a_slot_in_transit(start):
    cluster = start(masters=2, sentinels=1)
    source, target = cluster.nodes[:2]
    replica = replica_of(cluster, target)
    write(source, "key", count=1000, value="x" * 10_000)
    source.call("CONFIG", "SET", "rdb-key-save-delay", 20_000)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: replica.call("DBSIZE"), "the first keys")
    assert (replica.call("KEYS", "*"), replica.call("RANDOMKEY"), replica.call("SCAN", 0)[1]) == ([], None, [])
    for node in (target, replica):
        assert node.call("CLUSTER", "COUNTKEYSINSLOT", SLOT) == 0
        assert node.call("CLUSTER", "GETKEYSINSLOT", SLOT, 10) == []
    source.call(*FAST_SNAPSHOTS)
    eventually(lambda: len(replica.call("KEYS", "*")) == 1000, "the whole slot")


def test_readers_of_a_replica_notice_no_planned_failover(start):
    cluster = start(masters=1, sentinels=1)
    master, replica = cluster.nodes
    bystander = cluster.add_node("--cluster-enabled", "yes").start()
    status, _, errors = harness.run_binary("cluster", "add", bystander.address, "--cluster", master.address)
    assert status == 0, errors
    eventually(cluster.promotable, "both replicas")
    waiters = {node: reader(node) for node in (replica, bystander)}
    for node, waiter in waiters.items():
        eventually(lambda waiter=waiter: waiter.call("XLEN", "events") == 0, "the replica to serve")
        waiter.send_all([("XREAD", "BLOCK", 0, "STREAMS", "events", "$")])
        eventually(lambda node=node: node.info("clients")["blocked_clients"] == 1, "the reader to block")
    subscriber = resp.Connection(replica.port)
    subscriber.call("SSUBSCRIBE", "news")
    hand_over(cluster, replica)
    replica.call("XADD", "events", "1-1", "a", "b")
    for waiter in waiters.values():
        assert waiter.read() == [[b"events", [[b"1-1", [b"a", b"b"]]]]]
    replica.call("SPUBLISH", "news", "text")
    assert subscriber.read() == [b"smessage", b"news", b"text"]


def read_with_commands(client):
    latest = client.get("latest")
    return latest, client.exists(f"order:{latest}")


def read_with_a_script(client):
    return client.eval("local n = redis.call('GET', 'latest') return {n, redis.call('EXISTS', 'order:' .. n)}", 0)


@pytest.mark.parametrize("read", [read_with_commands, read_with_a_script])
def test_a_replica_that_catches_up_shows_writes_in_their_order(start_node, read):
    master = start_node("--save", "")
    replica = start_node("--save", "", "--replicaof", HOST, master.port, "--io-threads", 3)
    master.call("MSET", "order:0", "x", "latest", 0)
    master.wait_replicated(1)
    client = replica.client()
    for first in range(1, 40_000, 10_000):
        last = first + 9_999
        replica.signal(signal.SIGSTOP)
        with socket.create_connection((HOST, master.port)) as writer:
            pairs = (f"SET order:{number} {'x' * 100}\r\nSET latest {number}\r\n" for number in range(first, last + 1))
            writer.sendall(("CLIENT REPLY OFF\r\n" + "".join(pairs)).encode())
            eventually(lambda last=last: master.call("GET", "latest") == str(last), "the writes")
        replica.signal(signal.SIGCONT)
        latest = None
        while latest != str(last):
            latest, exists = read(client)
            assert exists, f"order {latest} is missing"
