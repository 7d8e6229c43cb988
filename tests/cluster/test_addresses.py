"""Which addresses clients are told, and what of a cluster is served while slots lack a master."""

import itertools

import pytest
import redis

from support import harness
from conformance.runner import own_all_slots
from support.harness import HOST, eventually, real_redis, redis_cli
from support.resp import Connection

ANNOUNCED = "192.0.2.7"


def pair(folder, start_node, peer):
    """A cluster of one of ours, and one of a real server."""
    options = ("--cluster-enabled", "yes", "--cluster-announce-ip", ANNOUNCED)
    ours, theirs = start_node(*options), real_redis(folder, *options)
    theirs.command[0] = str(harness.peers()[peer])
    return ours, theirs.start()


def told(process, with_shards):
    """What `CLUSTER SLOTS`, `SHARDS` and `NODES` say, without what differs from node to node."""
    connection = Connection(process.port)
    own = {connection.call("CLUSTER", "MYID"): "id", process.port: "port"}

    def plain(value):
        if isinstance(value, list):
            return [plain(one) for one in value]
        return own.get(value, value)
    address = connection.call("CLUSTER", "NODES").split()[1].decode().replace(str(process.port), "port")
    shards = []
    if with_shards:
        ((_, _, _, (fields,)),) = connection.call("CLUSTER", "SHARDS")
        shards = {name: plain(value) for name, value in zip(fields[::2], fields[1::2])
                  if name != b"replication-offset"}
    # The bus has a port of its own.
    return plain(connection.call("CLUSTER", "SLOTS")), shards, address.split("@")[0], address.split(",")[1:]


@pytest.mark.parametrize("peer, settings", [
    ("redis-7.0", {"cluster-announce-hostname": ("", "one.example"),
                   "cluster-preferred-endpoint-type": ("ip", "hostname", "unknown-endpoint"),
                   "cluster-announce-port": (0, 7777)}),
    ("valkey-9.1", {"cluster-announce-client-ipv4": ("", "203.0.113.9"),
                    "cluster-announce-client-ipv6": ("", "2001:db8::9"),
                    "cluster-announce-client-port": (0, 31000),
                    "cluster-preferred-endpoint-type": ("hostname", "ip")}),
])
def test_clients_are_told_what_a_real_server_tells(peer, settings, folder, start_node):
    ours, theirs = pair(folder, start_node, peer)
    try:
        for process in (ours, theirs):
            own_all_slots(process)
        for values in itertools.product(*settings.values()):
            words = [word for one in zip(settings, values) for word in one]
            for process in (ours, theirs):
                assert process.call("CONFIG", "SET", *words)
            with_shards = peer.startswith("redis")
            assert told(ours, with_shards) == told(theirs, with_shards), words
    finally:
        theirs.kill()


def test_what_is_served_of_a_cluster_with_a_hole(folder, start_node):
    ours, theirs = pair(folder, start_node, "redis-7.0")
    try:
        connections = [Connection(process.port) for process in (ours, theirs)]
        for connection in connections:
            connection.call("CLUSTER", "ADDSLOTSRANGE", 0, 12181)
            connection.call("CLUSTER", "ADDSLOTSRANGE", 12183, 16383)
        # Redis does not look again once it serves.
        for full, reads in [("yes", "no"), ("yes", "yes"), ("no", "no"), ("no", "yes")]:
            for connection in connections:
                connection.call("CONFIG", "SET", "cluster-require-full-coverage", full,
                                "cluster-allow-reads-when-down", reads)
            state = b"cluster_state:ok" if full == "no" else b"cluster_state:fail"
            for connection in connections:
                eventually(lambda: state in connection.call("CLUSTER", "INFO"), "the state to change")
            # `foo` is in the hole.
            for command in [("SET", "a", "1"), ("GET", "a"), ("GET", "foo"), ("SET", "foo", "1"), ("MGET", "a")]:
                replies = [connection.call(*command) for connection in connections]
                assert replies[0] == replies[1], (full, reads, command)
    finally:
        theirs.kill()


def test_host_names_spread_and_stand_in_redirections(start):
    cluster = start(masters=2, sentinels=1)
    nodes = cluster.nodes
    for number, node in enumerate(nodes):
        assert node.call("CONFIG", "SET", "cluster-announce-hostname", f"n{number}.example")
    owner = cluster.master_of("foo")
    other = next(node for node in nodes if node is not owner)

    def all_know():
        for node in nodes:
            lines = redis_cli("-p", node.port, "CLUSTER", "NODES")
            assert all(f":{other.port}@" in lines and f",n{number}.example " in lines
                       for number, other in enumerate(nodes)), lines
        return True
    eventually(all_know, "every node to know all names")
    name = f"n{nodes.index(owner)}.example"
    try:
        for kind, endpoint in [("hostname", name), ("unknown-endpoint", ""), ("ip", HOST)]:
            assert other.call("CONFIG", "SET", "cluster-preferred-endpoint-type", kind)
            with pytest.raises(redis.ResponseError, match=f"^(MOVED )?12182 {endpoint}:{owner.port}$"):
                other.call("GET", "foo")
    finally:
        for node in nodes:
            node.call("CONFIG", "SET", "cluster-announce-hostname", "", "cluster-preferred-endpoint-type", "ip")


def test_a_master_that_loses_its_replicas_gets_one(start):
    cluster = start(masters=2, sentinels=1)
    owners = list(cluster.owners().values())
    topology = cluster.topology()
    follows = {entry["port"]: topology[entry["master"]]["port"]
               for entry in topology.values() if entry["master"] != "-"}
    rich, poor = owners[:2]
    spare = cluster.add_node("--cluster-enabled", "yes").start()
    id_of_rich = next(id for id, entry in topology.items() if entry["port"] == rich)
    redis_cli("--cluster", "add-node", spare.address, f"{HOST}:{rich}", "--cluster-slave",
              "--cluster-master-id", id_of_rich)
    eventually(lambda: spare.info("replication").get("master_link_status") == "up", "the spare replica to follow")
    lost = next(port for port, master in follows.items() if master == poor)
    cluster.node_at(lost).kill()
    replicas = [spare.port, *(port for port, master in follows.items() if master == rich)]

    def adopted():
        followed = {port: cluster.node_at(port).info("replication") for port in replicas}
        masters = sorted(one["master_port"] for one in followed.values())
        assert masters == sorted([rich, poor]), followed
        return all(one["master_link_status"] == "up" for one in followed.values())
    eventually(adopted, "one of the two replicas to follow the orphan")
