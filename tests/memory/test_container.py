"""A node reads the memory limit of its cgroup."""

import contextlib
import time

import pytest

from memory.usage import CACHE, MIB, peak_bytes
from scenarios.guarantees import planned_bytes, tables
from support import harness
from support.cgroups import limit_container
from support.chart import needs_helm, render
from support.command_table import DEBUG
from support.resp import Connection, Error


@pytest.mark.privileged
def test_maxmemory_follows_the_limit_of_the_container(folder, tmp_path):
    node = harness.node(folder)
    resize = limit_container(node, tmp_path, 200)
    try:
        node.start()
        assert node.info("memory")["slotward_container_memory"] == 200 * MIB
        assert "memory limit is 200.00M and maxmemory is not set below it" in node.log
        assert b"container" in Connection(node.port).call("SETRANGE", "key", 300 * MIB, "x")
        node.call("CONFIG", "SET", "maxmemory", "50%")
        assert node.info("memory")["maxmemory"] == 100 * MIB
        resize(400)
        harness.eventually(lambda: node.info("memory")["maxmemory"] == 200 * MIB, "the new limit")
        assert node.client().config_get("maxmemory") == {"maxmemory": "50%"}
    finally:
        node.kill()


@pytest.mark.privileged
def test_clients_that_do_not_read_stay_within_the_container(folder, tmp_path):
    node = harness.node(folder, *CACHE, *DEBUG, "--maxmemory", "70%")
    limit_container(node, tmp_path, 200)
    with contextlib.ExitStack() as stack:
        stack.callback(node.kill)
        node.start()
        node.call("DEBUG", "POPULATE", 14_000, "old", 10_000)
        node.call("HSET", "hash", "field", bytes(10_000))
        for _ in range(10):
            client = stack.enter_context(contextlib.closing(Connection(node.port)))
            client.send_all([("HGET", "hash", "field")] * 2000)
        harness.eventually(lambda: node.info("stats")["evicted_clients"] >= 5, "the clients to be disconnected")
        assert node.info("memory")["used_memory_peak"] < 200 * MIB
        assert node.call("DBSIZE") > 8000


@pytest.mark.privileged
def test_writers_wait_for_a_stalled_snapshot_rather_than_exceed_the_container(folder, tmp_path):
    node = harness.node(folder, *DEBUG, "--rdb-key-save-delay", 10_000_000)
    limit_container(node, tmp_path, 256)
    with contextlib.ExitStack() as stack:
        stack.callback(node.kill)
        node.start()
        node.call("DEBUG", "POPULATE", 14_000, "key", 10_000)
        node.call("BGSAVE")
        harness.eventually(lambda: node.info("persistence")["current_save_keys_processed"], "the snapshot's delay")
        clients = [stack.enter_context(contextlib.closing(Connection(node.port))) for _ in range(10)]
        for first, client in enumerate(clients):
            client.send_all([("EXPIRE", f"key:{number}", 3600) for number in range(first, 14_000, 10)])
        harness.eventually(lambda: peak_bytes(node) > 200 * MIB, "the snapshot's buffer to grow")
        written = -1
        while written < (written := node.info("keyspace")["db0"]["expires"]):
            time.sleep(1)
        assert peak_bytes(node) < 256 * MIB
        node.call("CONFIG", "SET", "rdb-key-save-delay", 0)
        assert {client.read() for client in clients for _ in range(1400)} == {1}


@pytest.mark.privileged
@pytest.mark.parametrize("maxmemory", ["0", "1gb"])
def test_writes_are_refused_before_the_container_is_full(folder, tmp_path, maxmemory):
    node = harness.node(folder, *CACHE, "--maxmemory", maxmemory)
    limit_container(node, tmp_path, 128)
    try:
        node.start()
        with contextlib.closing(Connection(node.port)) as client:
            replies = [client.call("SET", number, bytes(500_000)) for number in range(300)]
        stored = sum(not isinstance(reply, Error) for reply in replies)
        assert b"OOM" in replies[-1]
        assert peak_bytes(node) < 128 * MIB
        assert node.call("DBSIZE") == stored > 50
        assert node.info("memory")["maxmemory_policy"] == "noeviction"
    finally:
        node.kill()


@pytest.mark.privileged
@pytest.mark.parametrize("route", ["stream", "full sync"])
def test_a_replica_stays_within_its_container(start_node, folder, tmp_path, route):
    master = start_node("--save", "", "--rdbcompression", "no", "--repl-diskless-sync-delay", "0")
    replica = harness.node(folder, "--save", "", "--replicaof", harness.HOST, master.port)
    limit_container(replica, tmp_path, 48)
    try:
        if route == "stream":
            replica.start()
            harness.eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the first sync")
        for number in range(500):
            master.call("SET", number, bytes(100_000))
        if route == "full sync":
            replica.start()
        harness.eventually(lambda: "the container's memory has no room" in replica.log, "the replica to stop")
        assert replica.info("memory")["used_memory_peak"] < 48 * MIB
    finally:
        replica.kill()


@needs_helm
@pytest.mark.privileged
@pytest.mark.parametrize(
    ("values", "optional_rows"),
    [
        ({}, ["An AOF"]),
        ({"settings": {"appendonly": False}}, []),
        ({"tier": {"size": "1Gi"}, "region": {"name": "east", "secretName": "ca"}}, ["An AOF", "A tier", "Active"]),
    ],
)
def test_the_chart_and_the_node_follow_the_memory_plan(folder, tmp_path, values, optional_rows):
    text = render(values)["ConfigMap", "prod-slotward"]["data"]["slotward.conf"]
    settings = dict(line.split(" ", 1) for line in text.splitlines() if line)
    maxmemory = int(settings["maxmemory"])
    rows = [row for row in tables()["Memory"] if row.startswith(("Data", "A snapshot", "A master", *optional_rows))]
    assert planned_bytes("Memory", rows, maxmemory) <= 1024 * MIB < planned_bytes("Memory", rows, maxmemory + MIB)
    if "region" in values:
        return
    node = harness.node(folder, "--appendonly", settings["appendonly"])
    limit_container(node, tmp_path, 1024)
    try:
        assert node.start().info("memory")["maxmemory"] == maxmemory
        node.call("CONFIG", "SET", "maxmemory", maxmemory)
        assert "OOM killer" not in node.log
        node.call("CONFIG", "SET", "maxmemory", "70%")
        harness.eventually(lambda: f"set maxmemory {maxmemory // MIB}mb\n" in node.log, "the warning")
    finally:
        node.kill()
