"""Backups of a whole cluster under writes: one moment, any second, another number of shards, stores, damage."""

import json
import os
import pathlib
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from support import harness, seeds
from support import s3_server
from support.harness import BINARY, HOST, Cluster, Group, eventually, run_binary


class Journal:
    """Writers that know what they were answered: each writes one new key after the other, to any shard."""

    def __init__(self, cluster, writers=3, pause_s=0):
        self.pause_s = pause_s
        self.done = [[] for _ in range(writers)]
        self.stopping = threading.Event()
        self.clients = [cluster.client() for _ in range(writers)]
        self.pool = ThreadPoolExecutor(writers)

    def _write(self, client, index):
        mine = self.done[index]
        while not self.stopping.wait(self.pause_s):
            key = f"{index}:{len(mine)}"
            sent = time.time()
            assert client.set(key, len(mine))
            mine.append((key, sent, time.time()))

    def __enter__(self):
        self.writers = [self.pool.submit(self._write, client, index) for index, client in enumerate(self.clients)]
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.pool.shutdown()
        for writer in self.writers:
            writer.result()

    def wait(self, more=100):
        """Until each has written so many more."""
        wanted = [len(mine) + more for mine in self.done]
        eventually(lambda: all(len(mine) >= count for mine, count in zip(self.done, wanted)), "some writes")

    def check_moment(self, keys, begun, ended):
        """One moment between these two times: nobody's write is there whose predecessor is missing."""
        for index, mine in enumerate(self.done):
            there = [key in keys for key, _, _ in mine]
            count = sum(there)
            assert all(there[:count]), f"writer {index}: {there.index(False)} is missing, {count} are there"
            assert count >= sum(answered < begun for _, _, answered in mine)
            assert count <= sum(sent <= ended for _, sent, _ in mine)

    def check_second(self, keys, second):
        """Exactly what was answered before it; what was under way may be there or not."""
        for mine in self.done:
            for key, sent, answered in mine:
                if answered < second:
                    assert key in keys, f"{key} was answered {second - answered:.6f} s before"
                if sent >= second:
                    assert key not in keys, f"{key} was sent {sent - second:.6f} s after"


def slotward(*arguments, fails=False, environment=None):
    status, out, err = run_binary(*arguments, environment=environment)
    assert (status != 0) == fails, f"{arguments}: {status}\n{out}{err}"
    return out + err


def keys_of(client):
    return set(client.scan_iter(count=1000))


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("source"), sentinel_count=1)
    cluster.start().create()
    yield cluster
    cluster.kill()
    harness.assert_no_panic(cluster.nodes + cluster.sentinels)


@pytest.fixture
def empty_cluster(folder):
    """Two masters, and one sentinel."""
    group = Group(pathlib.Path(folder) / "target", sentinel_count=1)
    for _ in range(2):
        group.add_node("--cluster-enabled", "yes")
    group.start()
    slotward("cluster", "form", *(node.address for node in group.nodes), "--masters", 2,
             "--sentinels", group.sentinels[0].address)
    yield group
    group.kill()
    harness.assert_no_panic(group.nodes)


def test_one_moment_of_a_cluster_under_writes_fills_another(source, empty_cluster, folder):
    client = source.client()
    client.flushall(target_nodes=redis.RedisCluster.PRIMARIES)
    client.hset("hash", mapping={f"field{number}": "x" * number for number in range(200)})
    client.zadd("zset", {"a": 1.5, "b": 2})
    client.xadd("stream", {"a": 1})
    client.set("ending", "later", ex=10_000)
    library = "#!lua name=kept\nredis.register_function('f', function(keys) return 'kept' end)"
    master = source.master_of("hash")
    eventually(lambda: master.call("FUNCTION", "LOAD", "REPLACE", library), "the library to be known")
    store = pathlib.Path(folder) / "store"
    with Journal(source) as journal:
        journal.wait()
        begun = time.time()
        text = slotward("backup", store, "--cluster", source.nodes[0].address, "--name", "first")
        ended = time.time()
        journal.wait(10)
    assert "3 shards (3 of them from replicas)" in text, text
    assert "first: intact; 3 shards" in slotward("check", "backup", store)
    target = redis.RedisCluster(HOST, empty_cluster.nodes[0].port, decode_responses=True)
    address = empty_cluster.nodes[0].address
    target.set("in the way", 1)
    assert "--replace drops them" in slotward("restore", store, "--cluster", address, fails=True)
    slotward("restore", store, "--cluster", address, "--replace")
    keys = keys_of(target)
    journal.check_moment(keys, begun, ended)
    assert "in the way" not in keys
    for read, key in [("HGETALL", "hash"), ("ZRANGE", "zset"), ("XRANGE", "stream")]:
        rest = {"ZRANGE": (0, -1, "WITHSCORES"), "XRANGE": ("-", "+")}.get(read, ())
        assert target.execute_command(read, key, *rest) == client.execute_command(read, key, *rest)
    assert 9000 < target.ttl("ending") <= 10_000
    assert target.fcall("f", 1, "hash") == "kept"
    sizes = [node.call("DBSIZE") for node in empty_cluster.nodes]
    assert all(sizes) and sum(sizes) == len(keys), sizes


