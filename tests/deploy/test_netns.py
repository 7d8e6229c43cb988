"""A partition and stale DNS records, in network namespaces. `make drill` runs more faults."""

import http.client
from contextlib import closing

import pytest

from support import drills, netns, timing
from support.drills import NODES, SENTINELS
from support.harness import eventually
from support.resp import Connection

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


def test_the_compose_file_forms_its_groups_with_a_password(folder):
    secrets = dict.fromkeys(["SLOTWARD_REQUIREPASS", "SLOTWARD_MASTERAUTH"], "open sesame")
    plain = ["redis-master", "redis-replica-1", "sentinel-1", "sentinel-2", "sentinel-3"]
    services = SENTINELS + NODES + plain
    environment = drills.ENVIRONMENT | timing.environment() | secrets
    with netns.Network(folder, [*services, "form"], (), environment) as network:
        for name in services:
            network[name].start()
        assert network["form"].start().process.wait(120) == 0, network["form"].log

        def call(name, *words):
            with netns.inside(network[name].namespace), closing(Connection(network[name].client_port)) as connection:
                assert connection.call("PING").startswith(b"NOAUTH"), name
                connection.call("AUTH", "open sesame")
                return connection.call(*words)

        assert all(call(name, "PING").startswith(b"PONG") for name in services)
        eventually(lambda: len(call("sentinel-1", "SENTINEL", "REPLICAS", "mymaster")) == 1, "the sentinel to log in")
