"""Two faults at once: failovers during slot moves, restarts from files, copied folders, full disks."""

import contextlib
import hashlib
import json
import os
import shutil
import signal
import subprocess
import threading

import pytest
import redis

from support import harness
from support.harness import eventually, redis_cli, run_binary
from support.resp import Connection
from support.shards import (
    DURABLE,
    SLOT,
    count,
    hand_over,
    in_sync_replicas,
    leader_of,
    open_slot,
    pair,
    replica_of,
    rollback_files,
    write,
)


def restore(process, copy):
    process.kill()
    shutil.rmtree(process.folder)
    shutil.copytree(copy, process.folder)


def reshard(cluster, to):
    command = [harness.BINARY, "cluster", "reshard", "--to", to.address, "--ranges", SLOT,
               "--cluster", cluster.master_of("{b}").address]
    return subprocess.Popen(map(str, command), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def test_a_target_that_failed_over_during_a_move_keeps_the_slot_when_it_returns(start):
    cluster = start("--slot-migration-bytes-per-second", "40kb", masters=2)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    successor = replica_of(cluster, target)
    write(source, "old", 1000, "x" * 100)
    mover = reshard(cluster, target)
    eventually(lambda: target.call("DBSIZE") > 0, "the copy to begin")
    hand_over(cluster, successor)
    assert mover.wait(60) == 0
    hand_over(cluster, target)
    assert count(target, "old", 1000) == 1000
    assert not any(rollback_files(node) for node in cluster.nodes), "nothing was the only copy"


def test_a_power_cut_right_after_a_move_loses_no_saved_key(start):
    cluster = start("--save", "3600 1", masters=2, replicas=0)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    write(source, "old")
    source.call("SAVE")
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: count(target, "old") == 100, "the move")
    cluster.kill()
    cluster.start().wait_healthy()
    assert count(target, "old") == 100
    # The source's snapshot is from before the move, and it cannot know that the target has those keys.
    assert [file["reason"] for file in eventually(lambda: rollback_files(source), "a rollback file")] == ["slots"]
    eventually(lambda: source.call("DBSIZE") == 0, "the keys to be removed")


def test_a_move_key_by_key_survives_failovers_of_both_sides(start):
    cluster = start("--write-acks", "insync", masters=2)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    write(source, "old")
    open_slot(source, target)
    source.call("MIGRATE", harness.HOST, target.port, "", 0, 5000, "KEYS", *(f"{{b}}old{n}" for n in range(50)))
    successors = [replica_of(cluster, source), replica_of(cluster, target)]
    for successor in successors:
        hand_over(cluster, successor)
    reads = "".join(f"GET {{b}}old{number}\n" for number in range(100))
    assert redis_cli("-c", "-p", successors[0].port, input=reads).split().count("x") == 100
    redis_cli("--cluster", "fix", successors[0].address, "--cluster-yes")
    assert count(cluster.master_of("{b}"), "old") == 100


@pytest.mark.parametrize("rewrite", [False, True])
def test_the_log_of_a_killed_master_beats_an_older_replica(start, rewrite):
    group = start(*DURABLE, "--repl-ping-replica-period", "1", plain=1)
    master, replica = pair(group)
    write(master, "old")
    replica.stop()
    eventually(lambda: in_sync_replicas(master) == 0, "the replica to leave the set")
    write(master, "new")
    if rewrite:
        master.call("BGREWRITEAOF")
        eventually(lambda: not master.info("persistence")["aof_rewrite_in_progress"], "the rewrite")
    master.kill()
    replica.start()
    master.start()
    assert group.wait_settled() is master
    assert count(master, "new") == count(replica, "new") == 100


