"""CPU time of whole deployments and real applications, beside Redis and Valkey: `make bench-deployments`.

A figure is the CPU time of all server processes together. The cluster has three masters and three replicas, and with
Slotward three sentinels. The applications use a master and a replica, both with an AOF. Figures are medians of
interleaved rounds, and a ratio below 1 means that Slotward needs less than the better peer. Thread switches and
system calls stand beside the time, because their price differs between machines.
"""

import argparse
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from bench.node.cpu import cpu_us
from bench.node.workloads import SERVERS, server_command
from support import harness

BENCHMARK = harness.ROOT / ".venv/redis/bin/redis-benchmark"
RUN_APPLICATION = harness.ROOT / "bench/applications/run"
IDLE_SECONDS = 3
# The command, the pipeline depth and the number of commands.
CLUSTER_LOADS = [("set", 1, 60_000), ("get", 1, 60_000), ("set", 16, 500_000), ("get", 16, 500_000)]
# The row, the application, its number of operations, and Slotward's workers.
APPLICATIONS = [
    ("BullMQ job", "bullmq", 4000, 1),
    ("BullMQ job, 12 workers", "bullmq", 4000, harness.PRODUCTION_WORKERS),
    ("Celery task", "celery", 1000, 1),
    ("Django request with a session", "django", 3000, 1),
]

# A row, and its microseconds, thread switches and system calls per operation.
Figure = tuple[str, tuple[float, ...]]
# Measures the processes while a command does a number of operations.
Meter = Callable[..., tuple[float, ...]]


def start(name: str, cleanup: ExitStack, *options: object) -> harness.Process:
    folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="slotward-bench-")))
    port = harness.free_port()
    common = ["--port", port, "--bind", harness.HOST, "--dir", folder, "--save", "", "--repl-diskless-sync-delay", 0]
    process = harness.Process([*server_command(name), *common, *options], port, folder)
    cleanup.callback(process.kill)
    return process.start()


def wait_for_replicas(nodes: Sequence[harness.Process], count: int) -> None:
    def linked() -> int:
        return sum(node.info("replication").get("master_link_status") == "up" for node in nodes)

    harness.eventually(lambda: linked() == count, "the replicas")


def start_cluster(name: str, cleanup: ExitStack) -> list[harness.Process]:
    """Returns all processes, the nodes first."""
    options: list[object] = ["--cluster-enabled", "yes", "--io-threads", 1]
    sentinels = []
    if name == "slotward":
        sentinels = harness.sentinels(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="slotward-bench-")))
        for sentinel in sentinels:
            cleanup.callback(sentinel.kill)
            sentinel.start(wait=False)
        nodes = [start(name, cleanup, *options, "--sentinels", harness.sentinel_list(sentinels)) for _ in range(6)]
    else:
        nodes = [start(name, cleanup, *options, "--cluster-port", harness.free_port()) for _ in range(6)]
    addresses = [node.address for node in nodes]
    harness.redis_cli("--cluster", "create", *addresses, "--cluster-replicas", 1, "--cluster-yes")
    wait_for_replicas(nodes, 3)
    # Until the nodes agree on the slots, and nothing is left of the start.
    time.sleep(3)
    return nodes + sentinels


def switches(process: harness.Process) -> int:
    """Those of its present threads, voluntary or not."""
    total = 0
    for status in Path(f"/proc/{process.pid}/task").glob("*/status"):
        with suppress(OSError):
            total += sum(map(int, re.findall(r"ctxt_switches:\s+(\d+)", status.read_text())))
    return total


def cost(processes: Sequence[harness.Process], operations: int, *command: object) -> tuple[float, float]:
    def totals() -> tuple[float, int]:
        return sum(cpu_us(process.pid) for process in processes), sum(map(switches, processes))

    before = totals()
    subprocess.run([*map(str, command)], check=True, stdout=subprocess.DEVNULL, timeout=180)
    after = totals()
    return (after[0] - before[0]) / operations, (after[1] - before[1]) / operations


