"""Damaged or outdated files are detected, and never replace good data."""

import shutil

import pytest

from support import harness
from support.harness import HOST, eventually, run_binary

AOF = ("--appendonly", "yes")


def last_file(node, pattern="*.incr.aof"):
    return max((node.folder / "appendonlydir").glob(pattern), key=lambda path: int(path.name.split(".")[2]))


def replace_in(path, old, new):
    assert old in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(old, new))


def refusal(node):
    """The log of a start that fails."""
    node.start(wait=False)
    assert node.process.wait(harness.DEADLINE_S) == 1
    return node.log


def restart(node, *options):
    assert not node.alive() or node.stop() == 0
    node.command += options
    return node.start()


@pytest.mark.parametrize(("old", "new", "cause"), [
    (b"\n1000042\r", b"\n9000042\r", "do not match their checksum"),
    (b"$100\r", b"$900\r", "reaches beyond the end"),
])
def test_a_flipped_bit_stops_the_start_and_can_be_cut_off(start_node, old, new, cause):
    node = start_node(*AOF, "--save", "")
    node.call("SET", "balance", 1)
    restart(node).call("MSET", "balance", 1000042, "padding", "x" * 100)
    node.stop()
    replace_in(last_file(node), old, new)
    assert cause in refusal(node)
    status, out, _ = run_binary("check", "aof", node.folder)
    assert status == 1 and cause in out, out
    assert restart(node, "--aof-load-corrupt-tail-max-size", "1000").call("GET", "balance") == "1"


def test_a_base_of_commands_has_a_checksum(start_node):
    node = start_node(*AOF, "--aof-use-rdb-preamble", "no")
    node.call("SET", "balance", 1000042)
    node.call("BGREWRITEAOF")
    eventually(lambda: not node.info("persistence")["aof_rewrite_in_progress"], "the rewrite")
    node.stop()
    replace_in(last_file(node, "*.base.aof"), b"1000042", b"9000042")
    assert "do not match their checksum" in refusal(node)


def test_a_command_can_be_removed_by_hand(start_node):
    node = start_node(*AOF, "--save", "")
    node.call("SET", "k", 1)
    node.call("FLUSHALL")
    node.stop()
    replace_in(last_file(node), b"*1\r\n$8\r\nFLUSHALL\r\n", b"")
    assert restart(node).call("GET", "k") == "1"
    assert "has been edited" in node.log


@pytest.mark.parametrize(("options", "is_edited", "full_syncs"), [
    (AOF, False, 1), (AOF, True, 2), ((), False, 1), (("--rdbchecksum", "no"), False, 2),
])
def test_only_verified_data_is_resumed_from(start_node, options, is_edited, full_syncs):
    master = start_node()
    replica = start_node("--replicaof", HOST, master.port, *options)
    master.wait_replicated(1)
    if options == AOF:
        eventually(lambda: master.call("SET", "k", 1) and b"SET" in last_file(replica).read_bytes(), "the AOF")
    master.call("SET", "last", 1)
    master.wait_replicated(1)
    replica.stop()
    if is_edited:
        replace_in(last_file(replica), b"$4\r\nlast", b"$5\r\nwrong")
    replica.start()
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link")
    assert (master.info("stats")["sync_full"], replica.call("GET", "last")) == (full_syncs, "1")


@pytest.mark.parametrize("how", ["restart", "CONFIG SET"])
def test_an_old_aof_does_not_replace_a_newer_snapshot(start_node, how):
    node = start_node(*AOF)
    node.call("SET", "balance", 1)
    if how == "restart":
        restart(node, "--appendonly", "no")
    else:
        node.call("CONFIG", "SET", "appendonly", "no")
    assert node.call("INCR", "balance") == 2
    restart(node, "--appendonly", "no")
    assert restart(node, *AOF).call("INCR", "balance") == 3
    node.call("WAITAOF", 1, 0, 0)
    node.kill()
    assert restart(node).call("GET", "balance") == "3", "the new AOF is newer than that snapshot"


def test_a_start_without_the_aof_can_be_undone_until_something_is_written(start_node):
    node = start_node(*AOF, "--save", "")
    node.call("SET", "old", 1)
    assert restart(node, "--appendonly", "no", "--save", "3600 1").call("DBSIZE") == 0
    assert "may be newer than the snapshot" in node.log
    assert restart(node, *AOF, "--save", "").call("INCR", "old") == 2

    restart(node, "--appendonly", "no", "--save", "3600 1").call("SET", "new", 1)
    node.stop()
    node.command += AOF
    assert "Move the one that you do not want" in refusal(node)
    (node.folder / "dump.rdb").unlink()
    assert restart(node).call("GET", "old") == "2"


def test_file_times_do_not_decide_whether_a_snapshot_has_all_writes(start_node):
    node = start_node(*AOF, "--appendfsync", "always")
    node.call("SAVE")
    node.call("SET", "old", 1)
    node.kill()
    (node.folder / "dump.rdb").touch()
    restart(node, "--appendonly", "no").call("SET", "new", 1)
    node.stop()
    node.command += AOF
    assert "Move the one that you do not want" in refusal(node)

    restart(node, "--appendonly", "no").call("CONFIG", "SET", "appendonly", "yes")
    node.call("WAITAOF", 1, 0, 0)
    eventually(lambda: "is kept as" in node.log, "the old AOF to be replaced")
    node.kill()
    (backup,) = node.folder.glob("appendonlydir.replaced-*")
    shutil.rmtree(node.folder / "appendonlydir")
    (node.folder / "dump.rdb").unlink()
    backup.rename(node.folder / "appendonlydir")
    assert restart(node, *AOF).call("GET", "old") == "1"


def test_a_full_sync_supersedes_an_old_aof(start_node):
    master, node = start_node(), start_node(*AOF, "--appendfsync", "always")
    master.call("SET", "balance", 2)
    node.call("SET", "balance", 1)
    node.kill()
    restart(node, "--appendonly", "no").call("REPLICAOF", HOST, master.port)
    eventually(lambda: node.info("replication")["master_link_status"] == "up", "the sync")
    assert restart(node, *AOF).call("GET", "balance") == "2"


def test_an_emptied_base_stops_the_start(start_node):
    node = start_node(*AOF)
    node.stop()
    last_file(node, "*.base.rdb").write_bytes(b"")
    assert "is empty" in refusal(node)
    assert run_binary("check", "aof", node.folder)[0] == 1


def test_removing_obsolete_files_spares_the_current_one(start_node):
    node = start_node(*AOF, "--appendfsync", "always", "--aof-disable-auto-gc", "yes", "--save", "")

    def rewrites_ended():
        info = node.info("persistence")
        return int(info["aof_rewrite_in_progress"]) + int(info["aof_rewrite_scheduled"]) == 0

    node.call("CONFIG", "SET", "appendonly", "no")
    node.call("BGREWRITEAOF")
    eventually(rewrites_ended, "a base without an increment")
    node.call("CONFIG", "SET", "appendonly", "yes")
    eventually(rewrites_ended, "the AOF to start")
    node.call("SET", "key", 1)
    node.call("CONFIG", "SET", "aof-disable-auto-gc", "no")
    manifest = node.folder / "appendonlydir" / "appendonly.aof.manifest"
    eventually(lambda: "type h" not in manifest.read_text(), "the obsolete files to be removed")
    node.kill()
    assert node.start().call("GET", "key") == "1"
