"""The cost of a follower, its lag, and the pause of a switch: `make bench-regions`."""

import argparse
import concurrent.futures
import os
import pathlib
import statistics
import subprocess
import tempfile
import time

from bench.node.cpu import cpu_us
from support import resp
from support.command_table import Client
from support.regions import Region, two_regions
from support.wires import distant_sites

REQUESTS = 1_500_000
ROUND_TRIP_MS = 150
BYTES_PER_SECOND = 10_000_000
VALUE_BYTES = 1000
TICK_S = 0.01


def workers_us(pid: int) -> float:
    threads = pathlib.Path(f"/proc/{pid}/task").iterdir()
    return sum(int((thread / "schedstat").read_text().split()[0])
               for thread in threads if (thread / "comm").read_text().startswith("worker")) / 1000


def set_cost(region: Region, follower: Region | None) -> tuple[float, float]:
    """Microseconds per SET on the master: in its workers, and in all its threads."""
    (master,) = region.masters()
    workers, total = workers_us(master.pid), cpu_us(master.pid)
    options = ["-p", master.port, "-P", 16, "-n", REQUESTS, "-r", 100_000, "-d", 32, "-t", "set"]
    subprocess.run(["redis-benchmark", *map(str, options)], check=True, capture_output=True)
    if follower:
        follower.wait_following()
    return (workers_us(master.pid) - workers) / REQUESTS, (cpu_us(master.pid) - total) / REQUESTS


def measure_cost(folder: pathlib.Path, rounds: int) -> None:
    with (two_regions(folder / "paired", replicas=1, options=("--save", "")) as (east, west),
          two_regions(folder / "alone", follow=False, replicas=1, options=("--save", "")) as (alone, _),
          concurrent.futures.ThreadPoolExecutor() as pool):
        # Both loads run at once, so that the follower's processes disturb both masters' caches equally.
        costs = [list(pool.map(set_cost, (alone, east), (None, west))) for _ in range(rounds + 1)][1:]
        assert sum(west.infos("slots_copied")) == 16384
    for column, name in enumerate(("workers", "all threads")):
        before, after = (statistics.median(pair[side][column] for pair in costs) for side in (0, 1))
        print(f"SET, {name}: {before:.3f} µs alone, {after:.3f} µs with a follower ({after / before - 1:+.1%})")


def lag_p99_ms(east: Region, west: Region, seconds: float = 10) -> tuple[float, float]:
    """The age of the follower's data under incompressible writes, and the bound that it reports."""
    with east.inside():
        writer = Client(east.masters()[0])
    with west.inside():
        reader = west.masters()[0].client(single_connection_client=True)
    ages, bounds, started = [], [], time.monotonic()
    for tick in range(int(seconds / TICK_S)):
        time.sleep(max(0, started + tick * TICK_S - time.monotonic()))
        keys = (f"{tick % 100}:{index}" for index in range(int(BYTES_PER_SECOND * TICK_S / VALUE_BYTES)))
        writer.pipeline([*(("SET", key, os.urandom(VALUE_BYTES)) for key in keys), ("SET", "time", time.monotonic())])
        written = float(reader.get("time") or 0)
        ages.append((time.monotonic() - max(written, started)) * 1000)
        bounds.append(reader.info("regions")["region_lag_ms"])
    assert time.monotonic() - started < seconds * 1.05, "the client did not reach the rate"
    return statistics.quantiles(ages, n=100)[-1], statistics.quantiles(bounds, n=100)[-1]


def pause_ms(old: Region, new: Region) -> float:
    """How long the old primary holds the write that it then refuses."""
    new.wait_following()
    with old.inside(), concurrent.futures.ThreadPoolExecutor() as pool:
        client, switch = Client(old.masters()[0]), pool.submit(new.run, "switch")
        acknowledged = time.monotonic()
        while not isinstance(client.call("INCR", "counter"), resp.Error) and not switch.done():
            acknowledged = time.monotonic()
            time.sleep(0.001)
        seconds = time.monotonic() - acknowledged
        switch.result()
    return seconds * 1000


def measure_distance(folder: pathlib.Path, rounds: int) -> None:
    with (distant_sites(ROUND_TRIP_MS) as (sites, _),
          two_regions(folder, sites=sites, replicas=1, options=("--save", "")) as (east, west)):
        # The first round opens TCP's congestion window.
        lags = [lag_p99_ms(east, west) for _ in range(rounds + 1)][1:]
        age, bound = map(statistics.median, zip(*lags, strict=True))
        print(f"lag at 10 MB/s, p99: {age:.0f} ms ({max(lags)[0]:.0f} at worst); reported bound: {bound:.0f} ms")
        pauses = [pause_ms(west, east) if number % 2 else pause_ms(east, west) for number in range(rounds)]
        print(f"write pause of a planned switch: {statistics.median(pauses):.0f} ms")


def main() -> None:
    parts = {"cost": measure_cost, "distance": measure_distance}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", choices=parts)
    options = parser.parse_args()
    for name in [options.only] if options.only else parts:
        with tempfile.TemporaryDirectory() as folder:
            parts[name](pathlib.Path(folder), options.rounds)


if __name__ == "__main__":
    main()
