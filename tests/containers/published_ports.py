"""The usual Docker recipe for Redis Cluster: all containers listen on 6379, and announce their published ports."""

import json
import subprocess

import pytest

from containers.compose import docker
from support.harness import eventually, redis_cli
from support.writers import Client, Load

pytestmark = pytest.mark.timeout(900)
NAME = "slotward-test-published"
PORTS = range(7101, 7107)


def container(port):
    return f"{NAME}-{port}"


@pytest.fixture
def host():
    """Starts the containers. Returns the address of the ports, which only this machine and the containers reach."""
    docker("network", "create", NAME)
    started = []
    try:
        gateway = json.loads(docker("network", "inspect", NAME))[0]["IPAM"]["Config"][0]["Gateway"]
        for port in PORTS:
            docker("create", "--name", container(port), "--network", NAME,
                   "-p", f"{gateway}:{port}:6379", "-p", f"{gateway}:{port + 10000}:16379", "slotward:test",
                   "--cluster-enabled", "yes", "--appendonly", "yes", "--write-acks", "insync",
                   "--cluster-announce-ip", gateway, "--cluster-announce-port", str(port),
                   "--cluster-announce-bus-port", str(port + 10000))
            started.append(container(port))
        docker("start", *started)
        for port in PORTS:
            eventually(lambda: "PONG" in redis_cli("-h", gateway, "-p", port, "PING"), f"the node at {port}")
        yield gateway
        for name in started:
            logs = subprocess.run(["docker", "logs", name], text=True, capture_output=True, check=True)
            assert "panicked" not in logs.stdout + logs.stderr
    finally:
        for name in started:
            docker("rm", "--force", "--volumes", name)
        docker("network", "rm", NAME)


def wait_until_whole(host, restarted):
    """All nodes are in sync, and five of them have a vote."""
    def is_whole():
        replication = redis_cli("-h", host, "-p", restarted, "INFO", "replication")
        assert "master_link_status:up" in replication or "state=online" in replication
        reply = redis_cli("-h", host, "-p", restarted, "SLOTWARD", "STATUS")
        assert reply.startswith("{"), reply
        status = json.loads(reply)
        nodes = [node for shard in status["shards"] for node in shard["members"]]
        assert [node["promotable"] and node["state"] == "online" for node in nodes] == [True] * len(PORTS), nodes
        voters = {one["address"] for one in status["sentinels"] if one["voter"] and not one["down"]}
        assert len(voters) == 5 and voters < {f"{host}:{port}" for port in PORTS}, status["sentinels"]
        return True
    eventually(is_whole, "all nodes and their sentinels")


def test_each_container_can_be_killed(host):
    redis_cli("--cluster", "create", *(f"{host}:{port}" for port in PORTS), "--cluster-replicas", 1, "--cluster-yes")
    wait_until_whole(host, PORTS[0])
    with Load(lambda: Client([(host, port) for port in PORTS])) as load:
        # In this order, each is a master when it is killed: the replicas have taken over by then.
        for port in PORTS:
            # The container stays down until all shards accept writes, so the length of the outage proves nothing.
            with load.during(f"killing {container(port)}", outage_s=90):
                docker("kill", container(port))
            docker("start", container(port))
            wait_until_whole(host, port)
        assert not load.lost()
