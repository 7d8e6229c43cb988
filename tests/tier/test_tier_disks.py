"""Tiers that are full, and whose disks are slow, hang, fail or return wrong bytes."""

import resource

import pytest

from support import harness, proxy, tier
from support.cgroups import limit_container
from support.command_table import Client
from support.disks import Disk
from support.harness import HOST, eventually
from support.resp import Error
from support.shards import pair
from support.tier import FILE, KEYS, MIB, QUICK, has_reply, on_disk, read_command, tier_info, tiered


def test_a_slow_disk_delays_writers_and_evicts_nothing(start_faulty):
    node = start_faulty("--maxmemory-policy", "allkeys-lru")
    node.disk.delay_transfers(40)
    client = tier.fill(node, KEYS)
    assert tier_info(node)["write_waits"] > 0 and node.info("stats")["evicted_keys"] == 0
    assert node.info("memory")["used_memory_peak"] < 28 * MIB
    node.disk.repair()
    tier.check(client, range(KEYS))


def test_a_large_request_waits_for_room_only_once(start_faulty):
    node = start_faulty()
    node.disk.delay_transfers(10)
    client = Client(node)
    for start in range(0, KEYS, 300):
        client.check("MSET", *(word for n in range(start, start + 300) for word in (n, tier.value(n))))
    assert tier_info(node)["write_waits"] <= KEYS // 300


def test_a_full_tier_refuses_writes_until_deletions_make_room(start_node):
    node = start_node(*tiered(24, "--tier-size", "32mb"))
    client = Client(node)
    refused = set(tier.write(client, range(16_000)))
    stored = [n for n in range(16_000) if n not in refused]
    assert len(stored) > 10_000 and refused and tier_info(node)["status"] == "full"
    tier.check(client, stored)

    client.pipeline([["DEL", f"key:{n}"] for n in stored[::2]])
    eventually(lambda: tier_info(node)["status"] == "ok", "compaction")
    assert tier.write(client, range(20_000, 23_000)) == []
    tier.check(client, [*stored[1::2], *range(20_000, 23_000)])
    assert tier_info(node)["disk_bytes"] <= 32 * MIB


def test_a_full_cache_evicts_no_more_than_it_must(start_node):
    node = start_node(*tiered(24, "--tier-size", "32mb", "--maxmemory-policy", "allkeys-lru"))
    client, sizes = Client(node), []
    for start in range(0, 24_000, 1000):
        assert tier.write(client, range(start, start + 1000)) == []
        sizes.append(client.call("DBSIZE"))
    assert node.info("stats")["evicted_keys"] > 0 and min(sizes[12:]) > 7000, sizes
    client.check("CONFIG", "SET", "maxmemory", "16mb")
    eventually(lambda: node.info("memory")["used_memory"] < 17 * MIB, "eviction")
    assert client.call("DBSIZE") > 6000


def test_a_large_read_evicts_nothing(start_faulty):
    node = start_faulty("--maxmemory-policy", "allkeys-lru")
    client, writer = tier.fill(node, 600, size=100_000), Client(node)
    node.disk.delay_transfers(10)
    client.pipeline([["MULTI"], *(["STRLEN", f"key:{n}"] for n in range(600) if n % 10)])
    client.send_all([["EXEC"]])
    while not has_reply(client):
        writer.check("INCR", "counter")
    assert client.read() == [100_000] * 540 and node.info("stats")["evicted_keys"] == 0


def test_values_that_cannot_be_offloaded_do_not_evict_those_that_are(start_node):
    node = start_node(*tiered(24, "--maxmemory-policy", "allkeys-lru"))
    client = tier.fill(node, 400, size=100_000)
    numbers = tier.offloaded(node, range(400))
    for number in range(10):
        client.check("SETRANGE", f"large:{number}", 4_500_000, "x")
    eventually(lambda: node.info("stats")["evicted_keys"] > 3, "eviction")
    assert len(numbers) > 100
    tier.check(client, numbers, size=100_000)


def test_a_cache_takes_writes_while_a_snapshot_holds_the_tier(start_node):
    # With more values in memory, their copies for the slow snapshot would throttle the writer.
    node = start_node(*tiered(12, "--tier-size", "32mb", "--maxmemory-policy", "allkeys-lru"))
    client = tier.fill(node, 8000)
    client.check("CONFIG", "SET", "rdb-key-save-delay", 100_000)
    client.check("BGSAVE")
    client.pipeline([["DEL", f"key:{n}"] for n in range(8000)])
    assert tier.write(client, range(20_000, 29_000)) == [] and tier_info(node)["status"] != "stalled"


def test_the_policy_applies_if_nothing_can_be_offloaded(start_node):
    node = start_node(*tiered(24, "--tier-value-min", "1mb"))
    client = Client(node)
    assert tier.write(client, range(7000)) and tier_info(node)["status"] == "exhausted"
    client.check("CONFIG", "SET", "tier-value-min", 256)
    eventually(lambda: tier_info(node)["status"] == "ok", "offloading")
    assert tier.write(client, range(7000)) == []


