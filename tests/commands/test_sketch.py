"""Filters, counts, top-k lists and digests between processes: a client of other people's making, replicas, files."""

import pytest

from commands.test_vector import follow, same
from support import seeds

KINDS = {"bloom": "MBbloom--", "cuckoo": "MBbloomCF", "counts": "CMSk-TYPE", "top": "TopK-TYPE", "digest": "TDIS-TYPE"}


def create(process):
    process.call("BF.RESERVE", "bloom", 0.01, 50, "EXPANSION", 2)
    process.call("CF.RESERVE", "cuckoo", 50, "EXPANSION", 2)
    process.call("CMS.INITBYDIM", "counts", 100, 4)
    process.call("TOPK.RESERVE", "top", 5, 20, 3, 0.9)
    process.call("TDIGEST.CREATE", "digest", "COMPRESSION", 20)


def fill(process, seed):
    """Few buckets and much to count, so that all of them grow, wear down and merge."""
    numbers = seeds.generator(seed)
    for _ in range(60):
        items = [f"i{int(numbers.expovariate(0.02))}" for _ in range(10)]
        process.call("BF.MADD", "bloom", *items)
        process.call("CF.INSERT", "cuckoo", "ITEMS", *items)
        process.call("CF.DEL", "cuckoo", items[0])
        process.call("CMS.INCRBY", "counts", *[word for item in items for word in (item, 3)])
        process.call("TOPK.INCRBY", "top", *[word for item in items for word in (item, 2)])
        process.call("TDIGEST.ADD", "digest", *[numbers.gauss(100, 20) for _ in items])


def test_replicas_and_files_have_the_same_sketches(start_node):
    options = ("--enable-debug-command", "yes", "--appendonly", "yes", "--bf-initial-size", "7")
    master = start_node(*options)
    early, late = (start_node("--enable-debug-command", "yes") for _ in range(2))
    follow(early, master)
    create(master)
    fill(master, 1)
    master.call("BF.ADD", "by settings", "a")
    # Reading merges nothing.
    master.call("TDIGEST.QUANTILE", "digest", 0.5)
    follow(late, master)
    fill(master, 2)
    for replica in (early, late):
        same(master, replica)
    assert early.call("BF.INFO", "by settings", "CAPACITY") == [7]
    for key, kind in KINDS.items():
        assert master.call("TYPE", key) == kind and master.call("OBJECT", "ENCODING", key) == "raw"
        assert list(master.client().scan_iter(_type=kind)) == [key] or key == "bloom"
    before = master.call("DEBUG", "DIGEST")
    for command in ("RELOAD", "LOADAOF"):
        master.call("DEBUG", command)
        assert master.call("DEBUG", "DIGEST") == before, command


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_knows_our_sketches(start_node, protocol):
    client = start_node().client(protocol=protocol)
    assert client.bf().create("b", 0.01, 1000) and client.bf().madd("b", "x", "y") == [1, 1]
    assert client.bf().exists("b", "x") and client.bf().card("b") == 2
    assert client.cf().add("c", "x") and client.cf().count("c", "x") == 1
    assert client.cms().initbydim("m", 100, 5) and client.cms().incrby("m", ["x"], [5]) == [5]
    assert client.topk().reserve("t", 2, 50, 4, 0.9) and client.topk().add("t", "x", "y", "x") == [None] * 3
    assert client.topk().list("t", withcount=True) == ["x", 2, "y", 1]
    assert client.tdigest().create("d") and client.tdigest().add("d", range(1, 100))
    assert [float(number) for number in client.tdigest().quantile("d", 0.5)] == [50]
    assert {module["name"] for module in client.module_list()} >= {"bf"}
