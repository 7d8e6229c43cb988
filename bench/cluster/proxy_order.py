"""What the order of writes costs a bulk load through a cluster's proxy port: `make bench-proxy-order`."""

import argparse
import contextlib
import os
import statistics
import subprocess
import tempfile
import time

from support import harness, proxy

ORDERS = ("slot", "writes")
# The number of connections, and the key of each SET.
LOADS = {
    "1 connection, random keys": (1, "key:__rand_int__"),
    "1 connection, one hash tag": (1, "{a}:__rand_int__"),
    "50 connections, random keys": (50, "key:__rand_int__"),
}


def measure(entry: harness.Process, order: str, load: tuple[int, str], requests: int) -> float:
    """Returns the SETs per second."""
    connections, key = load
    entry.call("CONFIG", "SET", "proxy-order", order)
    port = entry.client().config_get("proxy-port")["proxy-port"]
    options = ["-p", port, "-P", 100, "-n", requests, "-c", connections, "-r", 100_000]
    started = time.monotonic()
    subprocess.run(["redis-benchmark", *map(str, options), "SET", key, "x" * 32], check=True, capture_output=True)
    return requests / (time.monotonic() - started)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=1_000_000, help="per load and round")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        cluster = harness.Cluster(folder, replicas=0, options=("--save", "", "--io-threads", 1), sentinel_count=1)
        entry = stack.enter_context(proxy.running(cluster)).nodes[0]
        for name, load in LOADS.items():
            rounds = [[measure(entry, order, load, options.requests) for order in ORDERS]
                      for _ in range(options.rounds)]
            unordered, ordered = (statistics.median(rates) for rates in zip(*rounds))
            ratios = [slot / writes for slot, writes in rounds]
            print(f"{name:30}slot {unordered:9.0f}/s  writes {ordered:9.0f}/s  time x{statistics.median(ratios):.2f} "
                  f"({min(ratios):.2f} to {max(ratios):.2f})  load average {os.getloadavg()[0]:.1f}", flush=True)


if __name__ == "__main__":
    main()
