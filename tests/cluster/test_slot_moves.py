"""Slots that move whole, while clients use them: `CLUSTER MIGRATESLOTS`, `CLUSTER MIGRATION`."""

import contextlib
import select
import signal

import pytest
import redis

from support import harness
from support.command_table import DEBUG, Client
from support.harness import eventually
from support.resp import Connection, Status, encode
from support.shards import replica_of
from support.values import LATER, SLOT, fill_megabytes
from cluster.test_reshard import Writers, other_master


def migrations(node):
    """What CLUSTER GETSLOTMIGRATIONS tells, the newest first."""
    return [dict(zip(fields[::2], fields[1::2])) for fields in node.call("CLUSTER", "GETSLOTMIGRATIONS")]


def move(source, target, first, last):
    known = {one["name"] for one in migrations(source)}
    assert source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last,
                       "NODE", target.call("CLUSTER", "MYID")) == "OK"
    eventually(lambda: any(one["name"] not in known for one in migrations(source)), "the move to be listed")


def has_ended(node, state="success"):
    def over():
        newest = migrations(node)[0]
        return newest["state"] != "migrating" and newest
    newest = eventually(over, "the move to end", 120)
    assert newest["state"] == state, newest
    return newest


def first_range(cluster, node):
    """A range of the node's slots."""
    me = node.call("CLUSTER", "MYID")
    slots = cluster.topology(node)[me]["slots"]
    first, _, last = slots[0].partition("-")
    return int(first), int(last or first)


def keys_of(node):
    return set(node.client().scan_iter(count=1000))


def test_slots_go_there_and_back_under_writes(start):
    cluster = start(masters=2, sentinels=1)
    source = cluster.master_of("{a}")
    target = other_master(cluster, source)
    client = cluster.client()
    pipe = client.pipeline()
    for number in range(3000):
        pipe.set(f"key:{number}", number, px=None if number % 3 else 10_000_000)
    for number in range(300):
        pipe.rpush(f"list:{number}", *range(number % 20 + 1))
        pipe.hset(f"hash:{number}", mapping={"a": number, "b": "x" * number})
        pipe.zadd(f"zset:{number}", {"m": number / 7, "n": -1})
        pipe.sadd(f"set:{number}", number, "member")
        pipe.xadd(f"stream:{number}", {"f": number})
    pipe.execute()
    digest = {name: client.dump(name) for number in range(300)
              for name in (f"hash:{number}", f"zset:{number}", f"stream:{number}")}
    before = client.dbsize()
    writers = Writers(cluster)
    first, last = 15_000, 16_000
    for giver, taker in [(source, target), (target, source), (source, target)]:
        move(giver, taker, first, last)
        ended = has_ended(giver)
        assert ended["slot_ranges"] == f"{first}-{last}" and ended["operation"] == "EXPORT"
        assert has_ended(taker)["operation"] == "IMPORT"
        assert 100 < ended["keys_done"] <= ended["keys_total"] < 2 * ended["keys_done"]
        eventually(lambda: cluster.master_of("{a}") is taker, "everybody to know")
        enough = len(writers.acknowledged[0]) + 200
        eventually(lambda: len(writers.acknowledged[0]) > min(enough, 1000), "more writes")
    writers.finish()
    assert not any(first <= client.keyslot(key) <= last for key in keys_of(source)), "what has left is gone"
    assert {name: client.dump(name) for name in digest} == digest
    for mine in writers.acknowledged:
        assert len(mine) > 100
        assert {key: value for key, value in mine.items() if client.get(key) != value} == {}
    counted = sum(int(client.get(f"writer{writer}:count:{number}") or 0) for writer in range(2) for number in range(50))
    assert counted >= sum(len(mine) for mine in writers.acknowledged)
    assert all(client.pttl(f"key:{number}") > 0 for number in range(0, 3000, 300))
    assert client.dbsize() >= before
    cluster.wait_healthy()
    replicas = [node for node in cluster.nodes if node.info("replication").get("master_port") == target.port]
    assert replicas
    eventually(lambda: all(keys_of(replica) == keys_of(target) for replica in replicas), "the replicas to catch up")


def test_a_large_value_moves_in_pieces(start):
    cluster = start(masters=2, replicas=0, sentinels=1)
    source = cluster.master_of("{a}")
    target = other_master(cluster, source)
    client = cluster.client()
    members = {f"member:{number}": number / 3 for number in range(20_000)}
    client.zadd("{a}zset", members)
    client.sadd("{a}set", *members)
    client.hset("{a}hash", mapping=members)
    client.rpush("{a}list", *members)
    client.set("{a}string", "x" * 3_000_000, px=10_000_000)
    client.expire("{a}list", 10_000)
    fill_other = {name: client.type(name) for name in ("{a}zset", "{a}set", "{a}hash", "{a}list", "{a}string")}
    slot = client.keyslot("{a}")
    move(source, target, slot, slot)
    has_ended(source)
    eventually(lambda: cluster.master_of("{a}") is target, "everybody to know")
    assert {name: client.type(name) for name in fill_other} == fill_other
    assert dict(client.zrange("{a}zset", 0, -1, withscores=True)) == members
    assert client.smembers("{a}set") == set(members)
    assert client.hgetall("{a}hash") == {name: str(score) for name, score in members.items()}
    assert client.lrange("{a}list", 0, -1) == list(members)
    assert client.get("{a}string") == "x" * 3_000_000 and client.pttl("{a}string") > 0 and client.ttl("{a}list") > 0


