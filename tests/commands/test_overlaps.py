"""Commands that take several steps, while other clients or the master go on."""

import threading

import pytest

from support import harness, small
from support.command_table import DEBUG, Client
from support.harness import HOST, eventually
from support.resp import Error

CALL = "return redis.call(unpack(ARGV))"


@pytest.fixture
def masters(start_node):
    nodes = [start_node("--cluster-enabled", "yes") for _ in range(2)]
    harness.join(nodes)
    eventually(lambda: nodes[0].call("MSET", "b", 1, "{b}other", 2), "writes")
    return nodes


def is_linked(replica):
    return replica.info("replication")["master_link_status"] == "up"


def test_overlapping_replicaof_commands_leave_one_role(start_node):
    master, node = start_node(), start_node("--io-threads", 1)
    follow, clients = ["REPLICAOF", HOST, master.port], [Client(node) for _ in range(3)]
    for _ in range(5):
        node.call(*follow)
        eventually(lambda: is_linked(node), "the link")
        for client, words in zip(clients, [["EVAL", "for i=1,1e7 do end", 1, "q"], ["REPLICAOF", "NO", "ONE"], follow]):
            client.send_all([words])
            node.call("PING")
        assert not any(isinstance(client.read(), Error) for client in clients)
        follows = clients[0].call("CONFIG", "GET", "replicaof")[1] != b""
        assert isinstance(clients[0].call("SET", "k", 1), Error) == follows


def test_dropping_an_index_spares_keys_that_have_replaced_its_documents(start_node):
    client = Client(node := start_node())
    client.pipeline([["FT.CREATE", "i", "SCHEMA", "t", "TAG"],
                     ["EVAL", "for i=1,30000 do redis.call('hset', i, 't', 1) end", 0], ["FT.SEARCH", "i", "*"]])
    client.send_all([["FT.DROPINDEX", "i", "DD"]])
    eventually(lambda: node.call("DBSIZE") < 30000, "the first deletion")
    node.client().mset(dict.fromkeys(range(1, 30000, 300), "new"))
    assert not isinstance(client.read(), Error) and node.call("DBSIZE") == 100


def test_a_reload_on_a_replica_loses_no_write(start_node):
    master = start_node()
    replica = start_node(*DEBUG, "--replicaof", f"{HOST} {master.port}")
    eventually(lambda: is_linked(replica), "the link")
    client = Client(master)
    (writer := threading.Thread(target=lambda: [client.call("INCR", "n") for _ in range(2000)])).start()
    while writer.is_alive():
        Client(replica).call("DEBUG", "RELOAD")
    eventually(lambda: replica.call("GET", "n") == "2000", "all writes")


def test_a_refused_topology_change_in_a_transaction_has_no_effect(masters):
    *_, (reply, _) = Client(masters[0]).pipeline([["MULTI"], ["CLUSTER", "DELSLOTS", 0], ["DBSIZE"], ["EXEC"]])
    assert b"only CLUSTER commands" in reply
    Client(masters[0]).check("CLUSTER", "DELSLOTS", 0)


def test_a_script_uses_undeclared_keys_that_have_not_moved_yet(masters):
    source, target = map(Client, masters)
    target.check("CLUSTER", "SETSLOT", 3300, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.check("CLUSTER", "SETSLOT", 3300, "MIGRATING", target.call("CLUSTER", "MYID"))
    assert source.call("EVAL", CALL, 1, "b", "GET", "{b}other") == b"2"
    assert b"non local" in source.call("EVAL", CALL, 1, "b", "GET", "{b}absent")


def test_a_replica_redirects_a_script_that_declares_writes(folder):
    with small.running(small.cluster(folder, replicas=1)) as cluster:
        replica = next(node for node in cluster.nodes if node.info("replication")["role"] == "slave")
        assert Client(replica).call("EVAL", "#!lua\nreturn 1", 1, "b").startswith(b"MOVED")


def test_a_script_waits_neither_for_a_stream_nor_for_a_frozen_clock(start_node):
    client = Client(start_node("--busy-reply-threshold", 50))
    assert client.call("EVAL", CALL, 1, "s", "XREAD", "BLOCK", 0, "STREAMS", "s", "$") is None
    assert client.call("EVAL", "local t = redis.call('time')[2] while redis.call('time')[2] == t do end return 1", 0)
