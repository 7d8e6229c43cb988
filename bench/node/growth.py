"""How time grows with the work, beside Redis: `make growth`.

Each case does a job of n parts, of 10 n and of 100 n, on servers of their own. Ten times the work may take 15 times
as long, and no more than 1.5 times what the peer needs; whatever does is listed, and the exit status is 1. What took
less than a few milliseconds is not judged.

Options: --only NAME,NAME, --peer NAME (of those that the tests install), --sizes N (how many of the three).
"""

import argparse
import dataclasses
import itertools
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator

from bench.support import peer
from support import harness
from support.resp import Connection, Error, encode

GROWTH_MAX = 15.0
PEER_MAX = 1.5
# Below this the clock, the scheduler and the connection are what is measured.
JUDGED_MS = 4.0
ROUNDS = 3
BATCH = 2000

Command = tuple[str | bytes | int, ...]


def send(connection: Connection, commands: Iterable[Command]) -> None:
    """Sends commands without waiting for each reply."""
    batch: list[bytes] = []

    def flush() -> None:
        connection.send(b"".join(batch))
        for _ in batch:
            reply = connection.read()
            assert not isinstance(reply, Error), reply
        batch.clear()

    for command in commands:
        batch.append(encode([part if isinstance(part, bytes) else str(part) for part in command]))
        if len(batch) == BATCH:
            flush()
    flush()


def pieces(command: str, key: str, parts: Iterable[Command], at_once: int = 1000) -> Iterator[Command]:
    """One command for so many parts."""
    piece: list[str | bytes | int] = []
    for count, part in enumerate(parts, 1):
        piece.extend(part)
        if count % at_once == 0:
            yield (command, key, *piece)
            piece = []
    if piece:
        yield (command, key, *piece)


@dataclasses.dataclass(frozen=True)
class Case:
    """A job: what it finds, what is measured, and what has to go before it is measured again."""

    size: int
    work: Callable[[int], Iterable[Command]]
    before: Callable[[int], Iterable[Command]] = lambda n: ()
    after: Callable[[int], Iterable[Command]] = lambda n: ()


def keys(n: int) -> Iterator[Command]:
    return (("SET", f"key:{i}", "value") for i in range(n))


def members(command: str, key: str, part: Callable[[int], Command]) -> Callable[[int], Iterator[Command]]:
    return lambda n: pieces(command, key, (part(i) for i in range(n)))


def library(i: int) -> Command:
    return ("FUNCTION", "LOAD", f"#!lua name=l{i}\nredis.register_function('f{i}', function() return 1 end)")


numbers = members("RPUSH", "list", lambda i: (i * 7919 % 1_000_003,))
flush = [("FLUSHALL",)]

CASES = {
    "SET": Case(2000, keys, after=lambda n: flush),
    "SCAN": Case(2000, lambda n: [("SCAN", 0, "COUNT", n)], keys),
    "KEYS": Case(2000, lambda n: [("KEYS", "*9*")], keys),
    "RANDOMKEY": Case(200, lambda n: [("RANDOMKEY",)] * n, lambda n: keys(100)),
    "FLUSHALL": Case(2000, lambda n: flush, keys, after=keys),
    "RPUSH": Case(5000, numbers, after=lambda n: flush),
    "SORT": Case(1000, lambda n: [("SORT", "list")], numbers),
    "SORT GET": Case(50, lambda n: [("SORT", "list", *(["GET", "#"] * n))],
                     lambda n: [("RPUSH", "list", *range(50))]),
    "LINSERT": Case(30, lambda n: (("LINSERT", "list", "AFTER", 5, "x") for _ in range(n)),
                    lambda n: [("RPUSH", "list", *range(10))]),
    "COPY list": Case(10_000, lambda n: [("COPY", "list", "copy", "REPLACE")], numbers),
    "SADD": Case(5000, members("SADD", "set", lambda i: (f"m{i}",)), after=lambda n: flush),
    "SINTER": Case(2000, lambda n: [("SINTER", "set", "other")],
                   lambda n: [*members("SADD", "set", lambda i: (f"m{i}",))(n),
                              *members("SADD", "other", lambda i: (f"m{i * 2}",))(n)]),
    "ZADD": Case(2000, members("ZADD", "zset", lambda i: (i * 7919 % 100_003, f"m{i}")), after=lambda n: flush),
    "ZUNIONSTORE": Case(5, lambda n: [("ZUNIONSTORE", "out", n, *(f"z{i}" for i in range(n)))],
                        lambda n: (("ZADD", f"z{i}", *(part for j in range(500) for part in (j, f"m{j}")))
                                   for i in range(n))),
    "HSET": Case(5000, members("HSET", "hash", lambda i: (f"f{i}", i)), after=lambda n: flush),
    "XADD": Case(2000, lambda n: (("XADD", "stream", "*", "f", i) for i in range(n)), after=lambda n: flush),
    "BITCOUNT": Case(500_000, lambda n: [("BITCOUNT", "bits")], lambda n: [("SETRANGE", "bits", n, "x")]),
    "BITPOS": Case(500_000, lambda n: [("BITPOS", "bits", 1)], lambda n: [("SETRANGE", "bits", n, "x")]),
    "BITOP": Case(100_000, lambda n: [("BITOP", "XOR", "out", "bits", "more")],
                  lambda n: [("SETRANGE", "bits", n, "x"), ("SETRANGE", "more", n, "y")]),
    "PFMERGE": Case(10, lambda n: [("PFMERGE", "out", *(f"h{i}" for i in range(n)))],
                    lambda n: (("PFADD", f"h{i}", *range(i, i + 2000)) for i in range(n))),
    "PFCOUNT": Case(10, lambda n: [("PFCOUNT", *(f"h{i}" for i in range(n)))],
                    lambda n: (("PFADD", f"h{i}", *range(i, i + 2000)) for i in range(n))),
    "WATCH": Case(300, lambda n: [("WATCH", *(f"k{i}" for i in range(n)))], after=lambda n: [("UNWATCH",)]),
    "MGET": Case(2000, lambda n: [("MGET", *(f"key:{i}" for i in range(n)))], keys),
    "users": Case(100, lambda n: (("ACL", "SETUSER", f"u{i}", "on", ">p", f"~k{i}*", "+@all") for i in range(n)),
                  after=lambda n: [("ACL", "DELUSER", *(f"u{i}" for i in range(n)))]),
    "libraries": Case(50, lambda n: map(library, range(n)), after=lambda n: [("FUNCTION", "FLUSH")]),
    "new scripts beside": Case(300, lambda n: (("EVAL", f"return {time.time_ns() + i}", 0) for i in range(500)),
                               lambda n: (("SCRIPT", "LOAD", f"return -{i}") for i in range(n))),
}