def test_every_type_moves_in_pieces_to_the_target_and_its_replica(start):
    cluster = start(*DEBUG, masters=2, sentinels=1)
    source = cluster.master_of("{b}")
    target = other_master(cluster, source)
    keys = fill_megabytes(Client(source))
    digests = source.call("DEBUG", "DIGEST-VALUE", *keys)
    replica = replica_of(cluster, target)
    assert target.info("replication")["slotward_accepts_pieces"] == 1
    move(source, target, SLOT, SLOT)
    has_ended(source)
    eventually(lambda: cluster.master_of("{b}") is target, "everybody to know")
    assert target.call("DEBUG", "DIGEST-VALUE", *keys) == digests
    assert {target.call("PEXPIRETIME", key) for key in keys} == {LATER}
    eventually(lambda: replica.call("DEBUG", "DIGEST") == target.call("DEBUG", "DIGEST"), "the replica to catch up")
    # Each of the ten types without ordinary commands has over 1 MiB.
    assert replica.info("commandstats")["cmdstat_restore-piece"]["calls"] > 100


def test_writes_continue_while_a_large_value_waits_for_the_target(start):
    cluster = start(masters=2, replicas=0, sentinels=1)
    source = cluster.master_of("{a}")
    target = other_master(cluster, source)
    client = cluster.client()
    # The copy reaches the slot of {h} first, and stalls there.
    first, last = client.keyslot("{h}"), client.keyslot("{a}")
    assert cluster.master_of("{h}") is source and first < last
    # Values of this size are copied separately from small ones, so a write takes the locks of both.
    keys, size = [f"{{a}}{number}" for number in range(300)], 70_000
    source.call("SET", "{h}stalled", "x" * 5_000_000)
    source.call("MSET", *(word for key in keys for word in (key, "x" * size)))
    source.call("CONFIG", "SET", "slot-migration-bytes-per-second", 1)
    try:
        move(source, target, first, last)
        eventually(lambda: migrations(source)[0]["keys_done"], "the copy to start")
        writer = Connection(source.port, timeout=20)
        for key in keys:
            assert writer.call("APPEND", key, "y") == size + 1
        assert migrations(source)[0]["state"] == "migrating"
    finally:
        source.call("CONFIG", "SET", "slot-migration-bytes-per-second", 0)
    has_ended(source)
    eventually(lambda: cluster.master_of("{a}") is target, "the new owner")
    assert client.strlen("{h}stalled") == 5_000_000 and set(client.mget(keys)) == {"x" * size + "y"}


def is_paused(node, key):
    """Whether a read of the key waits while the node answers others."""
    with contextlib.closing(Connection(node.port)) as reader:
        reader.send(encode(["GET", key]))
        node.call("PING")
        return not select.select([reader.socket], [], [], 0.2)[0]


def test_an_import_does_not_deadlock_with_a_paused_export_and_a_snapshot(folder):
    lease = ("--lease-ms", 60_000, "--down-after-ms", 70_000)
    cluster = harness.Cluster(folder, sentinel_options=lease, sentinel_count=1)
    try:
        cluster.start()
        cluster.create()
        node, target, source = (cluster.master_of(key) for key in "bca")
        (sentinel,), witness = cluster.sentinels, replica_of(cluster, target)
        for giver, key in [(node, "b"), (source, "a")]:
            giver.call("SET", key, "x" * 1000)
            giver.call("CONFIG", "SET", "slot-migration-bytes-per-second", 1)
        # A target refuses the stream of a move that it has not learned of yet.
        source.signal(signal.SIGSTOP)
        node.call("CLUSTER", "MIGRATION", "IMPORT", 15363, 15495)
        eventually(lambda: migrations(node), "the import to be listed")
        source.signal(signal.SIGCONT)
        move(node, target, 3300, 3300)
        for giver in (node, source):
            eventually(lambda: any(one["keys_done"] for one in migrations(giver)), "the copy to start")
        # Applying this must not queue for the multi-slot lock, which the pause holds and the snapshot waits for.
        script = "#!lua flags=allow-cross-slot-keys\nredis.call('SET', 'a', 1) redis.call('SET', 'e', 1)"
        source.call("EVAL", script, 0)
        # The pause needs the sentinel, and the commit needs the target's replica to have the last write.
        sentinel.signal(signal.SIGSTOP)
        node.call("CONFIG", "SET", "slot-migration-bytes-per-second", 0)
        eventually(lambda: witness.call("DBSIZE") == 1, "the copy")
        target.wait_replicated(1)
        witness.signal(signal.SIGSTOP)
        node.call("SET", "b", "x" * 1000)
        sentinel.signal(signal.SIGCONT)
        eventually(lambda: is_paused(node, "b"), "the pause")
        sentinel.signal(signal.SIGSTOP)
        saver = Connection(node.port)
        saver.send(encode(["SAVE"]))
        assert not select.select([saver.socket], [], [], 1)[0], "the snapshot waits for the pause"
        source.call("CONFIG", "SET", "slot-migration-bytes-per-second", 0)
        eventually(lambda: node.call("DBSIZE") == 3, "the import to catch up")
        for process in (sentinel, witness):
            process.signal(signal.SIGCONT)
        assert saver.read() == Status(b"OK")
        has_ended(source)
        assert cluster.client().mget_nonatomic("a", "e", "b") == ["1", "1", "x" * 1000]
    finally:
        cluster.kill()


