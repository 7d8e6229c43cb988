"""A data set larger than memory takes every route. `make test-tier` runs this with 1 GB under `maxmemory 128mb`."""

import json
import os

import pytest

from memory.usage import peak_bytes
from support import harness, tier
from support.command_table import Client
from support.harness import HOST, eventually, run_binary
from support.regions import two_regions, wait_equal
from support.shards import open_slot, pair
from support.tier import MIB, digest, tier_info, tiered, wait_same

MEMORY_MIB = int(os.environ.get("TIER_MEMORY_MIB", 20))
KEYS = int(os.environ.get("TIER_DATA_MIB", 40)) * MIB // 4000
OPTIONS = tiered(MEMORY_MIB, "--io-threads", harness.PRODUCTION_WORKERS, "--repl-backlog-size", "1mb")
pytestmark = pytest.mark.timeout(1800)


def check_memory(*nodes):
    for node in nodes:
        peak, info = tier.peak_resident_bytes(node), tier_info(node)
        print(f"{node.port}: peak of {peak // MIB} MiB resident, {info['data_bytes'] // MIB} MiB offloaded")
        assert info["data_bytes"] > KEYS * 4000 - MEMORY_MIB * MIB and node.info("stats")["evicted_keys"] == 0
        if "release" in str(harness.BINARY):
            assert peak < (1.2 * MEMORY_MIB + 64) * MIB
        else:
            # The code of an unoptimized or instrumented build is many times as large.
            assert peak_bytes(node) < (1.2 * MEMORY_MIB + 128) * MIB


def tool(*words):
    status, out, err = run_binary(*words, timeout_s=900)
    assert status == 0, out + err
    return out


def test_restart_full_sync_and_backup(start_node, tmp_path):
    master = start_node(*OPTIONS, "--appendonly", "yes", "--auto-aof-rewrite-percentage", 0)
    client = tier.fill(master, KEYS)
    client.pipeline([["PEXPIREAT", f"key:{n}", 33177117420000 + n] for n in range(0, KEYS, 7)])
    client.pipeline([["MOVE", f"key:{n}", 1] for n in range(3, KEYS, 97)] + [["SWAPDB", 1, 2], ["WAITAOF", 1, 0, 0]])
    expected = digest(master)
    check_memory(master)

    for base in ("commands", "a snapshot"):
        master.kill()
        master.start(wait=False)
        eventually(lambda: master.call("DBSIZE"), f"loading {base}", 600)
        assert digest(master) == expected
        check_memory(master)
        if base == "commands":
            master.call("BGREWRITEAOF")
            eventually(lambda: not master.info("persistence")["aof_rewrite_in_progress"], "the rewrite", 600)

    replica = start_node(*OPTIONS, "--replicaof", HOST, master.port)
    # These change offloaded values on both nodes, and leave garbage for compaction during the sync.
    Client(master).pipeline([["APPEND", f"key:{n}", "!"] for n in range(1, KEYS, 10)])
    wait_same(master, replica)
    assert tier_info(replica)["reads"] > 0
    check_memory(master, replica)

    target = start_node(*OPTIONS)
    tool("backup", tmp_path, "--cluster", master.address)
    tool("restore", tmp_path, "--cluster", target.address)
    assert digest(target) == digest(master)
    check_memory(master, target)


def test_slot_move_and_failover(folder):
    cluster = harness.Cluster(folder, masters=2, options=OPTIONS)
    try:
        cluster.start()
        tool("cluster", "create", "--masters", 2, *(node.address for node in cluster.nodes))
        cluster.wait_healthy()
        source = cluster.master_of("{b}")
        target = cluster.master_of("{a}")
        replica = cluster.node_at(target.info("replication")["slave0"]["port"])
        assert tier.write(Client(source), range(KEYS), prefix=b"{b}") == []
        expected = digest(source)
        check_memory(source)

        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 3300, 3300, "NODE", target.call("CLUSTER", "MYID"))
        eventually(lambda: cluster.master_of("{b}") is target, "the move", 600)
        assert digest(target) == expected
        check_memory(target)
        eventually(lambda: tier_info(source)["keys"] == 0, "the source to drop its records")
        tool("cluster", "verify", "--cluster", target.address)

        cluster.wait_healthy()
        assert cluster.master_of("{b}") is target
        target.kill()
        eventually(lambda: cluster.master_of("{b}") is replica and replica.call("EXISTS", "{b}1"), "the failover")
        assert digest(replica) == expected
        check_memory(replica)
    finally:
        cluster.kill()
        harness.assert_no_panic(cluster.nodes)


def test_asking_outlasts_the_wait_for_an_offloaded_value(folder):
    cluster = harness.Cluster(folder, masters=2, options=tier.OFFLOAD_ALL)
    try:
        cluster.start()
        tool("cluster", "create", "--masters", 2, *(node.address for node in cluster.nodes))
        cluster.wait_healthy()
        target = cluster.master_of("{a}")
        open_slot(cluster.master_of("{b}"), target)
        client, value = Client(target), tier.value(1)
        for read, expected in ([["GET", "{b}1"]], value), ([["MULTI"], ["GET", "{b}1"], ["EXEC"]], [value]):
            client.pipeline([["ASKING"], ["SET", "{b}1", value]])
            # Later writes push the value out of the tier's buffers.
            assert tier.write(client, range(1000), prefix=b"{a}") == []
            eventually(lambda: not tier_info(target)["queued_bytes"], "the writes")
            waits = tier_info(target)["load_waits"]
            assert client.pipeline([["ASKING"], *read])[-1] == expected
            assert tier_info(target)["load_waits"] > waits
    finally:
        cluster.kill()


def test_a_region_follows_but_cannot_be_active(folder):
    with two_regions(folder, masters=(0, 0), follow=False, options=tiered(MEMORY_MIB)) as (east, west):
        client = tier.fill(east.nodes[0], KEYS // 2)
        assert "tier-dir is not supported in an active region" in west.refusal("join", "--peer", east.source)
        west.run("follow", "--source", east.source)
        assert tier.write(client, range(KEYS // 2, KEYS)) == []
        wait_equal(east, west)
        assert tier_info(west.nodes[0])["keys"] > KEYS // 2


def test_the_tools_take_a_working_tier_for_healthy(folder):
    group = harness.PlainGroup(folder, nodes=2, options=tiered(), sentinel_count=1)
    try:
        master, _ = pair(group.start())
        tier.fill(master, 8000)
        report = json.loads(run_binary("cluster", "doctor", "--json", "--cluster", master.address)[1])
        assert not {"tier", "memory-full"} & {finding["rule"] for finding in report["findings"]}
    finally:
        group.kill()