def test_a_killed_replica_continues_from_the_end_of_its_log(start):
    group = start(*DURABLE, "--repl-ping-replica-period", "1", plain=1, sentinels=1)
    master, replica = pair(group)
    for db in (0, 3):
        master.client(db=db).incr("counter")
        before = master.info("replication")["master_repl_offset"]
        eventually(lambda at=before: master.info("replication")["master_repl_offset"] > at, "a PING in the stream")
    master.client(db=3).incr("counter")
    full = master.info("stats")["sync_full"]
    replica.kill()
    master.client(db=3).incr("counter")
    replica.start()
    group.wait_settled()
    assert master.info("stats")["sync_full"] == full
    assert [int(replica.client(db=db).get("counter")) for db in (0, 3)] == [1, 3]


def test_a_master_restored_from_a_copy_is_another_run(start, folder):
    group = start(*DURABLE, plain=0)
    master = group.wait_settled()
    master.stop()
    copy = shutil.copytree(master.folder, f"{folder}/copy")
    master.start()
    group.wait_settled()
    replica = group.add_node(*DURABLE).start()
    group.wait_settled()
    write(master, "new")
    for sentinel in group.sentinels:
        sentinel.kill()
    restore(master, copy)
    for process in [master, *group.sentinels]:
        process.start()
    assert group.wait_settled() is replica
    assert count(replica, "new") == count(master, "new") == 100


@pytest.mark.parametrize("role", ["server", "sentinel"])
def test_a_clone_of_a_running_process_exits_and_says_why(start, folder, role):
    group = start(plain=1)
    master = group.wait_settled()
    original = master if role == "server" else group.sentinels[0]
    copy = shutil.copytree(original.folder, f"{folder}/copy", ignore=shutil.ignore_patterns(".*.tmp"))
    port = harness.free_port()
    names = ["--sentinels" if role == "server" else "--seeds", harness.sentinel_list(group.sentinels)]
    status, out, err = run_binary(role, "--port", port, "--bind", harness.HOST, "--dir", copy, *names, timeout_s=30)
    assert status != 0 and "is a copy of" in out + err
    assert group.wait_settled() is master


def test_a_sentinel_restored_from_a_copy_rejoins(start, folder):
    group = start(plain=1)
    for number, sentinel in enumerate(group.sentinels):
        sentinel.stop()
        copy = shutil.copytree(sentinel.folder, f"{folder}/copy{number}")
        sentinel.start()
        # A restarted leader may accept the change and then lose its term, so the outcome can be unknown.
        eventually(lambda name=f"user{number}": group.wait_settled().call("ACL", "SETUSER", name), "the user")
        restore(sentinel, copy)
        sentinel.start()
    master = group.wait_settled()
    master.kill()
    assert len(group.wait_settled().call("ACL", "USERS")) == 4


def lose_a_tail(group):
    """The master executes writes that its replica never gets, and is replaced by it."""
    master, replica = pair(group)
    write(master, "old")
    master.wait_replicated(1)
    replica.signal(signal.SIGSTOP)
    master.call("CLIENT", "KILL", "TYPE", "replica")
    eventually(lambda: in_sync_replicas(master) == 0, "the replica to leave the set")
    write(master, "new")
    return master, replica


def take_over(replica, *options):
    replica.signal(signal.SIGCONT)
    replica.call("SLOTWARD", "TAKEOVER", *options)
    eventually(lambda: replica.call("SET", "probe", 1), "the takeover")


@pytest.mark.parametrize("fault, options, reason", [
    ("freeze", ["--save", ""], "tail"),
    ("kill", ["--appendonly", "yes", "--appendfsync", "always"], "tail"),
    ("kill", ["--save", "3600 1"], "diverged"),
])
def test_a_forced_promotion_keeps_lost_writes_in_a_rollback_file(start, fault, options, reason):
    group = start(*options, plain=1, sentinels=1)
    master, replica = lose_a_tail(group)
    if reason == "diverged":
        master.call("SAVE")
    master.kill() if fault == "kill" else master.signal(signal.SIGSTOP)
    take_over(replica, *["ACCEPT-SPLIT-BRAIN"] * (fault == "freeze"))
    master.start() if fault == "kill" else master.signal(signal.SIGCONT)
    assert group.wait_settled() is replica
    assert count(master, "new") == 0
    (file,) = rollback_files(master)
    assert file["reason"] == reason and file["name"] in master.log
    eventually(lambda: file["name"] in replica.call("SLOTWARD", "HISTORY"), "the event in the history")
    status, out, err = run_binary("cluster", "rollback", "--cluster", replica.address, "--replay", file["name"])
    assert status == 0, out + err
    assert count(replica, "old") == count(replica, "new") == 100