def test_any_second_after_a_backup(source, folder, start_node):
    source.client().flushall(target_nodes=redis.RedisCluster.PRIMARIES)
    store = pathlib.Path(folder) / "store"
    with Journal(source, pause_s=0.005) as journal:
        journal.wait(20)
        since = time.time()
        command = [BINARY, "backup", store, "--cluster", source.nodes[0].address, "--follow", "--every", "1"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as following:
            assert "all writes acknowledged before" in following.stdout.readline()
            # A new master goes on telling the time, and the backup goes on with its history.
            victim = source.master_of("0:0")
            replica = next(node for node in source.nodes if node is not victim and
                           node.info("replication").get("master_port") == victim.port)
            replica.call("CLUSTER", "FAILOVER")
            for _ in range(3):
                assert "any second up to" in following.stdout.readline()
            second = int(time.time())
            eventually(lambda: time.time() > second + 0.5, "the second to pass")
            following.send_signal(signal.SIGINT)
            assert following.wait(60) == 0, following.stdout.read()
    assert second > since + 2
    assert "any second from" in slotward("check", "backup", store)
    halves = [pathlib.Path(folder) / "one", pathlib.Path(folder) / "two"]
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(second))
    slotward("restore", store, "--to-time", moment, "--folders", ",".join(map(str, halves)))
    keys = set()
    for half in halves:
        node = start_node("--dir", half)
        found = keys_of(node.client())
        assert found and not found & keys
        keys |= found
    journal.check_second(keys, second)
    late = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(second + 1000))
    text = slotward("restore", store, "--to-time", late, "--folders", halves[0], "--replace", fails=True)
    assert "ends at" in text, text


def test_a_flush_is_listed_with_the_second_to_restore_to(source, folder, start_node):
    client = source.client()
    client.flushall(target_nodes=redis.RedisCluster.PRIMARIES)
    for number in range(100):
        client.set(f"key:{number}", number)
    store = pathlib.Path(folder) / "store"
    command = [BINARY, "backup", store, "--cluster", source.nodes[0].address, "--follow", "--every", "1"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as following:
        next(line for line in following.stdout if "any second up to" in line)
        source.master_of("key:1").call("FLUSHALL")
        line = next(line for line in following.stdout if "FLUSHALL on 1 shard" in line)
        following.send_signal(signal.SIGINT)
        assert following.wait(60) == 0, following.stdout.read()
    moment = line.split()[-1]
    assert f"FLUSHALL on 1 shard; before it: --to-time {moment}" in slotward("check", "backup", store)
    target = pathlib.Path(folder) / "before"
    slotward("restore", store, "--to-time", moment, "--folders", target)
    assert start_node("--dir", target).call("DBSIZE") == 100


def test_damage_is_found_and_nothing_damaged_is_restored(folder, start_node):
    node = start_node()
    client = node.client()
    with client.pipeline() as pipeline:
        for number in range(1000):
            pipeline.set(f"key:{number}", seeds.generator(number).randbytes(50))
        pipeline.execute()
    store = pathlib.Path(folder) / "store"
    slotward("backup", store, "--cluster", node.address, "--name", "b")
    file = store / "b/shard-1.rdb"
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)
    text = slotward("check", "backup", store, fails=True)
    assert "b/shard-1.rdb: damaged between the bytes" in text or "checksum" in text, text
    assert "NOT intact" in text
    text = slotward("restore", store, "--folders", pathlib.Path(folder) / "new", fails=True)
    assert "shard-1.rdb is damaged" in text, text


