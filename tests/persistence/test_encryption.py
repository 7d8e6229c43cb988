"""Encryption at rest, on real nodes and sentinels."""

import contextlib
import hashlib
import itertools
import json
import os
import pathlib
import random
import re
import shutil
import subprocess
import threading

import pytest
import redis

from long.torture_words import endless
from support import harness, resp, seeds
from support.disks import Disk
from support.encryption import PLAINTEXT, VARIABLE, KeyFile, assert_encrypted, contents, new_key
from support.harness import eventually
from support.recovery import run
from support.regions import disconnected, two_regions, wait_equal

AOF = ("--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes", "--save", "")
MARKER = "MARKER-7f3a"
HASH = hashlib.sha256(MARKER.encode()).hexdigest()
# Multiplies the rounds of the tests with random faults.
SCALE = int(os.environ.get("SCALE", "1"))


@pytest.fixture
def keys(tmp_path):
    return KeyFile(tmp_path)


def rekey(node, *options, status=0):
    return run("cluster", "rekey", "--cluster", node.address, *options, status=status)


def finished_files(folder):
    """Leaves out temporary files: a kill can leave one behind, and the next start removes it."""
    return {path: content for path, content in contents(folder).items() if path.suffix != ".tmp"}


def refusal(process):
    """The message with which a process fails to start. Its files must not change."""
    before, logged = finished_files(process.folder), len(process.log)
    assert process.start(wait=False).process.wait(harness.DEADLINE_S) == 1
    assert finished_files(process.folder) == before
    return process.log[logged:]


def diagnosed(node):
    findings = json.loads(harness.run_binary("doctor", "--json", "--cluster", node.address)[1])["findings"]
    return [finding["nodes"] for finding in findings if finding["rule"] == "encryption"]


def increment(node):
    (path,) = node.folder.rglob("*.incr.aof")
    return path


def flip(path, position):
    content = bytearray(path.read_bytes())
    content[position] ^= 1
    path.write_bytes(content)


@contextlib.contextmanager
def writer(node, acknowledged):
    """Appends numbers to a list until the block ends or the node dies."""
    stop = threading.Event()

    def write():
        with contextlib.suppress(redis.ConnectionError), node.client() as client:
            while not stop.is_set():
                client.rpush("list", len(acknowledged))
                acknowledged.append(str(len(acknowledged)))

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@pytest.mark.usefixtures("production_workers")
def test_a_node_is_encrypted_rotated_and_decrypted_under_writes(start_node, keys):
    node, acknowledged = start_node(*AOF), []
    node.call("SET", MARKER, MARKER * 200_000)
    node.call("SAVE")
    snapshot = (node.folder / "dump.rdb").read_bytes()
    (node.folder / "dump.rdb").chmod(0o640)
    saved_at = (node.folder / "dump.rdb").stat().st_mtime_ns
    assert "still needs `plaintext`" in rekey(node, "--set-key-file", keys.path, status=1)
    keys.write(PLAINTEXT)
    assert "no configuration file" in rekey(node, "--set-key-file", keys.path)
    node.command += keys.options
    for line in (new_key(), new_key(), PLAINTEXT):
        (old,) = keys.lines
        if line == PLAINTEXT:
            keys.write(line)
            assert "still needs" in rekey(node, status=1)
        keys.write(line, old)
        with writer(node, acknowledged):
            rekey(node)
            keys.keep_first()
            rekey(node)
        node.kill()
        assert node.start().call("LRANGE", "list", 0, -1) == acknowledged
        if line != PLAINTEXT:
            assert len(assert_encrypted([node], MARKER)) == node.info("encryption")["encryption_key0"]["files"]
    assert (node.folder / "dump.rdb").read_bytes() == snapshot
    assert (node.folder / "dump.rdb").stat().st_mode & 0o777 == 0o640
    assert (node.folder / "dump.rdb").stat().st_mtime_ns == saved_at


