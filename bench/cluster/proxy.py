"""CPU time of a GET through the proxy ports, on both nodes together: `make bench-proxy`."""

import argparse
import contextlib
import statistics
import subprocess
import tempfile

from bench.node.cpu import cpu_us
from support import harness

# The second node of a cluster owns this tag.
KEY = "{a}:__rand_int__"
REQUESTS = {16: 3_000_000, 1: 300_000}

Route = tuple[int, list[harness.Process]]


def benchmark(port: int, depth: int, *command: str) -> None:
    options = ["-p", port, "-P", depth, "-n", REQUESTS[depth], "-c", 50, "-r", 100_000]
    subprocess.run(["redis-benchmark", *map(str, options), *command], check=True, capture_output=True)


def measure(route: Route, depth: int) -> float:
    port, nodes = route
    before = sum(cpu_us(node.pid) for node in nodes)
    benchmark(port, depth, "GET", KEY)
    return float(sum(cpu_us(node.pid) for node in nodes) - before) / REQUESTS[depth]


def start_routes(stack: contextlib.ExitStack, before: str | None) -> dict[str, Route]:
    folder = stack.enter_context(tempfile.TemporaryDirectory())

    def start(*options: object, binary: str | None = None) -> harness.Process:
        node: harness.Process = harness.node(folder, "--save", "", "--io-threads", 1, *options)
        node.command[0] = binary or node.command[0]
        stack.callback(node.start().kill)
        return node

    forwarded, local, relayed = (harness.free_port() for _ in range(3))
    entry, owner = (start("--cluster-enabled", "yes", "--proxy-port", port) for port in (forwarded, local))
    harness.join([entry, owner])
    master = start()
    replica = start("--replicaof", harness.HOST, master.port, "--proxy-port", relayed)
    routes = {
        "cluster, client port": (owner.port, [owner]),
        "cluster, proxy port of the owner": (local, [owner]),
        "cluster, forwarded": (forwarded, [entry, owner]),
        "group, client port": (master.port, [master]),
        "group, relayed": (relayed, [replica, master]),
    }
    for name, binary in {"single, before": before, "single, now": None}.items() if before else ():
        node = start(binary=binary)
        routes[name] = (node.port, [node])
    for port, _ in routes.values():
        benchmark(port, 16, "SET", KEY, "x" * 32)
    return routes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--before", help="another binary, to compare the client ports")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        routes = start_routes(stack, options.before)
        for depth in REQUESTS:
            rounds = [{name: measure(route, depth) for name, route in routes.items()} for _ in range(options.rounds)]
            baselines: dict[str, float] = {}
            for name in routes:
                micros = statistics.median(costs[name] for costs in rounds)
                ratio = micros / baselines.setdefault(name.partition(",")[0], micros)
                print(f"depth {depth:2}  {name:34}{micros:7.3f} µs {ratio:6.2f}", flush=True)


if __name__ == "__main__":
    main()
