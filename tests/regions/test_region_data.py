"""What crosses between regions, and what clients of a follower see."""

import time

import pytest

from support import shards
from support.command_table import Client, scripts
from support.harness import HOST, eventually
from support.regions import disconnected, two_regions, wait_equal
from support.resp import Connection, Error
from support.values import TAG, VOLATILE_FIELDS, answers, fill

LIBRARY = """#!lua name={0}
redis.register_function{{function_name='{0}', callback=function() return 7 end, flags={{'no-writes'}}}}"""


@pytest.fixture(scope="module", params=[(2, 3), (0, 0)], ids=["cluster", "group"])
def regions(request, tmp_path_factory):
    """Two regions, after a first copy of every type."""
    with two_regions(tmp_path_factory.mktemp("regions"), request.param, follow=False) as (east, west):
        east.write("old")
        assert east.infos("role")[0] == "none" and not list(east.folder.glob("*/region-log*"))
        reads = refill(east)
        define(east, "copied")
        west.run("follow", "--source", east.source, "--with-users")
        check_answers(east, west, reads)
        check_definitions(west, "copied")
        yield east, west
        assert sum(west.infos("slots_copied")) == (16384 if east.master_count else 1)


def refill(region):
    for master in region.masters():
        master.call("FLUSHALL")
    client = Client(region.owner("{b}"))
    reads = fill(client)
    # PFCOUNT caches its result in the value.
    client.pipeline([read.words for read in reads if read.row.name == "pfcount"])
    return reads


def check_answers(east, west, reads):
    wait_equal(east, west)
    ours, theirs = (answers(region.owner("{b}"), reads, VOLATILE_FIELDS) for region in (east, west))
    differences = [f"{read}\n{old!r:.300}\n{new!r:.300}" for read, old, new in zip(reads, ours, theirs) if old != new]
    assert len(reads) > 1000 and not differences, "\n".join(differences[:10])


def define(region, name):
    client = Client(region.masters()[0])
    client.check("FUNCTION", "LOAD", LIBRARY.format(name))
    client.check("ACL", "SETUSER", name, "on", ">secret", "+get")
    client.check("FT.CREATE", name, "PREFIX", 1, f"{name}:", "SCHEMA", "title", "TEXT")
    for number in range(20):
        assert region.call("HSET", f"{name}:{number}", "title", "hello") == 1


def check_definitions(region, name):
    for node in region.nodes:
        eventually(lambda: Client(node).check("FCALL_RO", name, 0) == 7, "the function")
        eventually(lambda: Client(node).check("AUTH", name, "secret"), "the user")
        eventually(lambda: Client(node).check("FT.SEARCH", name, "hello", "LIMIT", 0, 0) == [20], "the index")


def test_every_write_crosses(regions):
    east, west = regions
    check_answers(east, west, refill(east))
    define(east, "streamed")
    check_definitions(west, "streamed")


