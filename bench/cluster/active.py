"""The cost of active-active replication, its metadata and its lag: `make bench-active`."""

import argparse
import concurrent.futures
import pathlib
import statistics
import subprocess
import tempfile
import time

from bench.cluster.regions import ROUND_TRIP_MS, lag_p99_ms
from bench.node.cpu import cpu_us
from support.active import active_regions, drive, settle
from support.harness import eventually
from support.regions import Region, disconnected, two_regions
from support.wires import distant_sites

REQUESTS = 600_000
ELEMENTS = 500_000
IDLE_S = 5


def workers_us(pid: int) -> float:
    """The time of the one worker that serves clients. The next one sends and merges deltas."""
    threads = pathlib.Path(f"/proc/{pid}/task").iterdir()
    (worker,) = (thread for thread in threads if (thread / "comm").read_text().strip() == "worker-0")
    return int((worker / "schedstat").read_text().split()[0]) / 1000


def cost(region: Region, command: str) -> list[float]:
    """Per command on the master: microseconds in its workers and in all its threads, and bytes in its log."""
    (master,) = region.masters()

    def totals() -> tuple[float, float, float]:
        return workers_us(master.pid), cpu_us(master.pid), master.info("replication")["master_repl_offset"]

    before = totals()
    options = ["-p", master.port, "-P", 16, "-n", REQUESTS, "-r", 100_000, "-d", 32, "-t", command]
    subprocess.run(["redis-benchmark", *map(str, options)], check=True, capture_output=True)
    eventually(lambda: not any(region.infos("metadata_bytes")), "stable data")
    return [(end - start) / REQUESTS for start, end in zip(before, totals())]


def measure_cost(folder: pathlib.Path, rounds: int) -> None:
    with (active_regions(folder / "active", replicas=1) as (east, _),
          two_regions(folder / "alone", follow=False, replicas=1) as (alone, _),
          concurrent.futures.ThreadPoolExecutor() as pool):
        for command in ("set", "get"):
            costs = [list(pool.map(cost, (alone, east), [command] * 2)) for _ in range(rounds + 1)][1:]
            for column, name in enumerate(("µs in workers", "µs in all threads", "bytes in the log")):
                before, after = (statistics.median(pair[side][column] for pair in costs) for side in (0, 1))
                print(f"{command.upper()}, {name}: {before:.3f} alone, {after:.3f} active")


def measure_idle(folder: pathlib.Path, rounds: int) -> None:
    with active_regions(folder, replicas=1) as (east, west):
        drive(east, [("SET", f"key:{number}", 1) for number in range(100_000)])
        settle(east, west)
        (master,) = east.masters()
        shares = []
        for _ in range(rounds):
            before = cpu_us(master.pid)
            time.sleep(IDLE_S)
            shares.append((cpu_us(master.pid) - before) / IDLE_S / 1e6)
        print(f"an idle master: {statistics.median(shares):.1%} of a core")


def measure_metadata(folder: pathlib.Path, _rounds: int) -> None:
    """The memory that is freed when changes become stable. The names of each element have 12 bytes."""
    loads = {"string": [("SET", f"{number:012}", 1) for number in range(ELEMENTS)],
             "field": [("HSET", f"{number // 10:010}", f"f{number % 10}", 1) for number in range(ELEMENTS)]}
    with active_regions(folder, options=("--maxmemory", "4gb")) as (east, west):
        for name, commands in loads.items():
            with disconnected(east, west):
                drive(east, commands)
                held, estimate = east.nodes[0].info("memory")["used_memory"], east.infos("metadata_bytes")[0]
            eventually(lambda: not any(east.infos("metadata_bytes")), "stable data")
            freed = held - east.nodes[0].info("memory")["used_memory"]
            print(f"metadata per changed {name}: {freed / ELEMENTS:.0f} bytes ({estimate / ELEMENTS:.0f} estimated)")


def measure_distance(folder: pathlib.Path, rounds: int) -> None:
    with (distant_sites(ROUND_TRIP_MS) as (sites, _),
          active_regions(folder, sites=sites, replicas=1) as (east, west)):
        # The first round opens TCP's congestion window.
        ages = [lag_p99_ms(east, west)[0] for _ in range(rounds + 1)][1:]
        print(f"lag at 10 MB/s, p99: {statistics.median(ages):.0f} ms ({max(ages):.0f} at worst)")


def main() -> None:
    parts = {"cost": measure_cost, "idle": measure_idle, "metadata": measure_metadata, "distance": measure_distance}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", choices=parts)
    options = parser.parse_args()
    for name in [options.only] if options.only else parts:
        with tempfile.TemporaryDirectory() as folder:
            parts[name](pathlib.Path(folder), options.rounds)


if __name__ == "__main__":
    main()
