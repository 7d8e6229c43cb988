"""Forwarding between two nodes whose settings differ from the defaults, or from each other."""

import time

import pytest

from support import harness
from support.command_table import Client
from support.harness import eventually, free_port
from support.proxy import fails, primary


@pytest.fixture
def connect(start_node):
    """Returns a client of the entry, and one of the owner of the key `a`."""
    def start(*options):
        port = free_port()
        entry, owner = (start_node("--cluster-enabled", "yes", *options, *own) for own in (["--proxy-port", port], []))
        entry.proxy_port = port
        harness.join([entry, owner])
        return primary(entry), Client(owner)
    return start


def test_a_transaction_with_renamed_commands(connect):
    client, _ = connect("--rename-command", "MULTI", "BEGIN", "--rename-command", "EXEC", "COMMIT")
    assert client.pipeline([["BEGIN"], ["INCR", "a"], ["COMMIT"]])[-1] == [1]


def test_a_watch_holds_when_the_user_loses_multi(connect):
    client, owner = connect()
    owner.check("ACL", "SETUSER", "app", "on", "nopass", "~*", "+@all")
    eventually(lambda: client.check("AUTH", "app", "x"), "the user")
    client.pipeline([["WATCH", "a"], ["MULTI"], ["INCR", "a"]])
    owner.pipeline([["SET", "a", 10], ["ACL", "SETUSER", "app", "-multi"]])
    assert client.call("EXEC") is None and owner.call("GET", "a") == b"10"


def test_a_read_at_the_end_of_a_stream_skips_no_entry_when_its_link_breaks(connect):
    client, owner = connect()
    client.send_all([["XREAD", "BLOCK", 0, "STREAMS", "a", "$"]])
    (link,) = eventually(lambda: [one for one in owner.node.client().client_list() if "b" in one["flags"]], "the wait")
    owner.check("CLIENT", "KILL", "ID", link["id"])
    assert fails(client.read(), "TRYAGAIN")


def test_a_request_that_is_too_large_for_the_owner_fails_no_other(connect):
    client, owner = connect()
    owner.check("CONFIG", "SET", "maxmemory", "20mb")
    assert fails(client.call("SET", "a", bytes(30 << 20)), "'maxmemory'")
    assert client.call("EVAL", "return redis.call('INCR', KEYS[1])", 1, "a") == 1


def test_a_client_that_waits_for_the_owner_is_not_idle(connect):
    client, owner = connect()
    owner.check("CLIENT", "PAUSE", 300_000, "WRITE")
    client.send_all([["INCR", "a"]])
    eventually(lambda: owner.node.info("clients")["blocked_clients"], "the write to wait")
    client.node.call("CONFIG", "SET", "timeout", 1)
    time.sleep(2.5)
    owner.check("CLIENT", "UNPAUSE")
    assert client.read() == 1
