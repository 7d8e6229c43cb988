"""Values that return from the tier keep a node near `maxmemory`, and its transactions whole."""

import time
import uuid

import pytest

from support import harness, tier
from support.command_table import Client
from support.harness import HOST, eventually
from support.tier import MIB, tier_info, tiered, value

LARGE = 1_000_000
POP_UNDECLARED = "for n = 1, ARGV[1] do redis.call('RPOP', n) end return 1"


def peak_mib(node):
    return node.info("memory")["used_memory_peak"] / MIB


@pytest.mark.parametrize("is_paused", [False, True])
def test_many_transactions_on_one_tag_load_their_values_a_few_at_a_time(start_node, is_paused):
    node = start_node(*tiered(24, "--io-threads", harness.PRODUCTION_WORKERS))
    clients = [Client(node) for _ in range(130)]
    for number, client in enumerate(clients):
        clients[-1].check("SETRANGE", f"{{tag}}{number}", LARGE - 1, "x")
        client.pipeline([["MULTI"], ["INCR", "{tag}count"], ["SETRANGE", f"{{tag}}{number}", 0, "x"]])
    if is_paused:
        node.call("CLIENT", "PAUSE", 700, "WRITE")
    for client in clients:
        client.send_all([["EXEC"]])
    assert {client.read()[1] for client in clients} == {LARGE}
    assert peak_mib(node) < 60


def test_pops_in_transactions_and_scripts_wait_for_room(start_node):
    node = start_node(*tiered())
    client = Client(node)
    numbers = range(1, 801)
    client.pipeline([["RPUSH", n, value(n, 100_000), 1, 2] for n in numbers])
    client.pipeline([command for n in numbers for command in (["MULTI"], ["RPOP", n], ["EXEC"])])
    assert client.call("EVAL", POP_UNDECLARED, 0, len(numbers)) == 1
    assert peak_mib(node) < 45
    assert all(client.call("LRANGE", n, 0, -1) == [value(n, 100_000)] for n in numbers[::7])


def test_a_script_on_a_full_tier_may_read_but_not_load(start_node):
    node = start_node(*tiered())
    client = Client(node)
    client.pipeline([["RPUSH", n, value(n, 100_000), 1] for n in range(800)])
    client.check("CONFIG", "SET", "tier-size", "32mb")
    eventually(lambda: client.call("SET", uuid.uuid4().hex, value(0, LARGE)) and tier_info(node)["status"] == "full",
               "a full tier")
    client.pipeline([["EVAL", "return redis.call('RPOP', KEYS[1])", 1, n] for n in range(0, 800, 6)])
    assert set(client.pipeline([["EVAL", "return redis.call('LLEN', KEYS[1])", 1, n] for n in range(100)])) <= {1, 2}
    assert node.info("memory")["used_memory"] < 30 * MIB
    pop = "#!lua flags=allow-oom\nreturn redis.call('RPOP', KEYS[1])"
    assert set(client.pipeline([["EVAL", pop, 1, n] for n in range(1, 400, 6)])) == {b"1"}
    assert client.pipeline([["MULTI"], ["LLEN", 2], ["LLEN", 3], ["DEL", 4], ["EXEC"]])[-1] == [2, 2, 1]


def test_a_transaction_is_judged_by_the_decoded_size_of_its_values(start_node):
    node = start_node(*tiered())
    client = Client(node)
    client.check("ZADD", "model", *(word for n in range(2000) for word in (n, n)))
    client.pipeline([["COPY", "model", n] for n in range(1500)])
    assert tier_info(node)["data_bytes"] < 64 * MIB
    replies = client.pipeline([["MULTI"], *(["ZADD", n, 0, "new"] for n in range(1500)), ["EXEC"]])
    assert replies[-1].startswith(b"EXECABORT") and client.call("ZCARD", 0) == 2000
    # Without its keys, a script is judged only once it runs, and must finish if it has written.
    read_all = "return #redis.call('MGET', unpack(ARGV))"
    assert client.call("EVAL", read_all, 0, *range(1500)).startswith(b"OOM")
    assert client.call("EVAL", f"redis.call('SET', 'first', 1) {read_all}", 0, *range(1500)) == 1500


def test_large_values_are_offloaded_although_small_ones_have_exhausted_the_tier(start_node):
    node = start_node(*tiered(48, "--maxmemory-policy", "allkeys-lru"))
    while (used := node.info("memory")["used_memory"]) < 0.91 * 48 * MIB:
        node.call("DEBUG", "POPULATE", 2000, used, 100)
    eventually(lambda: node.call("SET", "first", value(0)) and tier_info(node)["keys"], "the file to have space")
    eventually(lambda: tier_info(node)["status"] == "exhausted", "the verdict")
    client = tier.fill(node, 600, size=50_000)
    assert node.info("stats")["evicted_keys"] == 0
    tier.check(client, range(600), size=50_000)


def test_values_that_expire_soon_are_offloaded_by_a_replica_and_a_restart(start_node):
    master = start_node(*tiered(200, "--appendonly", "yes", "--auto-aof-rewrite-percentage", 0))
    client = Client(master)
    client.check("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    client.check("CONFIG", "SET", "rdbcompression", "no")
    client.pipeline([["SET", n, value(n, 100_000), "EX", 9] for n in range(700)] + [["WAITAOF", 1, 0, 0]])
    replica = start_node(*tiered(), "--replicaof", HOST, master.port)
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the sync")
    master.kill()
    master.command += ["--maxmemory", "24mb"]
    for node in (replica, master.start()):
        eventually(lambda node=node: not node.info("persistence")["loading"], "loading")
        assert peak_mib(node) < 50


def test_a_stalled_full_sync_takes_no_memory_from_the_masters_keys(start_node):
    node = start_node(*tiered(20, "--rdbcompression", "no", "--repl-diskless-sync-delay", 0))
    client, replica = tier.fill(node, 2400, size=20_000), Client(node)
    offloaded = tier_info(node)["keys"]
    replica.check("REPLCONF", "capa", "eof")
    replica.send_all([["PSYNC", "?", -1]])
    # The snapshot stalls among the offloaded values, which come last.
    replica.file.read(20 * MIB)
    # Buffers are exempt for a moment after any snapshot.
    end = time.monotonic() + 3
    while time.monotonic() < end:
        client.check("SET", "small", 1)
        time.sleep(0.05)
    assert tier_info(node)["keys"] < offloaded + 300


def test_a_full_sync_replaces_data_that_fill_most_of_the_tier(start_node):
    options = tiered(16, "--tier-size", "96mb", "--rdbcompression", "no", "--repl-diskless-sync-delay", 0)
    master, replica = start_node(*options), start_node(*options)
    tier.fill(master, 1500, size=50_000)
    assert tier.write(Client(replica), range(1500), 50_000, b"old:") == []
    replica.call("REPLICAOF", HOST, master.port)
    tier.wait_same(master, replica)
    assert peak_mib(replica) < 40
