"""At default settings, data reach the disk, stay private, and are not replaced by emptier copies."""

import contextlib
import os
import pathlib
import shutil
import signal

import pytest
import redis

from support import harness, resp
from support.encryption import PLAINTEXT, KeyFile
from support.harness import HOST, eventually, free_port, run_binary
from support.recovery import run
from support.regions import two_regions
from support.shards import SLOT, pair, replica_of, write

AOF = ("--appendonly", "yes", "--appendfsync", "always")
NO_DELAY = ("--repl-diskless-sync-delay", 0)
# Long enough for a loaded machine, and far below any save point.
SOON_S = 8


@contextlib.contextmanager
def running(group):
    try:
        yield group.start()
    finally:
        group.kill()
        harness.assert_no_panic(group.nodes + group.sentinels)


def wait_saved(node, text):
    def is_saved():
        return text in (node.folder / "dump.rdb").read_bytes()

    eventually(lambda: (node.folder / "dump.rdb").exists() and is_saved(), "the snapshot", SOON_S)


def wait_link_error(replica, text):
    eventually(lambda: text in replica.text("INFO", "replication"), text, SOON_S)


def failed_start(node):
    node.start(wait=False)
    assert node.process.wait(SOON_S) == 1
    return node.log


def test_a_replica_saves_its_full_sync(start_node):
    master = start_node(*NO_DELAY)
    master.call("SET", "synced", 1)
    replica = start_node("--replicaof", HOST, master.port)
    wait_saved(replica, b"synced")


def test_a_replica_saves_moved_slots(folder):
    with running(harness.Cluster(folder, masters=2, options=NO_DELAY, sentinel_count=1)) as cluster:
        run("cluster", "create", *(node.address for node in cluster.nodes), "--masters", 2)
        cluster.wait_healthy()
        source = cluster.master_of("{b}")
        target = next(node for node in cluster.nodes if node is not source and node.call("ROLE")[0] == "master")
        write(source, "moved")
        target.call("CLUSTER", "MIGRATION", "IMPORT", SLOT, SLOT)
        wait_saved(replica_of(cluster, target), b"{b}moved")


def test_a_region_saves_its_copy(folder):
    with two_regions(folder, masters=(0, 0), follow=False, options=("--save", "3600 1")) as (east, west):
        east.call("SET", "copied", 1)
        west.run("follow", "--source", east.source)
        wait_saved(west.nodes[0], b"copied")


def test_a_master_saves_while_it_waits_for_a_stalled_replica(start_node):
    master = start_node("--shutdown-timeout", 100, *NO_DELAY)
    replica = start_node("--replicaof", HOST, master.port)
    master.wait_replicated(1)
    replica.signal(signal.SIGSTOP)
    master.call("SET", "last", 1)
    master.signal(signal.SIGTERM)
    wait_saved(master, b"last")
    assert master.alive()


@pytest.mark.parametrize("arguments", [["server"], ["sentinel"], ["server", "--daemonize", "yes"]], ids=" ".join)
def test_a_missing_directory_is_refused(tmp_path, arguments):
    missing = tmp_path / "data"
    # The log cannot be opened, so nothing keeps running if the directory is accepted.
    options = ("--port", free_port(), "--dir", missing, "--logfile", tmp_path)
    status, _, err = run_binary(*arguments, *options)
    assert status == 1 and "does not exist" in err and not missing.exists()


def test_a_master_on_an_empty_mount_point_does_not_empty_its_replica(start_node):
    master = start_node(*NO_DELAY)
    master.call("SET", "order", 1)
    replica = start_node("--replicaof", HOST, master.port)
    master.wait_replicated(1)
    master.stop()
    (master.folder / "dump.rdb").unlink()
    master.start()
    wait_link_error(replica, "without its data files")
    replica.stop()
    wait_link_error(replica.start(), "without its data files")
    assert replica.call("GET", "order") == "1"
    replica.call("REPLICAOF", "NO", "ONE")
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: replica.call("DBSIZE") == 0, "the sync that the operator has asked for")


@pytest.mark.parametrize(("umask", "open_bits"), [(0o022, 0), (0o027, 0o050)])
def test_new_files_are_private(start_node, tmp_path, umask, open_bits):
    inherited = os.umask(umask)
    try:
        node = start_node(*AOF, "--pidfile", tmp_path / "pid")
        node.call("SET", "secret", 1)
        node.call("SAVE")
        run("backup", tmp_path / "store", "--cluster", node.address)
        run("restore", tmp_path / "store", "--folders", tmp_path / "restored")
    finally:
        os.umask(inherited)
    paths = {*node.folder.rglob("*"), *tmp_path.rglob("*")} - {node.log_path, tmp_path / "pid"}
    assert [path for path in paths if path.stat().st_mode & 0o077 & ~open_bits] == []
    assert (node.folder / "dump.rdb").stat().st_mode & 0o040 == open_bits & 0o040
    assert (tmp_path / "pid").stat().st_mode & 0o777 == 0o644


def test_a_start_restricts_the_files_of_older_versions(start_node):
    node = start_node(*AOF)
    node.stop()
    paths = [node.folder / "dump.rdb", *node.folder.glob("appendonlydir/*.base.*"), *node.folder.rglob("*.aof")]
    for path in paths:
        path.chmod(0o644)
    node.start().call("SAVE")
    assert {path.stat().st_mode & 0o777 for path in paths} == {0o600}