def test_a_power_cut_during_a_rotation_loses_nothing(folder, keys):
    node, acknowledged = harness.node(folder, *AOF, *keys.options), []
    disk, rng = Disk(node), random.Random(seeds.seed(1))
    node.start().call("SET", "large", os.urandom(3 << 20))
    node.call("SAVE")
    disk.slow_down(5)
    for number in range(8 * SCALE):
        keys.put_first(PLAINTEXT if number % 4 == 1 else new_key())
        with writer(node, acknowledged):
            node.call("SLOTWARD", "REKEY")
            # The moment of the cut is meant to be random.
            threading.Event().wait(rng.uniform(0, 0.15))
            node.kill()
        disk.lose_unsynced(rng)
        found = node.start().call("LRANGE", "list", 0, -1)
        assert found[:len(acknowledged)] == acknowledged and len(found) <= len(acknowledged) + 1
        acknowledged = found
    rekey(node)
    keys.keep_first()
    node.kill()
    assert node.start().call("STRLEN", "large") == 3 << 20
    node.kill()
    assert len([path for path in assert_encrypted([node]) if ".from-" not in path.name]) == 3


def test_each_file_with_a_missing_key_stops_the_start(folder, keys, tmp_path):
    group = harness.Group(folder, 1, keys.options)
    node = group.add_node(*AOF, *keys.options)
    eventually(group.start().promotable, "a master")
    eventually(lambda: node.call("ACL", "SETUSER", "app", "on", f">{MARKER}"), "the user")
    run("cluster", "config", "maxmemory=1gb", "--cluster", node.address)
    node.call("SAVE")
    names = [f"slotward-users-{node.port}.acl", f"slotward-settings-{node.port}.conf"]
    eventually(lambda: all((node.folder / name).exists() for name in names), "the caches")
    old_id = re.search(r"key_id:(\w+)", node.text("INFO", "encryption"))[1]
    old_files = finished_files(group.folder)
    keys.put_first(new_key())
    assert "must name a data node" in rekey(group.sentinels[0], status=1)
    assert "2 of 2 members" in rekey(node)
    keys.keep_first()
    node.call("ACL", "SETUSER", "app", "+@all", "-@admin", "+slotward|rekey")
    assert "cannot list the members" in rekey(node, "--user", "app", "--pass", MARKER, status=1)
    group.sentinels[0].kill()
    assert "no sentinel answers" in rekey(node, status=1)
    group.kill()
    for process in group.nodes + group.sentinels:
        for path in old_files.keys() & assert_encrypted([process], HASH):
            current = path.read_bytes()
            path.write_bytes(old_files[path])
            message = refusal(process)
            assert f"{path.name} is encrypted with key {old_id}" in message and str(keys.path) in message
            path.write_bytes(current)
    flip(node.folder / names[0], -20)
    assert f"cannot read {names[0]}" in refusal(node)
    for content in (b"", bytes(200), bytes(64) + b"\nuser default on nopass ~* +@all\n"):
        (node.folder / names[0]).write_bytes(content)
        assert "header is damaged" in refusal(node)
    for process in group.nodes + group.sentinels:
        for value, cause in [("", "is not set"), (tmp_path / "absent", "No such file"),
                             (shutil.copy(keys.path, process.folder), "outside the data directory")]:
            process.command += ["--encryption-key-file", str(value)]
            assert cause in refusal(process)


def test_a_torn_aof_is_truncated_and_a_damaged_one_is_refused(start_node, keys):
    node = start_node(*AOF, *keys.options)
    for name in "abc":
        node.call("SET", name, name * 100_000)
    node.kill()
    os.truncate(increment(node), increment(node).stat().st_size - 100)
    node.environment["SLOTWARD_AOF_LOAD_TRUNCATED"] = "no"
    assert "Unexpected end of file" in refusal(node)
    node.environment.clear()
    node.start().call("SET", "d", 1)
    node.kill()
    assert sorted(node.start().call("KEYS", "*")) == ["a", "b", "d"]
    node.kill()
    flip(increment(node), 150_000)
    assert "fail authentication" in refusal(node)
    assert "encrypted with key" in run("check", "aof", node.folder, "--fix", status=1)
    assert "It was truncated" in run("check", "aof", node.folder, "--fix", *keys.options)
    assert node.start().call("KEYS", "*") == ["a"]
    assert_encrypted([node], "bbbbbbbb")


def test_redis_loads_decrypted_files(start_node, folder, tmp_path):
    options = ("--encryption-key-file", tmp_path / "keys")
    run("keygen", tmp_path / "keys")
    assert "exists" in run("keygen", tmp_path / "keys", status=1)
    node = start_node(*AOF, *options)
    node.call("SET", "key", MARKER * 30_000)
    node.call("SAVE")
    node.stop()
    assert "is intact" in run("check", "rdb", node.folder / "dump.rdb", *options)
    assert "encrypted with key" in run("decrypt", node.folder, tmp_path / "copy", status=1)
    assert os.listdir(tmp_path) == ["keys"]
    for name, appendonly in [("dump.rdb", "no"), ("appendonlydir", "yes")]:
        peer = harness.real_redis(folder, "--appendonly", appendonly)
        peer.command[0] = str(harness.peers()[harness.newest_redis()])
        run("decrypt", node.folder / name, peer.folder / name, *options)
        assert peer.start().call("GET", "key") == MARKER * 30_000
        peer.kill()