def test_no_command_changes_a_follower(regions):
    east, west = regions
    wait_equal(east, west)
    master = west.owner("{b}")
    client, before = Client(master), master.call("DEBUG", "DIGEST")
    for script in scripts(TAG + b"%d:"):
        for command in script:
            reply = client.run(command)
            if "write" in command.row.flags and "wrong number of arguments" not in repr(reply):
                assert isinstance(reply, Error) and reply.startswith(b"READONLY") and b"east" in reply, (command, reply)
    for words in [("FLUSHALL",), ("FUNCTION", "FLUSH"), ("FT.CREATE", "own", "SCHEMA", "a", "TAG"),
                  ("DEBUG", "POPULATE", 1), ("DEBUG", "RELOAD", "NOSAVE"),
                  ("ACL", "SETUSER", "own"), ("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "{b}")]:
        assert b"READONLY" in client.call(*words), words
    assert client.pipeline([("MULTI",), ("SET", "{b}", 1), ("EXEC",)])[2].startswith(b"EXECABORT")
    assert all(b"primary region, east" in west.proxy().call("SET", key, 1) for key in "ab")
    assert master.call("DEBUG", "DIGEST") == before
    # A write in the follower's log would make the slot diverge when the link resumes.
    with disconnected(east, west):
        east.call("SET", "{b}", "after")
    wait_equal(east, west)


def test_a_flush_deletes_only_the_slots_of_its_shard(regions):
    east, west = regions
    east.write("kept")
    Client(east.owner("{b}")).pipeline([("MULTI",), ("FLUSHDB",), ("SET", "{b}", 1), ("EXEC",)])
    wait_equal(east, west)
    assert (len(west.digests()) > 50) == bool(east.master_count)


def test_commands_across_slots(regions):
    east, west = regions
    client = Client(east.owner("{b}"))
    assert east.owner("{c}") is client.node
    client.check("EVAL", "redis.call('INCR', '{b}n') redis.call('INCR', '{c}n')", 0)
    reply = client.call("EVAL", "return redis.call('RENAME', '{b}n', '{c}m')", 0)
    assert isinstance(reply, Error) == bool(east.master_count), reply
    if east.master_count:
        with pytest.raises(Exception, match="slotward cluster reshard"):
            shards.open_slot(client.node, east.owner("{a}"))
    else:
        client.pipeline([("MOVE", "{c}m", 3), ("SWAPDB", 3, 5), ("SELECT", 5), ("COPY", "{c}m", "copy", "DB", 1)])
    wait_equal(east, west)


def test_scripts_read_across_slots_while_the_follower_applies_transactions(regions):
    east, west = regions
    script = "#!lua flags=allow-cross-slot-keys{0}\nreturn {{redis.call('{1}', '{{b}}'), redis.call('{1}', '{{f}}')}}"
    writer, reader = Client(east.owner("{b}")), Client(west.owner("{b}"))
    writer.pipeline([("SET", "{b}", 0), ("SET", "{f}", 0)])
    wait_equal(east, west)
    for _ in range(30):
        writer.pipeline([("EVAL", script.format("", "INCR"), 0)] * 20)
        for reply in reader.pipeline([("EVAL", script.format(",no-writes", "GET"), 0)] * 50):
            assert reply == [reply[0]] * 2


def test_a_follower_hides_expired_keys_and_leaves_their_deletion_to_the_primary(regions):
    east, west = regions
    eventually(lambda: east.call("SET", "ttl", 1, "PX", 2500) and west.call("GET", "ttl") == b"1", "the key")
    with disconnected(east, west):
        is_kept = east.call("PERSIST", "ttl")
        eventually(lambda: west.call("GET", "ttl") is None, "the key to be hidden")
    wait_equal(east, west)
    assert west.call("EXISTS", "ttl") == is_kept


def test_the_age_of_reads_is_never_understated(folder):
    with two_regions(folder, replicas=1) as (east, west):
        east.call("SET", "key", "old")
        clients = [Client(node) for node in west.nodes]
        for client in clients:
            client.check("READONLY")
            client.check("CLIENT", "MAX-STALENESS", 700)
            eventually(lambda: client.check("GET", "key") == b"old", "a fresh read")
        with disconnected(east, west):
            east.call("SET", "key", "new")
            written = time.monotonic()
            while (age_ms := (time.monotonic() - written) * 1000) < 1000:
                assert all(lag == -1 or lag >= age_ms for lag in west.infos("lag_ms"))
                assert age_ms <= 700 or all(isinstance(client.call("GET", "key"), Error) for client in clients)
            assert west.call("GET", "key") == b"old"
            (proxy := west.proxy()).call("CLIENT", "MAX-STALENESS", 700)
            assert all(proxy.call(*words).startswith(b"STALE") for words in [("GET", "key"), ("DBSIZE",)])
        for client in clients:
            eventually(lambda: client.check("GET", "key") == b"new", "a fresh read")


def test_a_replica_without_a_region_role_gives_no_bound(folder, start_node):
    with two_regions(folder, (0, 0), replicas=1) as (east, west):
        east.call("SET", "key", "old")
        replica = next(node for node in west.nodes if node.info("replication")["role"] == "slave")
        node = start_node("--replicaof", HOST, replica.port)
        client = Connection(node.port)
        eventually(lambda: client.call("GET", "key") == b"old", "the sync")
        eventually(lambda: node.info("replication")["slotward_staleness_ms"] < 30_000, "a heartbeat of the master")
        client.call("CLIENT", "MAX-STALENESS", 60_000)
        assert client.call("GET", "key").startswith(b"STALE")
