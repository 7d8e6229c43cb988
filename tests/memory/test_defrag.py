"""Defragmentation returns memory to the OS and changes no data."""

import pytest

from cluster.test_reshard import other_master
from cluster.test_slot_moves import migrations, move
from memory.usage import DEFRAG, MIB, peak_bytes, run_all, status_bytes, used
from support import harness, small, values
from support.command_table import Client
from support.harness import eventually

PAD = "x" * 700
# The commands that add and remove element n.
SHAPES = {
    "strings": lambda n: (("SET", n, PAD * 2), ("DEL", n)),
    "hashes": lambda n: (("HSET", n, "field", PAD), ("DEL", n)),
    "streams": lambda n: (("XADD", n, "1-1", "field", PAD), ("DEL", n)),
    "documents": lambda n: (("JSON.SET", n, "$", f'"{PAD}"'), ("DEL", n)),
    "one hash": lambda n: (("HSET", "key", n, PAD), ("HDEL", "key", n)),
    "filters": lambda n: (("CF.ADD", n, "item"), ("DEL", n)),
    "series": lambda n: (("TS.CREATE", n, "LABELS", "name", f"{n}{PAD}"), ("DEL", n)),
    "field TTLs": lambda n: (("HSETEX", "key", "EX", 900, "FIELDS", 1, f"{n}{PAD}", 1), ("HDEL", "key", f"{n}{PAD}")),
    "one array": lambda n: (("ARSET", "key", n, PAD), ("ARDEL", "key", n)),
    "one vector set": lambda n: (("VADD", "key", "VALUES", 2, n % 97, n % 89, f"{n}{PAD}", "M", 4, "EF", 4),
                                 ("VREM", "key", f"{n}{PAD}")),
    "one sorted set": lambda n: (("ZADD", "key", n, f"{n}{PAD}"), ("ZREM", "key", f"{n}{PAD}")),
}


def fragment(node, shape, count=20_000):
    adds, removals = zip(*map(SHAPES[shape], range(count)), strict=True)
    run_all(node, adds)
    run_all(node, (command for n, command in enumerate(removals) if n % 8))


@pytest.mark.parametrize("shape", SHAPES)
def test_memory_returns_to_the_os(start_node, shape):
    node = start_node("--save", "", "--enable-debug-command", "yes")
    empty = status_bytes(node)
    fragment(node, shape)
    node.call("MEMORY", "PURGE")
    digest, growth = node.call("DEBUG", "DIGEST"), status_bytes(node) - empty
    assert growth > 12 * MIB and node.info("stats")["active_defrag_hits"] == 0
    node.call("CONFIG", "SET", *DEFRAG)
    eventually(lambda: status_bytes(node) - empty < growth / 2, "resident memory to halve")
    eventually(lambda: node.info("stats")["active_defrag_hits"] > 1500, "the statistics")
    assert node.call("DEBUG", "DIGEST") == digest


@pytest.mark.parametrize("deletion", ["DEL", "UNLINK"])
def test_a_pass_releases_cached_blocks_and_empty_pages(start_node, deletion):
    node = start_node("--save", "")
    empty = node.info("memory")["allocator_active"]
    for size in range(8, 120, 8):
        run_all(node, [("SADD", size, *(f"{n:0{size}}" for n in range(first, first + 500)))
                       for first in range(0, 40_000, 500)])
        node.call(deletion, size)
    node.call("CONFIG", "SET", *DEFRAG)
    eventually(lambda: defragment_again([node]) or node.info("memory")["allocator_active"] < empty + 2 * MIB,
               "the pages to be released")


def test_maxmemory_bounds_resident_memory_without_activedefrag(start_node):
    node = start_node("--save", "", "--maxmemory-defrag", "no")
    empty = status_bytes(node)
    fragment(node, "strings", 40_000)
    limit = used(node) + MIB
    node.call("CONFIG", "SET", "maxmemory", limit)
    assert status_bytes(node) > 55 * MIB
    node.call("CONFIG", "SET", "maxmemory-defrag", "yes")
    # The limit is about 10 MiB. Without defragmentation, the pages of all 40,000 values stay resident.
    eventually(lambda: status_bytes(node) - empty < limit + 12 * MIB, "resident memory to follow the limit")
    assert node.call("DBSIZE") == 5000


def test_maxmemory_bounds_resident_memory_while_the_aof_is_replayed(start_node):
    node = start_node("--save", "", "--appendonly", "yes", "--auto-aof-rewrite-percentage", 0,
                      "--enable-debug-command", "yes")
    # The few values that remain of each size keep all of its pages resident.
    for size in (700, 1100, 1400, 2300, 2800):
        keys = [f"{size}:{n}" for n in range(30 * MIB // size)]
        run_all(node, (("SET", key, "x" * size) for key in keys))
        run_all(node, (("DEL", key) for n, key in enumerate(keys) if n % 8))
    assert node.call("WAITAOF", 1, 0, 0) == [1, 0]
    digest = node.call("DEBUG", "DIGEST")
    node.kill()
    node.command += ["--maxmemory", "56mb"]
    node.start()
    eventually(lambda: not node.info("persistence")["loading"], "loading")
    assert peak_bytes(node) < 1.25 * 56 * MIB + 32 * MIB
    assert node.call("DEBUG", "DIGEST") == digest


def defragment_again(nodes):
    """A change of the settings starts a pass, however little the last one achieved."""
    for node in nodes:
        node.call("CONFIG", "SET", *DEFRAG)


def test_every_type_survives_beside_a_snapshot_and_a_slot_move(folder):
    cluster = small.cluster(folder, "--enable-debug-command", "yes")
    try:
        cluster.start().create()
        source = cluster.master_of(values.TAG)
        target, client = other_master(cluster, source), Client(source)
        values.fill(client)
        keys = client.call("KEYS", "*")
        run_all(source, [("COPY", key, b"%s:copy%d" % (key, n)) for key in keys for n in range(3)])
        run_all(source, [("DEL", b"%s:copy%d" % (key, n)) for key in keys for n in range(2)])
        digest = source.call("DEBUG", "DIGEST")

        source.call("CONFIG", "SET", "rdb-key-save-delay", 1000)
        source.call("BGSAVE")
        eventually(lambda: defragment_again([source]) or not source.info("persistence")["rdb_bgsave_in_progress"],
                   "the snapshot")
        eventually(lambda: source.info("stats")["active_defrag_key_hits"] > 0, "keys to move")
        source.call("CONFIG", "SET", "rdb-key-save-delay", 0)
        assert source.call("DEBUG", "DIGEST") == digest

        move(source, target, values.SLOT, values.SLOT)
        eventually(lambda: defragment_again([source, target]) or migrations(source)[0]["state"] == "success",
                   "the move")
        assert target.call("DEBUG", "DIGEST") == digest
        restored = harness.node(folder, "--enable-debug-command", "yes", "--dir", source.folder / "restored")
        (source.folder / "restored").mkdir()
        (source.folder / "dump.rdb").rename(source.folder / "restored/dump.rdb")
        cluster.nodes.append(restored.start())
        assert restored.call("DEBUG", "DIGEST") == digest
    finally:
        cluster.kill()
    harness.assert_no_panic(cluster.nodes)
