"""Embedded sentinels behind published ports, under host names, and in zones."""

import contextlib

import pytest

from cluster.test_bare_cluster import bare, create  # noqa: F401 (a fixture)
from cluster.test_members import fatal, voters
from support import harness
from support.certificates import Authority
from support.harness import HOST, eventually, free_port
from support.recovery import members, report, run, wipe
from support.tls_group import Relay


@pytest.mark.parametrize("setting", ["port", "tls-port"])
def test_nodes_on_one_port_behind_published_ports_fail_over(tmp_path, setting):
    port, bus_port, nodes, authority = free_port(), free_port(), {}, Authority(tmp_path / "authority")
    is_tls = setting == "tls-port"
    tls = ["--port", 0, "--tls-port", port, "--tls-cluster", "yes", "--tls-replication", "yes",
           "--tls-auth-clients", "no", *authority.server_options()] * is_tls
    with contextlib.ExitStack() as stack:
        for host in ("127.0.0.11", "127.0.0.12", "127.0.0.13"):
            client, bus = (stack.enter_context(Relay(inner, host=host)) for inner in (port, bus_port))
            node = harness.node(tmp_path / host, "--cluster-enabled", "yes", "--cluster-port", bus_port, "--bind", host,
                                "--cluster-announce-ip", HOST, f"--cluster-announce-{setting}", client.port,
                                "--cluster-announce-bus-port", bus.port, *tls, port=port)
            node.client_options = authority.client_options() if is_tls else {}
            node.host = host
            stack.callback(node.kill)
            nodes[f"{HOST}:{client.port}"] = node.start()
        run("cluster", "create", "--masters", 1, *nodes, *["--tls", "--cacert", authority.trusted] * is_tls)
        master, *replicas = nodes.values()
        eventually(lambda: voters(master) == set(nodes) and not fatal(master), "three voters")
        master.kill()
        eventually(lambda: "master" in [node.info("replication")["role"] for node in replicas], "the failover")


def test_a_voter_without_its_directory_is_added_again(bare):  # noqa: F811
    nodes = bare(3)
    run("cluster", "create", "--masters", 1, *(node.address for node in nodes))
    master, wiped, _ = nodes
    eventually(lambda: len(voters(master)) == 3 and not fatal(master), "three voters")
    wipe(wiped)
    eventually(lambda: any(sentinel["down"] for sentinel in report(master)["sentinels"]), "the voter to be down")
    run("cluster", "add", wiped.start().address, "--cluster", master.address)
    eventually(lambda: members(master)[wiped.address]["promotable"] and not fatal(master), "the same safety")


def test_redis_cli_creates_a_cluster_of_nodes_that_announce_a_host_name(bare):  # noqa: F811
    nodes = bare(3, "--cluster-announce-hostname", "localhost", "--cluster-preferred-endpoint-type", "hostname")
    create(nodes, replicas=0)
    eventually(lambda: all(len(members(node)) == 3 for node in nodes), "one cluster")


def test_no_zone_has_a_majority_of_the_voters(bare):  # noqa: F811
    zones = {node: zone for zone, size in [("a", 3), ("b", 2), ("c", 1)] for node in bare(size, "--zone", zone)}
    first = next(iter(zones))
    run("cluster", "create", "--masters", 3, *(node.address for node in zones))

    def voting_zones():
        addresses = voters(first)
        return sorted(zone for node, zone in zones.items() if node.address in addresses)
    eventually(lambda: voting_zones() == list("aabbc"), "two voters at most in each zone")
