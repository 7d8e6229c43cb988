"""The snapshot file: kept over restarts, exchanged with other servers, never half written."""

import os
import subprocess

import pytest
import redis

from support import harness
from support.harness import HOST, eventually, free_port, node
from support.resp import Connection, Status, encode
from replication.test_replication import Writer, content, digest, fill


@pytest.fixture
def start(tmp_path):
    """Starts a node; its folder stays the same for the same port."""
    nodes = []

    def begin(*options, port=None, wait=True):
        nodes.append(node(tmp_path, "--enable-debug-command", "yes", *options, port=port))
        return nodes[-1].start(wait=wait)

    yield begin
    harness.assert_no_panic(nodes)
    for one in nodes:
        one.kill()


def dump_of(process):
    return process.folder / "dump.rdb"


def test_a_node_comes_back_with_its_data(start):
    first = start()
    fill(first)
    first.call("XADD", "stream", "1-1", "f", "v")
    first.call("XGROUP", "CREATE", "stream", "group", "0")
    first.call("SELECT", 3)
    before = digest(first)
    assert first.stop() == 0
    second = start(port=first.port)
    assert digest(second) == before
    assert second.info("persistence")["rdb_changes_since_last_save"] == 0
    second.call("SET", "more", "data")
    second.call("SAVE")
    before = digest(second)
    second.call("SET", "more", "than is saved")
    second.kill()
    third = start(port=first.port)
    assert digest(third) == before


def test_a_snapshot_is_one_instant_of_the_data(start):
    """Two keys that are only ever written together are equal in every file."""
    master = start()
    fill(master, 20_000)
    client = master.client()
    writer = Writer(master)
    writer.start()
    for number in range(5):
        for other in range(200):
            client.mset({"first": f"{number} {other}", "second": f"{number} {other}"})
            if other == 100:
                client.bgsave()
        eventually(lambda: client.info("persistence")["rdb_bgsave_in_progress"] == 0, "the save")
        copy = start("--save", "", "--dbfilename", dump_of(master).name, "--dir", master.folder)
        saved = copy.client().mget("first", "second")
        assert saved[0] == saved[1] and saved[0].startswith(f"{number} ")
        copy.kill()
    writer.finish()


def test_a_snapshot_that_several_threads_scan_is_one_instant(start):
    """Helpers join from 64 MiB on, while the node is mostly idle."""
    master = start("--save", "")
    client = master.client()
    for db, prefix, count, size in (0, "small", 150_000, 400), (3, "large", 200, 100_000), (3, "other", 20_000, 10):
        master.client(db=db).execute_command("DEBUG", "POPULATE", count, prefix, size)
    before = digest(master)
    client.bgsave()
    for number in range(0, 150_000, 997):
        client.set(f"small:{number}", "changed")
    client.swapdb(0, 3)
    client.flushdb(asynchronous=True)
    eventually(lambda: client.info("persistence")["rdb_bgsave_in_progress"] == 0, "the save")
    copy = start("--save", "", "--dbfilename", dump_of(master).name, "--dir", master.folder)
    assert digest(copy) == before


