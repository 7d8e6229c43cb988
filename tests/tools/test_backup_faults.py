"""Each request to the store fails in turn. Nothing good is lost, and status 0 means complete.

SEED chooses the kind of each fault. EVERY_FAULT=1 tries every kind at every request.
"""

import concurrent.futures
import datetime
import json
import os
import re
import tempfile
import threading
import time

import pytest

from support import harness, s3_server, seeds
from support.following import Following
from support.harness import eventually, run_binary
from support.s3_dialects import Refusal
from tools.test_backup import slotward

PLACE = "s3://backups"
FOREIGN = {"dump.sql": b"x", "old/notes.txt": b"x", "site/manifest.json": b"{}", "lost/notes.txt": b"x"}
NOW = {"Retry-After": "0"}
KINDS = ["denied", "outage", "timeout", "lost answer", "lost answer, then denied"]


class FaultyStore(s3_server.Store):
    def __init__(self, objects, at=None, kind=None):
        super().__init__()
        self.objects, self.at, self.kind, self.count = dict(objects), at, kind, 0
        self.age, self.counting = datetime.timedelta(days=2), threading.Lock()

    def fault(self, request):
        with self.counting:
            since, self.count = -1 if self.at is None else self.count - self.at, self.count + 1
        if (self.kind, since) in [("denied", 0), ("lost answer, then denied", 1)]:
            raise Refusal(403, "AccessDenied", "denied")
        # Longer than the retries of one request last, and of two.
        if self.kind == "timeout" and 0 <= since < 10:
            raise Refusal(400, "RequestTimeout", "timed out", NOW)
        if self.kind == "outage" and 0 <= since < 25:
            raise Refusal(503, "ServiceUnavailable", "down", NOW)
        return since == 0

    def run(self, *words):
        return run_binary(*words, environment=self.environment)[0]

    def restored_keys(self, *options):
        """How many keys a restore has written; None if it failed, and wrote nothing."""
        with tempfile.TemporaryDirectory() as folder:
            if self.run("restore", PLACE, "--folders", folder, *options):
                assert not os.listdir(folder)
                return None
            with open(f"{folder}/dump.rdb", "rb") as file:
                return len(re.findall(rb"key:\d", file.read()))


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """A node with three keys, and a store: `old` has one key, `good` follows up to all three, `lost` is incomplete."""
    node = harness.node(tmp_path_factory.mktemp("node")).start()
    with FaultyStore({}) as store:
        node.call("SET", "key:0", 1)
        assert store.run("backup", PLACE, "--cluster", node.address, "--name", "old") == 0
        with Following(PLACE, node, "--name", "good", environment=store.environment) as following:
            for number in (1, 2):
                following.catch_up()
                node.call("SET", f"key:{number}", 1)
            assert following.stop() == 0
    marker = json.dumps({"slotward": "0.3.0", "at": "2026-01-01T00:00:00Z", "pid": 1}).encode()
    yield node, store.objects | FOREIGN | {"lost/incomplete.json": marker, "lost/shard-1.rdb": b"x"}
    node.kill()
    harness.assert_no_panic([node])


def backup(store, node, *options):
    status = store.run("backup", PLACE, "--cluster", node.address, "--name", "new", *options)
    requests, store.at = store.count, None
    if status == 0 or "new/manifest.json" in store.objects:
        assert store.restored_keys("--name", "new") == 3
    return requests, ()


def keep(store, node):
    requests, _ = backup(store, node, "--keep", 2)
    if "old/manifest.json" in store.objects:
        return requests, ()
    assert "new/manifest.json" in store.objects
    assert "old/shard-1.rdb" not in store.objects or "old/incomplete.json" in store.objects
    return requests, ("old/",)


def follow(store, _):
    with tempfile.TemporaryDirectory() as folder:
        node = harness.node(folder).start()
        with Following(PLACE, node, "--name", "new", environment=store.environment) as following:
            eventually(lambda: "writes acknowledged" in following.output or following.process.poll(), "a backup")
            if "writes acknowledged" in following.output:
                node.call("SET", "key:0", 1)
                second = following.catch_up()
                eventually(lambda: following.reach() > second, "another increment")
                store.at, requests = None, store.count
                assert store.restored_keys("--name", "new") == 1
        node.kill()
    return (requests if store.at is None else 0), ()


def fix(store, _):
    assert store.run("check", "backup", PLACE, "--fix", "--quick") != 0 or "lost/shard-1.rdb" not in store.objects
    return store.count, ("lost/",)


def restore(store, _):
    assert store.restored_keys() in ((3,) if store.at is None else (3, None))
    return store.count, ()


@pytest.mark.parametrize("operation", [backup, keep, follow, fix, restore])
def test_each_request_fails_in_turn(prepared, operation):
    node, objects = prepared

    def attempt(at=None, kind=None):
        with FaultyStore(objects, at, kind) as store:
            requests, removable = operation(store, node)
        lost = [name for name, content in objects.items() if store.objects.get(name) != content]
        assert not [name for name in lost if name in FOREIGN or not name.startswith(removable)], (at, kind)
        assert at is not None or bool(lost) == (operation in (keep, fix))
        return requests

    draw, count = seeds.generator(os.environ.get("SEED", "1")), len(KINDS) if os.environ.get("EVERY_FAULT") else 1
    faults = [(at, kind) for at in range(attempt()) for kind in draw.sample(KINDS, count)]
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        assert len(list(pool.map(lambda fault: attempt(*fault), faults))) > 5


def test_each_missing_or_changed_file_is_noticed(prepared):
    _, objects = prepared
    for name in [name for name in objects if name.startswith("good/")]:
        changed = objects[name].replace(b'": 1', b'": 2').replace(b'"checksum": "', b'"checksum": "0')
        for content in (None, changed if name.endswith(".json") else objects[name] + b"x"):
            damaged = {key: value for key, value in (objects | {name: content}).items() if value is not None}
            with FaultyStore(damaged) as store:
                assert store.run("check", "backup", PLACE, "--name", "good") == 1, name
                assert store.restored_keys("--name", "good") == (3 if name.endswith(".resp") else None), name
                if name.startswith("good/0"):
                    assert store.restored_keys("--accept-gap", "--name", "good") >= 1, name


def test_a_backup_without_its_manifest_is_not_passed_over(start_node, tmp_path):
    node = start_node()
    for name in "ba":
        slotward("backup", tmp_path / "store", "--cluster", node.address, "--name", name)
        time.sleep(0.05)
    assert "Restoring a" in slotward("restore", tmp_path / "store", "--cluster", node.address)
    (tmp_path / "store/a/manifest.json").unlink()
    assert "a/manifest.json" in slotward("restore", tmp_path / "store", "--cluster", node.address, fails=True)
