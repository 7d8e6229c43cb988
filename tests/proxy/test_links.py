"""Forwarding between two nodes whose settings differ from the defaults, or from each other."""

import contextlib
import time

import pytest

from support import harness
from support.command_table import Client
from support.disks import Disk
from support.harness import eventually, free_port
from support.proxy import address, fails, primary
from support.tier import has_reply


@pytest.fixture
def connect(start_node):
    """Returns a client of the entry, and one of the owner of the key `a`."""
    def start(*options, of_owner=()):
        port = free_port()
        entry, owner = (start_node("--cluster-enabled", "yes", *options, *own)
                        for own in (["--proxy-port", port], of_owner))
        entry.proxy_port = port
        harness.join([entry, owner])
        return primary(entry), Client(owner)
    return start


def test_a_transaction_with_renamed_commands(connect):
    client, _ = connect("--rename-command", "MULTI", "BEGIN", "--rename-command", "EXEC", "COMMIT")
    assert client.pipeline([["BEGIN"], ["INCR", "a"], ["COMMIT"]])[-1] == [1]


def test_a_write_that_waits_for_the_disk_delays_no_other_clients_read(start_node, folder):
    port, options = free_port(), ("--cluster-enabled", "yes", "--io-threads", 1)
    entry = start_node(*options, "--proxy-port", port)
    entry.proxy_port = port
    owner = harness.node(folder, *options, "--appendonly", "yes", "--disk-timeout-ms", 600_000)
    disk = Disk(owner)
    with contextlib.ExitStack() as stack:
        stack.callback(owner.kill)
        harness.join([entry, owner.start()])
        writer, reader = primary(entry), primary(entry)
        writer.check("SET", "a", "old")
        disk.slow_down(600_000)

        def is_held():
            writer.send_all([["INCR", "{a}visits"]])
            return not has_reply(writer, 1) or not writer.read()
        eventually(is_held, "a write to wait for the disk")
        assert reader.call("GET", "a") == b"old"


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


def test_no_error_of_one_client_closes_the_shared_link(connect):
    limits = ("--cluster-databases", 1, "--proto-max-bulk-len", "1mb", "--client-query-buffer-limit", "1mb")
    client, owner = connect("--io-threads", 1, "--cluster-databases", 4, of_owner=limits)

    def links():
        return {one["id"] for one in owner.node.client().client_list() if "F" in one["flags"]}

    client.check("SET", "a", 0)
    (shared,) = links()
    for commands, error in [([["SELECT", 3], ["INCR", "a"]], "DB index"),
                            ([["SELECT", 3], ["MULTI"], ["INCR", "a"], ["EXEC"]], "DB index"),
                            ([["CLIENT", "SETNAME", "n" * (2 << 20)], ["INCR", "a"]], "")]:
        assert fails(Client(client.node).pipeline(commands)[-1], error)
        assert client.call("GET", "a") == b"0" and shared in links()
    assert owner.call("CLIENT", "KILL", "ADDR", address(client)) == 0


def test_a_cross_slot_transaction_runs_per_slot_if_enabled(connect):
    client, owner = connect()
    commands = [["MULTI"], ["MSET", "a", 1, "b", 2, "c", 3], ["INCR", "a"], ["PUBLISH", "news", 1], ["LPOP", "b"],
                ["EVAL", "return redis.call('INCR', KEYS[1])", 1, "b"], ["MGET", "c", "a", "b"], ["DEL", "a", "c", "d"],
                ["EXEC"]]
    assert fails(client.pipeline(commands)[1], "proxy-split-transactions") and client.call("DBSIZE") == 0
    client.check("CONFIG", "SET", "proxy-split-transactions", "yes")
    results = client.pipeline(commands)[-1]
    assert fails(results.pop(3), "WRONGTYPE") and results[1:] == [2, 0, 3, [b"3", b"2", b"3"], 2]
    both = [["MULTI"], ["INCR", "a"], ["INCR", "b"], ["EXEC"]]
    assert fails(client.pipeline([["WATCH", "a"], *both])[-1], "CROSSSLOT")
    # The reply must show which part has run.
    owner.check("CONFIG", "SET", "min-replicas-to-write", 1)
    refused, executed = client.pipeline(both)[-1]
    assert refused.startswith(b"NOREPLICAS") and executed == 4
