"""`slotward cluster verify`, under writes. `make soak` sets KEYS to a million."""

import concurrent.futures
import contextlib
import json
import os
import threading

import pytest
from redis.crc import key_slot

from support import harness, seeds
from support.command_table import DEBUG, Client
from support.harness import HOST
from support.regions import disconnected, two_regions
from support.values import fill

KEYS = int(os.environ.get("KEYS", 5000))


@contextlib.contextmanager
def writing(masters):
    """Changes random keys, and some all the time. Each master refuses those of the others."""
    def write():
        clients, random = [Client(master) for master in masters], seeds.generator(1)
        while not stop.wait(0.02):
            commands = [["APPEND", f"key:{random.randrange(KEYS)}", "x"] for _ in range(20)]
            commands += [["INCR", "hot"], ["HINCRBY", "large", "n", 1], ["SET", random.random(), 1, "PX", 1100]]
            for client in clients:
                client.pipeline(commands)

    stop = threading.Event()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        future = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        future.result()


def verify(node, *options, status):
    actual, output, error = harness.run_binary("cluster", "verify", "--json", "--cluster", node.address, *options)
    assert actual == status, output + error
    return json.loads(output)


def differences(report):
    return {(node["node"].split()[0], key["db"], key["key"], key["difference"])
            for node in report["nodes"] for key in node["differingKeys"]}


def test_each_kind_of_difference_on_a_replica_is_named(start_node, production_workers):
    master = start_node(*DEBUG)
    client = Client(master)
    fill(client)
    master.call("DEBUG", "POPULATE", KEYS)
    assert "no replica" in verify(master, status=2)["notCompared"][0]
    # Large values on one side only, which are hashed in another way.
    packed = [word for kind in ("hash", "set", "zset") for word in (f"--{kind}-max-listpack-entries", 5000)]
    replica = start_node("--replicaof", HOST, master.port, "--replica-read-only", "no", *packed,
                         "--hll-sparse-max-bytes", 0)
    members = [f"{number:060}" for number in range(1500)]
    client.pipeline([words for member in members for words in (
        ["HSET", "large", member, 1], ["SADD", "set", member], ["ZADD", "zset", 0.1, member])])
    client.pipeline([["HEXPIRE", "large", 9999, "FIELDS", 1, members[0]], ["MSET", "gone", 1, "ttl", 1]])
    master.wait_replicated(1)
    # A rejected sample splits a chunk, and is not replicated.
    client.pipeline([["PFADD", "visitors", 1]] + [
        ["TS.ADD", f"late{count}", time, 1, "CHUNK_SIZE", 48, "ENCODING", "UNCOMPRESSED"]
        for count in range(2, 9) for time in [*range(count, 0, -1), 1]])
    with writing([master]):
        assert verify(master, status=0)["nodes"][0]["keysCompared"] > KEYS
        replica.call("INCR", "hot")
        assert differences(verify(replica, status=1)) == {(replica.address, 0, "hot", "value")}
        Client(replica).pipeline([["DECR", "hot"], ["DEL", "gone"], ["EXPIRE", "ttl", 9999],
                                  ["HPERSIST", "large", "FIELDS", 1, members[0]], ["SELECT", 3], ["SET", b"\xff", 1]])
        assert {found[1:] for found in differences(verify(master, status=1))} == {
            (0, "gone", "missing"), (0, "ttl", "ttl"), (0, "large", "value"), (3, "\\xff", "extra")}
    replica.call("CONFIG", "SET", "masterauth", "wrong")
    replica.call("CLIENT", "KILL", "TYPE", "master")
    status, output, error = harness.run_binary("cluster", "verify", "--cluster", replica.address)
    assert status == 2 and "not connected" in output + error


@pytest.mark.parametrize(("masters", "replicas"), [((2, 3), 0), ((0, 0), 1)], ids=["cluster", "group"])
def test_one_difference_between_regions_is_found(folder, masters, replicas):
    with two_regions(folder, masters, replicas=replicas) as (east, west):
        proxy = east.proxy()
        for first in range(0, KEYS, 1000):
            proxy.call("MSET", *(word for number in range(first, first + 1000) for word in (f"key:{number}", number)))
        with writing(east.masters()):
            report = verify(east.nodes[0], status=0)
            assert len(report["nodes"]) == 3 and sum(node["keysCompared"] for node in report["nodes"]) >= KEYS
            with disconnected(east, west):
                assert "region west" in verify(east.nodes[0], "--timeout-s", 1, status=2)["notCompared"][0]
            # This is not replicated.
            east.owner("planted:0").call("DEBUG", "POPULATE", 1, "planted")
            copies = [west.owner("planted:0")] if masters[0] else {*east.nodes, *west.nodes} - {*east.masters()}
            report = verify(west.nodes[0], status=1)
            assert differences(report) == {(node.address, 0, "planted:0", "missing") for node in copies}
            slots = {slot for node in report["nodes"] for ends in node["differingSlots"] for slot in ends}
            assert slots == {key_slot(b"planted:0")}
