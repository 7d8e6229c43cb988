"""GET latency and reclaimed memory during active defragmentation: `make bench-defrag`.

Each round fills a fresh node with 100-byte values and deletes nine keys in ten. One unpipelined client then measures
latency, first with defragmentation off, then while it runs. Unrecognized options are passed to the server.
Exits with 1 if defragmentation does not start or finish in time.
"""

import argparse
import itertools
import random
import statistics
import sys
import tempfile
import time
from contextlib import closing
from dataclasses import dataclass

from support import harness
from support.resp import Connection, encode

VALUE = b"v" * 100
KEY = b"key:%012d"
PERCENTILES = (50, 99, 99.9)
POLL_INTERVAL_S = 0.05
START_TIMEOUT_S = 10
# Defragmentation may pause between passes. It is complete after being idle for this long.
IDLE_S = 2


@dataclass
class Period:
    latencies_ns: list[int]
    duration_s: float
    final_rss: int

    def summary(self) -> list[float]:
        ordered = sorted(self.latencies_ns)
        percentiles = [ordered[int(len(ordered) * percentile / 100)] / 1000 for percentile in PERCENTILES]
        return [*percentiles, self.final_rss / 2**20, self.duration_s, len(ordered)]


def fragment(node: harness.Process, keys: int) -> None:
    batches = [range(start, min(start + 1000, keys)) for start in range(0, keys, 1000)]
    with node.client() as client:
        for batch in batches:
            client.mset({KEY % number: VALUE for number in batch})
        for batch in batches:
            if deleted := [KEY % number for number in batch if number % 10]:
                client.delete(*deleted)


class Probe:
    """Times GETs of the surviving keys, in random order."""

    def __init__(self, connection: Connection, keys: int) -> None:
        self.connection = connection
        requests = [encode(("GET", KEY % number)) for number in range(0, keys, 10)]
        random.Random(1).shuffle(requests)
        self.requests = itertools.cycle(requests)

    def get_ns(self) -> int:
        request = next(self.requests)
        start = time.perf_counter_ns()
        self.connection.send(request)
        reply = self.connection.read()
        elapsed = time.perf_counter_ns() - start
        if reply != VALUE:
            sys.exit(f"bench: {request!r} returned {reply!r}")
        return elapsed

    def interval(self) -> tuple[list[int], bool]:
        """Returns the latencies of one polling interval, and whether defragmentation is running at its end."""
        end = time.monotonic() + POLL_INTERVAL_S
        latencies = [self.get_ns()]
        while time.monotonic() < end:
            latencies.append(self.get_ns())
        info = self.connection.call("INFO", "memory")
        return latencies, int(info.partition(b"active_defrag_running:")[2].split()[0]) != 0


def measure_baseline(node: harness.Process, probe: Probe, duration_s: float) -> Period:
    latencies: list[int] = []
    start = time.monotonic()
    while (elapsed := time.monotonic() - start) < duration_s:
        latencies += probe.interval()[0]
    return Period(latencies, elapsed, harness.resident_bytes(node.pid))


def measure_defrag(node: harness.Process, probe: Probe, timeout_s: float) -> Period:
    """Counts the intervals that begin or end with defragmentation running."""
    node.call("CONFIG", "SET", "activedefrag", "yes")
    latencies: list[int] = []
    start = now = last_active = time.monotonic()
    duration_s, running = 0.0, False
    while not latencies or now - last_active < IDLE_S:
        previous, was_running = now, running
        samples, running = probe.interval()
        now = time.monotonic()
        if running or was_running:
            latencies += samples
            duration_s += now - previous
            last_active = now
        if not latencies and now - start > min(START_TIMEOUT_S, timeout_s):
            sys.exit(f"bench: active_defrag_running stayed 0 for {now - start:.0f} s")
        if running and now - start > timeout_s:
            sys.exit(f"bench: defragmentation did not finish within {timeout_s:g} s")
    return Period(latencies, duration_s, harness.resident_bytes(node.pid))


def run_round(options: argparse.Namespace, extra: list[str]) -> tuple[list[float], list[float]]:
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
        node = harness.node(folder, "--save", "", "--activedefrag", "no", "--active-defrag-ignore-bytes", "1mb", *extra)
        try:
            fragment(node.start(), options.keys)
            with closing(Connection(node.port)) as connection:
                probe = Probe(connection, options.keys)
                baseline = measure_baseline(node, probe, options.baseline).summary()
                return baseline, measure_defrag(node, probe, options.timeout).summary()
        finally:
            node.kill()


def report(rounds: list[tuple[list[float], list[float]]]) -> None:
    print("| Defragmentation | p50, µs | p99, µs | p99.9, µs | RSS at end, MiB | Duration, s | GETs |")
    print("|---" + "|---:" * 6 + "|")
    for label, summaries in zip(("Off", "Running"), zip(*rounds)):
        *medians, gets = (statistics.median(column) for column in zip(*summaries))
        print(f"| {label} | {' | '.join(f'{median:.1f}' for median in medians)} | {gets:,.0f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--keys", type=int, default=2_000_000)
    parser.add_argument("--baseline", type=float, default=10, help="seconds to measure with defragmentation off")
    parser.add_argument("--timeout", type=float, default=120, help="seconds to wait for defragmentation to finish")
    options, extra = parser.parse_known_args()
    if min(options.rounds, options.keys, options.baseline, options.timeout) <= 0:
        parser.error("--rounds, --keys, --baseline and --timeout must be positive")
    print(f"Medians of {options.rounds} rounds, {options.keys:,} keys before deletion.\n", flush=True)
    report([run_round(options, [word for word in extra if word != "--"]) for _ in range(options.rounds)])


if __name__ == "__main__":
    main()
