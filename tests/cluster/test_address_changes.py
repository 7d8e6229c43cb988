"""Nodes of a cluster without sentinels beside it come back with their folders and other ports."""

import pytest

from support.harness import HOST, assert_no_panic, eventually, free_port, node, redis_cli


@pytest.fixture
def nodes(tmp_path):
    """Three masters that know each other, with a key on each."""
    made = [node(tmp_path, "--cluster-enabled", "yes", "--cluster-port", free_port(), "--appendonly", "yes")
            for _ in range(3)]
    for one in made:
        one.start()
    redis_cli("--cluster", "create", *[one.address for one in made], "--cluster-yes")
    eventually(lambda: whole(made), "the cluster to form")
    for key in "abc":
        assert redis_cli("-c", "-p", made[0].port, "SET", key, key).strip() == "OK"
    yield made
    assert_no_panic(made)
    for one in made:
        one.kill()


def whole(nodes):
    """All see all the others at the ports that they have now."""
    ports = {one.port for one in nodes}

    def sees(one):
        known = {int(address.rsplit("@")[0].rsplit(":")[1]) for address in one.call("CLUSTER NODES")}
        return known == ports and one.call("CLUSTER INFO")["cluster_state"] == "ok"
    return all(sees(one) for one in nodes)


def move(one):
    """The same node, stopped, with its folder and other ports."""
    for option in ("--port", "--cluster-port"):
        at = one.command.index(option) + 1
        one.command[at] = str(free_port())
        if option == "--port":
            one.port = int(one.command[at])


def has_its_data(nodes):
    # A master may lose its lease once more while the streams to the sentinels are opened anew.
    for key in "abc":
        eventually(lambda: redis_cli("-c", "-p", nodes[0].port, "GET", key).strip() == key, f"{key} to be served")


def test_one_node_at_another_port_finds_the_others(nodes):
    identity = nodes[1].call("CLUSTER MYID")
    nodes[1].stop()
    move(nodes[1])
    nodes[1].start()
    assert nodes[1].call("CLUSTER MYID") == identity
    eventually(lambda: whole(nodes), "everybody to know its new port")
    has_its_data(nodes)


def test_all_at_other_ports_meet_again(nodes):
    identities = [one.call("CLUSTER MYID") for one in nodes]
    for one in nodes:
        one.stop()
    for one in nodes:
        move(one)
        one.start()
    assert [one.call("CLUSTER MYID") for one in nodes] == identities
    for other in nodes[1:]:
        # As redis-cli says it: without the port of the bus.
        assert redis_cli("-p", nodes[0].port, "CLUSTER", "MEET", HOST, other.port).strip() == "OK"
    eventually(lambda: whole(nodes), "all to know each other again")
    has_its_data(nodes)
