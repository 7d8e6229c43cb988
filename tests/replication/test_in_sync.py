"""Writes that survive their master: `write-acks insync`, `CLIENT WRITE-ACKS`; and reads of a bounded age."""

import signal
import time

import pytest
import redis

from support import harness, small
from support.harness import eventually
from support.resp import Connection, Error, Status, encode
from support.shards import replica_of

pytestmark = pytest.mark.usefixtures("production_workers")

UNCONFIRMED = "UNCONFIRMED"


def in_sync(node):
    connection = Connection(node.port, timeout=30)
    assert connection.call("CLIENT", "WRITE-ACKS", "INSYNC") == Status(b"OK")
    return connection


def roles(group):
    master = group.wait_settled()
    return master, [node for node in group.nodes if node is not master], group


@pytest.fixture
def master_and_replicas(folder):
    group = harness.PlainGroup(folder, sentinel_count=1)
    try:
        yield roles(group.start())
    finally:
        group.kill()
        harness.assert_no_panic(group.sentinels + group.nodes)


@pytest.fixture
def patient_group(folder):
    """One whose replicas stay in the set while they are silent."""
    group = harness.PlainGroup(folder, sentinel_options=("--down-after-ms", "15000"), sentinel_count=1)
    try:
        group.start()
        group.wait_settled()
        yield group
    finally:
        group.kill()
        harness.assert_no_panic(group.sentinels + group.nodes)


def test_what_is_answered_is_everywhere(master_and_replicas):
    master, replicas, _ = master_and_replicas
    connection = in_sync(master)
    readers = [replica.client() for replica in replicas]
    for number in range(200):
        assert connection.call("SET", "key", number) == Status(b"OK")
        # Not soon: at this moment.
        assert [reader.get("key") for reader in readers] == [str(number)] * 2
    assert connection.call("MULTI") == Status(b"OK")
    connection.call("INCR", "counter")
    connection.call("INCR", "counter")
    assert connection.call("EXEC") == [1, 2]
    assert connection.call("EVAL", "return redis.call('incr', KEYS[1])", 1, "counter") == 3
    assert [replica.call("GET", "counter") for replica in replicas] == ["3", "3"]


def test_who_asked_waits_and_nobody_else(patient_group):
    master, replicas, _ = roles(patient_group)
    master.call("SET", "old", "value")
    waiting, reading, other = in_sync(master), in_sync(master), Connection(master.port)
    assert waiting.call("SET", "new", "1") == Status(b"OK")
    master.call("CONFIG", "SET", "insync-timeout", 1000)
    assert master.info("replication")["slotward_in_sync_replicas"] == 2
    replicas[0].signal(signal.SIGSTOP)
    try:
        waiting.send(encode(["SET", "new", "2"]))
        eventually(lambda: other.call("GET", "new") != b"1", "the write to be executed")
        assert other.call("GET", "new") == b"2" and other.call("SET", "new", "3") == Status(b"OK")
        assert reading.call("GET", "old") == b"value", "everybody has that"
        # What may be lost is not shown either.
        begun = time.monotonic()
        assert UNCONFIRMED in str(reading.call("GET", "new"))
        assert time.monotonic() > begun + 0.9
        assert UNCONFIRMED in str(waiting.read())
        # Each command of a pipeline has its answer; what failed anyway says why.
        waiting.send(encode(["SET", "new", "4"]))
        waiting.send(encode(["HGET", "new", "field"]))
        waiting.send(encode(["INCR", "new"]))
        replies = [str(waiting.read()) for _ in range(3)]
        assert [UNCONFIRMED in reply for reply in replies] == [True, False, True], replies
        assert other.call("GET", "new") == b"5", "they were executed"
    finally:
        replicas[0].signal(signal.SIGCONT)
    eventually(lambda: waiting.call("SET", "new", "6") == Status(b"OK"), "the replica to answer")


