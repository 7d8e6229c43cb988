"""What more workers bring, beside Valkey's I/O threads: `make bench-cores`.

For 1, 2, 4, … workers, as many as half of the cores (the load needs the others), it prints thousands of commands a
second and processor time per command: distinct keys, one hot key, and writes that a replica follows. On two cores there
is no room for the load beside two workers: the time per command still says what workers cost each other.

Options: --workers 1,2 · --rounds N · --requests N (for each worker) · --depth N (commands sent at once) · --keys N
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from bench.node.cpu import cpu_us
from bench.support import peer
from support import harness

# Name, what redis-benchmark sends, and whether a replica follows.
CASES = [
    ("SET, distinct keys", ["SET", "key:__rand_int__", "value"], False),
    ("GET, distinct keys", ["GET", "key:__rand_int__"], False),
    ("INCR, one key", ["INCR", "counter"], False),
    ("GET, one key", ["GET", "counter"], False),
    ("SET, with a replica", ["SET", "key:__rand_int__", "value"], True),
]
CLIENTS_EACH = 25


def commands(workers: int) -> dict[str, list[str]]:
    """How each server is started with so many threads that serve clients."""
    ours = os.environ.get("BINARY", str(harness.ROOT / "target/release/slotward"))
    return {
        "slotward": [ours, "server", "--save", "", "--io-threads", str(workers)],
        "valkey": [*peer.command("valkey-9.1"), "--save", "", "--io-threads", str(workers)],
    }


def start(folder: str, command: list[str], *more: str) -> harness.Process:
    port = harness.free_port()
    place = Path(folder) / str(port)
    options = ["--port", str(port), "--bind", harness.HOST, "--dir", str(place), *more]
    return harness.Process([*command, *options], port, place).start()


def measure(
    server: harness.Process, command: list[str], workers: int, chosen: argparse.Namespace,
) -> tuple[float, float]:
    """Commands a second, and microseconds of processor time for each."""
    before = cpu_us(server.pid)
    load = ["redis-benchmark", "-h", harness.HOST, "-p", str(server.port), "-n", str(chosen.requests * workers),
            "-c", str(CLIENTS_EACH * workers), "-P", str(chosen.depth), "-r", str(chosen.keys),
            "--threads", str(workers), "-q", *command]
    done = subprocess.run(load, capture_output=True, text=True, check=True)
    rates = re.findall(r"([\d.]+) requests per second", done.stdout)
    if not rates or "rror" in done.stdout + done.stderr:
        sys.exit(f"bench: {' '.join(load)}: {done.stdout}{done.stderr}")
    return float(rates[-1]), (cpu_us(server.pid) - before) / (chosen.requests * workers)


def rounds(workers: int, chosen: argparse.Namespace) -> Iterator[tuple[str, str, float, float]]:
    """Case, server, rate, time per command: again and again, in turns."""
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
        servers = {name: start(folder, command) for name, command in commands(workers).items()}
        for with_replica in (False, True):
            replicas = [start(folder, commands(1)[name], "--replicaof", f"{harness.HOST} {server.port}")
                        for name, server in servers.items() if with_replica]
            for replica in replicas:
                harness.eventually(lambda: replica.info("replication")["master_link_status"] == "up", "a replica")
            for _ in range(chosen.rounds):
                for case, command, needs_replica in CASES:
                    for name, server in servers.items():
                        if needs_replica == with_replica:
                            yield case, name, *measure(server, command, workers, chosen)
            for process in replicas:
                process.kill()
        for process in servers.values():
            process.kill()


def main() -> None:
    cores = len(os.sched_getaffinity(0))
    most = max(2, cores // 2)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", default=",".join(str(2 ** power) for power in range(most.bit_length())))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=500_000)
    parser.add_argument("--depth", type=int, default=16)
    parser.add_argument("--keys", type=int, default=1_000_000)
    chosen = parser.parse_args()
    print(f"{cores} cores, {chosen.rounds} rounds, {chosen.depth} deep: thousand commands a second (µs of each)")
    print(f"{'workers':>7}  {'':22}{'slotward':>18}{'valkey':>18}")
    first: dict[str, float] = {}
    for workers in map(int, chosen.workers.split(",")):
        found: dict[tuple[str, str], list[tuple[float, float]]] = {}
        for case, name, rate, each in rounds(workers, chosen):
            found.setdefault((case, name), []).append((rate, each))
        for case, _, _ in CASES:
            cells = []
            for name in ("slotward", "valkey"):
                rate, each = (statistics.median(values) for values in zip(*found[case, name]))
                cells.append(f"{rate / 1000:9.0f} ({each:5.2f})")
                if name == "slotward":
                    cost = each / first.setdefault(case, each)
            print(f"{workers:7}  {case:22}{cells[0]:>18}{cells[1]:>18}  {cost:5.2f} of one worker's", flush=True)


if __name__ == "__main__":
    main()
