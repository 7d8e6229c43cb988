"""A rolling upgrade under writes, from the binary that OLD names: `make test-upgrade OLD=path`."""

import itertools
import json
import os
import pathlib
import random
import re
import subprocess
import threading

import pytest
import redis

from support import certificates, harness, shards
from support.active import Load, drive, settle, wait_merge_version
from support.command_table import Client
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


def old_has(*subcommand):
    return subprocess.run([os.environ["OLD"], *subcommand, "--help"], capture_output=True).returncode == 0


@pytest.fixture(scope="module")
def is_before_0_3():
    """Whether the old binary lacks regions, and with them member authentication and version negotiation."""
    return not old_has("cluster", "follow")


def upgrade(process):
    process.stop()
    process.command[0] = str(harness.BINARY)
    process.start()


def features(cluster):
    return [json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS")).get("features") for sentinel in cluster.sentinels]


@pytest.mark.parametrize(("sentinels_first", "is_encrypted"), [(True, False), (False, False), (True, True)])
def test_no_acknowledged_write_is_lost_while_versions_mix(folder, is_before_0_3, sentinels_first, is_encrypted):
    if is_encrypted and not old_has("cluster", "rekey"):
        pytest.skip("the old version has no encryption at rest")
    encryption = KeyFile(folder).options if is_encrypted else ()
    options = ["--appendonly", "yes", "--write-acks", "insync", *encryption]
    cluster = harness.Cluster(folder, options=options, sentinel_options=encryption)
    order = cluster.sentinels + cluster.nodes if sentinels_first else cluster.nodes + cluster.sentinels
    for process in order:
        process.command[0] = os.environ["OLD"]
    try:
        cluster.start().create()
        if not is_before_0_3:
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
def test_groups_under_the_same_sentinels_each_get_a_copy_of_their_state(folder, is_before_0_3, sentinels_first):
    if is_before_0_3:
        pytest.skip("the old version has no version negotiation")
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
def test_a_cluster_with_passwords_is_protected_after_the_last_upgrade(folder, is_before_0_3, sentinels, nodes_first):
    with Secured(folder, "pw", ("--appendonly", "yes"), sentinels) as cluster:
        for process in cluster.processes:
            process.command[0] = os.environ["OLD"]
        cluster.start().tool("password", "--new-pass", "pw")
        seeds = [redis.cluster.ClusterNode(harness.HOST, node.port) for node in cluster.nodes]
        cluster.client = lambda: redis.RedisCluster(startup_nodes=seeds, password="pw", decode_responses=True)
        if not is_before_0_3:
            cluster.wait_enforced()
        (writer := Writer(cluster)).start()
        for process in cluster.processes[::-1 if nodes_first else 1]:
            # A cluster that was protected before stays so throughout.
            assert {grpc_answers(port) for port in cluster.grpc_ports} == {is_before_0_3}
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
def test_regions_replicate_while_versions_mix(folder, is_before_0_3, follower_first):
    if is_before_0_3:
        pytest.skip("the old version has no regions")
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


def test_an_upgraded_cluster_is_followed_and_unfollowed(folder, is_before_0_3):
    if not is_before_0_3:
        pytest.skip("the old version has regions already")
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    east = Region(folder, "east", authority, 3, 1, ("--appendonly", "yes"), sentinels=3)
    new = {process: process.command for process in east.nodes + east.sentinels}
    old = {process: [os.environ["OLD"], *(word for before, word in itertools.pairwise(command)
                                         if not re.search("--(region|proxy)-", before + word))]
           for process, command in new.items()}

    def restart(processes, commands):
        for process in processes:
            process.stop()
            process.command = commands[process]
            process.start()
            east.wait_healthy()

    def contents():
        return [east.call("LRANGE", f"list:{number}", 0, -1) for number in range(200)]

    for process in old:
        process.command = old[process]
    with east, Region(folder, "west", authority, 2) as west:
        east.write("list", value="old")
        Client(east.masters()[0]).check("FT.CREATE", "index", "ON", "JSON", "SCHEMA", "$.text", "AS", "text", "TEXT")
        east.call("JSON.SET", "document", "$", '{"text":"hello"}')
        ports = east.gateway.ports
        east.gateway.ports = ports[:1]
        for processes in (east.nodes[:-1], east.sentinels):
            restart(processes, new)
            assert "pgrade" in west.refusal("follow", "--source", east.source)
        restart(east.nodes[-1:], new)
        east.gateway.ports = ports
        eventually(lambda: west.run("follow", "--source", east.source), "the pairing")
        east.write("list", value="followed")
        wait_equal(east, west)
        assert Client(west.masters()[0]).check("FT.SEARCH", "index", "hello", "NOCONTENT") == [1, b"document"]
        west.run("unfollow")
        digests = west.digests()
        restart(new, new)
        assert east.digests() == digests and contents() == [[b"old", b"followed"]] * 200


def test_join_waits_for_the_last_old_member(folder, is_before_0_3):
    if is_before_0_3:
        pytest.skip("the old version has no region-port")
    if old_has("cluster", "join"):
        pytest.skip("the old version has active regions")
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    east, west = (Region(folder, name, authority, options=("--appendonly", "yes")) for name in ("east", "west"))
    members = [(region, process) for region in (west, east) for process in region.nodes + region.sentinels]
    new = east.nodes[0].command[0]
    for _, process in members:
        process.command[0] = os.environ["OLD"]
    with east, west:
        east.call("SET", "key", "old")
        for region, process in members:
            assert "feature active-active" in west.refusal("join", "--peer", east.source)
            process.stop()
            process.command[0] = new
            process.start()
            region.wait_healthy()
        eventually(lambda: west.run("join", "--peer", east.source), "the join")
        assert west.call("GET", "key") == b"old"


def test_active_regions_merge_while_versions_mix(folder):
    if not old_has("cluster", "join"):
        pytest.skip("the old version has no active regions")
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
    usage = subprocess.run([os.environ["OLD"], "cluster", "join", "--help"], capture_output=True, text=True)
    if "--if-independent" not in usage.stdout:
        pytest.skip("the old version does not have merge version 2")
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
            wait_merge_version(regions)
            with disconnected(east, west):
                drive(east, [("SETBIT", "bitmap", 100, 1)])
                drive(west, [("SETBIT", "bitmap", 101, 1)])
        settle(east, west)
        load.check(west)
        load.check_jobs(west)
        assert west.call("BITCOUNT", "bitmap") == len(members) + 2


def test_active_regions_enable_new_types_after_the_last_upgrade(folder):
    usage = subprocess.run([os.environ["OLD"], "cluster", "join", "--help"], capture_output=True, text=True)
    if usage.returncode != 0 or "--if-independent" in usage.stdout:
        pytest.skip("the old version does not have merge version 1")
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    east, west = (Region(folder, name, authority, replicas=1, options=shards.DURABLE) for name in ("east", "west"))
    members = [(region, process) for region in (west, east) for process in region.nodes + region.sentinels]
    new = east.nodes[0].command[0]
    for _, process in members:
        process.command[0] = os.environ["OLD"]
    with east, west:
        subprocess.run([os.environ["OLD"], "cluster", "join", "--cluster", west.nodes[0].address,
                        "--peer", east.source], check=True)
        for region, process in members:
            for writer in (east, west):
                drive(writer, [("INCR", "counter"), ("HINCRBY", "hash", "field", 1)])
                assert b"not supported with active-active" in writer.call("RPUSH", "list", 1)
            process.stop()
            process.command[0] = new
            process.start()
            region.wait_healthy()
            settle(east, west)
        for writer in (east, west):
            drive(writer, [("RPUSH", "list", writer.name)])
        settle(east, west)
        assert west.call("LLEN", "list") == 2 and int(west.call("GET", "counter")) == 2 * len(members)
        assert not any(east.infos("slots_copied") + west.infos("slots_copied"))
