"""Slots move whole while clients write, and somebody who takes part is killed at a random moment: the master
that gives, the one that takes, the leader of the sentinels, or the tool. Part of `make soak`.

After each round every acknowledged write is there, once, and the move is complete or gone. Only kills during a move
count as ROUNDS.
"""

import json
import os
import random
import subprocess
import threading
import time

import pytest
import redis

from support import harness
from support.harness import BINARY, eventually

ROUNDS = int(os.environ.get("ROUNDS", 50))
# Of each writer, and those that only have to be carried along.
KEYS, FILLING = 400, 100_000


class Writer(threading.Thread):
    """Counts up in keys of its own. What it was told lies between what it knows and what it tried last."""

    def __init__(self, cluster, name):
        super().__init__(daemon=True)
        self.cluster, self.name_of_keys = cluster, name
        self.known, self.tried, self.stopping = {}, {}, threading.Event()

    def run(self):
        client, number = self.cluster.client(), 0
        while not self.stopping.is_set():
            number += 1
            key = f"{self.name_of_keys}:{number % KEYS}"
            self.tried[key] = number
            try:
                client.set(key, number)
                self.known[key] = number
            except redis.RedisError:
                client = self.reconnected() or client

    def reconnected(self):
        """Clients of a cluster that has just lost a master may need more than one try to begin."""
        try:
            return self.cluster.client()
        except redis.RedisError:
            time.sleep(0.05)
            return None

    def finish(self):
        self.stopping.set()
        self.join()

    def check(self, client):
        """Whether all is there; a write that was refused may be there too."""
        for key, known in self.known.items():
            found = int(client.get(key) or 0)
            assert known <= found <= self.tried[key], f"{key}: {found}, not from {known} to {self.tried[key]}"


def masters(cluster):
    return [node for node in cluster.nodes if node.call("ROLE")[0] == "master" and node.call("DBSIZE")]


def leader(cluster):
    status = json.loads(cluster.sentinels[0].call("SENTINEL", "SLOTWARD-STATUS"))
    return next(sentinel for sentinel in cluster.sentinels if sentinel.address == status["leader"])


def is_over(node):
    return all(dict(zip(one[::2], one[1::2]))["state"] != "migrating" for one in node.call("CLUSTER", "GETSLOTMIGRATIONS"))


def in_one_place(cluster):
    """No key is held by two masters."""
    held = [set(node.client().scan_iter(count=1000)) for node in masters(cluster)]
    assert sum(map(len, held)) == len(set().union(*held))
    return True


def begins_to_move(node, tool):
    """Whether its slots are on their way; false if they have arrived already."""
    while tool.poll() is None:
        if not is_over(node):
            return True
    return False


def one_round(cluster, rng, victim):
    """Whether somebody was killed during a move, and what came of it."""
    source, *others = sorted(masters(cluster), key=lambda node: -node.call("DBSIZE"))
    target = rng.choice(others)
    tool = subprocess.Popen(
        [str(BINARY), "cluster", "reshard", "--cluster", source.address, "--from", source.address,
         "--to", target.address, "--slots", str(rng.randint(1000, 2500))],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    begins_to_move(source, tool)
    time.sleep(rng.uniform(0, 0.25))
    during = tool.poll() is None
    if victim == "tool":
        tool.kill()
    else:
        process = {"source": source, "target": target}.get(victim) or leader(cluster)
        process.kill()
        time.sleep(rng.uniform(0, 0.5))
        process.start()
    output, _ = tool.communicate(timeout=120)
    cluster.wait_healthy()
    for node in cluster.nodes:
        eventually(lambda: is_over(node), "the move to be over", 60)
    return during, f"the tool: {tool.returncode} {output.strip().splitlines()[-1:]}"


@pytest.mark.parametrize("seed", [int(os.environ.get("SEED", 1))])
def test_nothing_is_lost_whoever_dies(folder, seed):
    rng = random.Random(seed)
    cluster = harness.Cluster(folder, options=("--write-acks", "insync"))
    try:
        cluster.start()
        cluster.create()
        client = cluster.client()
        for start in range(0, FILLING, 1000):
            client.mset_nonatomic({f"filling:{number}": "x" * 100 for number in range(start, start + 1000)})
        number = kills = 0
        while kills < ROUNDS:
            writers = [Writer(cluster, f"writer{number}-{one}") for one in range(2)]
            for writer in writers:
                writer.start()
            victim = ["source", "target", "leader", "tool"][number % 4]
            during, said = one_round(cluster, rng, victim)
            number, kills = number + 1, kills + during
            for writer in writers:
                writer.finish()
            client = cluster.client()
            for writer in writers:
                writer.check(client)
            eventually(lambda: in_one_place(cluster), "one copy of everything")
            print(f"round {number}, {kills} during moves: {victim} killed{'' if during else ' too late'}; {said}; "
                  f"{sum(len(one.known) for one in writers)} keys", flush=True)
        assert sum(node.call("DBSIZE") for node in masters(cluster)) >= FILLING
    finally:
        cluster.kill()
        harness.assert_no_panic(cluster.sentinels + cluster.nodes)
