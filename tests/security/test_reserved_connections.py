"""Administrators, nodes and tools get in when clients have used up connections, memory or descriptors."""

import contextlib
import os
import resource
import socket
import urllib.request

import pytest

from support import harness
from support.command_table import Client
from support.harness import HOST, eventually
from support.proxy import fails, running
from support.resp import Connection, Status
from support.shards import SLOT, hand_over, open_slot, replica_of

FULL = "max number of clients reached"
RESERVED = 64


def fill(stack, port, *login):
    """Opens an application's connections until one is refused."""
    opened = []
    while True:
        opened.append(stack.enter_context(contextlib.closing(Connection(port))))
        if login:
            opened[-1].call("AUTH", *login)
        if fails(opened[-1].call("PUBLISH", "news", 1), FULL):
            return opened[:-1]


def leak(stack, port, count):
    """Opens connections that never send anything."""
    for _ in range(count):
        stack.enter_context(socket.create_connection((HOST, port)))


def test_an_administrator_finds_and_disconnects_the_culprit_and_failovers_work(folder):
    options = ("--maxclients", "50", "--user", "leaky", "on", ">secret", "~*", "&*", "+@all", "-@admin")
    with running(harness.Cluster(folder, masters=2, options=options)) as cluster, contextlib.ExitStack() as stack:
        master = cluster.master_of("b")
        replica = replica_of(cluster, master)
        master.call("SET", "b", "kept")
        for node in cluster.nodes:
            fill(stack, node.port, "leaky", "secret")
            assert next(iter(node.info("userstats"))) == "userstat_leaky"
            leak(stack, node.port, RESERVED + 10)
        assert fails(Connection(master.proxy_port).read(), FULL)
        hand_over(cluster, replica)
        replica.wait_replicated(1)
        replica.kill()
        eventually(lambda: master.info("replication")["role"] == "master", "the failover")
        replica.start()
        cluster.wait_healthy()
        assert harness.run_binary("health", master.pid)[0] == 0
        assert harness.run_binary("cluster", "status", "--cluster", master.address)[0] == 0
        status, output, _ = harness.run_binary("export", "--cluster", master.address)
        assert status == 0 and "kept" in output

        admin = Client(master)
        assert fails(Connection(master.port).call("GET", "b"), FULL)
        stats = master.info("userstats")["userstat_leaky"]
        assert stats["connections"] > 40
        assert admin.check("CLIENT", "KILL", "USER", "leaky") == stats["connections"]
        stack.close()
        eventually(lambda: master.call("GET", "b") == "kept", "room for applications")
        # A reserved connection becomes an ordinary one.
        assert admin.check("GET", "b") == b"kept"


def test_a_leak_replaces_neither_an_administrator_nor_an_operator(start_node):
    node = start_node("--maxclients", 3)
    with contextlib.ExitStack() as stack:
        fill(stack, node.port)
        admin, operator, sentinel, probe = (Client(node) for _ in range(4))
        admin.check("CLIENT", "LIST")
        operator.check("CLIENT", "NO-EVICT", "ON")
        sentinel.pipeline([["CLIENT", "SETNAME", "sentinel-1234-cmd"], ["PING"]])
        leak(stack, node.port, 3 * RESERVED)
        with pytest.raises(ConnectionError):
            probe.read()
        assert operator.check("SET", "key", 1) == Status(b"OK")
        assert sentinel.check("PUBLISH", "__sentinel__:hello", "hello") == 0
        assert node.info("clients")["reserved_clients"] <= RESERVED
        for command in (["SELECT", 1], ["MULTI"], ["EVAL", "return 1", 0], ["SUBSCRIBE", "news"], ["KEYS", "*"]):
            assert fails(Connection(node.port).call(*command), FULL), command
        assert admin.check("CONFIG", "SET", "maxclients", 1000) == Status(b"OK")


def test_a_leak_does_not_replace_a_user_who_may_end_it(start_node):
    node = start_node("--maxclients", 3, "--requirepass", "secret", "--user", "app", "on", "nopass", "+ping")
    with contextlib.ExitStack() as stack:
        fill(stack, node.port, "secret")
        admin = Connection(node.port)
        admin.call("AUTH", "secret")
        for _ in range(2 * RESERVED):
            stack.enter_context(contextlib.closing(Connection(node.port))).call("AUTH", "app", "")
        assert admin.call("CLIENT", "KILL", "USER", "app") > RESERVED // 2