@pytest.mark.real_timing
def test_a_cache_promotes_a_stale_replica_by_itself_and_writes_no_files(start):
    group = start("--stale-replica-failover", "yes", "--rollback-files", "no", plain=1)
    master, replica = lose_a_tail(group)
    master.signal(signal.SIGSTOP)
    replica.signal(signal.SIGCONT)
    eventually(lambda: replica.call("SET", "probe", 1), "the promotion")
    master.signal(signal.SIGCONT)
    assert group.wait_settled() is replica
    assert count(master, "old") == 100 and rollback_files(master) == []


def test_a_shard_without_a_master_is_reported_until_a_forced_failover(start):
    cluster = start(masters=2)
    master, other = cluster.master_of("{b}"), cluster.master_of("{a}")
    replica = replica_of(cluster, master)
    replica.signal(signal.SIGSTOP)
    eventually(lambda: in_sync_replicas(master) == 0, "the replica to leave the set")
    master.kill()
    replica.signal(signal.SIGCONT)
    eventually(lambda: "cluster_state:fail" in redis_cli("-p", other.port, "CLUSTER", "INFO"), "the state to fail")
    replica.call("CLUSTER", "FAILOVER", "FORCE")
    eventually(lambda: "cluster_state:ok" in redis_cli("-p", other.port, "CLUSTER", "INFO"), "the state to be ok")
    eventually(lambda: replica.call("SET", "{b}probe", 1), "the new master to serve")


def test_after_a_restart_ok_means_that_commands_are_served(start):
    cluster = start(replicas=0)
    cluster.kill()
    cluster.start()
    first = cluster.nodes[0]
    eventually(lambda: "cluster_state:ok" in redis_cli("-p", first.port, "CLUSTER", "INFO"), "the state to be ok")
    assert [redis_cli("-c", "-p", first.port, "SET", key, 1).strip() for key in "abc"] == ["OK"] * 3


@pytest.mark.real_timing
def test_a_replica_behind_a_master_without_a_lease_is_stale(start):
    group = start(plain=2)
    master, replica = pair(group)
    other = next(node for node in group.nodes if node not in (master, replica))
    for process in [*group.sentinels, other]:
        process.signal(signal.SIGSTOP)
    eventually(lambda: replica.info("replication")["slotward_staleness_ms"] > 1000, "the replica to age")
    assert replica.info("replication")["master_link_status"] == "up"


def test_a_manual_failover_stands_once_in_the_history(start):
    cluster = start(masters=1)
    replica = replica_of(cluster, cluster.master_of("{b}"))
    hand_over(cluster, replica)

    def kinds():
        return [event["kind"] for event in json.loads(replica.call("SLOTWARD", "HISTORY"))]

    eventually(lambda: "promoted" in kinds() and "serving" in kinds()[kinds().index("promoted"):], "the events")
    assert kinds().count("requested") == kinds().count("promoted") == 1


def test_the_sentinels_log_grows_by_the_change_and_not_by_all_users(start, folder):
    users = f"{folder}/users.acl"
    with open(users, "w") as file:
        pass
    group = start("--aclfile", users, plain=0)
    master = group.wait_settled()
    with open(users, "w") as file:
        file.writelines(f"user u{n:04} on #{hashlib.sha256(bytes(n)).hexdigest()} ~k{n}:* +@all\n" for n in range(1000))
    master.call("ACL", "LOAD")
    master.call("ACL", "SETUSER", "u0000", ">first")

    def size():
        return sum(path.stat().st_size for path in group.sentinels[0].folder.glob("raft/*") if path.is_file())

    before = size()
    for number in range(20):
        master.call("ACL", "SETUSER", f"u{number * 40:04}", "resetpass", f">new{number}")
    assert size() - before < 200_000, "one copy of the users has 110 KB"
    for sentinel in group.sentinels:
        sentinel.kill()
        sentinel.start()
    late = group.add_node().start()
    eventually(lambda: late.client(username="u0040", password="new1").ping(), "the users from the log")