@pytest.mark.parametrize("fault", ["hung", "failing"])
def test_a_broken_disk_refuses_writes_and_loses_nothing(start_faulty, fault):
    node = start_faulty(*QUICK, "--maxmemory-policy", "allkeys-lru")
    client = tier.fill(node, KEYS)
    number = on_disk(node)[0]
    node.disk.break_down(fault)
    refused = set(tier.write(client, range(20_000, 23_000)))
    assert refused and tier_info(node)["status"] == "stalled" and node.info("stats")["evicted_keys"] == 0
    eventually(lambda: node.info("persistence")["slotward_disk_status"] == fault, "the verdict")
    eventually(lambda: f"the disk of tier is {fault}" in node.log, "the log to name tier-dir")
    if fault == "hung":
        reply = client.call(*read_command(number))
        assert isinstance(reply, Error) and b"tier-dir does not respond" in reply

    node.disk.repair()
    eventually(lambda: tier_info(node)["status"] == "ok", "the recovery")
    eventually(lambda: node.info("persistence")["slotward_disk_status"] == "ok", "the verdict")
    tier.check(client, [*range(KEYS), *(n for n in range(20_000, 23_000) if n not in refused)])


def test_a_cache_that_cannot_write_brings_back_no_more_values(start_node):
    node = start_node(*tiered(24, "--maxmemory-policy", "allkeys-lru"))
    client = Client(node)
    client.pipeline([["RPUSH", n, tier.value(n, 3000), 1] for n in range(14_000)])
    resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (MIB, MIB))
    client.pipeline([["RPOP", n] for n in range(14_000)])
    assert node.info("memory")["used_memory"] < 34 * MIB


def test_a_node_stops_beside_a_hung_disk(start_faulty):
    node = start_faulty(*QUICK)
    client = tier.fill(node, KEYS)
    number = on_disk(node)[0]
    node.disk.break_down("hung")
    client.send_all([read_command(number)])
    eventually(lambda: tier_info(node)["load_waits"], "the command to park")
    node.stop()


@pytest.mark.parametrize("fault", ["hung", "hung in a script", "failing", "damaged"])
def test_a_replica_takes_over_from_a_broken_tier(folder, fault):
    group = harness.PlainGroup(folder, nodes=2, options=tiered(24, *QUICK))
    disks = {node: Disk(node, only_file=FILE) for node in group.nodes}
    try:
        master, replica = pair(group.start())
        client = tier.fill(master, KEYS)
        number = on_disk(master)[0]
        master.wait_replicated(1)
        eventually(group.promotable, "the replica to be in sync")
        if fault == "damaged":
            with open(master.folder / "tier" / f"{FILE}{master.port}", "r+b") as file:
                file.write(b"\xff" * 32 * MIB)
        else:
            disks[master].break_down(fault.split()[0])
        script = ["EVAL", "redis.call('SET', 'half', 1) return redis.call('GET', ARGV[1])", 0, f"key:{number}"]
        client.send_all([script if "script" in fault else read_command(number)])
        eventually(lambda: group.master_port() == replica.port and replica.call("SET", "after", 1), "the failover")
        tier.check(Client(replica), range(KEYS))
        assert not replica.call("EXISTS", "half")
        if "hung" not in fault:
            assert master.process.wait() == 1 and "is lost" in master.log
    finally:
        group.kill()
        harness.assert_no_panic(group.nodes)


def test_a_slot_move_that_does_not_fit_in_the_targets_tier_is_cancelled(folder):
    with proxy.running(harness.Cluster(folder, masters=2, replicas=0, options=tiered(), sentinel_count=1)) as cluster:
        source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
        target.call("CONFIG", "SET", "tier-size", "32mb")
        assert tier.write(Client(source), range(1000), 100_000, b"{b}") == []
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 3300, 3300, "NODE", target.call("CLUSTER", "MYID"))
        eventually(lambda: "memory and the tier are full" in target.log, "the move to fail")
        eventually(lambda: target.call("SET", "{a}", 1), "the target to drop the copy")
        assert target.info("memory")["used_memory_peak"] < 48 * MIB
        tier.check(Client(source), range(0, 1000, 9), 100_000, b"{b}")


def test_the_buffers_of_a_slow_slot_move_take_no_memory_from_the_sources_values(folder):
    options = tiered(24, "--slot-migration-bytes-per-second", "2mb", "--tier-offload-all", "yes")
    with proxy.running(harness.Cluster(folder, masters=2, replicas=0, options=options, sentinel_count=1)) as cluster:
        source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
        assert tier.write(Client(source), range(KEYS), prefix=b"{b}") == []

        def counted_bytes():
            memory = source.info("memory")
            return memory["used_memory"] - memory["mem_not_counted_for_evict"]

        eventually(lambda: not tier_info(source)["queued_bytes"], "the writes")
        before = counted_bytes()
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 3300, 3300, "NODE", target.call("CLUSTER", "MYID"))
        eventually(lambda: tier_info(target)["keys"] > 1000, "the copy")
        assert counted_bytes() < before + 2 * MIB


@pytest.mark.privileged
@pytest.mark.parametrize("route", ["stream", "full sync"])
def test_a_replica_with_a_full_tier_stays_within_its_container(start_node, folder, tmp_path, route):
    master = start_node(*tiered(500, "--rdbcompression", "no"))
    replica = harness.node(folder, *tiered(24, "--tier-size", "32mb", "--replicaof", HOST, master.port))
    limit_container(replica, tmp_path, 64)
    try:
        if route == "stream":
            tier.wait_same(master, replica.start())
        tier.fill(master, 1200, size=100_000)
        if route == "full sync":
            replica.start()
        eventually(lambda: "memory has no room for more; raise tier-size" in replica.log, "the replica to stop")
        assert replica.info("memory")["used_memory_peak"] < 64 * MIB
        replica.call("CONFIG", "SET", "tier-size", "1gb")
        tier.wait_same(master, replica)
    finally:
        replica.kill()
