"""`slotward delete` and `slotward expire`. `KEYS=1000000` runs them at full size."""

import concurrent.futures
import itertools
import os
import threading
import time

import pytest

from support import harness
from support.command_table import Client
from support.harness import HOST, eventually, run_binary
from support.proxy import primary, running
from support.shards import SLOT, hand_over, open_slot, replica_of

KEYS = int(os.environ.get("KEYS", "4000"))


def tool(address, *words, status=0):
    actual, out, error = run_binary(*words, "--cluster", address, timeout_s=600)
    assert actual == status, error
    return out, error


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with running(harness.Cluster(tmp_path_factory.mktemp("delete"))) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    """Has `old:` keys to delete, a quarter of them in one slot, and as many `kept:` keys."""
    for node in shared.nodes:
        if not node.alive():
            node.start()
    shared.wait_healthy()
    shared.entry = shared.master_of("a")
    client = primary(shared.entry)
    client.check("FLUSHALL")
    for prefix, first in itertools.product(("old:", "kept:"), range(0, KEYS, 1000)):
        names = (f"{prefix}{'' if number % 4 else '{b}'}{number}" for number in range(first, first + 1000))
        client.check("MSET", *(word for name in names for word in (name, 1)))
    client.check("WAIT", 1, 0)
    return shared


def target_of(cluster):
    taken = {cluster.master_of(key).port for key in "ab"}
    return next(cluster.node_at(port) for port in cluster.owners().values() if port not in taken)


def move_slot(cluster):
    source, target = cluster.master_of("b"), target_of(cluster)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: cluster.master_of("b") is target, "the move")


def migrate_key_by_key(cluster):
    source, target = cluster.master_of("b"), target_of(cluster)
    open_slot(source, target)
    while keys := source.call("CLUSTER", "GETKEYSINSLOT", SLOT, 500):
        source.call("MIGRATE", HOST, target.port, "", 0, 5000, "KEYS", *keys)
    for node in (target, source):
        node.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.call("CLUSTER", "MYID"))


def fail_over(cluster):
    hand_over(cluster, replica_of(cluster, cluster.master_of("b")))


def lose_deletions(cluster):
    """The master fails after the scan has passed a key, whose deletion its replica has missed."""
    master = cluster.master_of("b")
    # This holds the sweep at the last shard.
    cluster.entry.call("CLIENT", "PAUSE", 60_000, "WRITE")
    eventually(lambda: not master.call("KEYS", "old:{b}*"), "the slot to be deleted")
    master.call("SET", "old:{b}0", 1)
    master.wait_replicated(1)
    master.kill()
    cluster.entry.call("CLIENT", "UNPAUSE")


@pytest.mark.parametrize("change", [move_slot, migrate_key_by_key, fail_over, lose_deletions])
def test_all_matching_keys_and_no_others_are_deleted(cluster, change):
    stop, written = threading.Event(), []

    def write():
        client = primary(cluster.entry)
        for number in itertools.takewhile(lambda _: not stop.wait(0.005), itertools.count()):
            written.append(client.check("SET", f"new:{{a}}{number}", 1))

    client = primary(cluster.entry)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        deletion = pool.submit(tool, cluster.entry.address, "delete", "old:*", "--yes", "--rate", KEYS // 2)
        try:
            eventually(lambda: client.check("DBSIZE") < 2 * KEYS, "the first deletions")
            change(cluster)
            deletion.result()
        finally:
            stop.set()
        writer.result()
    assert client.check("KEYS", "old:*") == []
    assert client.check("DBSIZE") == KEYS + len(written)


def test_it_waits_for_a_slot_whose_keys_have_already_migrated(cluster):
    source, target = cluster.master_of("b"), target_of(cluster)
    open_slot(source, target)
    while keys := source.call("CLUSTER", "GETKEYSINSLOT", SLOT, 500):
        source.call("MIGRATE", HOST, target.port, "", 0, 5000, "KEYS", *keys)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        deletion = pool.submit(tool, cluster.entry.address, "delete", "old:*", "--yes")
        eventually(lambda: all(b"{b}" in key for key in primary(cluster.entry).check("KEYS", "old:*")), "the others")
        for node in (target, source):
            node.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.call("CLUSTER", "MYID"))
        assert f"Deleted {KEYS:,} keys" in deletion.result()[1]