@pytest.fixture
def small_disk(folder):
    """Mounts a small file system for a process's folder; returns the function that fills it."""
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    mounted = []

    def mount(process):
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", process.folder], check=True)
        mounted.append(process.folder)
        process.log_path = process.folder.with_suffix(".log")

    yield mount
    for path in mounted:
        subprocess.run(["umount", "-l", path], check=True)


def fill(node):
    with pytest.raises(OSError), open(node.folder / "filler", "wb", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))


@pytest.mark.parametrize("full", ["master", "replica"])
@pytest.mark.privileged
def test_a_full_disk_stops_no_shard_and_the_node_returns_with_the_space(folder, small_disk, full):
    group = harness.PlainGroup(folder, nodes=2, options=DURABLE)
    for node in group.nodes:
        small_disk(node)
    try:
        master, replica = pair(group.start())
        victim, survivor = (master, replica) if full == "master" else (replica, master)
        fill(victim)
        if full == "master":
            with pytest.raises(redis.RedisError):
                master.call("SET", "large", "x" * 9000)
            group.sentinels[0].call("SENTINEL", "FAILOVER", "mymaster")
        for _ in range(3):
            eventually(lambda: survivor.call("SET", "large", "y" * 9000), "a write")
        (victim.folder / "filler").unlink()
        assert group.wait_settled() is survivor
        assert victim.call("GET", "large") == "y" * 9000
    finally:
        group.kill()


def test_ask_waits_until_the_in_sync_set_knows_that_the_key_has_left(start):
    cluster = start("--write-acks", "insync", masters=2, sentinels=1)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    write(source, "old", 1)
    open_slot(source, target)
    replica_of(cluster, source).signal(signal.SIGSTOP)
    migrate = f"MIGRATE {harness.HOST} {target.port} {{b}}old0 0 5000"
    redis_cli("-p", source.port, input=f"CLIENT WRITE-ACKS ASYNC\n{migrate}\n")
    assert redis_cli("-p", source.port, "GET", "{b}old0").startswith("ASK")
    assert in_sync_replicas(source) == 0, "a replica that still has the key may be promoted"


def test_keys_left_in_a_slot_that_was_given_away_go_to_a_rollback_file(start):
    cluster = start(replicas=0, sentinels=1)
    source, target = cluster.master_of("{b}"), cluster.master_of("{c}")
    write(source, "old")
    open_slot(source, target)
    with pytest.raises(redis.ResponseError, match="is importing slot"):
        source.call("CLUSTER", "FORGET", target.call("CLUSTER", "MYID"))
    target.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: source.call("DBSIZE") == 0, "the keys to be removed")
    assert [file["reason"] for file in rollback_files(source)] == ["slots"]


def test_a_restored_majority_of_sentinels_is_noticed_and_recovered(start, folder):
    cluster = start()
    # Stopping the leader would start a term that the copies do not know. They could then elect a second leader
    # for it, which fails an assertion in debug builds of openraft.
    kept = leader_of(cluster)
    restored = [sentinel for sentinel in cluster.sentinels if sentinel is not kept]
    copies = []
    for number, sentinel in enumerate(restored):
        sentinel.stop()
        copies.append(shutil.copytree(sentinel.folder, f"{folder}/copy{number}"))
        sentinel.start()
    master = cluster.master_of("{b}")
    write(master, "old")
    replica = replica_of(cluster, master)
    hand_over(cluster, replica)
    for sentinel in cluster.sentinels:
        sentinel.kill()
    for sentinel, copy in zip(restored, copies, strict=True):
        restore(sentinel, copy)
        sentinel.start()
    eventually(lambda: json.loads(replica.call("SLOTWARD", "TOPOLOGY"))["ahead"], "the node to notice")
    kept.start()
    status, out, err = run_binary("cluster", "recover", "--cluster", replica.address, "--yes")
    assert status == 0, out + err
    cluster.wait_healthy()
    assert count(cluster.master_of("{b}"), "old") == 100


