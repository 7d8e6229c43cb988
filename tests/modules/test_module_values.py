"""Values of a module's type survive each route, or are refused by name."""

import concurrent.futures
import random
import shutil

import pytest

from commands.test_routes import ROUTES, slot_move
from modules.test_module_commands import is_error
from replication.test_replication import follow, same_data
from support import harness, shards
from support.command_table import DEBUG, Client
from support.harness import HOST, eventually
from support.modules import THREADED, probe
from support.regions import two_regions
from support.values import SLOT, TAG

# A small value is logged whole, and a large one by its commands.
KEYS = {TAG + b"small": 10, TAG + b"large:raw": 100_000}
OPTIONS = ("silent", "verbatim", "clock", "ttl", "verbatim")


def fill(node):
    client = Client(node)
    for option in OPTIONS:
        for key, size in KEYS.items():
            client.check("P.APPEND", key, "x" * size, option)
    return contents(node)


def contents(node):
    client = Client(node)
    return [(client.check("P.GET", key), client.call("TTL", key) > 0) for key in KEYS]


def tool(*arguments):
    status, out, error = harness.run_binary(*arguments)
    assert status == 0, out + error


@pytest.mark.parametrize("name", ROUTES)
def test_values_survive(start, name):
    route, options = ROUTES[name]
    source, other = start(*options), start(*options)
    if route is slot_move:
        harness.join([source, other])
        eventually(lambda: source.call("SET", TAG, 1), "writes")
    assert fill(source) == contents(route(source, other))


