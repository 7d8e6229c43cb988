"""What a snapshot costs: how long it takes, how much memory, what clients feel; and how long loading takes.

Beside Redis and Valkey, one server after the other, under the same load, half of it writes. `--keys N` keys of 16
bytes with values of 32; `--tag` puts six tenths of them under one hash tag; `--together` has two replicas
synchronise and the log rewritten at the same time; `--rounds N` turns without and with snapshots.

On a virtual machine others take processor time, which clients feel more than any snapshot. So waits are shown twice:
all of them, and those of the tenths of a second in which nothing was taken. Where the host gives out processor time by
quota, writing to its disk uses that up, and everything stands still for a while: `TMPDIR=/dev/shm` avoids this.
"""

import argparse
import math
import pathlib
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from support import harness  # noqa: E402
from bench.support import peer  # noqa: E402
from support.harness import HOST  # noqa: E402
from support.resp import Connection, encode  # noqa: E402

SECONDS, PER_SECOND, BEATS = 8, 20_000, 1000
MEMORY_WATCHERS = [path.with_name("schedstat") for path in pathlib.Path("/proc").glob("[0-9]*/comm")
                   if path.read_text().startswith("kdamond")]


def commands(path, keys, tag):
    """The keys as commands, for `redis-cli --pipe`."""
    with open(path, "wb") as file:
        for start in range(0, keys, 10_000):
            part = []
            for number in range(start, min(start + 10_000, keys)):
                name = b"{t}:%012d" % number if tag and number % 10 < 6 else b"key:%012d" % number
                part.append(b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$32\r\n%032d\r\n" % (len(name), name, number))
            file.write(b"".join(part))


def load(port, keys, tag):
    """Prints clients' waits under 20,000 requests a second, half of them writes, for some seconds: a line for each
    tenth of a second, what other machines took of it and the milliseconds of each batch."""
    connections = [Connection(port, timeout=60) for _ in range(10)]
    name, draw, waits, taken = "{t}" if tag else "key", random.Random(1), [], taken_by_others()
    begun = time.monotonic()
    for beat in range(SECONDS * BEATS):
        batch = []
        for number in range(PER_SECOND // BEATS):
            key = f"{name}:{draw.randrange(keys):012}"
            batch.append(encode(["GET", key] if number % 2 else ["SET", key, "x" * 32]))
        time.sleep(max(0.0, begun + beat / BEATS - time.monotonic()))
        connection, sent = connections[beat % len(connections)], time.monotonic()
        connection.send(b"".join(batch))
        for _ in batch:
            connection.read()
        waits.append(1000 * (time.monotonic() - sent))
        if len(waits) == BEATS // 10:
            before, taken = taken, taken_by_others()
            print(taken - before, *(f"{wait:.3f}" for wait in waits))
            waits.clear()


def taken_by_others():
    """Milliseconds for which a processor was ready to run, but another machine had it (`proc(5)`, steal); and for which
    Linux itself looked through the memory (DAMON): nobody can interrupt that, not even to answer a client."""
    stolen = 10 * int(pathlib.Path("/proc/stat").read_text().split(maxsplit=9)[8])
    return stolen + sum(int(path.read_text().split()[0]) for path in MEMORY_WATCHERS) // 1_000_000


def measure(name, command, folder, filling, options):
    port, keys, tag = harness.free_port(), options.keys, options.tag
    folder = pathlib.Path(folder) / name
    start = [*command, "--port", port, "--dir", folder, "--bind", HOST, "--save", ""]
    server = harness.Process(start, port, folder).start()
    try:
        with open(filling, "rb") as file:
            subprocess.run(["redis-cli", "-h", HOST, "-p", str(port), "--pipe"], stdin=file,
                           check=True, capture_output=True)
        rows, quiet, busy = [], [], []
        # In turns: what else goes on in the machine meets both alike.
        for _ in range(options.rounds):
            saves = Saves(server)
            quiet += waits(port, keys, tag, saves.look)
            saves.begin()
            replicas = begin_more(command, folder, server) if options.together else []
            busy += waits(port, keys, tag, saves.look)
            rows.append((saves.finish(), saves.peak - saves.resident))
            for replica in replicas:
                replica.kill()
        took, extra = (statistics.median(column) for column in zip(*rows))
        server.client(socket_timeout=600).execute_command("SAVE")
        server.kill()
        begun = time.monotonic()
        server.start(wait=False)
        harness.eventually(lambda: server.client().dbsize() > 0, "the data", 600)
        again = time.monotonic() - begun
        print(f"{name:12} save {took:5.1f} s  extra {extra / 1e6:6.0f} MB  load {again:5.1f} s")
        for which, taken_max in (("all", math.inf), ("undisturbed", 0)):
            print(f"  p50/p99.9/max, {which:12} quiet {summary(quiet, taken_max)}  busy {summary(busy, taken_max)}",
                  flush=True)
    finally:
        server.kill()


def waits(port, keys, tag, look):
    """What `load` prints in a process of its own: for each tenth of a second what others took, and the waits.
    Meanwhile it looks again and again."""
    command = [sys.executable, __file__, "--load", str(port), "--keys", str(keys), *(["--tag"] if tag else [])]
    with ThreadPoolExecutor() as pool:
        loading = pool.submit(subprocess.run, command, stdout=subprocess.PIPE, text=True, check=True)
        while not loading.done():
            look()
    lines = loading.result().stdout.splitlines()
    return [(int(taken), [float(wait) for wait in found]) for taken, *found in map(str.split, lines)]


def summary(tenths, taken_max):
    """Median, 99.9 % and the longest wait, and of how many batches."""
    found = sorted(wait for taken, part in tenths if taken <= taken_max for wait in part)
    if not found:
        return "never"
    shares = (found[int(len(found) * share)] for share in (0.5, 0.999))
    return "/".join(f"{wait:.2f}" for wait in (*shares, found[-1])) + f" ms of {len(found):,}"


class Saves:
    """One snapshot after the other, so that clients feel it all the time."""

    def __init__(self, server):
        self.server, self.connection = server, Connection(server.port, timeout=120)
        self.resident = self.peak = 0
        self.begun = self.took = None

    def begin(self):
        self.resident = self.peak = harness.resident_bytes(self.server.pid)
        self.connection.call("BGSAVE")
        self.begun = time.monotonic()

    def is_running(self):
        return b"rdb_bgsave_in_progress:1" in self.connection.call("INFO", "persistence")

    def look(self):
        """Notes the memory; begins the next snapshot if the last is complete. Clients feel what this costs, too: it
        is to be done without snapshots as well."""
        children = pathlib.Path(f"/proc/{self.server.pid}/task/{self.server.pid}/children").read_text()
        private = sum(private_bytes(pid) for pid in children.split())
        self.peak = max(self.peak, harness.resident_bytes(self.server.pid) + private)
        time.sleep(0.2)
        if not self.is_running() and self.begun:
            self.took = self.took or time.monotonic() - self.begun
            self.connection.call("BGSAVE")

    def finish(self):
        """Waits for the last one; how long the first took, in seconds."""
        harness.eventually(lambda: not self.is_running(), "the last snapshot", 120)
        self.connection.close()
        return self.took or time.monotonic() - self.begun


def begin_more(command, folder, master):
    """Two replicas that need all data, and a rewrite of the log."""
    replicas = []
    for number in range(2):
        port, place = harness.free_port(), folder / f"replica-{number}"
        start = [*command, "--port", port, "--dir", place, "--bind", HOST, "--save", ""]
        replicas.append(harness.Process(start, port, place).start())
        replicas[-1].call("REPLICAOF", HOST, master.port)
    master.call("BGREWRITEAOF")
    return replicas


def private_bytes(pid):
    """What a forked process does not share."""
    try:
        text = pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text()
    except OSError:
        return 0
    return sum(int(kb) * 1024 for kb in re.findall(r"Private_Dirty: +(\d+) kB", text))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=5_000_000)
    parser.add_argument("--tag", action="store_true")
    parser.add_argument("--together", action="store_true")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only")
    parser.add_argument("--load", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.load:
        load(options.load, options.keys, options.tag)
        return
    servers = {"slotward": [harness.BINARY, "server"]}
    servers |= {name: peer.command(name) for name in harness.peers()}
    with tempfile.TemporaryDirectory() as folder:
        filling = pathlib.Path(folder) / "commands"
        commands(filling, options.keys, options.tag)
        for name, command in servers.items():
            if options.only in (None, name):
                measure(name, command, folder, filling, options)


if __name__ == "__main__":
    main()