@pytest.mark.parametrize(("option", "report"), [("--dry-run", "Found"), ("--yes", "Deleted")])
def test_it_waits_until_a_move_is_undone(cluster, option, report):
    source, target = cluster.master_of("b"), target_of(cluster)
    open_slot(source, target)
    keys = source.call("KEYS", "old:{b}*")
    source.call("MIGRATE", HOST, target.port, "", 0, 5000, "KEYS", *keys)
    source.call("CLUSTER", "SETSLOT", SLOT, "STABLE")

    def checks():
        return target.info("commandstats").get("cmdstat_cluster|nodes", {"calls": 0})["calls"]

    with concurrent.futures.ThreadPoolExecutor() as pool:
        before = checks()
        deletion = pool.submit(tool, cluster.entry.address, "delete", "old:{b}*", option)
        eventually(lambda: deletion.done() or checks() > before + 20, "the tool to wait")
        target.call("MIGRATE", HOST, source.port, "", 0, 5000, "KEYS", *keys)
        target.call("CLUSTER", "SETSLOT", SLOT, "STABLE")
        assert f"{report} {KEYS // 4:,} keys" in deletion.result()[1]


def test_a_dry_run_lists_the_keys_through_a_proxy_port_too(cluster):
    for address in (cluster.entry.address, f"{HOST}:{cluster.entry.proxy_port}"):
        out, error = tool(address, "delete", "old:{b}*", "--dry-run")
        assert len(set(out.split())) == KEYS // 4 and "Nothing was changed" in error
    assert "--yes" in tool(cluster.entry.address, "delete", "*", status=1)[1]
    assert primary(cluster.entry).check("DBSIZE") == 2 * KEYS


def test_expire_keeps_to_its_type_condition_and_rate(start_node):
    node = start_node()
    client = Client(node)
    client.pipeline([["SET", f"s:{number}", 1] for number in range(30)] + [["SET", "s:soon", 1, "EX", 100],
                                                                            ["HSET", "s:hash", "f", 1]])
    for condition, count in (("--nx", 31), ("--lt", 32)):
        assert len(tool(node.address, "expire", "s:*", 10, condition, "--dry-run")[0].split()) == count
    started = time.monotonic()
    assert "Set the TTL of 30 keys" in tool(node.address, "expire", "s:*", 500, "--lt", "--type", "string",
                                            "--rate", 60, "--yes")[1]
    assert time.monotonic() - started > 0.4
    assert 400 < client.call("TTL", "s:0") <= 500 and client.call("TTL", "s:soon") <= 100
    assert client.call("TTL", "s:hash") == -1


def test_a_key_that_has_become_another_type_since_the_scan_is_kept(start_node):
    node = start_node()
    client = Client(node)
    client.pipeline([["SET", number, 1] for number in range(40)])
    replace = "local all = redis.call('KEYS', '*') redis.call('FLUSHALL') for _, key in ipairs(all) do " \
              "redis.call('SADD', key, 1) end return #all"
    with concurrent.futures.ThreadPoolExecutor() as pool:
        deletion = pool.submit(tool, node.address, "delete", "*", "--type", "string", "--rate", 20, "--yes")
        eventually(lambda: client.check("DBSIZE") < 40, "the first deletions")
        replaced = client.check("EVAL", replace, 0)
        deletion.result()
    assert client.check("DBSIZE") == replaced


def test_a_restricted_user_deletes_only_its_own_keys(start_node):
    node = start_node()
    node.call("MSET", "app:1", 1, b"app:\xff\n", 1, "other", 1)
    node.call("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+@read", "+@write")
    node.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
    login = ("--pass", "secret", "--user")
    assert "app:\\xff\\n\n" in tool(node.address, "delete", "*", "--dry-run", *login, "app")[0]
    assert "NOPERM" in tool(node.address, "delete", "*", "--yes", *login, "reader", status=1)[1]
    error = tool(node.address, "delete", "*", "--yes", *login, "app", status=1)[1]
    assert "Deleted 2 keys" in error and "skipped 1 key" in error
    assert node.call("KEYS", "*") == ["other"]


def test_it_works_on_redis(start_redis):
    server = start_redis()
    server.call("MSET", "a:1", 1, "a:2", 1, "b", 1)
    assert "Deleted 2 keys" in tool(server.address, "delete", "a:*", "--yes")[1]
