"""How long a server needs after its start until a graph of vectors is complete: `make bench-search-start`.

Each server saves a dump file with the vectors and the definition of their index, and starts again with it. BINARY names
our server, REDIS_STACK a program that takes redis-server's arguments and has the module.

Options: --vectors N, --rounds N, --servers NAME,NAME.
"""

import argparse
import contextlib
import operator
import os
import random
import statistics
import struct
import tempfile
import time
from collections.abc import Callable, Iterator

import redis

from bench.node import memory
from bench.stack.search import DIMENSIONS, NEAREST, Connection, Server, harness

SHAPE = ["6", "TYPE", "FLOAT32", "DIM", str(DIMENSIONS), "DISTANCE_METRIC", "L2"]
ASKED = 200


def vectors(count: int, seed: int) -> Iterator[bytes]:
    """They lie around a thousand centres. Their distances from these are cut from one long row of numbers."""
    chance = random.Random(1)
    centres = [[chance.gauss(0, 1) for _ in range(DIMENSIONS)] for _ in range(1000)]
    chance = random.Random(seed)
    noise = [chance.gauss(0, 1) for _ in range(count + DIMENSIONS)]
    for number in range(count):
        numbers = map(operator.add, chance.choice(centres), noise[number:number + DIMENSIONS])
        yield struct.pack(f"{DIMENSIONS}f", *numbers)


def recall(server: Server) -> float:
    """Which share of the nearest vectors the graph finds with 40 candidates."""
    def nearest(index: str, options: str) -> list[list[bytes]]:
        query = f"*=>[KNN {NEAREST} @v $q {options}]"
        return server.send([["FT.SEARCH", index, query, "PARAMS", "2", "q", vector, "NOCONTENT", "DIALECT", "2",
                             "TIMEOUT", "0"] for vector in vectors(ASKED, seed=3)])

    server.index("exact", "v", "VECTOR", "FLAT", *SHAPE)
    pairs = zip(nearest("graph", "EF_RUNTIME 40"), nearest("exact", ""), strict=True)
    return sum(len(set(found[1:]) & set(truth[1:])) for found, truth in pairs) / NEAREST / ASKED


def build(server: Server, count: int) -> None:
    """Saves a snapshot once the graph is complete."""
    memory.fill(server.process.port,
                (("HSET", f"v:{number}", "v", vector) for number, vector in enumerate(vectors(count, seed=2))))
    server.call("FT.CREATE", "graph", "SCHEMA", "v", "VECTOR", "HNSW", *SHAPE)
    server.rest()
    server.call("SAVE")


def restart(server: Server, count: int) -> tuple[float, float]:
    """Seconds from the start until the keys are loaded, and until all vectors are in the graph."""
    def wait_until(condition: Callable[[], object]) -> float:
        while True:
            with contextlib.suppress(redis.RedisError):
                if condition():
                    return time.perf_counter() - begun
            time.sleep(0.005)

    def is_complete() -> bool:
        info = client.ft("graph").info()
        is_indexed = int(info["num_docs"]) == count and not int(info["indexing"])
        return is_indexed and not client.info("search").get("search_unlinked_vectors")

    server.process.kill()
    client = server.process.client()
    begun = time.perf_counter()
    server.process.start(wait=False)
    loaded, complete = wait_until(client.dbsize), wait_until(is_complete)
    server.connection = Connection(server.process.port, timeout=600)
    return loaded, complete


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--vectors", type=int, default=200_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--servers", default="slotward,stack")
    options = parser.parse_args()
    commands = {"slotward": [str(harness.BINARY), "server"], "stack": [os.environ.get("REDIS_STACK", "")]}
    names = options.servers.split(",")
    if "stack" in names and "REDIS_STACK" not in os.environ:
        parser.error("REDIS_STACK has to name a server with the search module")
    print(f"{'':10}{'keys (s)':>10}{'graph (s)':>11}{'recall before':>15}{'after':>8}")
    for name in names:
        with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
            server = Server(folder, *commands[name])
            try:
                build(server, options.vectors)
                before = recall(server)
                times = [restart(server, options.vectors) for _ in range(options.rounds)]
                loaded, complete = map(statistics.median, zip(*times, strict=True))
                print(f"{name:10}{loaded:10.2f}{complete:11.2f}{before:15.3f}{recall(server):8.3f}")
            finally:
                server.process.kill()


if __name__ == "__main__":
    main()