def test_without_a_majority_of_sentinels_a_dead_master_is_reported_and_no_failover_promised(start):
    cluster = start()
    master = cluster.master_of("{b}")
    replica = replica_of(cluster, master)
    for process in [*cluster.sentinels[:2], master]:
        process.kill()
    eventually(lambda: "cluster_state:fail" in redis_cli("-p", replica.port, "CLUSTER", "INFO"), "the state to fail")
    with pytest.raises(redis.ResponseError, match="slotward cluster recover"):
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")


def test_a_node_that_restarts_without_sentinels_reports_no_function_or_index_as_missing(start):
    cluster = start("--appendonly", "yes", masters=1, replicas=0, sentinels=1)
    master, sentinel = cluster.nodes[0], cluster.sentinels[0]
    master.call("FUNCTION", "LOAD", "#!lua name=one\nredis.register_function('one', function() return 1 end)")
    master.call("FT.CREATE", "index", "SCHEMA", "tag", "TAG")
    sentinel.kill()
    master.kill()
    client = Connection(master.start().port)
    for call in (["FCALL", "one", 0], ["FCALL", "one", 1, "key"], ["FCALL_RO", "one", 1, "key"],
                 ["FT.SEARCH", "index", "*"], ["FT.INFO", "index"], ["FUNCTION", "LIST"], ["FUNCTION", "DUMP"],
                 ["FT._LIST"], ["FT.DICTDUMP", "words"], ["SLOTWARD", "EXPORT", "indexes"]):
        assert client.call(*call).startswith(b"CLUSTERDOWN"), call
    client.call("MULTI")
    client.call("FCALL", "one", 0)
    assert "CLUSTERDOWN" in repr(client.call("EXEC"))

    def is_served():
        reply = client.call("FCALL", "one", 1, "key")
        assert reply == 1 or reply.startswith(b"CLUSTERDOWN")
        return reply == 1

    sentinel.start()
    eventually(is_served, "the function")
    assert client.call("FCALL", "other", 1, "key").startswith(b"ERR Function not found")


def test_a_timeout_during_a_handover_ends_no_connection(start):
    cluster = start(masters=1, replicas=1, sentinels=1)
    master = cluster.master_of("{b}")
    replica = replica_of(cluster, master)
    clients = [Connection(master.port) for _ in range(300)]
    for number, client in enumerate(clients):
        client.send_all([["BLPOP", "queue", str(0.05 + number / 1000)]])
    assert clients[0].read() is None
    replica.call("CLUSTER", "FAILOVER")
    for client in clients[1:]:
        reply = client.read()
        assert reply is None or reply.startswith((b"MOVED", b"UNBLOCKED")), reply


def test_a_planned_failover_under_a_publisher_needs_no_full_sync(start):
    group = start(plain=1, sentinels=1)
    master, replica = pair(group)
    is_done = threading.Event()

    def publish():
        with contextlib.suppress(redis.ConnectionError), master.client() as client:
            while not is_done.is_set():
                client.publish("news", "text")
    publisher = threading.Thread(target=publish)
    publisher.start()
    try:
        group.sentinels[0].call("SENTINEL", "FAILOVER", "mymaster")
        eventually(lambda: group.settled() is replica, "the failover")
    finally:
        is_done.set()
        publisher.join()
    assert replica.info("stats")["sync_full"] == 0
    assert not rollback_files(master)
