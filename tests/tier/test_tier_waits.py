"""A read from the tier delays only those who need it."""

import contextlib

import pytest

from support import harness, proxy, tier
from support.command_table import Client
from support.disks import Disk
from support.harness import HOST, eventually
from support.resp import Status
from support.shards import pair
from support.tier import FILE, KEYS, QUICK, has_reply, on_disk, read_command, tier_info, tiered, value

GET_UNDECLARED = "return redis.call('GET', ARGV[1])"
HOLD_SLOT = "redis.call('EXISTS', KEYS[1]) while true do end"


def test_a_read_delays_only_its_client(start_faulty):
    node = start_faulty("--io-threads", 1, "--disk-timeout-ms", 0)
    client = tier.fill(node, KEYS)
    first, second, third, *_ = on_disk(node)
    node.disk.break_down("hung")
    waiting = [Client(node) for _ in range(3)]
    waiting[0].send_all([read_command(first)])
    waiting[1].send_all([["EVAL", "return redis.call('GET', KEYS[1])", 1, f"key:{second}"]])
    waiting[2].pipeline([["MULTI"], read_command(third)])
    waiting[2].send_all([["EXEC"]])
    eventually(lambda: tier_info(node)["load_waits"] == 3, "the commands to park")

    # Neither the worker, the slots nor the barrier are held.
    assert client.pipeline([["SET", f"key:{first}", "new"], ["EXISTS", f"key:{second}"], ["SWAPDB", 1, 2]])[1] == 1
    assert not any(map(has_reply, waiting))
    node.disk.repair()
    assert [one.read() for one in waiting] == [b"new", value(second), [value(third)]]


def test_a_read_delays_no_other_client_of_a_proxy_port_or_replica(folder):
    options = tiered(24, "--io-threads", 1, "--disk-timeout-ms", 0)
    group = harness.PlainGroup(folder, nodes=2, options=options, sentinel_count=1)
    cluster = harness.Cluster(folder, masters=2, replicas=0, options=options, sentinel_count=1)
    disks = {node: Disk(node, only_file=FILE) for node in group.nodes + cluster.nodes}
    with proxy.running(cluster):
        owner, entry = cluster.master_of("{b}"), cluster.master_of("{a}")
        slow, other = proxy.primary(entry), proxy.primary(entry)
        assert tier.write(slow, range(KEYS), prefix=b"{b}") == []
        other.check("SET", "{b}hot", 1)
        disks[owner].break_down("hung")
        slow.send_all([read_command(n, b"{b}") for n in range(50)])
        eventually(lambda: tier_info(owner)["load_waits"], "the command to park")
        assert other.call("GET", "{b}hot") == b"1"
        disks[owner].repair()
        assert [slow.read() for _ in range(50)] == [value(n) for n in range(50)]
    with proxy.running(group):
        master, replica = pair(group)
        client = tier.fill(master, KEYS)
        client.check("SET", "hot", 1)
        master.wait_replicated(1)
        disks[replica].break_down("hung")
        client.pipeline([["APPEND", f"key:{n}", "!"] for n in tier.offloaded(replica, range(1, KEYS, 10))])
        eventually(lambda: tier_info(replica)["reads"], "the stream to wait")
        assert replica.call("GET", "hot") == "1" and replica.call("BGSAVE")
        disks[replica].repair()
        tier.wait_same(master, replica)


@contextlib.contextmanager
def slot_held(node, key):
    holder, prober = Client(node), Client(node)
    holder.send_all([["EVAL_RO", HOLD_SLOT, 1, key]])
    parked = node.info("stats")["commands_set_aside"]

    def is_held():
        prober.send_all([["EXISTS", key]])
        return node.info("stats")["commands_set_aside"] > parked
    eventually(is_held, "the script")
    yield
    eventually(lambda: node.call("SCRIPT", "KILL"), "the script to end")


def test_a_command_that_has_waited_for_its_slot_blocks_no_worker(start_node):
    node, target = start_node(*tiered(24, "--io-threads", 2)), start_node()
    client = tier.fill(node, KEYS)
    numbers = on_disk(node)[:4]
    plain, scripted, watched, migrated = (f"key:{n}" for n in numbers)
    for key, before, last, expected in [
        (plain, [["MULTI"], ["GET", plain]], ["EXEC"], [value(numbers[0])]),
        (scripted, [["MULTI"], ["GET", scripted], ["EVAL", "return 1", 0]], ["EXEC"], [value(numbers[1]), 1]),
        (watched, [["WATCH", watched], ["MULTI"], ["STRLEN", watched], ["DBSIZE"]], ["EXEC"], [4000, KEYS + 1000]),
        (migrated, [], ["MIGRATE", HOST, target.port, migrated, 0, 5000], Status(b"OK")),
    ]:
        client.pipeline(before)
        with slot_held(node, key):
            client.send_all([last])
            assert not has_reply(client, 0.1)
        assert client.read() == expected
    assert tier_info(node)["blocking_reads"] == 0


def test_a_stream_that_has_waited_for_its_slot_blocks_no_thread(start_node):
    master = start_node(*tiered())
    replica = start_node(*tiered(), "--replicaof", HOST, master.port)
    client = tier.fill(master, KEYS)
    master.wait_replicated(1)
    key = f"key:{tier.offloaded(replica, range(1, KEYS, 10))[0]}"
    tier.write(client, range(KEYS, KEYS + 1000))
    master.wait_replicated(1)
    with slot_held(replica, key):
        client.check("APPEND", key, "!")
        assert client.call("WAIT", 1, 100) == 0
    master.wait_replicated(1)
    assert replica.call("STRLEN", key) == 4001 and tier_info(replica)["blocking_reads"] == 0


