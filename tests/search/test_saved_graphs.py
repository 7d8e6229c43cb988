"""The graph of a vector index survives restarts and full syncs."""

import random
import re
import struct

import pytest

from support import harness, small
from support.command_table import Client
from support.harness import HOST, eventually
from support.shards import replica_of

COUNT = 1500
AUX = b"slotward-vector-graph"


def vector(number):
    rng = random.Random(number)
    return struct.pack("16f", *(rng.random() for _ in range(16)))


def fill(node):
    client = Client(node)
    client.check("FT.CREATE", "index", "SCHEMA", "v", "VECTOR", "HNSW", 8, "TYPE", "FLOAT32", "DIM", 16,
                 "DISTANCE_METRIC", "L2", "M", 4)
    client.pipeline([["HSET", f"{{b}}{number}", "v", vector(number)] for number in range(COUNT)])
    wait_linked(node)


def wait_linked(node):
    eventually(lambda: answers(node) and node.info("search")["search_unlinked_vectors"] == 0, "the graph")


def answers(node, candidates=3):
    """With so few links and candidates, these depend on every detail of the graph."""
    client = Client(node)
    client.call("READONLY")
    nearest = f"*=>[KNN 3 @v $v EF_RUNTIME {candidates}]"
    query = ("FT.SEARCH", "index", nearest, "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "v")
    return [sorted(client.check(*query, vector(-number))[1:]) for number in range(1, 60)]


def unlinked_after_restore(node, times=1):
    def counts():
        found = re.findall(r"restored the vector graph.*unlinked_vectors=(\d+)", node.log)
        return len(found) >= times and found
    return int(eventually(counts, "the restore")[-1])


def check_same(node, before):
    # The entry point may be another node of the top layer.
    assert unlinked_after_restore(node) == 0
    assert sum(now == then for now, then in zip(answers(node), before)) >= 0.8 * len(before)


def test_a_restart_and_a_replica_get_the_graph_and_redis_reads_the_file(start_node, start_redis):
    node = start_node()
    fill(node)
    before = answers(node)
    node.call("SAVE")
    node.kill()
    check_same(node.start(), before)
    check_same(start_node("--replicaof", HOST, node.port), before)
    status, report, _ = harness.run_binary("check", "rdb", node.folder / "dump.rdb")
    assert status == 0 and AUX.decode() not in report

    # Debian's Redis has no search module, so its definitions must go.
    snapshot = (node.folder / "dump.rdb").read_bytes()
    node.call("FT.DROPINDEX", "index")
    node.call("SAVE")
    plain = (node.folder / "dump.rdb").read_bytes()
    graph = snapshot[snapshot.index(AUX) - 2:snapshot.index(b"\xfe\x00", end_of_graph(snapshot))]
    mixed = node.folder / "mixed.rdb"
    mixed.write_bytes(b"REDIS0010" + graph + plain[9:-8] + bytes(8))
    assert start_redis("--dir", node.folder, "--dbfilename", mixed.name).call("DBSIZE") == COUNT


def end_of_graph(snapshot):
    at = snapshot.rindex(AUX) + len(AUX)
    if snapshot[at] == 0x80:
        return at + 5 + int.from_bytes(snapshot[at + 1:at + 5])
    return at + 2 + (int.from_bytes(snapshot[at:at + 2]) & 0x3FFF)


def test_changes_after_the_base_of_an_aof_are_linked_or_removed(start_node):
    node = start_node("--appendonly", "yes", "--appendfsync", "always")
    fill(node)
    node.call("BGREWRITEAOF")
    eventually(lambda: any(AUX in path.read_bytes() for path in node.folder.glob("*/*.base.rdb")), "the new base")
    eventually(lambda: not node.info("persistence")["aof_rewrite_in_progress"], "the end of the rewrite")
    Client(node).pipeline([["DEL", f"{{b}}{number}"] for number in range(100)]
                          + [["HSET", f"{{b}}new{number}", "v", vector(-number)] for number in range(1, 60)])
    node.kill()
    node.start()
    assert unlinked_after_restore(node) < 100
    wait_linked(node)
    found = answers(node, 200)
    assert sum(f"{{b}}new{number}".encode() in keys for number, keys in enumerate(found, 1)) > 50
    assert not {key for keys in found for key in keys} & {f"{{b}}{number}".encode() for number in range(100)}


@pytest.mark.parametrize("offset", [10, 3000])
def test_a_damaged_graph_is_rebuilt(start_node, offset):
    node = start_node("--rdbchecksum", "no")
    fill(node)
    node.call("SAVE")
    node.kill()
    path = node.folder / "dump.rdb"
    snapshot = bytearray(path.read_bytes())
    snapshot[snapshot.index(AUX) + len(AUX) + offset] ^= 0xFF
    path.write_bytes(snapshot)
    wait_linked(node.start())
    assert "damaged or incomplete" in node.log and "restored the vector graph" not in node.log
    assert node.call("DBSIZE") == COUNT


def test_the_nodes_of_a_cluster_keep_their_graphs(folder):
    with small.running(small.cluster(folder, "--save", "3600 1", replicas=1)) as cluster:
        master = cluster.master_of("b")
        fill(master)
        master.wait_replicated(1)
        wait_linked(replica_of(cluster, master))
        # First from the new master, then from its own file.
        master.stop()
        (master.folder / "dump.rdb").unlink()
        assert unlinked_after_restore(master.start()) == 0
        cluster.wait_healthy()
        master.stop()
        assert unlinked_after_restore(master.start(), times=2) == 0