def test_keys_migrate_between_full_nodes(folder):
    with running(harness.Cluster(folder, masters=2, options=("--maxclients", "30"))) as cluster, \
            contextlib.ExitStack() as stack:
        source, target = cluster.master_of("b"), cluster.master_of("a")
        source.call("SET", "b", "kept")
        for node in (source, target):
            fill(stack, node.port)
            leak(stack, node.port, 10)
        open_slot(source, target)
        assert source.call("MIGRATE", HOST, target.port, "b", 0, 5000) == "OK"
        assert target.call("CLUSTER", "COUNTKEYSINSLOT", SLOT) == 1


def test_idle_connections_leave_descriptors_for_a_snapshot(start_node):
    http_port = harness.free_port()
    node = start_node("--http-port", http_port)
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (256, 256))
    with contextlib.ExitStack() as stack:
        admin = Client(node)
        leak(stack, node.port, 300)
        assert fails(Connection(node.port).call("GET", "key"), FULL)
        leak(stack, http_port, 100)
        with urllib.request.urlopen(f"http://{HOST}:{http_port}/health/ready", timeout=30):
            assert admin.check("SAVE") == Status(b"OK")
        assert len(os.listdir(f"/proc/{node.pid}/fd")) < 250


def test_health_checks_and_administrators_get_in_without_descriptors(start_node):
    http_port = harness.free_port()
    node = start_node("--http-port", http_port)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Client(node))) for _ in range(100)]
        _, hard = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (len(os.listdir(f"/proc/{node.pid}/fd")) - 10, hard))
        with urllib.request.urlopen(f"http://{HOST}:{http_port}/health/ready", timeout=30) as response:
            assert response.status == 200
        leak(stack, node.port, 30)
        assert fails(Connection(node.port).call("GET", "key"), FULL)
        admin = Client(node)
        assert admin.check("CLIENT", "KILL", "TYPE", "normal") >= len(clients)
        eventually(lambda: node.call("SET", "key", 1), "room for applications")


def test_an_administrator_is_not_evicted_for_the_memory_of_exempt_clients(start_node):
    node = start_node("--maxmemory-clients", "1mb", "--requirepass", "secret")
    hog = Connection(node.port)
    hog.send_all([["AUTH", "secret"], ["CLIENT", "NO-EVICT", "ON"], ["MULTI"], ["SET", "key", "x" * (2 << 20)]])
    assert [hog.read() for _ in range(4)][-1] == Status(b"QUEUED")
    admin = Connection(node.port)
    assert admin.call("AUTH", "secret") == Status(b"OK")
    assert b"flags=xe" in admin.call("CLIENT", "LIST")
    assert admin.call("CLIENT", "KILL", "TYPE", "normal") == 1


def test_a_sentinel_answers_when_subscribers_have_used_up_maxclients(folder):
    (sentinel,) = harness.sentinels(folder, 1, "--maxclients", "5")
    sentinel.start()
    with contextlib.ExitStack() as stack:
        subscribers = [stack.enter_context(contextlib.closing(Connection(sentinel.port))) for _ in range(8)]
        assert [fails(it.call("SUBSCRIBE", "+sdown"), FULL) for it in subscribers].count(True) >= 3
        leak(stack, sentinel.port, 30)
        assert sentinel.call("SENTINEL", "MYID")


def test_usage_is_counted_by_user(start_node):
    http_port, name = harness.free_port(), 'app:"%,=é'
    node = start_node("--http-port", http_port)
    node.call("ACL", "SETUSER", name, "on", ">secret", "~*", "+@all")
    node.call("CONFIG", "RESETSTAT")
    open_client, closed_client = Client(node), Client(node)
    for client in (open_client, closed_client):
        client.check("AUTH", name, "secret")
        client.pipeline([["EVAL", "for i = 1, 100000 do end", 0]] * 10)
    fields = dict(field.split("=", 1) for field in closed_client.check("CLIENT", "INFO").decode().split())
    assert int(fields["tot-cpu-usec"]) > 0
    closed_client.close()

    def stats():
        return node.info("userstats")['userstat_app%3A"%25%2C%3D%C3%A9']

    eventually(lambda: stats()["connections"] == 1, "the close")
    assert 21 <= stats()["commands"] <= 23 and stats()["usec"] > int(fields["tot-cpu-usec"])
    with urllib.request.urlopen(f"http://{HOST}:{http_port}/metrics", timeout=30) as response:
        metrics = response.read().decode()
    for line in ('connections{user="app:\\"%,=é"} 1', "commands_total{user=", "cpu_seconds_total{user="):
        assert f"slotward_user_{line}" in metrics