def test_nobody_sees_what_has_not_arrived(start):
    cluster = start(masters=2, sentinels=1)
    source = cluster.master_of("{a}")
    target = other_master(cluster, source)
    client = cluster.client()
    client.mset({f"{{a}}{number}": number for number in range(2000)})
    # The target's replica holds up the commit: it is to have everything first.
    replica = next(node for node in cluster.nodes
                   if node.info("replication").get("master_port") == target.port)
    replica.signal(signal.SIGSTOP)
    slot = client.keyslot("{a}")
    try:
        move(source, target, slot, slot)
        assert client.get("{a}1") == "1" and client.set("{a}1", "new")
        assert not any(key.startswith("{a}") for key in keys_of(target))
        with pytest.raises(redis.ResponseError, match="MOVED|moved|[0-9]+ "):
            target.call("GET", "{a}1")
        assert source.call("CLUSTER", "CANCELSLOTMIGRATIONS") == "OK"
        has_ended(source, "cancelled")
    finally:
        replica.signal(signal.SIGCONT)
    assert client.get("{a}1") == "new"
    eventually(lambda: target.call("DBSIZE") == 0, "the copy to be gone")
    # Redis asks at the other end.
    task = target.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
    eventually(lambda: cluster.master_of("{a}") is target, "the slot to arrive", 60)

    def state():
        status = target.call("CLUSTER", "MIGRATION", "STATUS", "ID", task)[0]
        return dict(zip(status[::2], status[1::2]))["state"]
    eventually(lambda: state() == "completed", "the target to report the end")
    assert client.get("{a}1") == "new" and len(keys_of(target)) == 2000


def test_a_flush_at_the_target_takes_nothing_of_the_source(start):
    cluster = start(masters=2, replicas=0, sentinels=1)
    source = cluster.master_of("{a}")
    target = other_master(cluster, source)
    slot = source.call("CLUSTER", "KEYSLOT", "{a}")
    source.client().mset({f"{{a}}{number}": "x" * 200 for number in range(3000)})
    source.call("CONFIG", "SET", "slot-migration-bytes-per-second", "10kb")
    move(source, target, slot, slot)
    eventually(lambda: target.call("DBSIZE"), "a part of the copy")
    target.call("FLUSHALL")
    source.call("CONFIG", "SET", "slot-migration-bytes-per-second", 0)
    has_ended(source)
    eventually(lambda: len(keys_of(target)) == 3000, "the target to serve all keys")


@pytest.mark.parametrize("victim", ["source", "target"])
def test_a_master_that_dies_on_the_way_loses_nothing(cluster, victim):
    source = cluster.master_of("{a}")
    target = other_master(cluster, source)
    for start in range(0, 20_000, 1000):
        source.client().mset({f"{{a}}{number}": "x" * 100 for number in range(start, start + 1000)})
    source.wait_replicated(1)
    first, last = first_range(cluster, source)
    move(source, target, first, last)
    dying = source if victim == "source" else target
    dying.kill()
    dying.start()
    cluster.wait_healthy()
    # It arrived, or it is cleanly gone.
    owner = cluster.master_of("{a}")
    assert len(keys_of(owner)) >= 20_000
    others = [node for node in cluster.nodes if node.call("ROLE")[0] == "master" and node is not owner]
    eventually(lambda: not any(key.startswith("{a}") for other in others for key in keys_of(other)), "one copy")


def test_what_cannot_be_moved(start):
    cluster = start(masters=2, replicas=0, sentinels=1)
    source = cluster.master_of("{a}")
    target = other_master(cluster, source)
    first, _ = first_range(cluster, target)
    me, other = source.call("CLUSTER", "MYID"), target.call("CLUSTER", "MYID")
    for why, words in [("there is no such slot", ["SLOTSRANGE", 0, 99999, "NODE", other]),
                       ("no node", ["SLOTSRANGE", 0, 1, "NODE", "x" * 40]),
                       ("it is there", ["SLOTSRANGE", first, first, "NODE", other]),
                       ("no range", ["SLOTSRANGE", 1, "NODE", me])]:
        with pytest.raises(redis.ResponseError):
            source.call("CLUSTER", "MIGRATESLOTS", *words)
            raise AssertionError(why)