def test_the_spool_file_of_a_full_sync_is_encrypted(start_node, keys):
    node, value = start_node(*keys.options), os.urandom(24 << 20)
    node.call("SET", "key", value)
    with contextlib.closing(resp.Connection(node.port)) as replica:
        replica.call("REPLCONF", "capa", "slotward")
        replica.send(resp.encode(["SYNC"]))
        header = next(line for line in replica.file if line.strip())
        descriptors = pathlib.Path(f"/proc/{node.pid}/fd").iterdir()
        (spool,) = (path for path in descriptors if "temp-sync" in os.path.realpath(path))
        assert value[:32] not in spool.read_bytes()
        assert value in replica.file.read(int(header[1:]))


def test_a_restore_writes_no_plaintext(start_node, folder, keys, tmp_path):
    source, store, scratch = start_node(*AOF, *keys.options), tmp_path / "store", tmp_path / "scratch"
    source.call("DEBUG", "POPULATE", 300, MARKER, 100_000)
    harness.need("age-keygen")
    subprocess.run(["age-keygen", "-o", tmp_path / "identity"], check=True, capture_output=True)
    recipient = re.search(r"age1\w+", (tmp_path / "identity").read_text())[0]
    run("backup", store, "--cluster", source.address, "--recipient", recipient)
    restore = ("restore", store, "--identity", tmp_path / "identity", "--scratch", scratch, "--allow-plaintext")
    target = start_node("--maxmemory", "20mb")
    assert "--resume" in run(*restore, "--cluster", target.address, "--allow-eviction", status=1)
    assert [*scratch.rglob("*.rdb")] and MARKER.encode() not in b"".join(contents(scratch).values())
    target.call("CONFIG", "SET", "maxmemory", 0)
    run(*restore, "--cluster", target.address, "--resume")
    assert target.call("DBSIZE") == 300

    offline = harness.node(folder, *keys.options)
    run(*restore, "--folders", offline.folder, *keys.options)
    assert offline.start().call("DBSIZE") == 300
    offline.kill()


def test_embedded_sentinels_are_converted_with_their_nodes(start_node, keys):
    keys.write(PLAINTEXT)
    first, second = (start_node(*AOF, "--cluster-enabled", "yes", *keys.options) for _ in range(2))
    harness.join([first, second])
    first.call("ACL", "SETUSER", "app", "on", f">{MARKER}")
    keys.put_first(new_key())
    first.call("SLOTWARD", "REKEY")
    eventually(lambda: diagnosed(first) == [[second.address]], "the doctor to name the member")
    assert "2 of 2 members" in rekey(first)
    assert any(path.match("raft/log-*") for path in assert_encrypted([first, second], HASH))


def test_a_lost_key_file_is_noticed_and_replaced(request, keys, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(keys.path))
    group = request.getfixturevalue("plain_group")
    members = group.nodes + group.sentinels
    node = group.wait_settled()
    node.call("SET", MARKER, 1)
    node.call("SAVE")

    def all_report(cause):
        return all(cause in str(member.info("encryption")["encryption_key_file_error"]) for member in members)

    keys.path.unlink()
    eventually(lambda: all_report("No such file"), "all members to miss the file")
    keys.write(new_key())
    eventually(lambda: all_report("lacks key"), "all members to miss the key")
    assert sorted(*diagnosed(node)) == sorted(member.address for member in members)
    assert all("could not start again" in member.log for member in members)
    rekey(node)
    assert not diagnosed(node)
    assert not any("encryption_key1" in member.info("encryption") for member in members)
    for member in members:
        member.kill()
    for member in reversed(members):
        member.start()
    eventually(lambda: node.call("GET", MARKER) == "1", "the data")


