"""Snapshots of large values: they copy nothing, and keep their point in time while clients write."""

import json
from pathlib import Path

import pytest

from memory.usage import MIB, peak_bytes, run_all
from support.command_table import DEBUG
from support.harness import eventually
from support.resp import Connection, Error
from support.values import LATER

COUNT, TEXT = 2000, "x" * 12_000


def each(command):
    return lambda: map(command, range(COUNT))


# Each value takes about 24 MB. With it comes a write that changes it in place.
VALUES = {
    "string": (each(lambda _: ("APPEND", "k", TEXT)), lambda n: ("SETRANGE", "k", n * 9973, n)),
    "list": (each(lambda _: ("RPUSH", "k", TEXT)), lambda n: ("LSET", "k", n, n)),
    "stream": (each(lambda n: ("XADD", "k", f"{n + 1}-1", "f", TEXT)), lambda n: ("XDEL", "k", f"{n + 1}-1")),
    "stream entry": (lambda: [("XADD", "k", "1-1", "f", TEXT * COUNT, "g", 1)], lambda n: ("XADD", "k", "*", "f", n)),
    "hash": (each(lambda n: ("HSETEX", "k", "PXAT", LATER + n, "FIELDS", 1, n, TEXT)), lambda n: ("HSET", "k", n, n)),
    "set": (each(lambda n: ("SADDEX", "k", "PXAT", LATER + n, "MEMBERS", 1, f"{n}{TEXT}")),
            lambda n: ("SREM", "k", f"{n}{TEXT}")),
    "zset": (each(lambda n: ("ZADD", "k", n, f"{n}{TEXT}")), lambda n: ("ZINCRBY", "k", 1, f"{n}{TEXT}")),
    "array": (each(lambda n: ("ARSET", "k", n, TEXT)), lambda n: ("ARSET", "k", n, n)),
    "json": (lambda: [("JSON.SET", "k", "$", "[]"), *[("JSON.ARRAPPEND", "k", "$", json.dumps(TEXT))] * COUNT],
             lambda n: ("JSON.SET", "k", f"$[{n}]", n)),
    "bloom": (lambda: [("BF.RESERVE", "k", 0.01, 17_000_000),
                       *(("BF.MADD", "k", *range(n, 20_000, 10)) for n in range(10))],
              lambda n: ("BF.ADD", "k", f"new{n}")),
    "cms": (lambda: [("CMS.INITBYDIM", "k", 2_000_000, 3), *(("CMS.INCRBY", "k", n, 1) for n in range(10_000))],
            lambda n: ("CMS.INCRBY", "k", n, 1)),
}


def wait_saved(node):
    eventually(lambda: node.info("persistence")["rdb_bgsave_in_progress"] == 0, "the snapshot")
    assert node.info("persistence")["rdb_last_bgsave_status"] == "ok"


def reset_peak(node):
    Path(f"/proc/{node.pid}/clear_refs").write_text("5")
    return peak_bytes(node)


@pytest.mark.parametrize("kind", VALUES)
def test_a_large_value_is_saved_without_a_copy_and_as_of_the_start(start_node, kind):
    fill, change = VALUES[kind]
    node = start_node(*DEBUG, "--save", "", "--rdbcompression", "no", "--rdbchecksum", "no")
    run_all(node, fill())
    client, peak = Connection(node.port), reset_peak(node)
    client.send_all([("BGSAVE",), ("PEXPIREAT", "k", LATER)])
    assert not isinstance(client.read(), Error) and client.read() == 1
    wait_saved(node)
    assert peak_bytes(node) < peak + 18 * MIB

    digest = client.call("DEBUG", "DIGEST")
    run_all(node, [("BGSAVE",), *map(change, range(0, COUNT, 20)), ("RENAME", "k", "other")])
    wait_saved(node)
    assert client.call("DEBUG", "DIGEST") != digest
    node.kill()
    node.start()
    eventually(lambda: Connection(node.port).call("DEBUG", "DIGEST") == digest, "the saved value")


@pytest.mark.parametrize("write", [
    [("APPEND", "k", "x")],
    [("SELECT", 1), ("MULTI",), ("SELECT", 0), ("APPEND", "k", "x"), ("EXEC",)],
    [("EVAL", "return redis.call('SETRANGE', KEYS[1], 0, 'x')", 1, "k")],
], ids=["command", "transaction", "script"])
def test_a_writer_waits_for_a_snapshot_instead_of_copying(start_node, write):
    node = start_node("--save", "", "--rdbcompression", "no", "--rdbchecksum", "no")
    run_all(node, [("APPEND", "k", bytes(MIB))] * 40 + [("APPEND", "k", "x")])
    peak = reset_peak(node)
    run_all(node, [("BGSAVE",), *write])
    wait_saved(node)
    assert peak_bytes(node) < peak + 30 * MIB


def test_scripts_with_undeclared_keys_are_slowed_before_they_copy_everything(start_node):
    node, keys = start_node("--save", "", "--rdbcompression", "no", "--rdbchecksum", "no"), range(20)
    run_all(node, (("APPEND", key, bytes(MIB)) for key in keys for _ in range(8)))
    peak = reset_peak(node)
    run_all(node, [("BGSAVE",), *(("EVAL", "redis.call('SETRANGE', ARGV[1], 0, 'x')", 0, key) for key in keys)])
    wait_saved(node)
    assert peak_bytes(node) < peak + 120 * MIB


def test_a_stuck_snapshot_does_not_block_the_writer_of_a_large_value(start_node):
    node = start_node("--save", "", "--rdb-key-save-delay", 1_000_000_000)
    run_all(node, [("SETRANGE", "k", 20 * MIB, "x"), *(("SET", n, n) for n in range(200)), ("BGSAVE",)])
    assert node.call("APPEND", "k", "y") == 20 * MIB + 2
    assert node.info("persistence")["rdb_bgsave_in_progress"] == 1