@pytest.mark.parametrize("peer", ["redis-7.0", "redis-8.2", "valkey-9.1"])
def test_others_load_our_file_and_we_load_theirs(start, tmp_path, peer):
    binary = harness.peers().get(peer)
    assert binary, f"{peer} is missing"
    ends = {"redis-8.2": "redis", "valkey-9.1": "valkey"}.get(peer)
    ours = start("--rdb-dialect", ends or "redis")
    fill(ours)
    if ends:
        ours.call("HSET", "ending", "f", "v", "g", "w")
        ours.call("HPEXPIREAT", "ending", 4102444800000, "FIELDS", 1, "g")
        ours.call("HSET", "large", *sum(([f"f{n}", n] for n in range(1000)), []))
        ours.call("HPEXPIREAT", "large", 4102444800000, "FIELDS", 1, "f7")
    ours.call("XADD", "stream", "1-1", "f", "v")
    ours.call("XGROUP", "CREATE", "stream", "group", "0")
    ours.call("XREADGROUP", "GROUP", "group", "me", "STREAMS", "stream", ">")
    ours.call("SAVE")
    if peer == "redis-7.0":
        subprocess.run(["redis-check-rdb", dump_of(ours)], check=True, capture_output=True)

    def theirs(folder):
        port = free_port()
        command = [binary, "--port", port, "--dir", folder, "--bind", HOST, "--save", "3600", "1"]
        return harness.Process(command, port, folder).start()

    def view(process):
        held = content(process)
        held["stream"] = [process.call("XRANGE", "stream", "-", "+"),
                          process.call("XPENDING", "stream", "group")]
        if ends:
            held["ends"] = [process.call("HPEXPIRETIME", key, "FIELDS", 2, "f", field)
                            for key, field in [("ending", "g"), ("large", "f7")]]
        return held

    before = view(ours)
    ours.stop()
    other = theirs(ours.folder)
    try:
        assert view(other) == before
        other.call("SET", "theirs", "too")
        before = view(other)
        other.stop()
    finally:
        other.kill()
    assert view(start(port=ours.port)) == before


def test_clients_hear_that_data_are_loaded(start):
    first = start()
    first.call("DEBUG", "POPULATE", 20_000)
    first.stop()
    second = start("--key-load-delay", 200, port=first.port, wait=False)
    client = second.client()

    def refused():
        with pytest.raises(redis.exceptions.BusyLoadingError):
            client.get("key:1")
        with pytest.raises(redis.exceptions.BusyLoadingError):
            client.fcall("not_loaded_yet", 0)
        with pytest.raises(redis.exceptions.BusyLoadingError):
            client.execute_command("SLOTWARD", "ATTEND", "0" * 32, "mymaster", "", second.address)
        return client.info("persistence")

    info = eventually(refused, "LOADING")
    assert info["loading"] == 1 and info["loading_total_bytes"] > 0
    eventually(lambda: client.get("key:1") == "value:1", "the data")
    assert client.info("persistence")["rdb_last_load_keys_loaded"] == 20_000


def test_nothing_changes_while_the_data_are_loaded_again(start):
    process = start()
    process.call("DEBUG", "POPULATE", 300_000)
    reload, other = Connection(process.port), Connection(process.port)
    reload.send(encode(["DEBUG", "RELOAD"]))
    # It comes after the reload, or before: what was answered stays so.
    assert other.call("SWAPDB", 0, 1) == Status(b"OK")
    assert reload.read() == Status(b"OK")
    assert other.call("DBSIZE") == 0
    assert other.call("SELECT", 1) == Status(b"OK") and other.call("DBSIZE") == 300_000


def test_functions_are_read_back_with_the_data(start):
    process = start()

    def add(name):
        process.call("FUNCTION", "LOAD", f"#!lua name={name}\nredis.register_function('f{name}', function() end)")

    def libraries():
        return sorted(library[1] for library in process.client().function_list())

    add("one")
    process.call("SAVE")
    add("two")
    with pytest.raises(redis.ResponseError, match="Error trying to load the RDB.*one already exists"):
        process.call("DEBUG", "RELOAD", "NOSAVE", "NOFLUSH")
    process.call("DEBUG", "RELOAD", "NOSAVE", "NOFLUSH", "MERGE")
    assert libraries() == ["one", "two"]
    process.call("DEBUG", "RELOAD", "NOSAVE")
    assert libraries() == ["one"]


