"""Maintenance notifications, on the wire and with redis-py and node-redis."""

import concurrent.futures
import contextlib
import subprocess
import threading

import redis
from redis.backoff import ConstantBackoff
from redis.maint_notifications import MaintNotificationsConfig
from redis.retry import Retry

from support import harness
from support.command_table import Client
from support.harness import HOST, ROOT, eventually
from support.proxy import fails
from support.shards import SLOT, hand_over, in_sync_replicas, replica_of

REQUIRED = {"protocol": 3, "maint_notifications_config": MaintNotificationsConfig(enabled=True)}


def listener(node, endpoint="none"):
    client = Client(node)
    client.pipeline([["HELLO", 3], ["CLIENT", "MAINT_NOTIFICATIONS", "ON", "moving-endpoint-type", endpoint]])
    return client


def message(client):
    name, _sequence, *arguments = client.read()[1]
    return [name, *arguments]


@contextlib.contextmanager
def counting(client):
    """Fails if an increment fails, is lost or runs twice."""
    def count():
        number = 0
        while not stop.wait(0.002):
            assert client.incr("b") == (number := number + 1)
        assert client.incr("b") == number + 1

    stop = threading.Event()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        future = pool.submit(count)
        try:
            eventually(lambda: client.get("b"), "the first write")
            yield
        finally:
            stop.set()
        future.result()


@contextlib.contextmanager
def node_redis(mode, node):
    """Yields the output of an application. Fails if it ends early, or if its cluster client raises an error event."""
    harness.need("node")
    with subprocess.Popen(["node", ROOT / "tests/support/node/maintenance.js", mode, str(node.port)],
                          stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as app:
        assert app.stdout.readline() == "1\n"
        yield app.stdout
        output = app.communicate()[0]
        assert app.returncode == 0 and (mode == "single" or "event" not in output), output


def test_a_cluster_announces_handovers_and_slot_moves(start):
    cluster = start(sentinels=1)
    first, third = cluster.master_of("b"), cluster.master_of("a")
    second = replica_of(cluster, first)
    with counting(cluster.client(**REQUIRED)), node_redis("cluster", first):
        silent, clients = Client(first), [listener(first), listener(second)]
        silent.call("HELLO", 3)
        hand_over(cluster, second)
        second.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", third.call("CLUSTER", "MYID"))
        for client, target, slots in zip(clients, (second, third), (b"0-5460", b"%d" % SLOT)):
            assert message(client) == [b"SMIGRATING", slots]
            assert message(client) == [b"SMIGRATED", [[client.node.address.encode(), target.address.encode(), slots]]]
        assert silent.call("ECHO", "x") == b"x"


def test_starts_and_ends_alternate_while_moves_overlap(start):
    cluster = start(masters=2, replicas=0, sentinels=1)
    source, target = cluster.master_of("b"), cluster.master_of("a")
    client, target_id = listener(source), target.call("CLUSTER", "MYID")
    target.call("CLIENT", "PAUSE", 60_000, "WRITE")
    for slot in (1, 2, 3):
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target_id)
    target.call("CLIENT", "UNPAUSE")
    assert [message(client)[0] for _ in range(6)] == [b"SMIGRATING", b"SMIGRATED"] * 3


def test_a_client_that_cannot_follow_gets_no_moving(start_node):
    old = start_node()
    start_node("--replicaof", HOST, old.port)
    eventually(lambda: old.info("replication")["slave0"]["state"] == "online", "the replica")
    client = listener(old, "internal-ip")
    with node_redis("single", old) as output:
        old.call("FAILOVER")
        assert any("READONLY" in line for line in output)
    assert [message(client)[0] for _ in range(2)] == [b"FAILING_OVER", b"FAILED_OVER"]
    assert fails(client.call("SET", "k", 1), "READONLY")


def test_a_group_announces_a_handover_and_redirects_only_writers(plain_group):
    old = plain_group.wait_settled()
    client, blocked, script, transaction = (listener(old) for _ in range(4))
    blocked.send_all([["BLPOP", "queue", 0]])
    eventually(lambda: old.info("clients")["blocked_clients"], "the blocked client")
    transaction.pipeline([["MULTI"], ["INCR", "n"]])
    plain_group.sentinels[0].call("SENTINEL", "FAILOVER", "mymaster")
    assert [message(client)[0] for _ in range(2)] == [b"FAILING_OVER", b"FAILED_OVER"]
    assert client.call("EXISTS", "none") == 0
    client.send_all([["SET", "k", 1], ["PING"]])
    assert message(client) == [b"MOVING", 15, ("null",)] and client.file.read() == b""
    script.send_all([["EVAL", "return redis.call('INCR', 'n')", 0]])
    transaction.send_all([["EXEC"]])
    for writer in (blocked, script, transaction):
        assert b"MOVING" in writer.file.read()
    new, late = plain_group.wait_settled(), listener(old)
    assert fails(late.call("SET", "k", 1), "READONLY")
    assert fails(late.pipeline([["CLIENT", "CAPA", "redirect"], ["SET", "k", 1]])[1], f"REDIRECT {new.address}")


def test_a_client_of_one_address_moves_to_the_new_master(start_node, folder):
    old = start_node()
    start_node("--bind", "127.0.0.2", "--replica-announce-ip", "127.0.0.2", "--dir", folder,
               "--replicaof", HOST, old.port, port=old.port)
    eventually(lambda: old.info("replication")["slave0"]["state"] == "online", "the replica")
    with counting(redis.Redis(HOST, old.port, **REQUIRED)):
        old.call("FAILOVER")
        eventually(lambda: old.info("replication")["master_link_status"] == "up", "the handover")


def test_a_sentinel_client_moves_to_the_new_master(start_node, folder, request):
    group = harness.PlainGroup(folder, nodes=1)
    request.addfinalizer(group.kill)
    old, sentinel = group.start().wait_settled(), group.sentinels[0]
    start_node("--bind", "127.0.0.2", "--replica-announce-ip", "127.0.0.2", "--dir", folder,
               "--sentinels", harness.sentinel_list(group.sentinels), port=old.port)
    eventually(lambda: in_sync_replicas(old), "the replica")
    with counting(redis.Sentinel([(HOST, sentinel.port)]).master_for("mymaster", retry=Retry(ConstantBackoff(0.2), 50),
                                                                     **REQUIRED)):
        eventually(lambda: sentinel.call("SENTINEL", "FAILOVER", "mymaster"), "the request")
        eventually(lambda: old.info("replication")["master_link_status"] == "up", "the handover")