def milliseconds(server: harness.Process, case: Case, n: int) -> float:
    """The median time of some rounds."""
    connection = Connection(server.port, timeout=300)
    send(connection, [("FLUSHALL",), *case.before(n)])
    times = []
    for _ in range(ROUNDS):
        commands = list(case.work(n))
        begun = time.perf_counter()
        send(connection, commands)
        times.append((time.perf_counter() - begun) * 1000)
        send(connection, case.after(n))
    connection.close()
    return statistics.median(times)


def blocked(server: harness.Process, n: int) -> float:
    """How long others wait when somebody begins to wait for n keys."""
    times = []
    for _ in range(ROUNDS):
        waiter, other = Connection(server.port, timeout=300), Connection(server.port, timeout=300)
        other.call("PING")
        waiter.send(encode(["BLPOP", *(f"none{i}" for i in range(n)), "0"]))
        end, longest = time.perf_counter() + 0.3, 0.0
        while (asked := time.perf_counter()) < end:
            other.call("PING")
            longest = max(longest, time.perf_counter() - asked)
        times.append(longest * 1000)
        waiter.close()
        other.close()
    return statistics.median(times)


def judge(name: str, ours: list[float], theirs: list[float]) -> list[str]:
    """What is wrong with these times."""
    faults = []
    for less, more in itertools.pairwise(ours):
        if more > JUDGED_MS and more > GROWTH_MAX * max(less, JUDGED_MS / 10):
            faults.append(f"{name}: ten times the work takes {more / less:.0f} times as long")
    if ours[-1] > JUDGED_MS and ours[-1] > PEER_MAX * theirs[-1]:
        faults.append(f"{name}: {ours[-1] / theirs[-1]:.1f} times what the peer needs")
    return faults


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="")
    parser.add_argument("--peer", default="redis-8.2")
    parser.add_argument("--sizes", type=int, default=3)
    options = parser.parse_args()
    only = [name for name in options.only.split(",") if name]
    faults = []
    with tempfile.TemporaryDirectory() as folder:
        ours = harness.node(folder, "--save", "").start()
        port = harness.free_port()
        theirs = harness.Process([*peer.command(options.peer), "--port", port, "--bind", harness.HOST, "--save", "",
                                  "--dir", folder], port, folder).start()
        print(f"{'ms':20}{'n':>9} {'n':>9}{'10 n':>9}{'100 n':>10}   {options.peer}: the same")
        jobs: dict[str, tuple[int, Callable[..., float]]]
        jobs = {name: (case.size, lambda server, n, case=case: milliseconds(server, case, n))
                for name, case in CASES.items()}
        jobs["others beside BLPOP"] = (200, blocked)
        for name, (size, measure) in jobs.items():
            if only and name not in only:
                continue
            sizes = [size * 10 ** power for power in range(options.sizes)]
            times = [[measure(server, n) for n in sizes] for server in (ours, theirs)]
            row = ["".join(f"{value:9.1f}" for value in part) for part in times]
            print(f"{name:20}{size:9} {row[0]}   {row[1]}", flush=True)
            faults += judge(name, *times)
        ours.kill()
        theirs.kill()
    print(*faults, sep="\n")
    sys.exit(bool(faults))


if __name__ == "__main__":
    main()
