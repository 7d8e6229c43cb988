"""Full syncs and backups that outlast the replica's buffer. `make test-large` has them at their real size."""

import contextlib
import pathlib
import shutil
import subprocess
import time

import pytest

from support import harness
from support.encryption import KeyFile
from support.harness import HOST, eventually
from support.heavy_writes import MB, OVERFLOW_MB, SMALL_BUFFER, keys, overwrite, renew_ttls, repeating, throttled_writes
from support.resp import Connection
from support.slow_link import SlowLink

OPTIONS = ("--save", "", "--enable-debug-command", "yes", "--repl-diskless-sync-delay", 0)


def full_syncs(master):
    return master.info("stats")["sync_full"]


def temporary_bytes(node):
    files = pathlib.Path(f"/proc/{node.pid}/fd").iterdir()
    return sum(file.stat().st_size for file in files if "temp-sync" in str(file.resolve()))


def is_linked(replica):
    return replica.info("replication")["master_link_status"] == "up"


def assert_synced_once(master, replica):
    eventually(lambda: full_syncs(master) > 1 or is_linked(replica), "the full sync to end")
    assert full_syncs(master) == 1
    master.wait_replicated(1)
    assert full_syncs(master) == 1
    # Redis computes another `DEBUG DIGEST`.
    names = sorted(master.call("KEYS", "*"))
    assert sorted(replica.call("KEYS", "*")) == names
    with contextlib.closing(Connection(master.port)) as source, contextlib.closing(Connection(replica.port)) as copy:
        assert [name for name in names if copy.call("GET", name) != source.call("GET", name)] == []


@pytest.mark.parametrize("variant", ["plain", "encrypted", "redis"])
def test_a_full_sync_outlasts_the_buffer_without_slowing_writers(start_node, start_redis, folder, variant):
    encryption = KeyFile(folder).options if variant == "encrypted" else ()
    master = start_node(*OPTIONS, *SMALL_BUFFER, *encryption)
    replica = start_redis() if variant == "redis" else start_node(*OPTIONS, *encryption)
    names = keys("key", OVERFLOW_MB / 2)
    overwrite(master, names)
    with SlowLink(master.port, MB / 5) as link:
        replica.call("REPLICAOF", HOST, link.port)
        eventually(lambda: replica.info("replication")["master_sync_read_bytes"] > 0, "the transfer")
        for part in 2 * [names[start::15] for start in range(15)]:
            overwrite(master, part)
        # Writers that are paced by the link would have needed the whole snapshot's time.
        assert replica.info("replication")["master_sync_read_bytes"] < OVERFLOW_MB * MB / 8
        assert not is_linked(replica)
        link.lift_limit()
        assert_synced_once(master, replica)


@pytest.mark.parametrize("tool", ["backup", "redis-cli"])
def test_a_backup_outlasts_the_buffer_without_slowing_writers(start_node, folder, tool):
    node = start_node(*OPTIONS, *SMALL_BUFFER, "--rdb-key-save-delay", 50_000)
    node.call("DEBUG", "POPULATE", 2000, "key", 1000)
    digest, copy = node.call("DEBUG", "DIGEST"), pathlib.Path(folder) / "copy"
    command = {"backup": [harness.BINARY, "backup", copy, "--cluster", node.address],
               "redis-cli": ["redis-cli", "-h", HOST, "-p", str(node.port), "--rdb", copy]}[tool]
    with subprocess.Popen(command) as process, contextlib.ExitStack() as ending:
        ending.callback(process.kill)
        eventually(lambda: node.info("replication")["repl_backlog_active"] and full_syncs(node), "the snapshot")
        overwrite(node, ["busy"] * len(keys("", OVERFLOW_MB)))
        # The node looks for links that have fallen behind once a second.
        time.sleep(1.5)
        assert process.poll() is None
        node.call("CONFIG", "SET", "rdb-key-save-delay", 0)
        assert process.wait(harness.DEADLINE_S) == 0
    assert (full_syncs(node), throttled_writes(node)) == (1, 0)
    if tool == "backup":
        restored = start_node(*OPTIONS)
        status, _, errors = harness.run_binary("restore", copy, "--cluster", restored.address)
        assert status == 0, errors
    else:
        restored = start_node(*OPTIONS, "--dir", folder, "--dbfilename", copy.name)
    # The first writes may have preceded the snapshot.
    restored.call("DEL", "busy")
    assert restored.call("DEBUG", "DIGEST") == digest


def test_a_master_without_a_disk_completes_a_full_sync_under_writes(start_node, folder):
    directory = pathlib.Path(folder) / "gone"
    directory.mkdir()
    master = start_node(*OPTIONS, *SMALL_BUFFER, "--maxmemory", "64mb", "--dir", directory)
    replica = start_node(*OPTIONS)
    names = keys("session", 30)
    overwrite(master, names)
    shutil.rmtree(directory)

    def write():
        renew_ttls(master, names[::-1])
        overwrite(master, keys("busy", 0.5))
    with SlowLink(master.port, 15 * MB) as link:
        replica.call("REPLICAOF", HOST, link.port)
        eventually(lambda: replica.info("replication")["master_sync_read_bytes"] > 0, "the transfer")
        with repeating(write, pause_s=0.05):
            eventually(lambda: full_syncs(master) > 1 or is_linked(replica), "the full sync to end")
        assert_synced_once(master, replica)


