"""What more workers bring, beside Valkey's I/O threads: `make bench-cores`.

For 1, 2, 4, … workers, up to half of the cores, it prints thousands of commands a second, CPU time per command, and the
speedup over one worker. The servers are pinned to one half of the cores and the load generators to the other. With
fewer than two cores per worker they share them, and only the CPU time is meaningful: see `make bench-scaling` then.

Options: --workers 1,2 · --rounds N · --requests N (for each worker) · --depth N (commands sent at once) · --keys N
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from bench.node.cpu import cpu_us
from bench.support import peer
from support import harness

KEY = "key:__rand_int__"
# Name, what redis-benchmark sends, and whether a replica follows.
CASES = [
    ("SET, distinct keys", ["SET", KEY, "value"], False),
    ("GET, distinct keys", ["GET", KEY], False),
    ("MGET of 4 slots", ["MGET", KEY, KEY, KEY, KEY], False),
    ("FCALL", ["FCALL", "f", "1", "n:__rand_int__"], False),
    ("INCR, one key", ["INCR", "counter"], False),
    ("GET, one key", ["GET", "counter"], False),
    ("SET EX, with a replica", ["SET", KEY, "value", "EX", "1000"], True),
]
LIBRARY = "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)"
CLIENTS_EACH = 25


def pinned(half: int, workers: int) -> list[str]:
    """The prefix that runs a command on the first or second half of the cores, if that half has one per worker."""
    cores = sorted(os.sched_getaffinity(0), key=physical_core)
    size = len(cores) // 2
    return ["taskset", "-c", ",".join(map(str, cores[half * size:][:size]))] if workers <= size else []


def physical_core(cpu: int) -> int:
    """The lowest CPU of the same core, so that its hardware threads sort together."""
    siblings = Path(f"/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list")
    return int(re.split(r"[,-]", siblings.read_text())[0]) if siblings.exists() else cpu


def commands(workers: int) -> dict[str, list[str]]:
    """How each server is started with so many threads that serve clients."""
    ours = os.environ.get("BINARY", str(harness.ROOT / "target/release/slotward"))
    return {
        "slotward": [*pinned(0, workers), ours, "server", "--save", "", "--io-threads", str(workers)],
        "valkey": [*pinned(0, workers), *peer.command("valkey-9.1"), "--save", "", "--io-threads", str(workers)],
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
    # One generator per worker: the threads of a single one share counters, and it saturates first.
    load = [*pinned(1, workers), "redis-benchmark", "-h", harness.HOST, "-p", str(server.port), "-q",
            "-n", str(chosen.requests), "-r", str(chosen.keys), "-c", str(CLIENTS_EACH), "-P", str(chosen.depth),
            *command]
    before, started = cpu_us(server.pid), time.monotonic()
    generators = [subprocess.Popen(load, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
                  for _ in range(workers)]
    for generator in generators:
        output = generator.communicate()[0]
        if generator.returncode != 0 or "rror" in output:
            sys.exit(f"bench: {' '.join(load)}: {output}")
    requests = chosen.requests * workers
    return requests / (time.monotonic() - started), (cpu_us(server.pid) - before) / requests


def rounds(workers: int, chosen: argparse.Namespace) -> Iterator[tuple[str, str, float, float]]:
    """Case, server, rate, time per command: again and again, in turns."""
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
        servers = {name: start(folder, command) for name, command in commands(workers).items()}
        for server in servers.values():
            server.call("FUNCTION", "LOAD", LIBRARY)
        for with_replica in (False, True):
            replicas = [start(folder, commands(workers)[name], "--replicaof", f"{harness.HOST} {server.port}")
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
    print(f"{'workers':>7}  {'':24}{'slotward':>18}{'speedup':>9}{'valkey':>18}")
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
                    speedup = rate / first.setdefault(case, rate)
            print(f"{workers:7}  {case:24}{cells[0]:>18}{speedup:9.2f}{cells[1]:>18}", flush=True)


if __name__ == "__main__":
    main()
