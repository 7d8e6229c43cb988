"""Callbacks come in the order that a module with an index and a mutex expects."""

import concurrent.futures

import pytest

from modules.test_module_commands import is_error
from replication.test_replication import follow, same_data
from support.command_table import DEBUG, Client
from support.harness import eventually
from support.modules import indexed

KEYS = [f"k{number}" for number in range(200)]


@pytest.fixture
def start(start_node, production_workers):
    return lambda *options, padding=1: start_node("--loadmodule", indexed(padding), *DEBUG, *options)


def increment(node):
    return Client(node).pipeline([("I.INCR", key) for key in KEYS])


def indexed_counts(node):
    return set(Client(node).pipeline([("I.GET", key) for key in KEYS]))


@pytest.mark.parametrize("padding", [1, 100_000])
def test_a_value_is_freed_before_its_key_is_used_again(start, padding):
    node = start(padding=padding)
    client = Client(node)
    increment(node)
    client.pipeline([("FLUSHALL",), *(("I.INCR", key) for key in KEYS)])
    assert indexed_counts(node) == {1}

    client.pipeline([("DEBUG", "POPULATE", 20_000), ("CONFIG", "SET", "rdb-key-save-delay", 100), ("BGSAVE",)])
    increment(node)
    client.pipeline([("I.INCR", "k0"), *((command, key) for key in KEYS for command in ("DEL", "I.INCR"))])
    client.check("CONFIG", "SET", "rdb-key-save-delay", 0)
    eventually(lambda: node.info("persistence")["rdb_bgsave_in_progress"] == 0, "the snapshot")
    assert indexed_counts(node) == {1}
    assert node.info("persistence")["rdb_last_bgsave_status"] == "ok"


def test_a_snapshot_has_the_values_that_are_deleted_during_it(start):
    node = start()
    client = Client(node)
    increment(node)
    client.pipeline([("DEBUG", "POPULATE", 20_000), ("CONFIG", "SET", "rdb-key-save-delay", 100), ("BGSAVE",)])
    client.pipeline([*((command, key) for key in KEYS for command in ("DEL", "I.INCR", "I.INCR")),
                     ("CONFIG", "SET", "rdb-key-save-delay", 0)])
    eventually(lambda: node.info("persistence")["rdb_bgsave_in_progress"] == 0, "the snapshot")
    assert indexed_counts(node) == {2}
    node.kill()
    assert indexed_counts(node.start()) == {1}


def test_the_index_is_whole_on_a_replica_and_after_a_restart(start):
    master, replica = start("--appendonly", "yes", "--appendfsync", "always"), start()
    increment(master)
    increment(replica)
    follow(replica, master)
    same_data(master, replica)
    assert indexed_counts(replica) == {1}
    increment(master)
    Client(master).pipeline([("I.BUMP", key) for key in KEYS])
    same_data(master, replica)
    assert indexed_counts(replica) == {3}
    master.kill()
    assert indexed_counts(master.start()) == {3}


def test_info_and_snapshots_go_on_while_a_command_waits_with_its_mutex(start):
    node = start("--io-threads", 4)
    increment(node)

    def repeat(commands):
        client = Client(node)
        return [client.pipeline(commands) for _ in range(40)][-1]

    work = [[("I.PEEK", "busy")], [("EVAL", "for i = 1, 100000 do end", 1, "busy")], [("INFO", "indexed")],
            [("BGSAVE",)]]
    with concurrent.futures.ThreadPoolExecutor(len(work)) as pool:
        peeks, *_ = pool.map(repeat, work)
    assert peeks == [None]
    assert node.info("indexed")["indexed_size"] == len(KEYS)


def test_a_mutex_that_stays_locked_fails_a_snapshot_instead_of_hanging_it(start):
    node = start()
    client = Client(node)
    increment(node)
    assert is_error(client.call("I.FAULT"), "GetMyClusterID")
    assert is_error(client.call("SAVE"), "")
    assert "waited for a lock" in node.log
    client.check("FLUSHALL")
    client.check("SAVE")


def test_a_value_that_cannot_be_saved_is_not_stored(start):
    client = Client(start())
    assert is_error(client.call("I.INCR", "k", "unsavable"), "GetDbIdFromIO")
    assert client.pipeline([("EXISTS", "k"), ("I.GET", "k")]) == [0, None]
    client.check("SAVE")
