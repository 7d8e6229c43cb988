"""A rolling upgrade under writes, from the binary that OLD names: `make test-upgrade OLD=path`."""

import json
import os
import threading

import pytest
import redis

import harness
from harness import eventually, run_binary


class Writer(threading.Thread):
    """Writes one key after the other, and remembers which were acknowledged."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.acknowledged, self.done = cluster, [], threading.Event()

    def run(self):
        client, number = self.cluster.client(), 0
        while not self.done.wait(0.002):
            number += 1
            try:
                client.set(f"key{number}", number)
                self.acknowledged.append(number)
            except (redis.RedisError, redis.exceptions.RedisClusterException):
                pass


def features(cluster):
    return [json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS")).get("features") for sentinel in cluster.sentinels]


@pytest.mark.parametrize("sentinels_first", [True, False])
def test_no_acknowledged_write_is_lost_while_versions_mix(folder, sentinels_first):
    options = ["--appendonly", "yes", "--write-acks", "insync"]
    cluster = harness.Cluster(folder, options=options)
    order = cluster.sentinels + cluster.nodes if sentinels_first else cluster.nodes + cluster.sentinels
    for process in order:
        process.command[0] = os.environ["OLD"]
    try:
        cluster.start().create()
        writer = Writer(cluster)
        writer.start()
        for step, process in enumerate(order):
            assert all(names in (None, []) for names in features(cluster)) or all(
                sentinel.command[0] == str(harness.BINARY) for sentinel in cluster.sentinels)
            process.stop()
            process.command[0] = str(harness.BINARY)
            process.start()
            cluster.wait_healthy()
            # Users long enough for a delta, and a slot move, with every mix of versions.
            cluster.nodes[0].call("ACL", "SETUSER", f"user{step}", *(f"~pattern{n}:*" for n in range(100)))
            first, second = cluster.master_of("{b}"), cluster.master_of("{c}")
            status, out, err = run_binary("cluster", "reshard", "--to", second.address, "--ranges", step,
                                          "--cluster", first.address)
            assert status == 0, out + err
        eventually(lambda: all(features(cluster)), "the features to be negotiated")
        writer.done.set()
        writer.join()
        client = cluster.client()
        assert len(writer.acknowledged) > 500
        assert [n for n in writer.acknowledged if client.get(f"key{n}") != str(n)] == []
        print(f"{len(writer.acknowledged)} acknowledged writes, none lost")
    finally:
        cluster.kill()
        harness.assert_no_panic(order)
