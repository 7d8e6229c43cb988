"""JSON, time series and sketches beside Redis Stack: `make bench-stack`.

Prints processor time of the server for each command or sample, and memory, as medians of interleaved rounds. Each line
has a bar: ours divided by theirs. REDIS_STACK names a program that takes redis-server's arguments and has the modules.

Options: --rounds N · --requests N · --only NAME,NAME
"""

import argparse
import dataclasses
import json
import os
import random
import re
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterable

from bench.node import cpu
from bench.node.growth import Command, send
from support import harness
from support.resp import Connection

DOCUMENT = json.dumps({
    "id": 1234567, "name": "Ann Archer", "mail": "ann.archer@example.com", "active": True, "score": 17.5,
    "tags": ["red", "green", "blue"], "a": {"b": 42, "city": "Amsterdam"}, "n": 1}, separators=(",", ":"))
DOCUMENTS = 100_000
SERIES = 10_000
SAMPLES = 100_000


@dataclasses.dataclass(frozen=True)
class Case:
    """What is there before, what is measured, and at most which share of Redis Stack's figure ours may be."""

    bar: float
    unit: str
    measure: Callable[[harness.Process, int], float]
    before: Callable[[], Iterable[Command]] = tuple


def documents() -> Iterable[Command]:
    return (("JSON.SET", f"doc:{number:012}", "$", DOCUMENT) for number in range(DOCUMENTS))


def samples() -> Iterable[Command]:
    """A reading a second that wanders, with one decimal."""
    chosen, value = random.Random(1), 20.0
    for number in range(SAMPLES):
        value += chosen.uniform(-0.5, 0.5)
        yield ("TS.ADD", "readings", 1_700_000_000_000 + number * 1000, f"{value:.1f}")


def empty_series() -> Iterable[Command]:
    return (("TS.CREATE", f"series:{number:012}", "DUPLICATE_POLICY", "LAST") for number in range(SERIES))


def per_command(*command: str, keys: int = 1_000_000) -> Callable[[harness.Process, int], float]:
    return lambda server, requests: cpu.measure(server, cpu.Case("", list(command)), requests, keys)


def per_sample(*options: str) -> Callable[[harness.Process, int], float]:
    case = cpu.Case("", ["TS.RANGE", "readings", "-", "+", *options], depth=1)
    return lambda server, _: cpu.measure(server, case, 50, 1) * 1000 / SAMPLES


def memory(commands: Callable[[], Iterable[Command]], count: int) -> Callable[[harness.Process, int], float]:
    def measure(server: harness.Process, _: int) -> float:
        before = harness.resident_bytes(server.pid)
        fill(server, commands())
        return (harness.resident_bytes(server.pid) - before) / count
    return measure


def bytes_of_document(server: harness.Process, _: int) -> float:
    return server.call("MEMORY", "USAGE", f"doc:{0:012}")


def bytes_per_sample(server: harness.Process, _: int) -> float:
    return server.call("MEMORY", "USAGE", "readings") / SAMPLES


def one(*command: str | int) -> Callable[[], Iterable[Command]]:
    return lambda: [command]


CASES = {
    # First, while the servers are fresh: it is resident memory.
    "JSON, memory": Case(0.3, "B", memory(documents, DOCUMENTS)),
    "JSON, MEMORY USAGE": Case(0.3, "B", bytes_of_document, documents),
    "JSON.SET": Case(0.6, "µs", per_command("JSON.SET", "doc:__rand_int__", "$", DOCUMENT, keys=DOCUMENTS), documents),
    "JSON.GET": Case(0.6, "µs", per_command("JSON.GET", "doc:__rand_int__", "$.a.b", keys=DOCUMENTS), documents),
    "JSON.NUMINCRBY": Case(
        0.6, "µs", per_command("JSON.NUMINCRBY", "doc:__rand_int__", "$.n", "1", keys=DOCUMENTS), documents),
    "TS.ADD": Case(0.7, "µs", per_command("TS.ADD", "series:__rand_int__", "*", "21.5", keys=SERIES), empty_series),
    "TS, memory": Case(1.0, "B", bytes_per_sample, samples),
    "TS.RANGE": Case(0.3, "ns", per_sample(), samples),
    "TS.RANGE avg": Case(0.5, "ns", per_sample("AGGREGATION", "avg", "3600000"), samples),
    "BF.ADD": Case(0.7, "µs", per_command("BF.ADD", "s", "item:__rand_int__"), one("BF.RESERVE", "s", "0.01", 10**6)),
    "CF.ADD": Case(0.7, "µs", per_command("CF.ADD", "s", "item:__rand_int__", keys=10**9),
                   one("CF.RESERVE", "s", 4 * 10**6)),
    "CMS.INCRBY": Case(0.7, "µs", per_command("CMS.INCRBY", "s", "item:__rand_int__", "1"),
                       one("CMS.INITBYDIM", "s", 2000, 5)),
    "TOPK.ADD": Case(0.7, "µs", per_command("TOPK.ADD", "s", "item:__rand_int__"),
                     one("TOPK.RESERVE", "s", 50, 2000, 7, "0.925")),
    "TDIGEST.ADD": Case(0.7, "µs", per_command("TDIGEST.ADD", "s", "1.__rand_int__"), one("TDIGEST.CREATE", "s")),
}


def fill(server: harness.Process, commands: Iterable[Command]) -> None:
    connection = Connection(server.port, timeout=120)
    send(connection, commands)
    connection.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=300_000)
    parser.add_argument("--only", default="")
    chosen = parser.parse_args()
    if "REDIS_STACK" not in os.environ:
        sys.exit("bench: name Redis Stack's server in REDIS_STACK")
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
        port = harness.free_port()
        theirs = [os.environ["REDIS_STACK"], "--port", port, "--bind", harness.HOST, "--save", "", "--dir", folder]
        servers = [harness.node(folder, "--save", "", "--io-threads", "1").start(),
                   harness.Process(theirs, port, folder).start()]
        print(f"{'':24}{'slotward':>10}{'stack':>10}{'share':>8}{'bar':>6}")
        for name, case in CASES.items():
            if chosen.only and name not in re.split(",(?! )", chosen.only):
                continue
            for server in servers:
                fill(server, [("FLUSHALL", "SYNC"), *case.before()])
            rounds = 1 if case.unit == "B" else chosen.rounds
            figures = [[case.measure(server, chosen.requests) for server in servers] for _ in range(rounds)]
            ours, stack = (statistics.median(column) for column in zip(*figures, strict=True))
            verdict = "met" if round(ours / stack, 2) <= case.bar else "MISSED"
            print(f"{name:20}{case.unit:>4}{ours:10.2f}{stack:10.2f}{ours / stack:8.2f}{case.bar:6.2f} {verdict}",
                  flush=True)
        for server in servers:
            server.kill()


if __name__ == "__main__":
    main()
