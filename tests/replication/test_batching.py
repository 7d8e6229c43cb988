"""A busy link batches its sends. No write stays behind in a batch."""

import signal

import pytest

from support import resp
from support.command_table import Client
from support.harness import HOST, eventually

WRITES = 2000


@pytest.fixture
def pair(start_node):
    master = start_node("--repl-diskless-sync-delay", 0, "--repl-ping-replica-period", 3600, "--save", "")
    replica = start_node("--replicaof", HOST, master.port)
    master.wait_replicated(1)
    return master, replica


def write_one_by_one(master):
    connection = resp.Connection(master.port)
    for count in range(1, WRITES + 1):
        assert connection.call("INCR", "count") == count
    return connection


def test_the_last_writes_of_a_burst_arrive_without_further_traffic(pair):
    master, replica = pair
    write_one_by_one(master)
    eventually(lambda: replica.call("GET", "count") == str(WRITES), "the last write")


def test_a_shutdown_that_waits_for_nothing_sends_the_last_batch(pair):
    master, replica = pair
    master.call("CONFIG", "SET", "shutdown-timeout", 0)
    write_one_by_one(master).send_all([("SHUTDOWN", "NOSAVE", "NOW")])
    eventually(lambda: replica.info("replication")["master_link_status"] == "down", "the link to close")
    assert replica.call("GET", "count") == str(WRITES)


def test_large_sends_resume_where_a_full_socket_has_stopped_them(pair):
    master, replica = pair
    master.call("CONFIG", "SET", "repl-throttle", "no")
    values = {f"key:{number}": f"{number:06}" * (number * 37 % 9000 + 1) for number in range(600)}
    replica.signal(signal.SIGSTOP)
    for key, value in values.items():
        master.call("SET", key, value)
    replica.signal(signal.SIGCONT)
    master.wait_replicated(1)
    assert replica.call("MGET", *values) == list(values.values())
    assert master.info("stats")["sync_full"] == 1 and master.info("stats")["sync_partial_ok"] == 0


def test_a_replica_frees_the_buffers_of_a_backlog(pair):
    master, replica = pair
    master.call("CONFIG", "SET", "repl-throttle", "no")
    replica.call("CONFIG", "SET", "repl-backlog-size", "16kb")
    before = replica.info("memory")["used_memory"]
    connection = resp.Connection(master.port)
    replica.signal(signal.SIGSTOP)
    for number in range(4000):
        connection.call("SET", "key", f"{number:04}" * 500)
    replica.signal(signal.SIGCONT)
    master.wait_replicated(1)
    eventually(lambda: replica.info("memory")["used_memory"] < before + (1 << 20), "the buffers to be freed")
    master.call("APPEND", "key", "!")
    eventually(lambda: replica.call("GET", "key") == "3999" * 500 + "!", "the next write")


LARGE_WRITES = {
    "transaction": [["MULTI"], *[["INCR", "key"]] * 200_000, ["EXEC"]],
    "arguments": [["SADD", "key", *["a"] * 600_000]],
}


@pytest.mark.parametrize("kind", LARGE_WRITES)
def test_both_nodes_free_the_buffers_of_a_large_write(pair, kind):
    master, replica = pair
    for node in pair:
        node.call("CONFIG", "SET", "repl-backlog-size", "16kb")
    before = {node: node.info("memory")["used_memory"] for node in pair}
    Client(master).pipeline(LARGE_WRITES[kind])
    eventually(lambda: replica.call("EXISTS", "key"), "the write")
    for node in pair:
        eventually(lambda node=node: node.info("memory")["used_memory"] < before[node] + (1 << 20), "free buffers")
