"""A query sees every acknowledged document or fails: during index builds, failovers and key-by-key moves."""

import concurrent.futures
import contextlib
import http.client
import json
import threading
import time

import pytest
import redis

from commands.test_vector import follow
from support import harness, shards
from support.harness import HOST, eventually
from support.resp import Connection

DEBUG = ("--enable-debug-command", "yes")
QUERIES = [("FT.SEARCH", "i", "*"), ("FT.AGGREGATE", "i", "*"), ("FT.AGGREGATE", "i", "*", "WITHCURSOR"),
           ("FT.PROFILE", "i", "SEARCH", "QUERY", "*"), ("FT.TAGVALS", "i", "tag"), ("FT.SPELLCHECK", "i", "rad"),
           ("FT.DROPINDEX", "i", "DD")]


def fill(client, size=100, prefix="d"):
    pipe = client.pipeline(transaction=False)
    for number in range(size):
        pipe.hset(f"{prefix}{number}", mapping={"text": f"red w{number}", "tag": "a", "price": number})
    pipe.execute()


def create(node):
    node.call("FT.CREATE", "i", "SCHEMA", "text", "TEXT", "tag", "TAG")


def count(node, query="*"):
    return node.call("FT.SEARCH", "i", query, "LIMIT", 0, 0, "TIMEOUT", 0)[0]


def pause(node, is_paused=True):
    node.call("DEBUG", "PAUSE-INDEXING", int(is_paused))


def is_ready(port):
    web = http.client.HTTPConnection(HOST, port)
    web.request("GET", "/health/ready")
    return web.getresponse().status == 200


def is_master(node):
    return node.info("replication")["role"] == "master"


@pytest.fixture
def cluster(shared_cluster):
    yield shared_cluster
    next(filter(is_master, shared_cluster.nodes)).call("FT._DROPINDEXIFX", "i")
    shared_cluster.client().flushall()


def check_builds(coordinator, builder):
    pause(builder)
    create(coordinator)
    builder.call("CONFIG", "SET", "search-indexing-timeout", 0)
    for query in QUERIES:
        with pytest.raises(redis.BusyLoadingError, match="being built"):
            coordinator.call(*query)
    builder.call("CONFIG", "SET", "search-partial-results", "yes")
    coordinator.call("CONFIG", "SET", "search-partial-results", "yes")
    assert count(coordinator) < 100
    coordinator.call("CONFIG", "SET", "search-partial-results", "no")
    builder.call("CONFIG", "SET", "search-indexing-timeout", 10_000)
    threading.Timer(0.2, pause, [builder, False]).start()
    assert count(coordinator) == 100
    builder.call("CONFIG", "SET", "search-partial-results", "no")

    pause(builder)
    coordinator.call("FT.ALTER", "i", "SCHEMA", "ADD", "price", "NUMERIC")
    assert count(coordinator, "red @tag:{a}") == 100
    threading.Timer(0.2, pause, [builder, False]).start()
    assert count(coordinator, "@price:[0 99]") == 100


def test_a_query_waits_for_a_build_or_fails(start_node):
    node = start_node(*DEBUG)
    fill(node.client())
    check_builds(node, node)


def test_a_query_waits_for_another_masters_build_or_fails(cluster):
    fill(cluster.client())
    check_builds(cluster.master_of("a"), cluster.master_of("b"))


def test_a_transaction_builds_the_index_or_fails(start_node):
    node = start_node(*DEBUG)
    fill(node.client())
    pause(node)
    create(node)
    script = "return redis.call('FT.SEARCH', 'i', '*')[1]"
    with pytest.raises(redis.BusyLoadingError):
        node.call("EVAL", script, 0)
    pipe = node.client().pipeline()
    assert pipe.execute_command("DEBUG", "PAUSE-INDEXING", 0).eval(script, 0).execute()[1] == 100


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_a_restarted_node_is_ready_when_its_indexes_are(start_node, appendonly):
    port = harness.free_port()
    node = start_node("--http-port", port, "--appendonly", appendonly, "--search-indexing-timeout", 0)
    fill(node.client(), 10_000)
    create(node)
    node.call("SAVE")
    node.stop()
    node.start()
    eventually(lambda: is_ready(port), "readiness", 120)
    assert count(node) == 10_000

    slow = ("FT.AGGREGATE", "i", "*", "LOAD", 1, "@price", "GROUPBY", 0, "REDUCE", "SUM", 1, "@price")
    node.call("CONFIG", "SET", "search-timeout", 1)
    with pytest.raises(redis.ResponseError, match="Timeout"):
        node.call(*slow, protocol=3)
    node.call("CONFIG", "SET", "search-on-timeout", "return")
    with pytest.raises(redis.ResponseError, match="Timeout"):
        node.call(*slow)
    assert node.call(*slow, protocol=3)["warning"] == ["Timeout limit was reached"]


def sees_indexing(sentinel, node):
    report = json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS"))
    return any(member["indexing"] for shard in report["shards"] for member in shard["members"]
               if member["address"] == node.address)


def check_failover_waits(master, replica, request, sentinels=()):
    pause(replica)
    create(master)
    eventually(lambda: replica.call("FT._LIST") == ["i"], "the replica to have the index")
    # The master learns of the build from the next acknowledgement, the sentinels from a heartbeat.
    master.call("SET", "a", "acknowledged")
    master.wait_replicated(1)
    eventually(lambda: all(sees_indexing(sentinel, replica) for sentinel in sentinels), "the sentinels to know")
    request()
    time.sleep(1)
    assert not is_master(replica)
    assert master.call("SET", "a", "writes continue")
    pause(replica, False)
    eventually(lambda: is_master(replica), "the failover")
    assert count(replica) == 100