def test_a_node_without_a_key_joins_only_if_plaintext_is_allowed(start_node, keys):
    cluster = ("--cluster-enabled", "yes")
    member, plain = start_node(*cluster, *keys.options), start_node(*cluster)
    assert "does not encrypt" in run("cluster", "create", member.address, plain.address, "--masters", 1, status=1)
    run("cluster", "create", member.address, "--masters", 1)
    add = ("cluster", "add", plain.address, "--cluster", member.address)
    assert "does not encrypt" in run(*add, status=1)
    for node, other in ((member, plain), (plain, member)):
        with pytest.raises(redis.ResponseError, match="does not encrypt"):
            node.call("CLUSTER", "MEET", harness.HOST, other.port)
    keys.write(*keys.lines, PLAINTEXT)
    rekey(member)
    assert "Warning" in run(*add)
    assert diagnosed(member) == [[plain.address]]
    eventually(lambda: "a replica does not encrypt" in member.log, "the master's warning")


def test_a_region_without_a_key_gets_no_data(folder, keys):
    with two_regions(folder, follow=False) as (east, west):
        keys.write(*keys.lines, PLAINTEXT)
        east.run("rekey", "--set-key-file", keys.path)
        keys.keep_first()
        east.run("rekey")
        assert "does not encrypt" in west.refusal("follow", "--source", east.source)
        assert "does not encrypt" in west.refusal("join", "--peer", east.source)


def test_chained_replicas_and_leftover_files_are_converted(start_node, keys):
    keys.write(PLAINTEXT)
    chain = [start_node(*keys.options)]
    for _ in range(2):
        chain.append(start_node(*keys.options, "--replicaof", harness.HOST, chain[-1].port))
        chain[-2].wait_replicated(1)
    for name in ("temp-1-0.rdb", "appendonlydir/temp-appendonly.aof.incr", "region-log-1/5.log"):
        (chain[2].folder / name).parent.mkdir(exist_ok=True)
        (chain[2].folder / name).write_text(MARKER)
    keys.put_first(new_key())
    assert "3 of 3 members" in run("cluster", "rekey", "--cluster", f"localhost:{chain[0].port}")
    assert_encrypted(chain, MARKER)


def test_the_aof_of_another_running_node_is_not_converted(start_node, keys):
    owner = start_node(*AOF, *keys.options)
    moved = start_node(*keys.options, "--enable-protected-configs", "yes")
    moved.call("CONFIG", "SET", "dir", str(owner.folder))
    for node in (moved, start_node(*keys.options, "--dir", owner.folder)):
        assert "may belong to another node" in rekey(node, status=1)


def send_random_commands(region, seed):
    """Commands of every kind. Those that fail or block do not matter here."""
    for master in region.masters():
        with contextlib.closing(resp.Connection(master.port, timeout=0.3)) as connection, contextlib.suppress(OSError):
            for words in itertools.islice(endless(seed), 1000):
                connection.call(*words)


def test_no_file_holds_a_secret_after_failovers_moves_and_a_switch(folder, keys, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(keys.path))
    with two_regions(folder, masters=(2, 1), replicas=1, options=("--appendonly", "yes")) as (east, west):
        east.nodes[0].call("ACL", "SETUSER", "app", "on", f">{MARKER}")
        for number in range(SCALE):
            send_random_commands(east, f"{seeds.seed(1)}/{number}")
            east.write(MARKER, value=MARKER)
            master = east.masters()[number % 2]
            east.run("reshard", "--to", master.address, "--slots", 500)
            wait_equal(east, west)
            east.wait_healthy()
            master.kill()
            east.write(MARKER, value=MARKER)
            assert f"not done: {master.address}." in east.refusal("rekey")
            master.start()
            east.wait_healthy()
        wait_equal(east, west)
        with disconnected(east, west):
            east.write(MARKER, value=f"lost-{MARKER}")
            west.run("switch", "--force")
        wait_equal(west, east)
        processes = east.nodes + east.sentinels + west.nodes + west.sentinels
        west.nodes[0].call("SAVE")
        files = assert_encrypted(processes, MARKER, HASH)
        for pattern in ("dump.rdb", "*.incr.aof", "region-log-*/*.log", "rollback/*.aof", "raft/log-*", "*.acl"):
            assert any(path.match(pattern) for path in files), pattern

        keys.put_first(new_key())
        for region in (east, west):
            region.run("rekey")
        keys.keep_first()
        assert len({path.read_bytes()[8:16] for path in assert_encrypted(processes) if path.suffix != ".tmp"}) == 1
        rollback = next(path for path in files if path.match("rollback/*-region-*.aof"))
        for name in (rollback, rollback.name):
            assert f"lost-{MARKER}" in east.run("rollback", "--show", name)
