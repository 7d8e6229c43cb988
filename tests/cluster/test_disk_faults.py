"""Nodes and sentinels whose disks hang, fail or are slow."""

import concurrent.futures
import contextlib
import json
import signal
import time

import pytest
import redis

from support import harness, resp
from support.disks import Disk
from support.harness import eventually
from support.recovery import members, report, run
from support.shards import leader_of, pair

ALWAYS = ("--appendonly", "yes", "--appendfsync", "always")
QUICK = ("--disk-timeout-ms", 1500)


@pytest.fixture
def start_group(folder):
    """Starts a master, a replica and sentinels. Returns the group, with `disks` by process."""
    groups = []

    def start(*options, sentinels=1, sentinel_options=()):
        group = harness.PlainGroup(folder, nodes=0)
        group.sentinels = harness.sentinels(folder, sentinels, *sentinel_options)
        for _ in range(2):
            group.add_node(*options)
        group.disks = {process: Disk(process) for process in group.nodes + group.sentinels}
        groups.append(group)
        return group.start()

    yield start
    for group in groups:
        group.kill()
        harness.assert_no_panic(group.nodes + group.sentinels)


def disk_status(node):
    return node.info("persistence")["slotward_disk_status"]


def epoch(node):
    return report(node)["shards"][0]["epoch"]


def send_write(node):
    """Sends a write without waiting for its reply."""
    connection = resp.Connection(node.port)
    connection.send_all([("SET", "pending", 1)])
    return contextlib.closing(connection)


@pytest.mark.parametrize(("status", "options"), [
    ("hung", ALWAYS), ("full", ("--appendonly", "yes")), ("read-only", ("--save", "")),
])
def test_a_master_with_a_broken_disk_hands_over_and_recovers(start_group, status, options):
    group = start_group(*options, *QUICK)
    master, replica = pair(group)
    master.call("SET", "kept", 1)
    group.disks[master].break_down(status)
    with send_write(master):
        assert master.call("PING")
        eventually(lambda: replica.call("SET", "later", 1), "the replica to take over")
    assert replica.call("GET", "kept") == "1"
    eventually(lambda: master.call("GET", "later") == "1", "the old master to follow without its disk")

    assert disk_status(master) == members(replica)[master.address]["disk"] == status
    fault = f"the disk of {master.address} is {status}"
    assert fault in run("cluster", "status", "--cluster", replica.address)
    eventually(lambda: fault in run("cluster", "history", "--cluster", replica.address), "the history to name it")
    _, findings, _ = harness.run_binary("cluster", "doctor", "--json", "--cluster", replica.address)
    assert ("disk-full" if status == "full" else f"the disk of {master.folder} is {status}") in findings
    with pytest.raises(redis.ResponseError, match=f"disk is {status}"):
        master.call("SLOTWARD", "HANDOVER")

    group.disks[master].repair()
    eventually(lambda: disk_status(master) == "ok", "the disk to recover")
    assert group.wait_settled() is replica


def test_a_handover_on_request_needs_no_disk(start_group):
    group = start_group(*ALWAYS, "--disk-timeout-ms", 0)
    master, replica = pair(group)
    group.disks[master].break_down("hung")
    with send_write(master):
        # Without a disk timeout, a worker that waited for the disk would never answer.
        assert master.call("PING")
        run("cluster", "failover", master.address, "--cluster", replica.address)
    assert replica.call("SET", "k", 1)
    assert master.info("replication")["master_port"] == replica.port


@pytest.mark.real_timing
def test_clients_wait_for_a_handover_that_a_slow_disk_delays(start_group):
    group = start_group()
    master, replica = pair(group)
    sentinel = group.sentinels[0]
    group.disks[sentinel].slow_down(1500)
    writer = resp.Connection(master.port)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        failover = pool.submit(run, "cluster", "failover", master.address, "--cluster", replica.address)
        while not isinstance(reply := writer.call("INCR", "counter"), resp.Error) and not failover.done():
            pass
        group.disks[sentinel].repair()
        failover.result()
    assert reply.startswith(b"READONLY")


def test_equally_broken_disks_cause_no_failover_and_reads_continue(start_group):
    group = start_group(*ALWAYS, *QUICK)
    master, replica = pair(group)
    master.call("SET", "k", 1)
    before = epoch(master)
    for node in master, replica:
        group.disks[node].break_down("hung")
    with send_write(master) as writer, pytest.raises(ConnectionError):
        writer.read()
    with pytest.raises(redis.ResponseError, match=r"MISCONF.*does not respond"):
        master.call("SET", "k", 2)
    end = time.monotonic() + 3
    while time.monotonic() < end:
        assert (master.call("GET", "k"), epoch(master)) == ("1", before)
        time.sleep(0.2)
    assert f"{master.address} is hung" in run("cluster", "recover", "--cluster", master.address, status=1)

    group.disks[replica].repair()
    eventually(lambda: replica.call("SET", "k", 3), "the only healthy copy to take over")


def test_a_brief_stall_causes_no_error_and_no_failover(start_group):
    group = start_group(*ALWAYS)
    master, _ = pair(group)
    before = epoch(master)
    group.disks[master].slow_down(3000)
    assert master.call("SET", "k", 1)
    assert (disk_status(master), epoch(master)) == ("ok", before)