def test_a_backup_completes_without_room_for_the_later_changes(start_node, folder):
    directory = pathlib.Path(folder) / "gone"
    directory.mkdir()
    node = start_node(*OPTIONS, *SMALL_BUFFER, "--rdb-key-save-delay", 50_000, "--dir", directory)
    node.call("DEBUG", "POPULATE", 2000, "key", 1000)
    shutil.rmtree(directory)
    command = [harness.BINARY, "backup", pathlib.Path(folder) / "copy", "--cluster", node.address]
    with subprocess.Popen(command) as process, contextlib.ExitStack() as ending:
        ending.callback(process.kill)
        eventually(lambda: "slotward_copy0" in node.info("replication"), "the snapshot")
        # The backup's instant comes right after the snapshot's start.
        time.sleep(1)
        overwrite(node, ["busy"] * len(keys("", OVERFLOW_MB)))
        node.call("CONFIG", "SET", "rdb-key-save-delay", 0)
        assert process.wait(harness.DEADLINE_S) == 0
    assert full_syncs(node) == 1


@pytest.mark.privileged
def test_waiting_changes_give_their_disk_back_before_the_aof_fails(start_node, folder):
    directory = pathlib.Path(folder) / "small"
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", directory], check=True)
    with contextlib.ExitStack() as ending:
        ending.callback(subprocess.run, ["umount", "-l", directory], check=True)
        node = start_node(*OPTIONS, *SMALL_BUFFER, "--dir", directory, "--appendonly", "yes",
                          "--auto-aof-rewrite-percentage", 0, "--auto-aof-rewrite-min-size", "1mb")
        stalled = ending.enter_context(contextlib.closing(Connection(node.port)))
        stalled.call("REPLCONF", "capa", "slotward-copy")
        stalled.send_all([("SYNC",)])
        eventually(lambda: full_syncs(node), "the snapshot")
        # The AOF fits, but not beside 64 MB of waiting changes.
        for _ in range(32):
            overwrite(node, ["busy"] * len(keys("", 5)))
        eventually(lambda: node.info("persistence")["aof_current_size"] > 160 * MB, "the AOF to have all writes")
        assert node.info("persistence")["aof_last_write_status"] == "ok"


def test_the_queues_of_a_full_sync_evict_no_keys(start_node):
    master = start_node(*OPTIONS, "--repl-backlog-size", "1mb", "--maxmemory-policy", "allkeys-lru")
    replica = start_node(*OPTIONS)
    names = keys("key", 20)
    overwrite(master, names)
    master.call("CONFIG", "SET", "maxmemory", master.info("memory")["used_memory"] + 3 * MB)
    with SlowLink(master.port, 10 * MB) as link:
        replica.call("REPLICAOF", HOST, link.port)
        with repeating(lambda: overwrite(master, names[:10]), pause_s=0.05):
            eventually(lambda: is_linked(replica), "the full sync to end")
            time.sleep(1)
        assert_synced_once(master, replica)
    assert master.info("stats")["evicted_keys"] == 0


def test_writers_go_on_while_a_snapshot_sends_a_large_value(start_node):
    master = start_node(*OPTIONS, "--maxmemory", "128mb", "--rdbcompression", "no")
    replica = start_node(*OPTIONS)
    names = keys("key", OVERFLOW_MB)
    overwrite(master, names)
    master.call("SETRANGE", "large", 40 * MB, "x")
    with SlowLink(master.port, MB / 5) as link:
        replica.call("REPLICAOF", HOST, link.port)
        eventually(lambda: replica.info("replication")["master_sync_read_bytes"] > 0, "the transfer")
        # This hands the value to the snapshot, which sends it next.
        master.call("EXPIRE", "large", 3600)
        renew_ttls(master, names)
        # Without a place for the old keys, the value would have had to go to disk to get out of their way.
        assert 10 * MB < temporary_bytes(master) < 40 * MB
        link.lift_limit()
        eventually(lambda: is_linked(replica), "the full sync to end")
        master.wait_replicated(1)
    assert replica.call("DEBUG", "DIGEST") == master.call("DEBUG", "DIGEST")


def test_a_slow_snapshot_that_compresses_well_keeps_its_replica_waiting(start_node):
    # All of it fits in one chunk, and takes twice the replica's timeout.
    master = start_node(*OPTIONS, "--rdb-key-save-delay", 10_000, "--repl-ping-replica-period", 1)
    master.call("DEBUG", "POPULATE", 400, "key", 1000)
    replica = start_node(*OPTIONS, "--repl-timeout", 2, "--replicaof", HOST, master.port)
    assert_synced_once(master, replica)
