"""Builds and inspects shards for tests of combined faults."""

import json

from support.harness import eventually

DURABLE = ["--appendonly", "yes", "--appendfsync", "always", "--write-acks", "insync", "--insync-durable", "yes"]
SLOT = 3300  # of the tag {b}, in the first shard


def write(node, name, count=100, value="x"):
    with node.client().pipeline(transaction=False) as pipeline:
        for number in range(count):
            pipeline.set(f"{{b}}{name}{number}", value)
        assert all(pipeline.execute())


def count(node, name, keys=100):
    return node.call("EXISTS", *(f"{{b}}{name}{number}" for number in range(keys)))


def replica_of(group, master):
    return next(node for node in group.nodes if node.alive()
                and node.info("replication").get("master_port") == master.port)


def pair(group):
    master = group.wait_settled()
    return master, replica_of(group, master)


def rollback_files(node):
    return json.loads(node.call("SLOTWARD", "ROLLBACK", "LIST"))


def open_slot(source, target):
    target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", target.call("CLUSTER", "MYID"))


def leader_of(group):
    status = json.loads(group.sentinels[0].call("SENTINEL", "SLOTWARD-STATUS"))
    return next(sentinel for sentinel in group.sentinels if sentinel.address == status["leader"])


def in_sync_replicas(master):
    return master.info("replication")["slotward_in_sync_replicas"]


def hand_over(cluster, to):
    # A master that has just handed over is promotable before its link is up. Redis refuses then too.
    eventually(lambda: to.info("replication")["master_link_status"] == "up", "the link to the master")
    to.call("CLUSTER", "FAILOVER")
    eventually(lambda: to.info("replication")["role"] == "master", "the failover")
    # A sentinel that lags behind still reports the old in-sync set.
    eventually(lambda: all(to.port in [master["port"] for master in sentinel.client().sentinel_masters().values()]
                           for sentinel in cluster.sentinels if sentinel.alive()), "the sentinels to know it")
    eventually(cluster.promotable, "the old master to follow")
