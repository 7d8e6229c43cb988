"""A full cache keeps its hottest values in memory, and evicts its coldest keys."""

import threading

import pytest

from support import tier
from support.command_table import Client
from support.harness import HOST, eventually
from support.resp import Error, Status
from support.tier import MIB, tier_info, tiered, value

LRU = ("--maxmemory-policy", "allkeys-lru")


def evicted(node):
    return node.info("stats")["evicted_keys"]


def wait_until_idle(client, key):
    eventually(lambda: client.call("OBJECT", "IDLETIME", key) >= 2, "the keys to grow old")


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "allkeys-lrm", "allkeys-random", "volatile-ttl"])
def test_hot_values_stay_in_memory_once_keys_fill_it(start_node, policy):
    node = start_node(*tiered(16, "--maxmemory-policy", policy))
    client, hot = Client(node), [f"hot:{n}" for n in range(100)]
    names = (f"{n:01000}" for n in range(1_000_000))

    def serve():
        """Returns how many hot values were offloaded."""
        sizes = client.pipeline([["MEMORY", "USAGE", key] for key in hot])
        missing = [key for key, found in zip(hot, client.call("MGET", *hot), strict=True) if found is None]
        keys = [*missing, *(next(names) for _ in range(200))]
        assert set(client.pipeline([["SET", key, value(1, 1000), "EX", 9999] for key in keys])) == {Status(b"OK")}
        return sum(size is not None and size < 100 for size in sizes)

    while evicted(node) < 2000:
        serve()
    assert sum(serve() for _ in range(40)) < 200
    assert tier_info(node)["keys"] > 4000


@pytest.mark.parametrize("wrapping", [([], []), ([["MULTI"]], [["EXEC"]])], ids=["plain", "transactions"])
def test_a_replica_keeps_the_values_that_its_master_keeps_changing(start_node, wrapping):
    master = start_node("--repl-diskless-sync-delay", 0)
    replica = start_node(*tiered(16, "--replicaof", HOST, master.port))
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the sync")
    client, hot, names = Client(master), [f"hot:{n}" for n in range(200)], iter(range(1_000_000))
    client.pipeline([["SET", key, value(1)] for key in hot])

    def serve():
        """Changes each hot value, and writes 2 MB that nobody uses. Returns the replica's reads so far."""
        begin, end = wrapping
        client.pipeline([*begin, *(["SETRANGE", key, 0, "x"] for key in hot), *end])
        client.pipeline([["SET", next(names), value(2)] for _ in range(500)])
        assert client.call("WAIT", 1, 0) == 1
        return tier_info(replica)["reads"]

    reads = [serve() for _ in range(30)]
    assert tier_info(replica)["keys"] > 10_000
    assert reads[-1] - reads[-16] < len(hot)


def test_old_offloaded_keys_are_evicted_before_busy_small_ones(start_node):
    node = start_node(*tiered(16, *LRU))
    client, prefix = Client(node), b"x" * 1000
    counters = [["INCR", f"counter:{n}"] for n in range(100)]
    assert tier.write(client, range(6000), prefix=prefix) == []
    wait_until_idle(client, prefix + b"5999")
    start = 6000
    while evicted(node) < 2000:
        assert len(set(client.pipeline(counters))) == 1
        assert tier.write(client, range(start, start + 100), prefix=prefix) == []
        start += 100
    assert client.call("EXISTS", *(prefix + b"%d" % n for n in range(6000))) < 4200


def test_a_snapshot_costs_a_full_cache_no_new_keys_and_stays_whole(start_node):
    node = start_node(*tiered(16, *LRU, "--tier-size", "64mb", "--rdbcompression", "no"))
    client = tier.fill(node, 4500, size=16_000)
    client.check("SET", "last", 1)
    wait_until_idle(client, "last")
    client.check("CONFIG", "SET", "repl-diskless-sync-delay", 0, "repl-backlog-size", "1mb")
    # A replica that does not read keeps its snapshot running.
    replica = Client(node)
    replica.check("REPLCONF", "capa", "eof")
    replica.check("REPLCONF", "rdb-only", 1)
    replica.send_all([["SYNC"]])
    while not (header := replica.file.readline().strip()):
        pass
    old = [n for n, found in enumerate(client.pipeline([["EXISTS", f"key:{n}"] for n in range(4500)])) if found]

    assert tier.write(client, range(2000), 16_000, b"new:") == []
    assert client.call("EXISTS", *(f"new:{n}" for n in range(2000))) > 1900
    assert client.call("DBSIZE") > 0.9 * len(old) and tier_info(node)["disk_bytes"] <= 64 * MIB

    mark, snapshot = header.removeprefix(b"$EOF:"), bytearray()
    while not snapshot.endswith(mark):
        chunk = replica.file.read1(MIB)
        assert chunk
        snapshot += chunk
    node.kill()
    (node.folder / "dump.rdb").write_bytes(snapshot.removesuffix(mark))
    node.command += ["--maxmemory-policy", "noeviction"]
    tier.check(Client(node.start()), old, 16_000)
    assert node.info("memory")["used_memory_peak"] < 28 * MIB