def cost_with_calls(processes: Sequence[harness.Process], operations: int, *command: object) -> tuple[float, ...]:
    """Counting system calls slows them down, so they are counted in a second run."""
    timed = cost(processes, operations, *command)
    pids = ",".join(str(process.pid) for process in processes)
    with tempfile.NamedTemporaryFile("r") as output:
        counter = ["perf", "stat", "-x,", "-o", output.name, "-e", "raw_syscalls:sys_enter", "-p", pids, "--"]
        cost(processes, operations, *counter, *command)
        return *timed, int(output.read().splitlines()[-1].partition(",")[0]) / operations


def measure_cluster(meter: Meter, name: str) -> Iterator[Figure]:
    with ExitStack() as cleanup:
        processes = start_cluster(name, cleanup)
        yield "Cluster, idle, per millisecond", meter(processes, IDLE_SECONDS * 1000, "sleep", IDLE_SECONDS)
        for command, depth, count in CLUSTER_LOADS:
            row = f"Cluster, {command.upper()}" + (f" in pipelines of {depth}" if depth > 1 else "")
            load = ["-t", command, "-P", depth, "-n", count, "-r", 100_000, "-d", 100, "-q"]
            yield row, meter(processes, count, BENCHMARK, "--cluster", "-p", processes[0].port, *load)


def measure_application(row: str, application: str, count: int, workers: int, meter: Meter,
                        name: str) -> Iterator[Figure]:
    options = ["--appendonly", "yes", "--io-threads", workers if name == "slotward" else 1]
    with ExitStack() as cleanup:
        master = start(name, cleanup, *options)
        nodes = [master, start(name, cleanup, *options, "--replicaof", harness.HOST, master.port)]
        wait_for_replicas(nodes, 1)
        yield row, meter(nodes, count, RUN_APPLICATION, application, master.port, count)


def report(measure: Callable[[str], Iterator[Figure]], rounds: int) -> None:
    figures: dict[str, dict[str, list[tuple[float, ...]]]] = defaultdict(lambda: defaultdict(list))
    for _ in range(rounds):
        for name in SERVERS:
            for row, figure in measure(name):
                figures[row][name].append(figure)
    for row, by_server in figures.items():
        medians = (map(statistics.median, zip(*by_server[name], strict=True)) for name in SERVERS)
        (ours, *peers), *counters = zip(*medians, strict=True)
        counts = " | ".join(", ".join(f"{count:.2f}" for count in counter) for counter in counters)
        cells = " | ".join(f"{micros:.1f}" for micros in (ours, *peers))
        print(f"| {row} | {cells} | {ours / min(peers):.2f} | {counts} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--system-calls", action="store_true", help="also count them; needs root and perf")
    parser.add_argument("names", nargs="*", default=[""], help="run deployments whose name contains any of these")
    options = parser.parse_args()
    deployments: dict[str, Callable[[Meter, str], Iterator[Figure]]] = {"Cluster": measure_cluster}
    deployments |= {application[0]: partial(measure_application, *application) for application in APPLICATIONS}
    selected = [name for name in deployments if any(part.lower() in name.lower() for part in options.names)]
    if not selected:
        sys.exit("\n  ".join(["bench: no deployment matches; choose from:", *deployments]))
    if "redis-8.8" not in harness.peers():
        sys.exit("bench: Redis 8.8 is missing: install micromamba, then run `make test-tools`")
    print(f"Microseconds of CPU time. Medians of {options.rounds} rounds.\n")
    counters = ["Thread switches of each", *["System calls of each"] * options.system_calls]
    print(f"| Deployment | {' | '.join([*SERVERS.values(), 'Ratio', *counters])} |")
    print("|---|--:|--:|--:|--:|" + "--:|" * len(counters))
    for name in selected:
        report(partial(deployments[name], cost_with_calls if options.system_calls else cost), options.rounds)


if __name__ == "__main__":
    main()
