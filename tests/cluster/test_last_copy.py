"""The last good copy of some data is served or saved, whichever node has it."""

import signal
import socket

import pytest
import redis

from support import harness
from support.harness import eventually, run_binary
from support.recovery import members, report, run, wipe
from support.resp import Connection, encode
from support.shards import (
    DURABLE,
    SLOT,
    count,
    hand_over,
    in_sync_replicas,
    open_slot,
    pair,
    replica_of,
    rollback_files,
    write,
)


def migrate(source, target, keys):
    open_slot(source, target)
    source.call("MIGRATE", harness.HOST, target.port, "", 0, 5000, "KEYS", *(f"{{b}}old{n}" for n in range(keys)))


def recover(node):
    """Recovers as soon as the sentinels have lost their connection to a master."""
    def is_gone(master):
        return not master["connected"] or master["state"] == "failed"
    eventually(lambda: any(is_gone(shard["members"][0]) for shard in report(node)["shards"]), "a lost master")
    assert "All shards serve." in run("cluster", "recover", "--yes", "--cluster", node.address)


def move(source, target):
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))


@pytest.mark.parametrize("way", ["whole", "key by key", "cancelled"])
def test_a_replay_leaves_out_what_a_slot_move_wrote(start, way):
    cluster = start("--appendonly", "yes", "--appendfsync", "always", masters=2, sentinels=1)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    write(source, "old", 1000, "x" * 100)
    victim, owner, own = (target, source, "{a}own") if way == "cancelled" else (source, target, "{f}own")
    successor = replica_of(cluster, victim)
    eventually(lambda: successor.call("DBSIZE") == victim.call("DBSIZE"), "the replica to have all keys")
    successor.signal(signal.SIGSTOP)
    victim.call("CLIENT", "KILL", "TYPE", "replica")
    eventually(lambda: in_sync_replicas(victim) == 0, "the replica to leave the set")
    eventually(lambda: victim.call("SET", own, "x"), "a write")
    if way == "key by key":
        migrate(source, target, 1000)
        target.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.call("CLUSTER", "MYID"))
    else:
        source.call("CONFIG", "SET", "slot-migration-bytes-per-second", "10kb" if way == "cancelled" else 0)
        move(source, target)
    eventually(lambda: (victim.call("DBSIZE") > 1) == (way == "cancelled"), "the move")
    victim.call("SET", own, "y")
    victim.kill()
    successor.signal(signal.SIGCONT)
    recover(owner)
    victim.start()
    (file,) = eventually(lambda: rollback_files(victim), "a rollback file")
    write(owner, "old", 1000, "newer")
    assert "part of a slot move" in run("cluster", "rollback", "--replay", file["name"], "--cluster", owner.address)
    assert set(owner.call("MGET", *(f"{{b}}old{n}" for n in range(1000)))) == {"newer"}
    assert successor.call("GET", own) == "y"


@pytest.mark.parametrize("lost", ["source", "target"])
def test_a_move_key_by_key_ends_with_a_lost_shard(start, lost):
    cluster = start(replicas=0, sentinels=1)
    source, target, third = (cluster.master_of(tag) for tag in ("{b}", "{c}", "{a}"))
    write(source, "old")
    migrate(source, target, 50)
    victim, survivor = (source, target) if lost == "source" else (target, source)
    wipe(victim)
    victim.start()
    recover(survivor)
    eventually(lambda: count(survivor, "old") == 50, "the remaining keys")
    run("cluster", "reshard", "--to", third.address, "--ranges", SLOT, "--cluster", third.address)
    assert count(third, "old") == 50


def test_the_staged_copy_of_a_lost_source_goes_to_a_rollback_file(start):
    cluster = start("--slot-migration-bytes-per-second", "10kb", masters=2, replicas=0, sentinels=1)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    write(source, "old", 1000, "x" * 100)
    move(source, target)
    eventually(lambda: target.call("DBSIZE") > 0, "the copy to begin")
    source.kill()
    eventually(lambda: target.call("DBSIZE") == 0, "the move to be cancelled")
    assert [file["reason"] for file in rollback_files(target)] == ["slots"]


@pytest.mark.parametrize("returns", [True, False])
def test_a_replica_with_priority_0_keeps_no_shard_down(start, returns):
    group = start(*DURABLE, plain=1)
    master, replica = pair(group)
    replica.call("CONFIG", "SET", "replica-priority", 0)
    eventually(lambda: members(master)[replica.address]["priority"] == 0, "the new priority")
    write(master, "old")
    master.kill()
    if returns:
        master.start()
    else:
        recover(replica)
    serving = master if returns else replica
    eventually(lambda: serving.call("SET", "probe", 1), "a master")
    assert count(serving, "old") == 100


@pytest.mark.parametrize("emptied", [0, 1], ids=["master", "replica"])
def test_a_restarted_shard_does_not_wait_for_a_folder_that_is_gone(start, emptied):
    group = start(*DURABLE, plain=1)
    nodes = pair(group)
    write(nodes[0], "old")
    group.kill()
    wipe(nodes[emptied])
    group.start()
    eventually(lambda: nodes[1 - emptied].call("SET", "probe", 1), "a master")
    eventually(lambda: [count(node, "old") for node in nodes] == [100, 100], "both copies")


