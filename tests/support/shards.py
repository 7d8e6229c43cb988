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


def in_sync_replicas(master):
    return master.info("replication")["slotward_in_sync_replicas"]


def reports_about(cluster, node):
    clients = [sentinel.client() for sentinel in cluster.sentinels if sentinel.alive()]
    return [replica for client in clients for name in client.sentinel_masters()
            for replica in client.sentinel_slaves(name) if replica["port"] == node.port]


def hand_over(cluster, to):
    # The sentinels drop the request until a heartbeat has reported the link.
    eventually(lambda: to.info("replication")["master_link_status"] == "up" and all(
        replica["master-link-status"] == "ok" for replica in reports_about(cluster, to)), "the link")
    to.call("CLUSTER", "FAILOVER")
    eventually(lambda: to.info("replication")["role"] == "master", "the failover")
    eventually(cluster.promotable, "the old master to follow")
