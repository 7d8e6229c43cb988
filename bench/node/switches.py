"""What the clients' ring, gathering and script speculation gain, each on and off: `make bench-switches`.

Figures are medians of interleaved rounds. No setting turns speculation off, so its cases need `--without-speculation`:
a build in which `may_speculate` returns `false`.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass

from bench.node.cores import KEY, start
from bench.node.cpu import cpu_us
from support import harness
from support.resp import Connection

# Runs a load against a port, and returns the number of commands.
Load = Callable[[int], int]
# The key is an argument, so the script cannot be proven to keep to its declared keys.
UNPROVEN = "for i = 1, tonumber(ARGV[2]) do end return redis.call('INCR', ARGV[1])"


def flood(requests: int, clients: int, depth: int, *command: str) -> Load:
    def run(port: int) -> int:
        options = ["-p", str(port), "-n", str(requests), "-c", str(clients), "-P", str(depth), "-r", "100000"]
        subprocess.run(["redis-benchmark", "-h", harness.HOST, *options, "-q", *command], check=True,
                       stdout=subprocess.DEVNULL)
        return requests
    return run


def trickle(port: int) -> int:
    """48 clients that take turns, with one command in flight."""
    turns = 1000
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(Connection(port))) for _ in range(48)]
        for turn in range(turns):
            for client in clients:
                client.call("INCR", f"counter:{turn}")
    return turns * len(clients)


@dataclass
class Case:
    mechanism: str
    name: str
    load: Load


CASES = [
    Case("ring", "GET, 50 clients", flood(100_000, 50, 1, "GET", KEY)),
    Case("ring", "GET, 900 clients", flood(100_000, 900, 1, "GET", KEY)),
    Case("ring", "SET, pipelines of 16", flood(800_000, 50, 16, "SET", KEY, "value")),
    Case("gathering", "INCR, one at a time", trickle),
    Case("gathering", "GET, 50 clients", flood(100_000, 50, 1, "GET", KEY)),
    Case("speculation", "a script of one command", flood(200_000, 48, 16, "EVAL", UNPROVEN, "0", KEY, "0")),
    Case("speculation", "a script of 10,000 steps", flood(20_000, 48, 4, "EVAL", UNPROVEN, "0", KEY, "10000")),
]
TURN_OFF = {"ring": ["--io-uring", "no"], "gathering": ["--io-threads-always-active", "yes"], "speculation": []}


def measure(server: harness.Process, load: Load) -> tuple[float, float]:
    """Microseconds of CPU time per command, and thousands of commands a second."""
    before, started = cpu_us(server.pid), time.monotonic()
    commands = load(server.port)
    return (cpu_us(server.pid) - before) / commands, commands / (time.monotonic() - started) / 1000


def compare(case: Case, workers: int, binary_off: str, rounds: int) -> str:
    options = ["server", "--save", "", "--io-threads", str(workers)]
    commands = [[os.environ["BINARY"], *options], [binary_off, *options, *TURN_OFF[case.mechanism]]]
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as directory, ExitStack() as stack:
        servers = [start(directory, command) for command in commands]
        for server in servers:
            stack.callback(server.kill)
        found = [[measure(server, case.load) for server in servers] for _ in range(rounds)]
    cells = []
    for results in zip(*found, strict=True):
        cpu, rate = (statistics.median(values) for values in zip(*results, strict=True))
        cells.append(f"{cpu:9.2f} ({rate:4.0f})")
    return "".join(cells)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--without-speculation", metavar="PATH")
    chosen = parser.parse_args()
    print(f"{'µs per command (thousands a second)':40}{'workers':>7}{'on':>16}{'off':>16}")
    for case in CASES:
        binary_off = chosen.without_speculation if case.mechanism == "speculation" else os.environ["BINARY"]
        for workers in (1, 12) if binary_off else ():
            cells = compare(case, workers, binary_off, chosen.rounds)
            print(f"{f'{case.mechanism}: {case.name}':40}{workers:7}{cells}", flush=True)


if __name__ == "__main__":
    main()