def test_commands_about_many_keys_show_nothing_that_may_be_lost(patient_group):
    master, replicas, _ = roles(patient_group)
    master.call("FT.CREATE", "index", "SCHEMA", "word", "TAG")
    search = ["FT.SEARCH", "index", "*"]
    pipelines = [[["KEYS", "*"]], [["SCAN", 0]], [["DBSIZE"]], [["RANDOMKEY"]], [["MEMORY", "USAGE", "new"]],
                 [["TS.QUERYINDEX", "a=b"]], [search], [search, search], [["MULTI"], search, ["EXEC"]],
                 [["EVAL", "return redis.call('KEYS', '*')", 0]]]
    readers = [in_sync(master) for _ in pipelines]
    assert readers[0].call("SET", "old", "1") == Status(b"OK")
    master.call("CONFIG", "SET", "insync-timeout", 300)
    replicas[0].signal(signal.SIGSTOP)
    try:
        master.call("HSET", "new", "word", "some")
        for reader, commands in zip(readers, pipelines):
            reader.send(b"".join(map(encode, commands)))
        last = [[reader.read() for _ in commands][-1] for reader, commands in zip(readers, pipelines)]
        assert [commands for commands, reply in zip(pipelines, last) if UNCONFIRMED not in str(reply)] == []
    finally:
        replicas[0].signal(signal.SIGCONT)


def test_a_query_on_all_shards_waits_for_each_of_them(folder):
    cluster = harness.Cluster(folder, sentinel_options=("--down-after-ms", "15000"), sentinel_count=1)
    with small.running(cluster):
        owner, entry = cluster.master_of("b"), cluster.master_of("a")
        replica, reader = replica_of(cluster, owner), in_sync(entry)
        owner.call("CONFIG", "SET", "insync-timeout", 100)
        replica.signal(signal.SIGSTOP)
        owner.call("TS.CREATE", "b", "LABELS", "x", "y")
        assert Connection(entry.port).call("TS.QUERYINDEX", "x=y") == [b"b"]
        reader.send(encode(["TS.QUERYINDEX", "x=y"]))
        # The entry asks again after each timeout.
        eventually(lambda: owner.info("commandstats")["cmdstat_slotward|ask"]["calls"] > 3, "it to wait")
        replica.signal(signal.SIGCONT)
        assert reader.read() == [b"b"]


@pytest.mark.real_timing
def test_a_replica_that_hangs_leaves_the_set(plain_group):
    master, replicas, group = roles(plain_group)
    connection = in_sync(master)
    assert connection.call("SET", "key", "1") == Status(b"OK")
    assert master.info("replication")["slotward_in_sync_replicas"] == 2
    replicas[0].signal(signal.SIGSTOP)
    try:
        assert connection.call("SET", "key", "2") == Status(b"OK")
        assert master.info("replication")["slotward_in_sync_replicas"] == 1
        assert replicas[1].call("GET", "key") == "2"
    finally:
        replicas[0].signal(signal.SIGCONT)
    eventually(lambda: master.info("replication")["slotward_in_sync_replicas"] == 2, "it to be back")
    group.wait_settled()


def test_the_setting_holds_for_all_who_say_nothing(master_and_replicas):
    master, replicas, _ = master_and_replicas
    master.call("CONFIG", "SET", "write-acks", "insync")
    plain = Connection(master.port)
    readers = [replica.client() for replica in replicas]
    for number in range(50):
        assert plain.call("SET", "key", number) == Status(b"OK")
        assert [reader.get("key") for reader in readers] == [str(number)] * 2


@pytest.mark.real_timing
def test_reads_of_a_bounded_age(patient_group):
    # A failover would make the replica fresh again.
    master, replicas, _ = roles(patient_group)
    master.call("SET", "key", "1")
    master.wait_replicated(2)
    reader = Connection(replicas[0].port)
    assert reader.call("CLIENT", "MAX-STALENESS", "1000") == Status(b"OK")
    eventually(lambda: reader.call("GET", "key") == b"1", "the replica to be fresh")
    eventually(lambda: replicas[0].info("replication")["slotward_staleness_ms"] < 1000, "the age in INFO")
    master.signal(signal.SIGSTOP)
    try:
        refused = eventually(lambda: isinstance(reply := reader.call("GET", "key"), Error) and reply,
                             "the replica to notice")
        assert refused.startswith(b"STALE"), refused
        assert replicas[0].call("GET", "key") == "1", "others take what there is"
    finally:
        master.signal(signal.SIGCONT)
    assert reader.call("CLIENT", "MAX-STALENESS", "0") == Status(b"OK")
    assert reader.call("GET", "key") == b"1"
