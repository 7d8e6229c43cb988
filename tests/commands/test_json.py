"""JSON documents between processes: replicas, files, slots that move, a client of other people's making."""

import contextlib
import json
import random

import pytest
import redis

from cluster.test_reshard import other_master
from cluster.test_slot_moves import has_ended, move
from commands.test_vector import follow, same
from conformance import diff_json
from conformance.differences import Words
from support import seeds
from support.harness import eventually


def change(process, seed, count=400):
    """Random commands on few documents, and one that is large."""
    words = Words(seeds.seed(seed))
    for _ in range(count):
        # Now and then there is a mistake in one.
        with contextlib.suppress(redis.ResponseError):
            process.call(*diff_json.commands(words))
    process.call("JSON.SET", "large", "$", "{}")
    for number in range(50):
        process.call("JSON.SET", "large", f"$.m{number}", f'["{"x" * random.Random(number).randrange(9000)}",{number}]')
    process.call("JSON.NUMINCRBY", "large", "$.*[1]", "1")


def test_replicas_and_files_have_the_same_documents(start_node):
    master = start_node("--enable-debug-command", "yes", "--appendonly", "yes")
    early, late = (start_node("--enable-debug-command", "yes") for _ in range(2))
    follow(early, master)
    change(master, 1)
    follow(late, master)
    change(master, 2)
    master.call("JSON.SET", "ends", "$", "[1]")
    master.call("PEXPIREAT", "ends", 33177117420000)
    for replica in (early, late):
        same(master, replica)
    before = master.call("DEBUG", "DIGEST")
    for command in ("RELOAD", "LOADAOF"):
        master.call("DEBUG", command)
        assert master.call("DEBUG", "DIGEST") == before, command
    # The log anew, once as a snapshot and once as commands.
    for preamble in ("yes", "no"):
        master.call("CONFIG", "SET", "aof-use-rdb-preamble", preamble)
        master.call("BGREWRITEAOF")
        eventually(lambda: master.info("persistence")["aof_rewrite_in_progress"] == 0, "the log to be written anew")
        master.kill()
        master.start()
        assert master.call("DEBUG", "DIGEST") == before, preamble
    assert master.call("PEXPIRETIME", "ends") == 33177117420000


def test_documents_move_with_their_slots(small_cluster):
    source = small_cluster.master_of("{a}")
    target = other_master(small_cluster, source)
    keys = [f"{{a}}{number}" for number in range(20)]
    for number, key in enumerate(keys):
        source.call("JSON.SET", key, "$", json.dumps({"n": number, "list": [1.5] * number * 1000}))
    texts = [source.call("JSON.GET", key) for key in keys]
    slot = source.call("CLUSTER", "KEYSLOT", "{a}")
    move(source, target, slot, slot)
    has_ended(source)
    eventually(lambda: small_cluster.master_of("{a}") is target, "everybody to know")
    assert [target.call("JSON.GET", key) for key in keys] == texts
    assert small_cluster.client().json().mget(keys[:3], "$.n") == [[0], [1], [2]]


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_knows_our_documents(start_node, protocol):
    client = start_node().client(protocol=protocol)
    document = {"name": "Ada", "born": 1815, "langs": ["en", "fr"], "address": {"city": "London"}}
    assert client.json().set("ada", "$", document)
    assert client.json().get("ada") == document
    assert client.json().get("ada", "$..city") == ["London"]
    assert client.json().numincrby("ada", "$.born", 1) == [1816]
    assert client.json().arrappend("ada", "$.langs", "la") == [3]
    assert client.json().merge("ada", "$", {"address": {"city": None, "zip": "W1"}})
    assert client.json().mget(["ada", "none"], "$.address") == [[{"zip": "W1"}], None]
    assert client.json().delete("ada", "$.langs[0]") == 1
    assert client.json().objkeys("ada", "$") == [["name", "born", "langs", "address"]]
    assert client.type("ada") == "ReJSON-RL" and client.object("encoding", "ada") == "raw"
    assert list(client.scan_iter(_type="ReJSON-RL")) == ["ada"]
    assert {module["name"]: module["ver"] for module in client.module_list()}["ReJSON"] == 20803
