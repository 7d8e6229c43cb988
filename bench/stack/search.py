"""Search beside Redis Stack: processor time, memory, recall, and what a heavy aggregation does to plain commands.

BINARY names our server, REDIS_STACK a program that takes redis-server's arguments and has the module. Processor time is
that of all threads until the server is at rest, so indexing in the background counts. A run takes about five minutes.

Options: --documents N, --vectors N, --seconds N.
"""

import argparse
import contextlib
import dataclasses
import itertools
import math
import os
import random
import statistics
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from bench.node import cpu
from support import harness
from support.resp import Connection, Error, encode

Command = Sequence[str | bytes]

SCHEMA = ["body", "TEXT", "number", "NUMERIC", "tag", "TAG", "place", "GEO", "id", "TAG"]
GROUPS = ["GROUPBY", "1", "@tag", "REDUCE", "COUNT", "0", "REDUCE", "AVG", "1", "@number", "TIMEOUT", "0"]
DIMENSIONS = 128
NEAREST = 10
# Searches for near vectors are compared where each finds this share of them.
RECALL = 0.92
# Of what takes short and varies much, the median of so many rounds counts.
ROUNDS = 5
LOAD_ROUNDS = 11
# Commands that are sent before their replies are read.
DEPTH = 100
# Writes under an index and plain ones take turns after so many. Indexing wakes about ten times in a turn.
TURN = 2500


@dataclasses.dataclass
class Figure:
    name: str
    value: float
    # Ours may be so much of theirs, at most or at least.
    most: float | None = None
    least: float | None = None
    # The bar is for our value itself, which is a ratio already.
    is_ratio: bool = False


@dataclasses.dataclass
class Load:
    """Commands whose cost is a figure. Both servers get theirs in turns: the speed of a machine drifts."""

    name: str
    commands: Sequence[Command]
    most: float | None = None


class Server:
    def __init__(self, folder: str, *command: str | Path) -> None:
        port = harness.free_port()
        place = Path(folder) / str(port)
        self.process = harness.Process(
            [*command, "--port", port, "--bind", harness.HOST, "--dir", place, "--save", ""], port, place).start()
        self.connection = Connection(port, timeout=600)

    def send(self, commands: Sequence[Command]) -> list[Any]:
        replies = []
        for first in range(0, len(commands), DEPTH):
            some = commands[first:first + DEPTH]
            self.connection.send(b"".join(map(encode, some)))
            replies += [self.connection.read() for _ in some]
        for reply in replies:
            if isinstance(reply, Error):
                raise RuntimeError(f"{commands[0][0]!r}: {reply!r}")
        return replies

    def call(self, *command: str | bytes) -> Any:
        return self.send([command])[0]

    def rest(self) -> float:
        """Waits until it has nothing more to do. Gives its processor time, in microseconds."""
        before = cpu.cpu_us(self.process.pid)
        while True:
            time.sleep(0.2)
            now = cpu.cpu_us(self.process.pid)
            if now - before < 10_000:
                return now
            before = now

    def cost(self, commands: Sequence[Command]) -> float:
        """Microseconds of processor time for each."""
        before = self.rest()
        self.send(commands)
        return (self.rest() - before) / len(commands)

    def memory(self) -> int:
        self.rest()
        return self.process.info("memory")["used_memory"]

    def index(self, name: str, *schema: str) -> int:
        """Makes an index over the keys that exist. Gives its bytes."""
        before = self.memory()
        self.call("FT.CREATE", name, "SCHEMA", *schema)
        harness.eventually(lambda: int(self.process.client().ft(name).info()["indexing"]) == 0, "the index", 600)
        return self.memory() - before

    def waits(self, commands: Sequence[Command], seconds: float | None = None) -> list[float]:
        """Microseconds that a client waits for each reply. The commands are sent once, or repeated for so long."""
        raws = [encode(command) for command in commands]
        waits, end = [], time.perf_counter() + (seconds or math.inf)
        for raw in itertools.cycle(raws) if seconds else raws:
            begun = time.perf_counter()
            if begun > end:
                break
            self.connection.send(raw)
            self.connection.read()
            waits.append((time.perf_counter() - begun) * 1e6)
        return waits


def documents(count: int, seed: int) -> list[Command]:
    """Twenty words, of which few are frequent; a number, a tag, a place and an id."""
    chance = random.Random(seed)
    words = ["".join(random.Random(rank).choices("abcdefghiklmnoprstu", k=7)) for rank in range(20_000)]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, len(words) + 1)))
    return [["HSET", f"doc:{number}", "body", " ".join(chance.choices(words, cum_weights=weights, k=20)),
             "number", str(chance.randrange(1000)), "tag", f"tag{chance.randrange(20)}",
             "place", f"{chance.uniform(-170, 170):.5f},{chance.uniform(-80, 80):.5f}",
             "id", f"{chance.getrandbits(64):016x}"] for number in range(count)]


