"""Keys that live for a moment, written as fast as the machine allows: `make bench-expiry`.

Prints how many a second there were, how many had ended and were still there, and how long other clients waited beside
those writes, with and without an end for the keys. Writes without one come at the rate that was reached before, and
in two ways: the same new keys, which stay; and as many keys as live at a time otherwise, which are overwritten.

Options: --rounds N, --seconds N, --live MS (how long a key lives), --rate N (a second, 0 = as fast as possible),
--hash-tag (all in one slot), --workers N (each gets a connection), --together N (keys of one MSETEX, in one slot),
--servers NAME,NAME.
"""

import argparse
import multiprocessing
import statistics
import time
from collections import deque

from bench.node import cpu  # The servers are the same.
from bench.node.stalls import probe
from support.harness import Process
from support.resp import Connection, encode

# Encoded commands, and the size of their replies.
Batches = list[tuple[bytes, int]]
Figures = tuple[float, ...]

PROBES = 2
PROBES_PER_SECOND = 2000
AT_ONCE = 1000
# Names come again when they have long ended, or not at all in a round.
NAMES = 3_000_000


def batches(live_ms: int, names: int, tag: str, together: int) -> Batches:
    """Commands as they are sent: making them takes longer than executing them."""
    end = ("PX", str(live_ms)) if live_ms else ()
    def command(first: int) -> tuple[object, ...]:
        if together == 1:
            return ("SET", f"{tag}short:{first:08d}", "value", *end)
        keys = [f"{tag or {first}}short:{number:08d}" for number in range(first, first + together)]
        return ("MSETEX", together, *(word for key in keys for word in (key, "value")), *end)
    reply = b"+OK\r\n" if together == 1 else b":1\r\n"
    return [(b"".join(encode(command(number)) for number in range(first, first + AT_ONCE, together)),
             len(reply) * AT_ONCE // together) for first in range(0, names, AT_ONCE)]


def write(port: int, seconds: float, rate: float, made: Batches, live_ms: int, workers: int) -> Figures:
    """Writes all the time. Keys a second, and the largest and mean share of those there that had ended."""
    connections = [Connection(port, timeout=120) for _ in range(workers)]
    written, recent, shares = 0, deque[tuple[float, int]](), []
    begun = time.perf_counter()
    look_at = begun + seconds / 4
    while (now := time.perf_counter()) < begun + seconds:
        if rate and (early := begun + written / rate - now) > 0:
            time.sleep(early)
        for connection in connections:
            commands, replies = made[written // AT_ONCE % len(made)]
            connection.send(commands)
            written += AT_ONCE
        for connection in connections:
            left = replies
            while left:
                left -= len(connection.socket.recv(left))
        now = time.perf_counter()
        recent.append((now, written))
        while len(recent) > 1 and recent[0][0] < now - live_ms / 1000:
            ended = recent.popleft()[1]
        if live_ms and now > look_at:
            look_at = now + 0.05
            there = connection.call("DBSIZE") - 1000  # The keys of the probes.
            shares.append(max(0, there - (written - ended)) / max(1, there))
    return written / (time.perf_counter() - begun), max(shares, default=0), sum(shares) / max(1, len(shares))


def measure(process: Process, chosen: argparse.Namespace, rate: float, made: Batches, live_ms: int) -> Figures:
    """What `write` says, and the waits of others beside it."""
    seconds, connection = chosen.seconds, Connection(process.port, timeout=120)
    connection.call("FLUSHALL", "SYNC")
    for number in range(1000):
        connection.call("SET", f"probe:{number}", "value")
    waits: multiprocessing.Queue[list[float]] = multiprocessing.Queue()
    connected = multiprocessing.Barrier(PROBES + 1)
    probes = [multiprocessing.Process(
        target=probe, args=(process.port, seed, seconds, PROBES_PER_SECOND / PROBES, connected, waits))
        for seed in range(PROBES)]
    for one in probes:
        one.start()
    connected.wait()
    said = write(process.port, seconds, rate, made, live_ms, chosen.workers)
    found = sorted(wait for _ in probes for wait in waits.get())
    for one in probes:
        one.join()
    return *said, *(found[int(len(found) * share)] for share in (0.5, 0.99, 0.999))


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    options.add_argument("--rounds", type=int, default=5)
    options.add_argument("--seconds", type=float, default=3)
    options.add_argument("--live", type=int, default=100)
    options.add_argument("--rate", type=int, default=0)
    options.add_argument("--hash-tag", action="store_true")
    options.add_argument("--workers", type=int, default=1)
    options.add_argument("--together", type=int, default=1, choices=[1, 10, 100])
    options.add_argument("--servers", default="slotward,redis,valkey")
    chosen = options.parse_args()
    tag = "{one}" if chosen.hash_tag else ""
    ending = batches(chosen.live, NAMES, tag, chosen.together)
    lasting = batches(0, NAMES, tag, chosen.together)
    print(f"{'':24}{'keys/s':>10}{'ended: most':>13}{'mean':>7}{'median ms':>11}{'p99':>8}{'p99.9':>8}")
    for name, process in cpu.in_turn(chosen.servers, "--io-threads", str(chosen.workers)):
        rounds: dict[str, list[Figures]] = {"with an end": [], "new, lasting": [], "overwritten": []}
        for _ in range(chosen.rounds):
            rounds["with an end"].append(measure(process, chosen, chosen.rate, ending, chosen.live))
            rate = rounds["with an end"][-1][0]
            rounds["new, lasting"].append(measure(process, chosen, rate, lasting, 0))
            living = max(1, int(rate * chosen.live / 1000) // AT_ONCE)
            rounds["overwritten"].append(measure(process, chosen, rate, lasting[:living], 0))
        rows = {kind: [statistics.median(column) for column in zip(*found, strict=True)]
                for kind, found in rounds.items()}
        for kind, (rate, most, mean, median, p99, p999) in rows.items():
            has_end = kind == "with an end"
            ended = f"{most:13.1%}{mean:7.1%}" if has_end else ""
            beside = "" if has_end else f"  p99.9 with an end: {rows['with an end'][-1] / p999:.2f} of that"
            print(f"{name:10}{kind:14}{rate:10.0f}{ended:20}{median:11.2f}{p99:8.2f}{p999:8.2f}{beside}", flush=True)


if __name__ == "__main__":
    main()