def test_a_transaction_keeps_its_watches_while_it_waits(start_faulty):
    node = start_faulty()
    client = tier.fill(node, KEYS)
    client.pipeline([["WATCH", "watched"], ["MULTI"], read_command(on_disk(node)[0])])
    node.disk.break_down("hung")
    client.send_all([["EXEC"]])
    eventually(lambda: tier_info(node)["load_waits"], "the transaction to park")
    node.call("SET", "watched", 1)
    node.disk.repair()
    assert client.read() is None and b"flags=N" in client.call("CLIENT", "INFO")


def test_the_destination_of_a_blocked_move_stays_in_memory(start_node):
    node = start_node(*tiered(24, *tier.OFFLOAD_ALL))
    client, mover = Client(node), Client(node)

    def is_offloaded():
        client.check("TOUCH", "destination")
        # Its memory usage would not tell, since that may include a patch.
        return tier_info(node)["keys"] == 1
    client.check("RPUSH", "destination", value(1))
    eventually(is_offloaded, "offloading")
    mover.send_all([["BLMOVE", "source", "destination", "LEFT", "RIGHT", 0]])
    eventually(lambda: node.info("clients")["blocked_clients"], "the command to block")
    assert not is_offloaded()
    assert client.pipeline([["RPUSH", "source", "job"], ["LRANGE", "destination", 0, -1]])[1] == [value(1), b"job"]
    assert mover.read() == b"job"
    eventually(is_offloaded, "offloading")


def test_scripts_and_digests_leave_the_worker_free_while_the_disk_hangs(start_faulty):
    node = start_faulty(*QUICK, "--io-threads", 1)
    client = tier.fill(node, KEYS)
    first, second, third, *_ = on_disk(node)
    digest, one_digest, reader, writer, consumer = (Client(node) for _ in range(5))
    client.check("CONFIG", "SET", "maxmemory", "64mb")
    consumer.send_all([["BLPOP", "queue", 0]])
    node.disk.break_down("hung")
    reads = tier_info(node)["reads"]
    digest.send_all([["DEBUG", "DIGEST"]])
    eventually(lambda: tier_info(node)["reads"] > reads, "the digest to read")
    one_digest.send_all([["DEBUG", "DIGEST-VALUE", f"key:{third}"]])
    reader.send_all([["EVAL", GET_UNDECLARED, 0, f"key:{first}"]])
    # The ready key makes the timers wait for its slot, which must not keep the hang from being noticed.
    writer.send_all([["EVAL", f"redis.call('RPUSH', KEYS[1], 1) {GET_UNDECLARED}", 1, "queue", f"key:{second}"]])
    for waiting in (digest, one_digest, reader):
        assert b"tier-dir does not respond" in waiting.read()

    # A script that has written must finish.
    assert client.call("EXISTS", f"key:{first}") == 1 and not has_reply(writer, 0.6)
    node.disk.repair()
    assert writer.read() == value(second) and consumer.read() == [b"queue", b"1"]


@pytest.mark.parametrize("suffix_bytes", [1, 15_000], ids=["in a batch", "alone"])
def test_a_replica_with_a_hung_tier_takes_orders_and_resumes(start_node, start_faulty, suffix_bytes):
    master = start_node(*tiered(200, "--repl-backlog-size", "16mb"))
    replica = start_faulty("--disk-timeout-ms", 1000, "--replicaof", HOST, master.port)
    client = tier.fill(master, 500, size=100_000)
    tier.wait_same(master, replica)
    numbers = [n for n in tier.offloaded(replica, range(500)) if n % 10]
    reads = tier_info(replica)["reads"]
    # The disk hangs after the first values, so a part of the batch has been applied.
    replica.disk.delay_transfers(120)
    client.send_all([["APPEND", f"key:{n}", "!" * suffix_bytes] for n in numbers])
    eventually(lambda: tier_info(replica)["reads"] > reads + (50 if suffix_bytes == 1 else 2), "the first reads")
    replica.disk.break_down("hung")

    Client(replica).check("REPLICAOF", HOST, harness.free_port())
    eventually(lambda: "tier-dir does not respond" in replica.log, "the link to end")
    replica.disk.repair()
    Client(replica).check("REPLICAOF", HOST, master.port)
    tier.wait_same(master, replica)
    assert master.info("stats")["sync_full"] == 1


def test_cross_slot_scripts_wait_for_one_that_waits_for_the_disk(start_faulty):
    node = start_faulty(*tier.OFFLOAD_ALL, "--cluster-enabled", "yes")
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    eventually(lambda: node.call("SET", "ready", 1), "the slots")
    tier.fill(node, 1000)
    numbers = on_disk(node)[:3]
    node.disk.delay_transfers(200)
    clients = [Client(node) for _ in numbers]
    for client, n in zip(clients, numbers):
        client.send_all([["EVAL", f"redis.call('INCR', KEYS[1]) {GET_UNDECLARED}", 1, f"count:{n}", f"key:{n}"]])
    assert [client.read() for client in clients] == [value(n) for n in numbers]