def test_failover_and_readiness_wait_for_a_replicas_indexes(start_node):
    port = harness.free_port()
    master, replica = start_node(), start_node(*DEBUG, "--http-port", port)
    fill(master.client())
    follow(replica, master)
    eventually(lambda: is_ready(port), "readiness")

    def request():
        assert is_ready(port), "FT.CREATE must not take all nodes out of service"
        master.call("FAILOVER")

    check_failover_waits(master, replica, request)
    pause(replica)
    replica.call("DEBUG", "RELOAD")
    assert not is_ready(port)


@pytest.mark.parametrize("way", ["sentinel", "stop"])
def test_a_groups_failover_waits_for_a_replicas_indexes(folder, way):
    group = harness.PlainGroup(folder, nodes=2, options=DEBUG)
    try:
        group.start()
        master, replica = shards.pair(group)
        fill(master.client())
        requests = {"sentinel": lambda: group.sentinels[0].call("SENTINEL", "FAILOVER", "mymaster"),
                    "stop": lambda: master.signal(15)}
        check_failover_waits(master, replica, requests[way], group.sentinels)
    finally:
        group.kill()


def test_a_clusters_failover_waits_for_a_replicas_indexes(cluster):
    fill(cluster.client())
    master = cluster.master_of("a")
    replica = shards.replica_of(cluster, master)

    def request():
        *_, errors = harness.run_binary("cluster", "ok-to-stop", master.address, "--cluster", master.address)
        assert "building search indexes" in errors
        replica.call("CLUSTER", "FAILOVER")

    check_failover_waits(master, replica, request, cluster.sentinels)
    cluster.wait_healthy()


def test_a_clusters_cursor_skips_no_rows_after_a_timeout(cluster):
    node = cluster.master_of("a")
    create(node)
    fill(node.client(), 3000, "{a}")
    rows, _ = node.call("FT.AGGREGATE", "i", "*", "TIMEOUT", 1, "LOAD", 1, "@price", "WITHCURSOR", "COUNT", 9999)
    assert len(rows[1:]) == 3000


def test_a_shard_refuses_a_coordinator_with_stale_definitions(cluster):
    node = cluster.master_of("a")
    create(node)
    question = ("SLOTWARD", "ASK", "search", 0, "0-16383", 0, "i", "plain", "*")
    with contextlib.closing(Connection(node.port)) as connection:
        eventually(lambda: "latest index definitions" in repr(connection.call(*question)), "the refusal")


def test_each_key_is_found_once_while_its_slot_migrates(cluster):
    source, target, other = map(cluster.master_of, "abc")
    create(source)
    fill(source.client(), prefix="{a}")
    for number in range(20):
        source.call("TS.CREATE", f"{{a}}s{number}", "LABELS", "kind", "x")
    slot, done = source.call("CLUSTER", "KEYSLOT", "a"), threading.Event()

    def check(node):
        assert count(node) == 100
        assert node.call("FT.AGGREGATE", "i", "*", "TIMEOUT", 0, "GROUPBY", 0, "REDUCE", "COUNT", 0)[1][1] == "100"
        assert len(node.call("TS.QUERYINDEX", "kind=x")) == 20

    def keep_checking(node):
        while not done.is_set():
            check(node)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        readers = [pool.submit(keep_checking, node) for node in (source, target, other)]
        try:
            source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.call("CLUSTER", "MYID"))
            check(other)
            target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
            while keys := source.call("CLUSTER", "GETKEYSINSLOT", slot, 3):
                source.call("MIGRATE", HOST, target.port, "", 0, 10_000, "KEYS", *keys)
            check(other)
            successor = shards.replica_of(cluster, target)
            shards.hand_over(cluster, successor)
            check(other)
            for node in (successor, source):
                node.call("CLUSTER", "SETSLOT", slot, "NODE", successor.call("CLUSTER", "MYID"))
            check(other)
        finally:
            done.set()
        for reader in readers:
            reader.result()


@pytest.mark.parametrize("is_indexed_first", [True, False])
def test_expired_documents_are_in_no_count_or_page_before_they_are_deleted(start_node, is_indexed_first):
    master = start_node(*DEBUG)
    replica = start_node("--replicaof", f"{HOST} {master.port}")
    master.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    create = ("FT.CREATE", "i", "SCHEMA", "price", "NUMERIC", "SORTABLE")
    if is_indexed_first:
        master.call(*create)
    fill(master.client(), 1000)
    with master.client().pipeline(transaction=False) as pipe:
        for number in range(995):
            pipe.pexpire(f"d{number}", 2000)
        pipe.persist("d0").rename("d1", "renamed").execute()
    if not is_indexed_first:
        master.call(*create)
    master.wait_replicated(1)
    eventually(lambda: not replica.call("EXISTS", "d994"), "the documents to expire")
    for node in (replica, master):
        assert node.call("DBSIZE") == 1000
        assert node.call("FT.SEARCH", "i", "*", "NOCONTENT", "SORTBY", "price", "LIMIT", 0, 2) == [6, "d0", "d995"]
        assert node.call("FT.AGGREGATE", "i", "*", "GROUPBY", 0, "REDUCE", "COUNT", 0)[1][1] == "6"