def test_writes_are_refused_while_snapshots_fail(start):
    one = start("--save", 3600, 1000000)
    one.call("SET", "a", 1)
    one.call("SAVE")
    kept = dump_of(one).read_bytes()
    client = one.client()
    # A folder in the place of the file: the last step fails.
    os.rename(dump_of(one), one.folder / "kept")
    (dump_of(one) / "full").mkdir(parents=True)
    with pytest.raises(redis.ResponseError):
        client.save()
    with pytest.raises(redis.ResponseError, match="MISCONF"):
        client.set("a", 2)
    assert client.get("a") == "1"
    assert not list(one.folder.glob("temp-*")), "what was half written is gone"
    (dump_of(one) / "full").rmdir()
    dump_of(one).rmdir()
    os.rename(one.folder / "kept", dump_of(one))
    assert dump_of(one).read_bytes() == kept
    client.save()
    client.set("a", 2)


def test_damage_ends_the_start_and_leaves_the_file(start):
    first = start()
    fill(first)
    first.stop()
    bytes_before = bytearray(dump_of(first).read_bytes())
    bytes_before[len(bytes_before) // 2] ^= 1
    dump_of(first).write_bytes(bytes_before)
    second = start(port=first.port, wait=False)
    assert second.process.wait(harness.DEADLINE_S) != 0
    assert "Fatal error loading the DB" in second.log
    assert dump_of(first).read_bytes() == bytes_before


def test_a_restarted_replica_goes_on_where_it_was(start):
    master, replica = start(), start()
    fill(master)
    replica.call("REPLICAOF", HOST, master.port)
    up = lambda one: one.info("replication")["master_link_status"] == "up"
    eventually(lambda: up(replica), "the link")
    replica.stop()
    master.call("SET", "meanwhile", "written")
    again = start("--replicaof", HOST, master.port, port=replica.port)
    eventually(lambda: up(again) and again.call("GET", "meanwhile") == "written", "the difference")
    assert master.info("stats")["sync_full"] == 1
    eventually(lambda: digest(master) == digest(again), "equal data")


def test_a_group_keeps_its_data(plain_group):
    """A node that was stopped fetches the difference; a group that was stopped whole has everything."""
    master = plain_group.wait_settled()
    fill(master)
    master.wait_replicated(2)
    replica = next(node for node in plain_group.nodes if node is not master)
    full = master.info("stats")["sync_full"]
    replica.stop()
    master.call("SET", "meanwhile", "written")
    replica.start()
    eventually(lambda: replica.call("GET", "meanwhile") == "written", "the difference")
    assert master.info("stats")["sync_full"] == full
    plain_group.wait_settled()
    before = len(content(master))
    for process in plain_group.nodes:
        process.stop()
    for process in plain_group.nodes:
        process.start()
    again = plain_group.wait_settled()
    # `wait_settled` writes a key of its own.
    assert len(content(again)) in (before, before + 1)
    assert again.call("GET", "meanwhile") == "written"


def test_a_snapshot_and_a_synchronisation_go_together(start):
    master, replica = start(), start()
    fill(master, 5000)
    client = master.client()
    client.config_set("rdb-key-save-delay", 50)
    client.bgsave()
    replica.call("REPLICAOF", HOST, master.port)
    writer = Writer(master)
    writer.start()
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link")
    eventually(lambda: client.info("persistence")["rdb_bgsave_in_progress"] == 0, "the save")
    writer.finish()
    assert client.info("persistence")["rdb_last_bgsave_status"] == "ok"
    eventually(lambda: digest(master) == digest(replica), "equal data")


def test_a_check_says_what_is_wrong_and_where(start):
    one = start("--save", "")
    fill(one)
    one.call("SAVE")
    status, output, _ = harness.run_binary("check", "rdb", dump_of(one))
    assert status == 0 and "is intact" in output and "zset" in output
    damaged = bytearray(dump_of(one).read_bytes())
    damaged[5000:5010] = b"\xff" * 10
    dump_of(one).write_bytes(damaged)
    status, output, _ = harness.run_binary("check", "rdb", dump_of(one))
    assert status == 1 and "is damaged between the bytes" in output
