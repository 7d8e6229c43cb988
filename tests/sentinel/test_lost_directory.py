"""A master with Redis's usual configuration returns with an empty directory, and names no sentinels."""

import json
import pathlib
import shutil
import signal

import pytest

from sentinel.test_discovery import Found
from support import harness
from support.harness import HOST, eventually
from support.resp import Connection, Error

PASSWORD = "secret"


def connect(node, password):
    """Does not wait until the node serves."""
    connection = Connection(node.port)
    if password:
        assert not isinstance(connection.call("AUTH", password), Error)
    return connection


def first_reply(node, password, *command):
    def loaded():
        reply = connect(node, password).call(*command)
        assert "LOADING" not in str(reply)
        return str(reply)

    return eventually(loaded, "a reply")


def wipe(node):
    node.kill()
    shutil.rmtree(node.folder)
    node.folder.mkdir()


@pytest.fixture
def adopted(folder, start_node, password):
    """A master, its replica and their sentinels."""
    options = ("--requirepass", password, "--masterauth", password) if password else ()
    master = start_node(*options)
    replica = start_node(*options, "--replicaof", HOST, master.port)
    lines = [f"sentinel auth-pass mymaster {password}"] if password else []
    three = Found(pathlib.Path(folder) / "sentinels", master.port, lines=lines)
    master.client_options = replica.client_options = {"password": password}
    master.call("SET", "precious", "data")

    def is_adopted():
        shards = three.reports()[0]["shards"]
        promotable = [member["promotable"] for shard in shards for member in shard["members"]]
        assert promotable == [True, True] and shards[0]["state"] == "ok"
        return not password or json.loads(replica.call("SLOTWARD", "STATUS"))["authentication"] == "enforced"

    try:
        three.start()
        eventually(is_adopted, "the adoption")
        yield master, replica, three
    finally:
        three.kill()
        harness.assert_no_panic(three.sentinels)


@pytest.mark.parametrize("password", [None, PASSWORD])
def test_any_survivor_keeps_it_from_serving(adopted, password):
    master, replica, three = adopted

    def returns_without_a_role():
        master.start(wait=False)
        assert "READONLY" in first_reply(master, password, "SET", "stray", "write")
        assert "NOMASTERLINK" in first_reply(master, password, "PSYNC", "?", -1)

    wipe(master)
    eventually(lambda: replica.call("SET", "more", "data"), "the failover")
    # One sentinel is left, and then only the new master.
    replica.signal(signal.SIGSTOP)
    for sentinel in three.sentinels[1:]:
        sentinel.kill()
    returns_without_a_role()
    three.kill()
    replica.signal(signal.SIGCONT)
    wipe(master)
    returns_without_a_role()
    three.start()
    eventually(lambda: master.call("GET", "precious") == "data", "the old master as a replica")


def test_a_recall_needs_the_password_and_spares_a_node_with_keys(start_node):
    node = start_node("--requirepass", PASSWORD)
    assert "NOAUTH" in first_reply(node, None, "SLOTWARD", "RECALL")
    assert "NOAUTH" in first_reply(node, None, "SLOTWARD", "SIGNED-RECALL", "x" * 64)
    client = connect(node, PASSWORD)
    assert client.call("INCR", "mine") == 1
    assert not isinstance(client.call("SLOTWARD", "RECALL"), Error)
    assert client.call("INCR", "mine") == 2
