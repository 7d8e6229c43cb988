"""What it costs to be watched: `make bench-watching`.

- `scrape`: the share of a core that one scrape a second takes, and what 1,000 a second do to the waits of clients.
- `console`: how soon the console shows a cluster with a million keys, and what browsing costs the nodes beside a `SCAN`
  of as many keys.

Options: --only scrape,console · --rounds N · --seconds N · --keys N
"""

import argparse
import json
import multiprocessing
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request

from bench.node.cpu import cpu_us
from bench.node.stalls import probe
from support import harness
from support.browser import browser
from support.harness import HOST
from support.resp import Connection

PROBES_PER_SECOND = 4000
PAGES = 50


def scrape(port: int, rate: int, seconds: float) -> None:
    """Asks for the metrics at fixed moments, on one connection, as Prometheus does."""
    with socket.create_connection((HOST, port)) as connection, connection.makefile("rb") as answers:
        begun = time.perf_counter()
        for number in range(int(rate * seconds)):
            time.sleep(max(0.0, begun + number / rate - time.perf_counter()))
            connection.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert b" 200 " in answers.readline()
            headers = dict(line.lower().split(b":", 1) for line in iter(answers.readline, b"\r\n"))
            answers.read(int(headers[b"content-length"]))
        time.sleep(max(0.0, begun + seconds - time.perf_counter()))


def waits_beside(node: harness.Process, port: int, rate: int, seconds: float) -> float:
    """The wait in milliseconds that one request in a thousand exceeds."""
    waits: multiprocessing.Queue[list[float]] = multiprocessing.Queue()
    connected = multiprocessing.Barrier(2)
    client = multiprocessing.Process(target=probe, args=(node.port, 1, seconds, PROBES_PER_SECOND, connected, waits))
    client.start()
    connected.wait()
    scrape(port, rate, seconds)
    found = sorted(waits.get())
    client.join()
    return found[int(len(found) * 0.999)]


def scrapes(folder: str, chosen: argparse.Namespace) -> None:
    port = harness.free_port()
    node = harness.node(folder, "--save", "", "--http-port", port, "--enable-debug-command", "yes").start()
    node.call("DEBUG", "POPULATE", chosen.keys)
    # Each command that was ever used has lines of its own.
    subprocess.run(["redis-benchmark", "-p", str(node.port), "-n", "2000", "-q"], check=True,
                           capture_output=True)

    def share(rate: int) -> float:
        before = cpu_us(node.pid)
        scrape(port, rate, chosen.seconds)
        return (cpu_us(node.pid) - before) / chosen.seconds / 1e6

    cost = statistics.median(share(1) - share(0) for _ in range(chosen.rounds))
    print(f"one scrape a second: {cost:.2%} of a core", flush=True)
    rounds = [[waits_beside(node, port, rate, chosen.seconds) for rate in (0, 1000)] for _ in range(chosen.rounds)]
    quiet, asked = (statistics.median(column) for column in zip(*rounds, strict=True))
    print(f"p99.9 of a client: {quiet:.2f} ms, beside 1,000 scrapes a second {asked:.2f} ms", flush=True)
    node.kill()


def browse(url: str) -> int:
    """Reads pages of keys as the page does. How many keys they had."""
    cursor, keys = None, 0
    opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
    headers = {"Sec-Fetch-Site": "same-origin", "Content-Type": "application/json"}
    for _ in range(PAGES):
        body = json.dumps({"cursor": cursor, "count": 1000}).encode()
        with opener.open(urllib.request.Request(f"{url}api/keys", body, headers)) as answer:
            page = json.load(answer)
        cursor, keys = page["cursor"], keys + len(page["keys"])
    return keys


def scan(masters: list[harness.Process], keys: int) -> None:
    """So many keys, in as many pages."""
    for master in masters:
        connection, cursor, left = Connection(master.port), 0, keys // len(masters)
        while left > 0:
            cursor, found = connection.call("SCAN", cursor, "COUNT", keys // PAGES)
            left -= len(found)
        connection.close()


def console(folder: str, chosen: argparse.Namespace) -> None:
    cluster = harness.Cluster(folder, options=("--save", ""))
    port = harness.free_port()
    cluster.nodes[0].command += ["--http-port", str(port)]
    url = f"http://{HOST}:{port}/console/"
    cluster.start().create()
    # As many keys as commands, nearly.
    subprocess.run(["redis-benchmark", "--cluster", "-p", str(cluster.nodes[0].port), "-n", str(chosen.keys),
                    "-P", "100", "-r", str(10**9), "SET", "user:{tag}:__rand_int__", "value"],
                   check=True, capture_output=True)
    with browser() as chromium:
        for view, role, name in [("topology", "link", cluster.nodes[0].address), ("keys", "treeitem", "user")]:
            times = []
            for _ in range(chosen.rounds):
                # With an empty cache.
                with chromium.page() as page:
                    begun = time.perf_counter()
                    page.goto(f"{url}#{view}", wait_until="commit")
                    page.get_by_role(role, name=name).first.wait_for()
                    times.append(time.perf_counter() - begun)
            print(f"first view of {view}: {statistics.median(times):.2f} s", flush=True)
    masters = [node for node in cluster.nodes if node.info("replication")["role"] == "master"]

    def executing_us() -> int:
        stats = (master.info("commandstats") for master in masters)
        return sum(one["usec"] for stat in stats for name, one in stat.items() if name != "cmdstat_info")

    rounds = []
    for _ in range(chosen.rounds):
        begun = executing_us()
        keys = browse(url)
        browsed = executing_us()
        scan(masters, keys)
        rounds.append((browsed - begun, executing_us() - browsed))
    browsing, scanning = (statistics.median(column) for column in zip(*rounds, strict=True))
    print(f"commands for {keys} keys take the nodes {browsing / 1000:.1f} ms, SCAN alone {scanning / 1000:.1f} ms")
    cluster.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="scrape,console")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--keys", type=int, default=1_000_000)
    chosen = parser.parse_args()
    for name, part in {"scrape": scrapes, "console": console}.items():
        if name in chosen.only.split(","):
            with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
                part(folder, chosen)


if __name__ == "__main__":
    main()
