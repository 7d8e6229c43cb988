"""How long clients wait at half load, beside Redis and Valkey: `make bench-latency`.

One client writes in batches at a fixed rate: half of what the slowest of the servers can take from it. Others ask one
command at a time. Prints their waits in milliseconds, as medians of interleaved rounds.

Options: --rounds N · --seconds N
"""

import argparse
import statistics
import tempfile

from bench.node import cpu
from bench.node.expiry import batches, measure

SERVERS = ["slotward", "redis", "valkey"]
KEYS = 100_000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    parser.set_defaults(workers=1)
    chosen, trial = parser.parse_args(), parser.parse_args(["--seconds", "1"])
    writes = batches(0, KEYS, "", 1)
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
        servers = {name: process.start() for name, process in cpu.servers(folder).items() if name in SERVERS}
        rate = min(measure(server, trial, 0, writes, 0)[0] for server in servers.values()) / 2
        rounds = [{name: measure(server, chosen, rate, writes, 0)[-3:] for name, server in servers.items()}
                  for _ in range(chosen.rounds)]
        print(f"{rate:.0f} writes a second\n{'':10}{'median':>8}{'p99':>8}{'p99.9':>8}")
        for name, server in servers.items():
            medians = (statistics.median(column) for column in zip(*(one[name] for one in rounds), strict=True))
            print(f"{name:10}" + "".join(f"{wait:8.2f}" for wait in medians))
            server.kill()


if __name__ == "__main__":
    main()