def test_replicas_receive_exact_effects(start):
    master, replica = start(), start()
    follow(replica, master)
    fill(master)
    client = Client(master)
    client.check("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    for size in 10, 100_000:
        client.pipeline([("P.APPEND", "old", "x" * size), ("PEXPIRE", "old", 1)])
        client.check("DEBUG", "SLEEP", 0.005)
        assert client.call("P.APPEND", "old", "y" * size, "rename", f"new{size}") == size
        client.pipeline([("SADD", "set", *range(100)), ("SET", "lock", 1, "PX", 1), ("DEBUG", "SLEEP", 0.005)])
        for options in ["call SPOP set", "call XADD x * f v", "call CL.THROTTLE c 9 1 999", "unless lock", "read",
                        "call SET e 1 EX 999"]:
            client.check("P.APPEND", f"new{size}", "v", *options.split())
            same_data(master, replica)
    client.check("ACL", "SETUSER", "u", "on", "nopass", "~other", "+@all")
    assert is_error(Client(master).pipeline([("AUTH", "u", ""), ("P.KEYLESS", "secret", "v")])[1], "NOPERM")
    client.pipeline([("P.INCR", "a", "b"), ("P.FILL", "s", 9), ("P.HSET", "h", 0, "f", "v"), ("P.COUNT",),
                     ("P.CALL", "v", "XADD", "x", "*", "f", "v"), ("CL.THROTTLE", "t", 1, 1, 1000)])
    offset = master.info("replication")["master_repl_offset"]
    client.check("P.APPEND", "new100000", "z")
    client.check("P.FILL", "s", 100_000)
    assert master.info("replication")["master_repl_offset"] < offset + 1000
    same_data(master, replica)
    eventually(lambda: replica.info("probe") == master.info("probe"), "the replaced values to be freed")
    assert master.info("stats")["sync_full"] == 1
    for command in ("P.APPEND", "k", "v"), ("P.CALL", "v", "SET", "k", "v"):
        assert is_error(Client(replica).call(*command), "READONLY")


def test_redis_loads_our_snapshot_and_is_our_master(start, start_reference):
    node, redis = start(), start_reference("--loadmodule", probe(), "--repl-diskless-sync-delay", 0)
    expected = fill(node)
    node.call("SAVE")
    redis.kill()
    shutil.copy(node.folder / "dump.rdb", redis.folder)
    assert contents(redis.start()) == expected
    node.call("FLUSHALL")
    follow(node, redis)
    redis.call("P.INCR", "declared", "undeclared")
    eventually(lambda: node.call("EXISTS", "undeclared"), "the verbatim command")
    assert contents(node) == expected


def test_values_survive_a_failover_and_a_backup(folder, start, start_node):
    group = harness.PlainGroup(folder, nodes=2, options=("--loadmodule", probe()))
    group.start()
    group.wait_settled()
    master, replica = shards.pair(group)
    expected = fill(master)
    master.wait_replicated(1)
    master.kill()
    eventually(lambda: replica.call("P.APPEND", "after", "v"), "the failover")
    tool("backup", f"{folder}/backup", "--cluster", replica.address)
    group.kill()
    target = start()
    tool("restore", f"{folder}/backup", "--cluster", target.address)
    assert contents(target) == expected
    status, _, error = harness.run_binary("restore", f"{folder}/backup", "--cluster", start_node().address)
    assert status != 0 and "probeblob" in error


def test_a_follower_region_carries_values_and_active_regions_refuse_them(folder):
    with two_regions(folder, follow=False, options=("--loadmodule", probe(), *DEBUG)) as (east, west):
        source, follower = east.masters()[0], west.masters()[0]
        fill(source)
        with pytest.raises(AssertionError, match=r"the key .* does not support"):
            west.run("join", "--peer", east.source)
        west.run("follow", "--source", east.source)
        source.call("P.APPEND", TAG + b"large:raw", "more")
        source.call("P.APPEND", TAG + b"small", "more")
        eventually(lambda: contents(follower) == contents(source), "the follower")


def test_a_node_without_the_module_names_the_type(start, start_node):
    source, bare = start("--appendonly", "yes"), start_node()
    expected = fill(source)
    bare.call("REPLICAOF", HOST, source.port)
    eventually(lambda: "probeblob" in bare.log, "the refusal")
    source.call("SAVE")
    source.stop()
    assert "2 values of the module type probeblob" in harness.run_binary("check", "rdb", source.folder / "dump.rdb")[1]
    assert "P.APPEND" in "".join(harness.run_binary("check", "aof", source.folder / "appendonlydir")[1:])
    tool("check", "aof", source.folder / "appendonlydir", "--loadmodule", probe())
    assert contents(source.start()) == expected


def test_a_slot_stays_if_the_target_lacks_the_module(start, start_node):
    source, bare = start("--cluster-enabled", "yes"), start_node("--cluster-enabled", "yes", "--appendonly", "yes")
    harness.join([source, bare])
    eventually(lambda: source.call("SET", TAG, 1), "writes")
    expected = fill(source)
    status, _, error = harness.run_binary("cluster", "reshard", "--cluster", source.address, "--to", bare.address,
                                          "--ranges", SLOT, "--stall-timeout-s", 4)
    assert status != 0 and "probeblob" in error, error
    assert contents(source) == expected
    bare.stop()
    tool("check", "aof", bare.folder / "appendonlydir")
    assert not any(b"RESTORE" in file.read_bytes() for file in bare.folder.glob("appendonlydir/*"))


def test_a_rollback_snapshot_is_replayed(start):
    source, target = start(), start()
    expected = fill(source)
    source.call("SAVE")
    tool("cluster", "rollback", "--replay", source.folder / "dump.rdb", "--cluster", target.address)
    assert contents(target) == expected


def test_a_node_keeps_values_without_their_module(start, start_node):
    source, bare = start(), start_node("--module-data", "keep", "--enable-module-command", "yes", *DEBUG)
    fill(source)
    follow(bare, source)
    same_data(source, bare)
    assert is_error(Client(bare).call("MODULE", "LOAD", probe()), "needs a restart")


def test_a_type_can_define_its_digest(start):
    client = Client(start())
    client.pipeline([("P.APPEND", key, value, "digested") for key, value in zip("abc", "xxy")])
    first, equal, other = map(bytes, client.call("DEBUG", "DIGEST-VALUE", "a", "b", "c"))
    assert first == equal != other


def test_damaged_payloads_are_refused(start):
    client = Client(start())
    client.check("P.APPEND", "k", "value")
    payload = client.call("DUMP", "k")
    body, unchecked_footer = payload[:-10], payload[-10:-8] + bytes(8)
    for length in range(len(body) - 2):
        assert is_error(client.call("RESTORE", "new", 0, body[:length] + b"\0" + unchecked_footer), "Bad data format")
    assert is_error(client.call("RESTORE", "new", 0, body[:-1] + b"\2\1\0" + unchecked_footer), "'probe'")


def test_a_snapshot_has_the_values_of_its_start(start):
    node = start("--rdb-key-save-delay", 1_000_000)
    client = Client(node)
    appends = [("P.APPEND", number, "x") for number in range(500)]
    client.pipeline(appends)
    digest = client.call("DEBUG", "DIGEST")
    client.pipeline([("BGSAVE",), *appends[::2], ("DEL", 1, 3), ("FLUSHDB",)])
    client.check("CONFIG", "SET", "rdb-key-save-delay", 0)
    eventually(lambda: not node.info("persistence")["rdb_bgsave_in_progress"], "the snapshot")
    node.kill()
    assert Client(node.start()).call("DEBUG", "DIGEST") == digest


@pytest.mark.parametrize(("is_cluster", "flags"), [("no", ()), ("yes", ()), ("yes", THREADED)])
def test_commands_run_beside_snapshots_and_eviction(start, is_cluster, flags):
    node = start("--cluster-enabled", is_cluster, "--maxmemory-policy", "allkeys-lru", "--appendonly", "yes",
                 flags=flags)
    if is_cluster == "yes":
        node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    eventually(lambda: node.call("P.APPEND", "first", "v"), "writes")
    node.call("CONFIG", "SET", "maxmemory", node.info("memory")["used_memory"] + (4 << 20))

    def work(seed):
        client, rng = Client(node), random.Random(seed)
        for step in range(40):
            keys = [f"{{{rng.randrange(3000)}}}" for _ in range(10)]
            client.pipeline([*(("P.APPEND", key, "x" * rng.choice([10, 10_000])) for key in keys),
                             ("P.GET", keys[0]), ("DEL", keys[1]), ("COPY", keys[2], keys[2] + "copy", "REPLACE"),
                             ("DUMP", keys[3]), ("P.APPEND", keys[4], "v", "rename", keys[4] + "new"),
                             ("BGSAVE" if step % 2 else "BGREWRITEAOF",)])

    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        list(pool.map(work, range(12)))
    eventually(lambda: node.info("stats")["evicted_keys"] > 0 or work(12), "evictions")
    node.call("CONFIG", "SET", "maxmemory", 0)
    eventually(lambda: node.info("probe")["probe_values"] == node.call("DBSIZE"), "each value to be freed once")
    digest = node.call("DEBUG", "DIGEST")
    assert node.stop() == 0
    assert node.start().call("DEBUG", "DIGEST") == digest
