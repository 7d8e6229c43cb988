"""A partition and stale DNS records, in network namespaces. `make drill` runs more faults."""

import http.client

import pytest

from support import drills, netns, timing
from support.drills import NODES, SENTINELS
from support.harness import eventually

pytestmark = pytest.mark.skipif(netns.why_not() is not None, reason=str(netns.why_not()))


@pytest.fixture
def network(folder):
    environment = drills.ENVIRONMENT | timing.environment()
    with netns.Network(folder, SENTINELS + NODES + ["form"], drills.CLIENTS, environment) as network:
        drills.form_cluster(network)
        yield network


def readiness(container, query=""):
    with netns.inside(container.namespace):
        connection = http.client.HTTPConnection("127.0.0.1", 9121, timeout=5)
        connection.request("GET", f"/health/ready{query}")
        return connection.getresponse().read().decode().strip()


def move(network, container):
    """Restarts a container at another address, while DNS keeps returning the old one."""
    container.stop()
    network.stale[container.name] = container.address
    container.move_to(container.number + 100)
    container.start()
    eventually(lambda: readiness(container).startswith("DNS does not"), f"{container.name} to wait only for DNS")


@pytest.mark.real_timing
def test_a_partition_causes_no_split_brain(network):
    drills.partition(network)


def test_members_do_not_depend_on_stale_dns(network):
    shard, master, (replica,) = drills.first_shard(network)
    moved = [network["sentinel2"], network["sentinel3"], replica]
    for container in moved:
        move(network, container)
    drills.settled(network)
    assert replica.call("CLUSTER", "FAILOVER").startswith(b"TRYAGAIN")
    assert network["sentinel1"].call("SENTINEL", "FAILOVER", shard).startswith(b"NOGOODSLAVE")
    master.kill()
    eventually(lambda: drills.shards(network)[shard][0] is replica, "a failover by the moved sentinels")
    bystander = next(replicas[0] for name, (_, replicas) in drills.shards(network).items() if name != shard)
    eventually(lambda: "fail" in bystander.text("CLUSTER", "NODES"), "the failure to be known")
    eventually(lambda: readiness(bystander, "?redundant") == f"{shard} cannot lose another node", "the reason")
    master.start()
    drills.settled(network)
    network.stale.clear()
    network.write_hosts()
    eventually(lambda: {readiness(one, "?redundant") for one in (*moved, bystander)} == {"ready"}, "readiness")
