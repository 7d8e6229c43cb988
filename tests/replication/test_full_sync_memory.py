"""A replica replaces its data within the memory plan, and has a whole copy at all times."""

import signal

import pytest
import redis

from memory.usage import MIB, peak_bytes
from support.harness import HOST, eventually

MAXMEMORY_MIB = 100
KEYS = 85_000
OPTIONS = ("--maxmemory", f"{MAXMEMORY_MIB}mb", "--enable-debug-command", "yes", "--repl-diskless-sync-delay", 0)


def is_up(replica):
    return replica.info("replication")["master_link_status"] == "up"


def filled(start_node, prefix, *options):
    node = start_node(*OPTIONS, *options)
    node.call("DEBUG", "POPULATE", KEYS, prefix, 1000)
    return node


def assert_no_second_copy(node, peak_before):
    assert peak_bytes(node) - peak_before < MAXMEMORY_MIB * MIB / 2


@pytest.mark.parametrize("mode", ["auto", "flushdb"])
def test_a_full_replica_never_holds_two_data_sets(start_node, mode):
    master = filled(start_node, "new")
    replica = filled(start_node, "old", "--repl-diskless-load", mode)
    peak = peak_bytes(replica)
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: is_up(replica), "the full sync")
    assert replica.call("DEBUG", "DIGEST") == master.call("DEBUG", "DIGEST")
    assert_no_second_copy(replica, peak)
    assert ("receiving the RDB to disk" in replica.log) == (mode == "auto")


def test_one_huge_value_is_not_decoded_beside_the_old_data(start_node):
    master = start_node(*OPTIONS, "--rdbcompression", "no")
    for _ in range(80):
        master.call("RPUSH", "huge", *[b"x" * 1000] * 1000)
    replica = filled(start_node, "old")
    peak = peak_bytes(replica)
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: is_up(replica), "the full sync")
    assert replica.call("LLEN", "huge") == 80_000
    assert_no_second_copy(replica, peak)


def test_debug_reload_never_holds_two_data_sets(start_node):
    node = filled(start_node, "key")
    digest, peak = node.call("DEBUG", "DIGEST"), peak_bytes(node)
    node.call("DEBUG", "RELOAD")
    with pytest.raises(redis.OutOfMemoryError, match="second copy"):
        node.call("DEBUG", "RELOAD", "NOSAVE")
    assert node.call("DEBUG", "DIGEST") == digest
    assert_no_second_copy(node, peak)


@pytest.mark.parametrize(("mode", "keys_left"), [("disabled", 1), ("swapdb", 1), ("flushdb", 0)])
def test_the_master_dies_during_the_transfer(start_node, mode, keys_left):
    master = start_node("--rdb-key-save-delay", 1000, "--enable-debug-command", "yes", "--rdbcompression", "no")
    master.call("DEBUG", "POPULATE", 20_000, "new", 1000)
    replica = start_node("--repl-diskless-load", mode)
    replica.call("SET", "old", 1)
    replica.call("CONFIG", "SET", "save", "3600 1")
    replica.call("SAVE")
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: replica.info("replication").get("master_sync_read_bytes", 0) > 0, "the transfer")
    eventually(lambda: replica.info("persistence")["loading"] != keys_left, "the old data to be dropped, or kept")
    master.kill()
    eventually(lambda: "ended early" in replica.log, "the failure")
    if keys_left:
        assert replica.call("KEYS", "*") == ["old"]
    else:
        with pytest.raises(redis.BusyLoadingError):
            replica.call("GET", "old")
    assert replica.stop() == 0
    assert replica.start().call("KEYS", "*") == ["old"]


def test_a_promotion_completes_a_load_that_has_dropped_the_old_data(start_node):
    master = filled(start_node, "new")
    replica = filled(start_node, "old", "--key-load-delay", 30)
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: "Flushing old data" in replica.log, "the old data to be dropped")
    master.kill()
    with pytest.raises(redis.BusyLoadingError):
        replica.call("GET", "old:1")
    replica.call("REPLICAOF", "NO", "ONE")
    assert replica.call("DBSIZE") == KEYS and replica.call("EXISTS", "new:1") == 1


def test_a_snapshot_that_cannot_be_loaded_costs_no_data(start_node):
    master = filled(start_node, "new")
    master.client(db=9).set("in a database that the replica lacks", 1)
    replica = filled(start_node, "old", "--databases", 2)
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: "has a database 9" in replica.log, "the refusal")
    assert replica.call("DBSIZE") == KEYS and replica.call("EXISTS", "old:1") == 1


def test_the_default_backlog_covers_a_short_interruption(start_node):
    master = start_node("--maxmemory", "500mb")
    replica = start_node("--replicaof", HOST, master.port)
    master.wait_replicated(1)
    replica.signal(signal.SIGSTOP)
    master.call("CLIENT", "KILL", "TYPE", "replica")
    for number in range(5):
        master.call("SET", number, "x" * MIB)
    replica.signal(signal.SIGCONT)
    master.wait_replicated(1)
    assert master.info("stats")["sync_full"] == 1
