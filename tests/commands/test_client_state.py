"""Commands of clients that have been killed, or have turned replies off."""

from support.command_table import Client
from support.harness import eventually


def test_a_killed_client_pops_nothing(shared_node):
    blocked, client = Client(shared_node), Client(shared_node)
    blocked.send_all([["BLPOP", "queue", 0]])
    eventually(lambda: shared_node.info("clients")["blocked_clients"], "the client to block")
    assert client.pipeline([["CLIENT", "KILL", "ID", blocked.id], ["RPUSH", "queue", 1], ["LLEN", "queue"]]) == [1] * 3


def test_exec_obeys_client_reply(shared_node):
    client = Client(shared_node)
    client.send_all(line.split() for line in ("CLIENT REPLY OFF", "MULTI", "INCR n", "EXEC"))
    assert bytes(client.call("CLIENT", "REPLY", "ON")) == b"OK" and client.call("GET", "n") == b"1"
