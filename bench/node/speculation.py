"""What script speculation gains: `make bench-speculation ARGS=PATH`.

No setting turns it off, so PATH is a build in which `may_speculate` returns `false`. Figures are medians of interleaved
rounds.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack

from bench.node.cores import KEY, start
from bench.node.cpu import cpu_us
from support import harness

# The key is an argument, so the script cannot be proven to keep to its declared keys.
UNPROVEN = "for i = 1, tonumber(ARGV[2]) do end return redis.call('INCR', ARGV[1])"
# The script's steps, the requests of a round, and the depth of a pipeline.
CASES = [(0, 200_000, 16), (10_000, 20_000, 4)]


def measure(server: harness.Process, steps: int, requests: int, depth: int) -> tuple[float, float]:
    """Microseconds of CPU time per script, and thousands of scripts a second."""
    load = ["redis-benchmark", "-h", harness.HOST, "-p", str(server.port), "-n", str(requests), "-c", "48",
            "-P", str(depth), "-r", "100000", "-q", "EVAL", UNPROVEN, "0", KEY, str(steps)]
    before, started = cpu_us(server.pid), time.monotonic()
    subprocess.run(load, check=True, stdout=subprocess.DEVNULL)
    return (cpu_us(server.pid) - before) / requests, requests / (time.monotonic() - started) / 1000


def compare(binaries: list[str], workers: int, case: tuple[int, int, int], rounds: int) -> str:
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as directory, ExitStack() as stack:
        servers = []
        for binary in binaries:
            servers.append(start(directory, [binary, "server", "--save", "", "--io-threads", str(workers)]))
            stack.callback(servers[-1].kill)
        found = [[measure(server, *case) for server in servers] for _ in range(rounds)]
    cells = []
    for results in zip(*found, strict=True):
        cpu, rate = (statistics.median(values) for values in zip(*results, strict=True))
        cells.append(f"{cpu:9.2f} ({rate:4.0f})")
    return "".join(cells)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("without", metavar="PATH")
    parser.add_argument("--rounds", type=int, default=5)
    chosen = parser.parse_args()
    print(f"µs per script (thousands a second)\n{'steps':>7}{'workers':>8}{'on':>16}{'off':>16}")
    for case in CASES:
        for workers in (1, 12):
            cells = compare([os.environ["BINARY"], chosen.without], workers, case, chosen.rounds)
            print(f"{case[0]:7}{workers:8}{cells}", flush=True)


if __name__ == "__main__":
    main()
