"""`slotward cluster rollback` on files of commands: streams, filters, damage and repeated replays."""

import pytest

from support import harness
from support.harness import eventually
from support.recovery import members, run
from support.shards import pair, rollback_files

DURABLE = ("--appendonly", "yes", "--appendfsync", "always")


def work(node):
    """Reads and acknowledges all new orders."""
    client = node.client()
    entries = [entry for _, entries in client.xreadgroup("g", "worker", {"orders": ">"}) for entry in entries]
    for entry_id, _ in entries:
        client.xack("orders", "g", entry_id)
    return [fields["order"] for _, fields in entries]


@pytest.fixture(scope="module")
def lost_writes(tmp_path_factory):
    """The new master of a group whose old master has a rollback file, and that file's name and contents."""
    folder = tmp_path_factory.mktemp("rollback")
    group = harness.PlainGroup(folder, nodes=2, options=DURABLE, sentinel_count=1).start()
    old, new = pair(group)
    old.call("XGROUP", "CREATE", "orders", "g", 0, "MKSTREAM")
    old.wait_replicated(1)
    new.stop()
    eventually(lambda: not members(old)[new.address]["promotable"], "the replica to leave the in-sync set")
    old.call("XADD", "orders", "MAXLEN", 1, "*", "order", "lost")
    assert work(old) == ["lost"]
    old.call("XDEL", "orders", old.call("XADD", "orders", "*", "order", "cancelled"))
    old.call("XADD", "orders", "IDMP", "shop", "4", "*", "order", 4)
    old.call("XGROUP", "DESTROY", "orders", "g")
    old.call("XGROUP", "CREATE", "orders", "g", 0)
    old.call("XADD", "quiet", "7-1", "kept", "id")
    old.call("INCR", "count")
    old.call("MSET", "a", "line\nbreak", "user:1", "x")
    old.kill()
    new.start()
    eventually(lambda: members(new)[new.address]["connected"], "the replica to reach the sentinels")
    run("cluster", "recover", "--yes", "--cluster", new.address)
    for order in range(5):
        new.call("XADD", "orders", "IDMP", "shop", order, "*", "order", order)
    assert len(work(new)) == 5
    old.start()
    (file,) = eventually(lambda: rollback_files(old), "a rollback file")
    yield new, file["name"], (old.folder / "rollback" / file["name"]).read_bytes()
    group.kill()


def rollback(node, *arguments, status=0):
    return run("cluster", "rollback", "--cluster", node.address, *arguments, status=status)


def test_commands_are_listed_and_filtered(lost_writes):
    node, name, _ = lost_writes

    def shown(*options):
        return [line for line in rollback(node, "--show", name, *options).splitlines() if line.startswith("[")]
    assert shown("--match", "user:*") == ['[0] "MSET" "a" "line\\nbreak" "user:1" "x"']
    assert shown("--command", "incr") == ['[0] "INCR" "count"']
    assert shown("--command", "incr", "--match", "user:*") == []
    assert not any("XCLAIM" in line or "SETID" in line for line in shown())


def test_a_flipped_bit_is_detected_before_anything_is_sent(lost_writes, tmp_path):
    node, _, contents = lost_writes
    (tmp_path / "copy.aof").write_bytes(contents.replace(b"count", b"mount"))
    assert "do not match their checksum" in rollback(node, "--replay", tmp_path / "copy.aof", status=1)
    assert node.call("EXISTS", "mount") == 0


def test_a_replay_restores_stream_entries_once_and_rewinds_no_group(lost_writes):
    node, name, _ = lost_writes
    rollback(node, "--replay", name, "--match", "no such key")
    assert "added to a stream under a new ID" in rollback(node, "--replay", name, name)
    assert (work(node), node.call("XLEN", "orders")) == (["lost"], 6)
    assert node.client().xrange("quiet") == [("7-1", {"kept": "id"})]

    assert "already replayed" in rollback(node, "--replay", name, status=1)
    assert node.call("GET", "count") == "1"
    rollback(node, "--replay", name, "--again", "--match", "count", "--match", "quiet")
    assert (node.call("GET", "count"), node.call("XLEN", "quiet"), node.call("XLEN", "orders")) == ("2", 1, 6)


def test_a_replay_that_does_not_fit_sends_nothing(start_node, tmp_path):
    node = start_node("--enable-debug-command", "yes", "--maxmemory-policy", "allkeys-lru")
    node.call("DEBUG", "POPULATE", 100, "k", 100_000)
    node.call("SAVE")
    keys, commands = (node.folder / "dump.rdb").rename(tmp_path / "lost.rdb"), tmp_path / "lost.aof"
    commands.write_bytes(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$7000000\r\n" + b"x" * 7_000_000 + b"\r\n")
    node.call("CONFIG", "SET", "maxmemory", "16mb")
    assert "100 already exist" in rollback(node, "--replay", keys)
    assert "nothing was sent" in rollback(node, "--replay", commands, status=1)
    node.call("FLUSHALL", "SYNC")
    node.call("CONFIG", "SET", "maxmemory", "8mb")
    assert "--allow-eviction" in rollback(node, "--replay", keys, status=1) and node.call("DBSIZE") == 0
    assert "evicted meanwhile" in rollback(node, "--replay", keys, "--allow-eviction")
