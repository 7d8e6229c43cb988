"""A rolling upgrade under writes, from the binary that OLD names: `make test-upgrade OLD=path`."""

import json
import os
import pathlib
import random
import subprocess
import threading

import pytest
import redis

from support import certificates, harness, shards
from support.active import Load, drive, settle
from support.encryption import KeyFile, assert_encrypted
from support.harness import eventually, run_binary
from support.regions import Region, disconnected, wait_equal
from support.secured import Secured, grpc_answers, passwords


class Writer(threading.Thread):
    """Writes one key after the other, and remembers which were acknowledged."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.acknowledged, self.done = cluster, [], threading.Event()
        self.failures = []

    def run(self):
        client, number = self.cluster.client(), 0
        while not self.done.wait(0.002):
            number += 1
            try:
                client.set(f"key{number}", number)
                self.acknowledged.append(number)
            except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
                self.failures.append(error)


def upgrade(process):
    process.stop()
    process.command[0] = str(harness.BINARY)
    process.start()


def features(cluster):
    return [json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS")).get("features") for sentinel in cluster.sentinels]


@pytest.mark.parametrize(("sentinels_first", "is_encrypted"), [(True, False), (False, False), (True, True)])
def test_no_acknowledged_write_is_lost_while_versions_mix(folder, sentinels_first, is_encrypted):
    encryption = KeyFile(folder).options if is_encrypted else ()
    options = ["--appendonly", "yes", "--write-acks", "insync", *encryption]
    cluster = harness.Cluster(folder, options=options, sentinel_options=encryption)
    order = cluster.sentinels + cluster.nodes if sentinels_first else cluster.nodes + cluster.sentinels
    for process in order:
        process.command[0] = os.environ["OLD"]
    try:
        cluster.start().create()
        eventually(lambda: all(features(cluster)), "the old version's features to be negotiated")
        old_features = set(features(cluster)[0] or ())
        writer = Writer(cluster)
        writer.start()
        for step, process in enumerate(order):
            if any(sentinel.command[0] == os.environ["OLD"] for sentinel in cluster.sentinels):
                assert all(set(names or ()) <= old_features for names in features(cluster))
            upgrade(process)
            cluster.wait_healthy()
            # Users long enough for a delta, and a slot move, with every mix of versions.
            cluster.nodes[0].call("ACL", "SETUSER", f"user{step}", *(f"~pattern{n}:*" for n in range(100)))
            first, second = cluster.master_of("{b}"), cluster.master_of("{c}")
            status, out, err = run_binary("cluster", "reshard", "--to", second.address, "--ranges", step,
                                          "--cluster", first.address)
            assert status == 0, out + err
        eventually(lambda: all(features(cluster)), "the features to be negotiated")
        writer.done.set()
        writer.join()
        client = cluster.client()
        assert len(writer.acknowledged) > 500
        assert [n for n in writer.acknowledged if client.get(f"key{n}") != str(n)] == []
        print(f"{len(writer.acknowledged)} acknowledged writes, none lost")
    finally:
        cluster.kill()
        harness.assert_no_panic(order)
    if is_encrypted:
        assert_encrypted(order)


class GroupClient:
    """Writes to the current master of a non-clustered group."""

    def __init__(self, sentinels, name):
        self.sentinel = redis.Sentinel([(harness.HOST, sentinel.port) for sentinel in sentinels], socket_timeout=5)
        self.name = name

    def client(self):
        return self.sentinel.master_for(self.name, decode_responses=True)


@pytest.mark.parametrize("sentinels_first", [True, False])
def test_groups_under_the_same_sentinels_each_get_a_copy_of_their_state(folder, sentinels_first):
    group = harness.Group(folder)
    options = ("--appendonly", "yes", "--write-acks", "insync")
    shop, payroll = ([group.add_node("--shard-name", name, *options) for _ in range(2)] for name in ("shop", "payroll"))
    order = group.sentinels + group.nodes if sentinels_first else group.nodes + group.sentinels
    for process in order:
        process.command[0] = os.environ["OLD"]

    def state(node):
        return set(node.call("ACL", "USERS")) - {"default"}, node.client().config_get("maxmemory")["maxmemory"]

    def wait_state(nodes, users, limit):
        eventually(lambda: all(state(node) == (users, limit) for node in nodes), f"{users} and {limit}")

    try:
        group.start()
        eventually(group.promotable, "the groups to form")
        for node in (shop[0], payroll[0]):
            node.call("ACL", "SETUSER", "before", "on")
            node.call("SLOTWARD", "SETTINGS", "SET", "maxmemory", "1000000000")
        clients = [GroupClient(group.sentinels, name) for name in ("shop", "payroll")]
        writers = [Writer(client) for client in clients]
        for writer in writers:
            writer.start()
        for process in order:
            upgrade(process)
            eventually(group.promotable, "the groups to settle")
            wait_state(group.nodes, {"before"}, "1000000000")
        shop[0].call("ACL", "SETUSER", "intern", "on")
        payroll[0].call("SLOTWARD", "SETTINGS", "SET", "maxmemory", "2000000000")
        # The sentinels read the separated state from their own logs.
        for sentinel in group.sentinels:
            upgrade(sentinel)
        later = group.add_node("--shard-name", "later").start()
        replica = group.add_node("--shard-name", "shop", *options).start()
        eventually(group.promotable, "the new nodes to join")
        wait_state([*shop, replica], {"before", "intern"}, "1000000000")
        wait_state(payroll, {"before"}, "2000000000")
        assert state(later) == (set(), "0")
        for client, writer in zip(clients, writers, strict=True):
            writer.done.set()
            writer.join()
            master = client.client()
            assert len(writer.acknowledged) > 100
            assert [n for n in writer.acknowledged if master.get(f"key{n}") != str(n)] == []
            print(f"{client.name}: {len(writer.acknowledged)} acknowledged writes, none lost")
    finally:
        group.kill()
        harness.assert_no_panic(group.sentinels + group.nodes)


@pytest.mark.parametrize(("sentinels", "nodes_first"), [(None, True), (passwords("pw"), False), ((), True)])
def test_a_cluster_with_passwords_stays_protected(folder, sentinels, nodes_first):
    with Secured(folder, "pw", ("--appendonly", "yes"), sentinels) as cluster:
        for process in cluster.processes:
            process.command[0] = os.environ["OLD"]
        cluster.start().tool("password", "--new-pass", "pw")
        seeds = [redis.cluster.ClusterNode(harness.HOST, node.port) for node in cluster.nodes]
        cluster.client = lambda: redis.RedisCluster(startup_nodes=seeds, password="pw", decode_responses=True)
        cluster.wait_enforced()
        (writer := Writer(cluster)).start()
        for process in cluster.processes[::-1 if nodes_first else 1]:
            assert not any(map(grpc_answers, cluster.grpc_ports))
            upgrade(process)
            cluster.wait_healthy()
        cluster.wait_enforced().reconnect_replicas()
        writer.done.set()
        writer.join()
        assert not any(map(grpc_answers, cluster.grpc_ports))
        client = cluster.client()
        assert writer.failures == [] and len(writer.acknowledged) > 100
        assert [n for n in writer.acknowledged if client.get(f"key{n}") != str(n)] == []
        print(f"{len(writer.acknowledged)} requests, none failed")


@pytest.mark.parametrize("follower_first", [True, False])
def test_regions_replicate_while_versions_mix(folder, follower_first):
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    east, west = (Region(folder, name, authority, 1, 1, ("--appendonly", "yes"), sentinels=3)
                  for name in ("east", "west"))
    order = east.sentinels + east.nodes + west.sentinels + west.nodes
    for process in order:
        process.command[0] = os.environ["OLD"]
    with east, west:
        west.run("follow", "--source", east.source)
        for step, process in enumerate(reversed(order) if follower_first else order):
            upgrade(process)
            east.wait_healthy()
            west.wait_healthy()
            east.write("list", value=step)
            wait_equal(east, west)
        west.switch()
        assert west.call("LRANGE", "list:0", 0, -1) == [b"%d" % step for step in range(len(order))]


def test_active_regions_merge_while_versions_mix(folder):
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    east, west = (Region(folder, name, authority, replicas=1, options=shards.DURABLE) for name in ("east", "west"))
    # Nodes go first in one region, and the sentinel in the other.
    order = west.nodes + west.sentinels + east.sentinels + east.nodes
    for process in order:
        process.command[0] = os.environ["OLD"]

    def write(region, step):
        name = f"{region.name}{step}"
        drive(region, [("INCR", "counter"), ("HINCRBY", "hash", "field", 1), ("ZINCRBY", "zset", 1, "member"),
                       ("SADD", "set", name), ("RPUSH", "list", name), ("XADD", "stream", "*", "from", name),
                       ("PFADD", "unique", name), ("JSON.SET", "document", f"$.{name}", 1),
                       ("SET", name, 1), ("DEL", f"{region.name}{step - 1}")])

    with east, west:
        subprocess.run([os.environ["OLD"], "cluster", "join", "--cluster", west.nodes[0].address,
                        "--peer", east.source], check=True)
        drive(east, [("JSON.SET", "document", "$", "{}")])
        settle(east, west)
        for step, process in enumerate(order):
            # The upgraded process takes over changes that the old version has not sent.
            with disconnected(east, west):
                write(east, step)
                write(west, step)
                upgrade(process)
                east.wait_healthy()
                west.wait_healthy()
            settle(east, west)
            # The next restart would reset this count.
            assert not any(east.infos("slots_copied") + west.infos("slots_copied"))
        counts = [("GET", "counter"), ("HGET", "hash", "field"), ("ZSCORE", "zset", "member"), ("SCARD", "set"),
                  ("LLEN", "list"), ("XLEN", "stream"), ("PFCOUNT", "unique"), ("JSON.OBJLEN", "document")]
        assert [int(west.call(*read)) for read in counts] == [2 * len(order)] * len(counts)
        for name in ("east", "west"):
            assert [step for step in range(len(order)) if west.call("EXISTS", f"{name}{step}")] == [len(order) - 1]


@pytest.mark.parametrize("masters", [0, 2])
def test_active_regions_upgrade_in_any_order_under_writes(folder, masters):
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    regions = [Region(folder, name, authority, masters, replicas=1, options=shards.DURABLE)
               for name in ("east", "west")]
    east, west = regions
    members = [(region, process) for region in regions for process in region.nodes + region.sentinels]
    random.shuffle(members)
    print("order:", [f"{region.name} {process.folder.name}" for region, process in members])
    for _, process in members:
        process.command[0] = os.environ["OLD"]
    with east, west:
        subprocess.run([os.environ["OLD"], "cluster", "join", "--cluster", west.nodes[0].address,
                        "--peer", east.source], check=True)
        with Load(regions, pause_s=0.03).running() as load:
            for step, (region, process) in enumerate(members):
                with disconnected(*regions * (step % 2)):
                    drive(region, [("SETBIT", "bitmap", step, 1)])
                    upgrade(process)
                    region.wait_healthy()
                eventually(lambda step=step: all(it.call("GETBIT", "bitmap", step) == 1 for it in regions), "the bit")
            # Release 0.5.0 founds a group at merge version 2, and may not have raised it before its upgrade.
            eventually(lambda: all(set(it.infos("merge_version")) == {3} for it in regions), "merge version 3")
            with disconnected(east, west):
                drive(east, [("SETBIT", "bitmap", 100, 1)])
                drive(west, [("SETBIT", "bitmap", 101, 1)])
        settle(east, west)
        load.check(west)
        load.check_jobs(west)
        assert west.call("BITCOUNT", "bitmap") == len(members) + 2


@pytest.mark.parametrize("old_name", ["east", "west"])
def test_a_region_joins_one_of_the_other_version(folder, old_name):
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    east, west = (Region(folder, name, authority) for name in ("east", "west"))
    old = east if old_name == "east" else west
    for process in old.nodes + old.sentinels:
        process.command[0] = os.environ["OLD"]
    with east, west:
        drive(east, [("RPUSH", "list", "east")])
        west.run("join", "--peer", east.source)
        drive(west, [("RPUSH", "list", "west")])
        settle(east, west)
        assert east.call("LRANGE", "list", 0, -1) == [b"east", b"west"]
        assert set(east.infos("merge_version") + west.infos("merge_version")) == {3}
        west.run("leave")