def test_an_encrypted_master_serves_no_replica_without_a_key(start_node, tmp_path):
    keys = KeyFile(tmp_path)
    master = start_node(*keys.options, *NO_DELAY)
    master.call("SET", "secret", 1)
    replica = start_node("--replicaof", HOST, master.port)
    wait_link_error(replica, "does not encrypt")
    assert not replica.info("keyspace")
    with contextlib.closing(resp.Connection(master.port)) as other_program:
        assert b"does not encrypt" in bytes(other_program.call("SYNC"))
    keys.write(*keys.lines, PLAINTEXT)
    master.call("SLOTWARD", "REKEY")
    eventually(lambda: replica.call("DBSIZE") == 1, "the sync")


def test_encrypted_slots_do_not_move_to_a_node_without_a_key(start_node, tmp_path):
    keys = KeyFile(tmp_path)
    keys.write(*keys.lines, PLAINTEXT)
    source, target = (start_node("--cluster-enabled", "yes", *options) for options in (keys.options, ()))
    harness.join([source, target])
    keys.keep_first()
    run("cluster", "rekey", "--cluster", source.address)
    write(source, "secret")
    target.call("CLUSTER", "MIGRATION", "IMPORT", SLOT, SLOT)
    eventually(lambda: "but the source does" in source.log, "the refusal", SOON_S)
    assert target.call("DBSIZE") == 0


SLOW_SNAPSHOTS = ("--rdb-key-save-delay", 1000, "--enable-debug-command", "yes", "--rdbcompression", "no", *NO_DELAY)


def fail_full_sync(master, replica):
    eventually(lambda: "Flushing old data" in replica.log, "the old data to be dropped", SOON_S)
    master.kill()
    eventually(lambda: "has no data until" in replica.log, "the sync to fail", SOON_S)


def release(node):
    with contextlib.suppress(redis.ConnectionError):
        node.call("SLOTWARD", "RELEASE", "NO", "ONE")
    return True


def test_a_replica_without_data_refuses_its_promotion(start_node):
    master, replica = start_node(*SLOW_SNAPSHOTS), start_node("--repl-diskless-load", "flushdb")
    master.call("DEBUG", "POPULATE", 20_000, "new", 1000)
    replica.call("SET", "old", 1)
    replica.call("SAVE")
    replica.call("REPLICAOF", HOST, master.port)
    fail_full_sync(master, replica)
    with pytest.raises(redis.ResponseError, match="would be an empty master"):
        replica.call("REPLICAOF", "NO", "ONE")
    assert replica.info("replication")["role"] == "slave"
    replica.stop()
    assert replica.start().call("KEYS", "*") == ["old"]


def test_a_replica_without_data_exits_if_its_promotion_cannot_be_refused(folder):
    options = (*SLOW_SNAPSHOTS, "--repl-diskless-load", "flushdb", "--repl-backlog-size", "16kb")
    with running(harness.PlainGroup(folder, 2, options, sentinel_count=1)) as group:
        master, replica = pair(group)
        master.call("SET", "old", 1)
        master.wait_replicated(1)
        replica.stop()
        replica.log_path.unlink()
        write(master, "new", 5000, "x" * 1000)
        fail_full_sync(master, replica.start())
        group.sentinels[0].kill()
        # A failover takes the same step, but only after several seconds.
        eventually(lambda: release(replica), "the release", SOON_S)
        assert replica.process.wait(SOON_S) == 1
        replica.start()
        eventually(lambda: replica.call("SET", "new", 1), "a master")
        assert replica.call("GET", "old") == "1"


def put_later_snapshot(node, start_node):
    other = start_node()
    other.call("SET", "newer", 1)
    other.stop()
    return pathlib.Path(shutil.copy(other.folder / "dump.rdb", node.folder))


def test_a_snapshot_that_was_replaced_beside_a_closed_aof_stops_the_start(start_node):
    node = start_node(*AOF)
    node.call("SET", "older", 1)
    node.stop()
    # The node's own snapshots are no reason.
    node.start().call("SAVE")
    node.kill()
    node.start().stop()
    put_later_snapshot(node, start_node)
    assert "Move the one that you do not want" in failed_start(node)
    shutil.rmtree(node.folder / "appendonlydir")
    assert node.start().call("KEYS", "*") == ["newer"]


def test_an_old_snapshot_that_is_moved_beside_a_closed_aof_is_kept(start_node):
    node = start_node(*AOF)
    node.call("SET", "older", 1)
    node.stop()
    path = put_later_snapshot(node, start_node)
    os.utime(path, (0, 0))
    snapshot = path.read_bytes()
    node.start().stop()
    assert [path.read_bytes() for path in node.folder.glob("dump.rdb.unloaded-*")] == [snapshot]


def test_a_snapshot_that_may_be_newer_than_the_aof_is_kept(start_node):
    node = start_node(*AOF)
    node.call("SET", "older", 1)
    node.kill()
    snapshot = put_later_snapshot(node, start_node).read_bytes()
    node.start().call("SAVE")
    node.kill()
    node.start()
    assert [path.read_bytes() for path in node.folder.glob("dump.rdb.unloaded-*")] == [snapshot]


def test_an_aof_can_drop_an_index_in_any_form(start_node):
    node = start_node(*AOF, "--save", "")
    for name in "abcd":
        node.call("FT.CREATE", name, "SCHEMA", "title", "TEXT")
    node.call("HSET", "doc", "title", "word")
    node.stop()
    (increment,) = node.folder.glob("appendonlydir/*.incr.aof")

    def append(*lines):
        with increment.open("ab") as file:
            file.writelines(resp.encode(line.split()) for line in lines)

    append("FT.DROPINDEX a", "FT.DROP b KEEPDOCS", "FT._DROPIFX c")
    assert node.start().call("FT._LIST") == ["d"] and node.call("EXISTS", "doc")
    node.stop()
    append("FT.DROPINDEX d DD")
    assert "Log its effects instead" in failed_start(node)
