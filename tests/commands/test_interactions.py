"""Commands where two features meet: logins and pipelines, MIGRATE and clients, logs and the tool that checks them."""

import itertools
import socket
import time

import pytest

from support import harness
from support.harness import HOST, eventually, run_binary
from support.resp import Connection, Error, encode


def test_a_login_lifts_the_limits_for_the_rest_of_its_pipeline(start_node):
    node = start_node("--requirepass", "secret")
    for login, password in itertools.product([["AUTH"], ["HELLO", 2, "AUTH", "default"]], ["secret", "wrong"]):
        connection = Connection(node.port)
        connection.send_all([[*login, password], ["MSET", *"a1b2c3d4e5"]])
        assert [isinstance(connection.read(), Error) for _ in range(2)] == [password == "wrong"] * 2, (login, password)


def test_a_half_closed_slow_reader_costs_no_cpu_time(start_node):
    node = start_node()
    node.call("SETRANGE", "large", (16 << 20) - 1, "x")
    reader = Connection(node.port)
    reader.send_all([["GET", "large"]])
    reader.socket.shutdown(socket.SHUT_WR)
    reader.file.peek(1)

    def is_idle():
        before = node.info("cpu")
        time.sleep(0.5)
        return sum(node.info("cpu")[name] - before[name] for name in ("used_cpu_sys", "used_cpu_user")) < 0.08

    eventually(is_idle, "the worker to sleep")
    assert len(reader.read()) == 16 << 20


def test_a_renamed_command_with_several_keys_is_loaded_from_the_aof(start_node):
    node = start_node("--appendonly", "yes", "--rename-command", "MSET", "SETMANY")
    node.call("SETMANY", "a", 1, "b", 2)
    node.stop()
    assert node.start().call("MGET", "a", "b") == ["1", "2"]


def test_a_value_from_before_a_lower_limit_is_loaded_from_the_aof(start_node):
    node = start_node("--appendonly", "yes", "--proto-max-bulk-len", "1mb")
    node.call("CONFIG", "SET", "proto-max-bulk-len", "4mb")
    node.call("SETRANGE", "large", 2_000_000, "x")
    node.stop()
    assert node.start().call("STRLEN", "large") == 2_000_001


@pytest.fixture
def moving(start_node):
    """Source and target of the slot of {b}, which holds a string and a compaction rule."""
    source, target = nodes = [start_node("--cluster-enabled", "yes") for _ in range(2)]
    harness.join(nodes)
    eventually(lambda: source.call("SET", "{b}key", 1), "writes")
    for line in ("CREATE {b}raw", "CREATE {b}sum", "CREATERULE {b}raw {b}sum AGGREGATION sum 10", "ADD {b}raw 1 5"):
        source.call(*f"TS.{line}".split())
    target.call("CLUSTER", "SETSLOT", 3300, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", 3300, "MIGRATING", target.call("CLUSTER", "MYID"))
    return nodes


@pytest.mark.parametrize("first", ["{b}raw", "{b}sum"])
def test_both_ends_of_a_rule_migrate_together(moving, first):
    source, target = moving
    source.call("MIGRATE", HOST, target.port, first, 0, 5000)
    harness.redis_cli("-c", "-p", source.port, "TS.ADD", "{b}raw", 25, 1)
    assert harness.redis_cli("-c", "-p", source.port, "TS.RANGE", "{b}sum", "-", "+").split() == ["0", "5"]


def start_migrate(source):
    """Returns the client's connection, and the one on which the source waits for its target."""
    mover = Connection(source.port)
    with socket.create_server((HOST, 0)) as proxy:
        mover.send_all([["MIGRATE", HOST, proxy.getsockname()[1], "{b}key", 0, 30000]])
        link = proxy.accept()[0]
    link.settimeout(30)
    return mover, link


def test_a_key_that_another_migrate_has_moved_is_not_deleted_at_the_target(moving):
    source, target = moving
    mover, link = start_migrate(source)
    link.recv(4096)
    source.call("MIGRATE", HOST, target.port, "{b}key", 0, 5000)
    link.sendall(b"+OK\r\n+OK\r\n")
    assert bytes(mover.read()) == b"OK", "it sends nothing more"


def test_a_key_that_is_deleted_while_it_migrates_stays_deleted(moving):
    source, target = moving
    (mover, link), to_target = start_migrate(source), Connection(target.port)
    for deleted in (1, 0):
        to_target.send(link.recv(4096))
        assert [bytes(to_target.read()) for _ in range(2)] == [b"OK", b"OK"]
        assert source.call("DEL", "{b}key") == deleted
        link.sendall(b"+OK\r\n+OK\r\n")
    assert bytes(mover.read()) == b"OK"
    assert target.call("DBSIZE") == 0


@pytest.mark.parametrize(("line", "cause"), [
    ("NOSUCH a", "Unknown command"), ("SET a", "number of arguments"), ("INCR ids", "WRONGTYPE"),
    ("RESTORE b 0 damaged", "checksum"), (f"EVALSHA {'0' * 40} 0", "NOSCRIPT"), ("SELECT 16", "database"),
    ("SORT ids BY w:* GET n:* STORE out", None), ("FLUSHALL", None), ("FT.CREATE i SCHEMA t TEXT", None),
])
def test_check_refuses_the_logs_that_a_start_refuses(folder, line, cause):
    node = harness.node(folder, "--appendonly", "yes")
    log = node.folder / "appendonly.aof"
    log.write_bytes(encode(["RPUSH", "ids", 1, 2]) + encode(line.split()))
    status, output, _ = run_binary("check", "aof", log, "--databases", 16, cwd=node.folder)
    assert status == bool(cause) and (cause or "The AOF is intact") in output, output
    assert list(node.folder.iterdir()) == [log], "the check writes nothing"
    node.start(wait=not cause)
    assert node.process.wait(60) == 1 if cause else node.stop() == 0