def vectors(count: int) -> list[bytes]:
    """They lie around a hundred centres."""
    chance = random.Random(2)
    centres = [[chance.gauss(0, 1) for _ in range(DIMENSIONS)] for _ in range(100)]
    return [struct.pack(f"{DIMENSIONS}f", *(chance.gauss(one, 1) for one in chance.choice(centres)))
            for _ in range(count)]


def writes(server: Server, docs: list[Command]) -> list[Figure]:
    """Leaves the documents under the index `all`."""
    def ratios() -> Iterator[float]:
        """Short turns, since the speed of a machine changes from second to second. Each writes new documents."""
        server.call("FLUSHALL")
        server.call("FT.CREATE", "some", "PREFIX", "1", "doc:", "SCHEMA", *SCHEMA)
        for first in range(0, len(docs) // 2, TURN):
            indexed = docs[first:first + TURN]
            plain = [["HSET", f"not:{first + number}", *doc[2:]] for number, doc in enumerate(indexed)]
            under_index = statistics.median(server.waits(indexed))
            # Returns when all is indexed, so that none of that work slows the plain writes.
            server.call("FT.INFO", "some")
            yield under_index / statistics.median(server.waits(plain))

    slower = statistics.median(ratio for _ in range(ROUNDS) for ratio in ratios())
    server.call("FLUSHALL")
    server.index("all", *SCHEMA)
    return [
        Figure("HSET under an index, µs", server.cost(docs), most=0.5),
        Figure("its caller waits, times plain", slower, most=1.1, is_ratio=True),
        Figure("HSET outside the schema, µs", server.cost([["HSET", doc[1], "other", "1"] for doc in docs]), most=0.15),
    ]


def queries(docs: list[Command]) -> list[Load]:
    word = statistics.mode(word for doc in docs[:100] for word in str(doc[3]).split())
    return [Load(f"{name}, µs", [command] * times, most) for name, command, times, most in [
        ("frequent word, top 10", ["FT.SEARCH", "all", word, "SCORER", "BM25STD", "TIMEOUT", "0"], 50, 0.2),
        ("number range of 30 %", ["FT.SEARCH", "all", "@number:[0 299]", "TIMEOUT", "0"], 50, 0.1),
        ("GROUPBY over all", ["FT.AGGREGATE", "all", "*", *GROUPS], 5, 0.05),
    ]]


def neighbours(server: Server, seconds: float) -> list[Figure]:
    """What a client notices of another one, which asks for groups without end."""
    def slow() -> float:
        return statistics.quantiles(server.waits([["HGET", "doc:1", "tag"]], seconds), n=1000, method="inclusive")[-1]

    def slow_beside() -> float:
        heavy = subprocess.Popen(["redis-benchmark", "-p", str(server.process.port), "-c", "1", "-n", "2000000000",
                                  "-q", "FT.AGGREGATE", "all", "*", *GROUPS], stdout=subprocess.DEVNULL)
        try:
            time.sleep(0.2)
            beside = slow()
            if heavy.poll() is not None:
                raise RuntimeError("the aggregations have ended")
            return beside
        finally:
            heavy.kill()
            heavy.wait()
            server.rest()

    rounds = [(slow(), slow_beside()) for _ in range(ROUNDS)]
    alone, beside = map(statistics.median, zip(*rounds))
    return [Figure("HGET alone, p99.9, µs", alone), Figure("beside GROUPBY, p99.9, µs", beside),
            Figure("beside GROUPBY, times alone", beside / alone, most=2, is_ratio=True)]


def build(server: Server, count: int) -> list[Figure]:
    """An index over the documents that exist, as after a start."""
    before, begun = server.rest(), time.perf_counter()
    server.call("FT.CREATE", "again", "SCHEMA", *SCHEMA)
    while int(server.process.client().ft("again").info()["indexing"]):
        time.sleep(0.02)
    took, used = (time.perf_counter() - begun) * 1e6, server.rest() - before
    server.call("FT.DROPINDEX", "again")
    return [Figure("index over old keys, µs", took / count), Figure("its processor time, µs", used / count)]


def sizes(server: Server, count: int) -> list[Figure]:
    return [Figure(f"{name}, bytes", server.index(name, *schema) / count, most=most) for name, schema, most in [
        ("TEXT", ["body", "TEXT"], 0.4),
        ("unique TAG", ["id", "TAG"], 0.5),
        ("unique TAG with suffixes", ["id", "TAG", "WITHSUFFIXTRIE"], 0.15),
    ]]


def graph(server: Server, stored: list[bytes], asked: list[bytes]) -> list[Figure | Load]:
    def nearest(index: str, *options: str) -> list[Command]:
        return [["FT.SEARCH", index, f"*=>[KNN {NEAREST} @v $q {' '.join(options)}]", "PARAMS", "2", "q", vector,
                 "NOCONTENT", "DIALECT", "2", "TIMEOUT", "0"] for vector in asked]

    shape = ["6", "TYPE", "FLOAT32", "DIM", str(DIMENSIONS), "DISTANCE_METRIC", "L2"]
    server.call("FLUSHALL")
    server.send([["HSET", f"v:{number}", "v", vector] for number, vector in enumerate(stored)])
    before = server.rest()
    size = server.index("graph", "v", "VECTOR", "HNSW", *shape)
    figures: list[Figure | Load] = [Figure("HNSW add, µs", (server.rest() - before) / len(stored), most=0.8),
                                    Figure("HNSW, bytes", size / len(stored), most=0.8)]
    server.index("exact", "v", "VECTOR", "FLAT", *shape)
    truths = server.send(nearest("exact"))

    def recall(candidates: int) -> float:
        replies = server.send(nearest("graph", f"EF_RUNTIME {candidates}"))
        hits = sum(len(set(found[1:]) & set(truth[1:])) for found, truth in zip(replies, truths))
        return hits / NEAREST / len(asked)

    def load(candidates: int) -> list[Command]:
        return nearest("graph", f"EF_RUNTIME {candidates}") * 5

    for candidates in (10, 40):
        figures += [Load(f"KNN 10 of {candidates}, µs", load(candidates)),
                    Figure(f"KNN 10 of {candidates}, recall", recall(candidates), least=1)]
    enough = next(candidates for candidates in range(NEAREST, 1000) if recall(candidates) >= RECALL)
    figures += [Figure(f"candidates for recall {RECALL}", enough),
                Load(f"KNN 10 at recall {RECALL}, µs", load(enough), most=0.8)]
    return figures


def measure(servers: Sequence[Server], row: Sequence[Figure | Load]) -> list[Figure]:
    """The figures of one row, a server each."""
    loads = [(server, load) for server, load in zip(servers, row) if isinstance(load, Load)]
    rounds = [[server.cost(load.commands) for server, load in loads] for _ in range(LOAD_ROUNDS)]
    costs = [Figure(load.name, statistics.median(own), most=load.most) for (_, load), own in zip(loads, zip(*rounds))]
    return costs or [figure for figure in row if isinstance(figure, Figure)]


def show(ours: Figure, theirs: Figure) -> None:
    ratio = ours.value / theirs.value
    judged = ours.value if ours.is_ratio else ratio
    verdict = ""
    if ours.most is not None:
        verdict = f"≤ {ours.most:<6}{'met' if judged <= ours.most else 'MISSED'}"
    if ours.least is not None:
        verdict = f"≥ {ours.least:<6}{'met' if judged >= ours.least else 'MISSED'}"
    shown = "" if ours.is_ratio else f"{ratio:.3f}"
    print(f"{ours.name:34}{ours.value:12.3f}{theirs.value:12.3f}{shown:>8}   {verdict}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--documents", type=int, default=100_000)
    parser.add_argument("--vectors", type=int, default=20_000)
    parser.add_argument("--seconds", type=float, default=2, help="how long waits are measured in a round")
    options = parser.parse_args()
    if "REDIS_STACK" not in os.environ:
        parser.error("REDIS_STACK has to name a server with the search module")
    docs, points = documents(options.documents, seed=1), vectors(options.vectors + 400)
    stages: list[Callable[[Server], Sequence[Figure | Load]]] = [
        lambda server: writes(server, docs),
        lambda _: queries(docs),
        lambda server: neighbours(server, options.seconds),
        lambda server: sizes(server, len(docs)),
        lambda server: build(server, len(docs)),
        lambda server: graph(server, points[400:], points[:400]),
    ]
    print(f"{'':34}{'ours':>12}{'Redis Stack':>12}{'ratio':>8}   bar")
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder, contextlib.ExitStack() as ends:
        servers = []
        for command in ([harness.BINARY, "server"], [os.environ["REDIS_STACK"]]):
            servers.append(Server(folder, *command))
            ends.callback(servers[-1].process.kill)
        for stage in stages:
            for row in zip(*map(stage, servers)):
                show(*measure(servers, row))


if __name__ == "__main__":
    main()