def test_a_cache_without_evictable_keys_uses_the_whole_tier(start_node):
    node = start_node(*tiered(16, "--tier-size", "64mb", "--maxmemory-policy", "volatile-lru"))
    client, start = Client(node), 0
    while (info := tier_info(node))["data_bytes"] < 1.05 * info["usable_bytes"]:
        client.check("SET", "lock", 1, "EX", 999)
        assert tier.write(client, range(start, start + 50), 16_000) == []
        start += 50


def test_a_cache_whose_last_evictable_key_comes_and_goes_refuses_no_write(start_node):
    node = start_node(*tiered(16, "--tier-size", "64mb", "--maxmemory-policy", "volatile-lru", "--io-threads", 3))
    client, start = Client(node), 0
    is_done, refused = threading.Event(), []

    def write_with_ttls(key):
        writer = Client(node)
        while not is_done.is_set():
            if isinstance(reply := writer.call("SET", key, "x" * 500, "EX", 999), Error):
                refused.append(reply)

    while (info := tier_info(node))["data_bytes"] < 0.9 * info["usable_bytes"]:
        assert tier.write(client, range(start, start + 100), 8000) == []
        start += 100
    writers = [threading.Thread(target=write_with_ttls, args=(f"lock:{n}",)) for n in range(3)]
    for writer in writers:
        writer.start()
    try:
        while tier_info(node)["data_bytes"] < 1.05 * info["usable_bytes"]:
            assert tier.write(client, [start], 8000) == []
            start += 1
    finally:
        is_done.set()
        for writer in writers:
            writer.join()
    assert refused == []


def test_a_cache_with_nothing_to_offload_holds_as_many_keys_as_without_a_tier(start_node):
    counts = []
    for node in start_node(*tiered(32, *LRU)), start_node("--maxmemory", "32mb", "--save", "", *LRU):
        client = Client(node)
        # These put the tier to use, which then has its own buffers.
        assert tier.write(client, range(9000)) == []
        client.check("FLUSHALL", "SYNC")
        # Large requests would leave buffers that take the room of keys until a timer frees them.
        client.close()
        client = Client(node)
        for start in range(0, 150_000, 100):
            client.check("MSET", *(word for n in range(start, start + 100) for word in (n, "x" * 200)))
        counts.append(client.call("DBSIZE"))
    assert 0.99 * counts[1] < counts[0] < 150_000


def test_a_large_value_displaces_few_keys_of_a_full_cache(start_node):
    node = start_node(*tiered(16, *LRU, "--tier-size", "1gb"))
    client, start = Client(node), 0
    while evicted(node) < 2000:
        assert tier.write(client, range(start, start + 2000), 400, b"x" * 100) == []
        start += 2000
    keys = client.call("DBSIZE")
    for number in range(30):
        client.check("SET", f"large:{number}", value(number, 200_000))
    assert client.call("DBSIZE") > 0.9 * keys


def test_a_restart_keeps_the_same_values_in_memory(start_node):
    node = start_node(*tiered(16))
    client, hot = Client(node), range(500)
    # Long keys take half of the memory, and most of them come last in a snapshot.
    assert tier.write(client, range(8000), size=2000, prefix=b"x" * 1000) == []
    assert tier.write(client, hot, size=2000) == []

    def is_warm():
        tier.check(client, hot, size=2000)
        return len(tier.offloaded(node, hot)) < 10
    eventually(is_warm, "the hot values to be in memory")
    client.check("SAVE")
    node.kill()
    node.start()
    eventually(lambda: not node.info("persistence")["loading"], "loading")
    assert len(tier.offloaded(node, hot)) < 100
