"""Every subcommand of `redis-cli --cluster`, one after the other, on nodes that know nothing but each other.

REDIS_CLI names further binaries, separated by colons."""

import os
import shutil
import subprocess

import pytest
import redis
from redis.cluster import RedisCluster

from support import harness
from support.harness import HOST, eventually, free_port

BINARIES = ["redis-cli", *filter(None, os.environ.get("REDIS_CLI", "").split(":"))]
KEYS = 3000


class Cli:
    """One of the binaries."""

    def __init__(self, binary):
        harness.need("redis-cli")
        self.binary = binary

    def __call__(self, subcommand, *arguments, says, status=0):
        """Runs a subcommand, which ends with this status and says all that."""
        command = [self.binary, "--cluster", subcommand, *map(str, arguments)]
        done = subprocess.run(command, text=True, capture_output=True, timeout=300)
        said = done.stdout + done.stderr
        assert done.returncode == status, f"{command}: {done.returncode}\n{said}"
        for text in says:
            assert text in said, f"{command}: no '{text}' in\n{said}"
        return said


@pytest.fixture
def bare(folder):
    """Makes started nodes of no cluster, which have a configuration file."""
    made = []

    def make():
        port = free_port()
        file = os.path.join(folder, f"{port}.conf")
        with open(file, "w", encoding="utf-8") as out:
            out.write(f"cluster-enabled yes\ncluster-port {free_port()}\n")
        node = harness.node(folder)
        node.command.insert(2, file)
        made.append(node.start())
        return node

    yield make
    for node in made:
        node.kill()
    harness.assert_no_panic(made)


def slots_of(node):
    """How many slots a master has."""
    me = next(line for line in node.call("CLUSTER NODES").values() if "myself" in line["flags"])
    return sum(int(last) - int(first) + 1 for first, last in ((one[0], one[-1]) for one in me["slots"]))


@pytest.mark.parametrize("binary", BINARIES)
@pytest.mark.timeout(600)
@pytest.mark.real_timing  # Its many servers starve beside other tests.
def test_the_whole_way_of_a_cluster(bare, folder, binary, start_node):
    cli, nodes = Cli(binary), [bare() for _ in range(6)]
    first = nodes[0]
    # It ends so with any server.
    cli("help", says=["create", "set-timeout", "backup"], status=1)
    covered = "[OK] All 16384 slots covered."
    cli("create", *[node.address for node in nodes], "--cluster-replicas", 1, "--cluster-yes", says=[covered])
    agree = "[OK] All nodes agree about slots configuration."

    def wait_agreed():
        eventually(lambda: cli("check", first.address, says=[agree, covered]), "all nodes to agree")
    wait_agreed()
    client = RedisCluster(host=HOST, port=first.port, decode_responses=True)
    client.mset_nonatomic({f"key:{number}": number for number in range(KEYS)})
    cli("info", first.address, says=[f"[OK] {KEYS} keys in 3 masters."])
    second = next(node for node in nodes[1:] if node.call("ROLE")[0] == "master")
    ids = [node.call("CLUSTER", "MYID") for node in (first, second)]
    cli("reshard", first.address, "--cluster-from", ids[0], "--cluster-to", ids[1], "--cluster-slots", 30,
        "--cluster-yes", says=["Moving slot"])
    wait_agreed()
    cli("rebalance", first.address, "--cluster-threshold", 0.1, says=["Rebalancing across 3 nodes"])
    wait_agreed()
    master, replica = bare(), bare()
    cli("add-node", master.address, first.address, says=["[OK] New node added correctly."])
    eventually(lambda: all(len(node.call("CLUSTER NODES")) == 7 for node in (master, *nodes)), "all to know each other")
    me = master.call("CLUSTER", "MYID")
    # A small share: every slot takes a turn of the tool.
    cli("rebalance", first.address, "--cluster-use-empty-masters", "--cluster-weight", f"{me}=0.008",
        says=["Rebalancing across 4 nodes"])
    eventually(lambda: 30 < slots_of(master) < 60, "its share")
    assert master.call("DBSIZE") > 0
    wait_agreed()
    cli("add-node", replica.address, first.address, "--cluster-slave", "--cluster-master-id", me,
        says=["[OK] New node added correctly."])
    eventually(lambda: replica.info("replication").get("master_link_status") == "up", "it to follow")
    eventually(lambda: all(len(node.call("CLUSTER NODES")) == 8 for node in (master, *nodes)), "all to know it")
    wait_agreed()
    said = cli("call", first.address, "DBSIZE", says=[f"{master.address}: "])
    assert said.count(": ") >= 8
    cli("set-timeout", first.address, 7000, says=["New node timeout set. 8 OK, 0 ERR."])
    assert replica.client().config_get("cluster-node-timeout") == {"cluster-node-timeout": "7000"}
    kept = os.path.join(folder, "kept")
    os.mkdir(kept)
    cli("backup", first.address, kept, says=["Backup created into:", covered])
    assert len([name for name in os.listdir(kept) if name.endswith(".rdb")]) == 4
    # A move that somebody has left in the middle, with a key on its way.
    slot = first.call("CLUSTER", "KEYSLOT", "key:1")
    source = next(node for node in (first, second, master, *nodes) if serves(node, "key:1"))
    target = first if source is not first else second
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.call("CLUSTER", "MYID"))
    cli("check", first.address, says=["are open"], status=1)
    cli("fix", first.address, "--cluster-yes", says=["Fixing open slot", covered])
    wait_agreed()
    alone = start_node()
    alone.client().mset({f"brought:{number}": number for number in range(100)})
    cli("import", first.address, "--cluster-from", alone.address, "--cluster-copy", says=["Migrating brought:"])
    assert client.get("brought:7") == "7" and alone.call("DBSIZE") == 100
    cli("del-node", first.address, replica.call("CLUSTER", "MYID"), says=["CLUSTER FORGET"])
    cli("del-node", first.address, me, says=["is not empty"], status=1)
    cli("rebalance", first.address, "--cluster-weight", f"{me}=0", says=["Rebalancing across 4 nodes"])
    eventually(lambda: slots_of(master) == 0, "it to be empty")
    cli("del-node", first.address, me, says=["CLUSTER FORGET"])
    eventually(lambda: len(first.call("CLUSTER NODES")) == 6, "the six of the beginning")
    wait_agreed()
    assert client.mget_nonatomic([f"key:{number}" for number in range(KEYS)]) == [str(n) for n in range(KEYS)]
    shutil.rmtree(kept)


def serves(node, key):
    """Whether it is the master that has this key."""
    try:
        return node.info("replication")["role"] == "master" and node.call("GET", key) is not None
    except redis.RedisError:
        return False