def test_a_replica_with_a_hung_disk_keeps_a_bounded_log_and_rewrites_its_aof(folder, start_node):
    master = start_node()
    replica = harness.node(folder, "--appendonly", "yes", "--replicaof", harness.HOST, master.port)
    disk = Disk(replica)
    replica.start()
    # `WAITAOF` covers only the writes of its own connection.
    eventually(lambda: master.client().pipeline(transaction=False).set("first", 1).waitaof(0, 1, 500).execute()[1][1],
               "the replica's AOF")
    eventually(lambda: replica.info("persistence")["aof_rewrite_scheduled"] == 0, "its rewrite")
    disk.break_down("hung")
    for number in range(12):
        master.call("SET", "k", bytes([number]) * (8 << 20))
        master.wait_replicated(1)
    eventually(lambda: replica.info("persistence")["aof_last_write_status"] == "err", "the AOF to be given up")
    eventually(lambda: replica.info("replication")["slotward_repl_log_memory"] < 32 << 20, "the log to shrink")
    # The status follows at the monitor's next tick.
    eventually(lambda: disk_status(replica) != "ok", "the disk to be reported")

    disk.repair()
    eventually(lambda: disk_status(replica) == "ok", "a new AOF")
    assert replica.info("persistence")["aof_last_write_status"] == "ok"
    master.kill()
    replica.kill()
    assert replica.start().call("GETRANGE", "k", 0, 0) == chr(11)
    replica.kill()


@pytest.mark.real_timing
def test_sentinels_with_slow_disks_elect_a_leader_and_fail_over(start_group):
    group = start_group(sentinels=3)
    master, replica = pair(group)
    leader = leader_of(group)
    for sentinel in group.sentinels:
        group.disks[sentinel].slow_down(400)
    leader.kill()
    master.kill()
    eventually(lambda: replica.call("SET", "k", 1), "the failover")


def test_a_leader_with_a_hung_disk_is_replaced(start_group):
    group = start_group(sentinels=3)
    master, replica = pair(group)
    leader = leader_of(group)
    group.disks[leader].break_down("hung")
    master.kill()
    eventually(lambda: replica.call("SET", "k", 1), "the failover")
    master.start()
    others = [sentinel for sentinel in group.sentinels if sentinel is not leader]
    eventually(lambda: json.loads(others[0].call("SENTINEL", "SLOTWARD-STATUS"))["leader"]
               in [other.address for other in others], "another leader")
    eventually(lambda: master.call("GET", "k") == "1", "the old master to register and follow")
    eventually(lambda: json.loads(leader.call("SENTINEL", "SLOTWARD-STATUS"))["leader"] != leader.address,
               "the old leader to stop claiming the lead")


def test_a_suspended_process_does_not_blame_its_disk(folder):
    node = harness.node(folder, *ALWAYS, "--disk-timeout-ms", 4000)
    disk = Disk(node)
    node.start()
    # The fsync is far shorter than the timeout, and the suspension is longer.
    disk.slow_down(1500)
    with send_write(node) as writer:
        eventually(lambda: node.info("persistence")["aof_pending_bio_fsync"], "the fsync to start")
        node.signal(signal.SIGSTOP)
        time.sleep(5)
        node.signal(signal.SIGCONT)
        assert bytes(writer.read()) == b"OK"
    node.kill()


def test_a_vote_that_cannot_be_saved_is_not_sent(folder, start_node):
    master = start_node()
    (sentinel,) = harness.sentinels(folder, 1)
    config = sentinel.folder / "sentinel.conf"
    config.write_text(f"port {sentinel.port}\nsentinel monitor g 127.0.0.1 {master.port} 2\nsentinel adopt g no\n")
    sentinel.command = [str(harness.BINARY), "sentinel", str(config)]
    disk = Disk(sentinel)
    sentinel.start()

    def vote(number):
        return sentinel.call("SENTINEL", "IS-MASTER-DOWN-BY-ADDR", harness.HOST, master.port, number, "a" * 40)
    eventually(lambda: vote(6)[1:] == ["a" * 40, 6], "the sentinel to watch the master")
    disk.break_down("failing")
    with pytest.raises(redis.RedisError):
        vote(7)
    sentinel.kill()


def test_a_sick_master_that_restarts_waits_for_the_last_durable_copy(start_group):
    group = start_group(*ALWAYS)
    healthy, sick = pair(group)
    assert healthy.client().pipeline(transaction=False).set("k", "old").waitaof(1, 1, 0).execute()[1] == [1, 1]
    group.disks[sick].break_down("full")
    healthy.call("SET", "k", "acknowledged")
    healthy.wait_replicated(1)
    eventually(lambda: sick.info("persistence")["aof_last_write_status"] == "err", "the replica's AOF to fail")
    healthy.kill()
    eventually(lambda: sick.info("replication")["role"] == "master", "the failover")
    # Long enough to remove a silent member from the in-sync set.
    time.sleep(2 * report(sick)["timing"]["down_after_ms"] / 1000)
    sick.kill()
    group.disks[sick].repair()
    sick.start()
    eventually(lambda: members(sick)[sick.address]["connected"], "the node to reach the sentinels")
    time.sleep(1)
    healthy.start()
    eventually(lambda: sick.call("GET", "k") == "acknowledged", "the durable copy to win")


def test_a_hung_disk_blocks_neither_the_log_nor_other_clients_nor_the_exit(folder):
    node = harness.node(folder, *ALWAYS, *QUICK, "--save", "", "--io-threads", 1, "--logfile", "node.log",
                        "--aclfile", "users.acl")
    (node.folder / "users.acl").touch()
    disk = Disk(node)
    node.start()
    disk.break_down("hung")
    with send_write(node), contextlib.closing(resp.Connection(node.port)) as admin:
        admin.send_all([("ACL", "SAVE")])
        eventually(lambda: disk_status(node) == "hung", "the hang to be noticed")
        assert node.call("GET", "other") is None
        assert node.stop() == 1