def test_fix_removes_what_a_killed_backup_has_left_and_nothing_else(folder, start_node):
    node = start_node("--enable-debug-command", "yes", "--rdb-key-save-delay", "1000")
    node.call("DEBUG", "POPULATE", 100_000)
    store = pathlib.Path(folder) / "store"
    with subprocess.Popen([BINARY, "backup", store, "--cluster", node.address, "--name", "lost"]) as backup:
        eventually(lambda: list(store.glob("lost/shard*")), "it to begin")
        backup.kill()
    (store / "other").mkdir()
    foreign = {store / name for name in ("lost/notes.txt", "other/shard-1.rdb", "other/incomplete.json", "dump.sql")}
    for path in foreign:
        path.write_text("{}")
    assert "belongs to no backup yet" in slotward("check", "backup", store, "--fix", fails=True)
    for path in store.rglob("*"):
        os.utime(path, (time.time() - 200_000,) * 2)
    assert "--fix removes it" in slotward("check", "backup", store, "--fix", "--dry-run", fails=True)
    assert "removed" in slotward("check", "backup", store, "--fix", fails=True)
    assert {path for path in store.rglob("*") if path.is_file()} == foreign


def test_an_interrupted_backup_leaves_nothing(folder, start_node):
    node = start_node("--enable-debug-command", "yes", "--rdb-key-save-delay", "1000")
    node.call("DEBUG", "POPULATE", 100_000)
    store = pathlib.Path(folder) / "store"
    backup = subprocess.Popen([BINARY, "backup", store, "--cluster", node.address])
    eventually(lambda: list(store.glob("*/*")), "it to begin")
    backup.send_signal(signal.SIGINT)
    assert backup.wait(60) == 1
    assert not list(store.glob("*"))


def test_old_backups_go_when_a_new_one_is_whole(folder, start_node):
    node = start_node()
    store = pathlib.Path(folder) / "store"
    (store / "others").mkdir(parents=True)
    (store / "others/file").write_text("not ours")
    take = ("backup", store, "--cluster", node.address)
    for name in "abcd":
        out = slotward(*take, "--name", name, "--keep", 2)
    assert "Backup b: removed" in out, out
    assert "Backup c: would be removed" in slotward(*take, "--keep", 2, "--dry-run")
    (store / "d/shard-1.rdb").unlink()
    assert "d is damaged" in slotward(*take, "--name", "e", "--keep", 2)
    assert {path.name for path in store.iterdir()} == {"c", "d", "e", "others"}
    assert "expected a count" in slotward(*take, "--keep", "2 days", fails=True)


def test_a_bucket_is_a_store(folder, start_node):
    node = start_node("--enable-debug-command", "yes")
    # More than one part of an upload.
    for number in range(5):
        node.client().set(f"large:{number}", seeds.generator(number).randbytes(2 << 20))
    node.client(db=3).set("three", "yes")
    new = pathlib.Path(folder) / "new"
    with s3_server.Store() as store:
        place = "s3://backups/prod"
        slotward("backup", place, "--cluster", node.address, "--name", "b", environment=store.environment)
        assert {name.removeprefix("prod/b/") for name in store.objects} >= {"manifest.json", "shard-1.rdb"}
        assert store.joined > 1 and not store.parts, "an upload in parts, and none is left open"
        slotward("check", "backup", place, environment=store.environment)
        slotward("restore", place, "--folders", new, environment=store.environment)
        assert store.refused == 0
        wrong = {**store.environment, "AWS_SECRET_ACCESS_KEY": "another"}
        text = slotward("check", "backup", place, environment=wrong, fails=True)
        assert "The signature does not match" in text, text
        manifest = json.loads(store.objects["prod/b/manifest.json"])
        assert manifest["shards"][0]["slots"] == [[0, 16383]]
    restored = start_node("--dir", new, "--enable-debug-command", "yes")
    assert restored.call("DEBUG", "DIGEST") == node.call("DEBUG", "DIGEST")
    assert restored.client(db=3).get("three") == "yes"


def test_a_redis_is_backed_up_and_filled_as_well(folder, start_redis):
    redis_server = start_redis("--repl-diskless-sync-delay", "0")
    redis_server.call("DEBUG", "POPULATE", 3000)
    want = redis_server.call("DEBUG", "DIGEST")
    store = pathlib.Path(folder) / "store"
    slotward("backup", store, "--cluster", redis_server.address)
    redis_server.call("FLUSHALL")
    slotward("restore", store, "--cluster", redis_server.address)
    assert redis_server.call("DEBUG", "DIGEST") == want
    text = slotward("backup", store, "--cluster", redis_server.address, "--name", "more", "--follow", fails=True)
    assert "--follow needs Slotward nodes" in text, text