def test_the_doctor_lists_no_empty_address_while_a_restarted_replica_has_no_master(start):
    group = start(plain=1, sentinels=1)
    master, replica = pair(group)
    replica.kill()
    master.kill()
    replica.start()
    eventually(lambda: members(replica), "the sentinels' status")
    status, output, _ = run_binary("cluster", "doctor", "--cluster", replica.address)
    assert status == 1 and f"{master.address} cannot be reached" in output and " :0" not in output, output


def test_a_shard_whose_master_restarted_and_never_served_can_be_given_up(start):
    cluster = start(masters=2)
    master, other = cluster.master_of("{b}"), cluster.master_of("{a}")
    replica, before = replica_of(cluster, master), members(other)[master.address]["incarnation"]
    master.signal(signal.SIGSTOP)
    replica.kill()
    master.kill()
    master.start()
    eventually(lambda: members(other)[master.address]["incarnation"] != before, "the new run to register")
    master.kill()
    recover(other)


@pytest.mark.parametrize("superseded_by", ["failover", "retry"])
def test_a_delayed_migrate_overwrites_nothing(start, superseded_by):
    cluster = start(masters=2, replicas=int(superseded_by == "failover"), sentinels=1)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    write(source, "old", 1)
    open_slot(source, target)
    # The request stays in this socket, as it would in a network that is cut.
    with socket.create_server(("127.0.0.2", target.port)) as network:
        with pytest.raises(redis.ResponseError, match="IOERR"):
            source.call("MIGRATE", "127.0.0.2", target.port, "{b}old0", 0, 500, "REPLACE")
        with network.accept()[0] as link:
            request = link.makefile("rb").read()
    if superseded_by == "failover":
        source = replica_of(cluster, source)
        hand_over(cluster, source)
    source.call("MIGRATE", harness.HOST, target.port, "{b}old0", 0, 5000)
    harness.redis_cli("--cluster", "fix", source.address, "--cluster-yes")
    target.call("SET", "{b}old0", "newer")
    late = Connection(target.port)
    late.send(request + encode(["PING"]))
    while bytes(late.read()) != b"PONG":
        pass
    assert target.call("GET", "{b}old0") == "newer"


@pytest.mark.parametrize("old_copy", ["replica", "snapshot"])
def test_an_import_revives_no_keys_of_an_earlier_stay(start, old_copy):
    cluster = start("--save", "3600 1", masters=2)
    first, second = cluster.master_of("{b}"), cluster.master_of("{a}")
    replica = replica_of(cluster, first)
    write(first, "old")
    first.call("SAVE")
    if old_copy == "replica":
        replica.signal(signal.SIGSTOP)
    move(first, second)
    eventually(lambda: first.call("DBSIZE") == 0, "the move")
    open_slot(second, first)
    if old_copy == "replica":
        assert in_sync_replicas(first) == 0, "a replica that has the old keys may be promoted"
    else:
        cluster.kill()
        cluster.start()
        eventually(cluster.promotable, "the restart")
        assert first.call("DBSIZE") == 0


def test_a_replica_sends_bounded_reads_of_a_migrating_slot_to_its_master(start):
    cluster = start(masters=2, sentinels=1)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    write(source, "old", 1)
    reader = Connection(replica_of(cluster, source).port)
    reader.call("READONLY")
    reader.call("CLIENT", "MAX-STALENESS", 1000)
    eventually(lambda: reader.call("GET", "{b}old0") == b"x", "a read at the replica")
    migrate(source, target, 1)
    eventually(lambda: repr(reader.call("GET", "{b}old0")) == f"-MOVED {SLOT} {source.address}", "a redirect")


def test_a_replica_that_lost_its_folder_is_added_to_its_old_shard(start_node):
    options = ("--cluster-enabled", "yes", "--cluster-allow-replica-migration", "no")
    *masters, other, replica = [start_node(*options) for _ in range(4)]
    run("cluster", "create", "--masters", 2, *(master.address for master in masters))
    for node in (other, replica):
        run("cluster", "add", node.address, "--replica-of", masters[1].address, "--cluster", masters[0].address)
    wipe(replica)
    run("cluster", "add", replica.start().address, "--cluster", masters[0].address)
    assert replica.info("replication")["master_port"] == masters[1].port


@pytest.mark.real_timing
def test_a_replica_that_stops_in_order_is_not_taken_back_into_the_in_sync_set(start):
    group = start("--write-acks", "insync", plain=1)
    master, replica = pair(group)
    version = report(master)["shards"][0]["promotable_version"]
    assert replica.stop() == 0
    eventually(lambda: members(master)[replica.address]["silence_ms"] > 2000, "the sentinels to miss it")
    assert report(master)["shards"][0]["promotable_version"] == version + 1
