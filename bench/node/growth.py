"""How time grows with the work, beside Redis: `make growth`.

Each case does a job of n parts, of 10 n and of 100 n, on servers of their own. Ten times the work may take 15 times
as long, and no more than 1.5 times what the peer needs; whatever does is listed, and the exit status is 1. What took
less than a few milliseconds is not judged.

Options: --only NAME,NAME, --peer NAME (of those that the tests install), --sizes N (how many of the three).
The module commands are compared with REDIS_STACK, if set; otherwise only their growth is checked.
"""

import argparse
import dataclasses
import itertools
import json
import os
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
DATABASES = 5000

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


def tagged(n: int) -> Iterator[Command]:
    return (("SET", f"{{tag}}:{i}", "value") for i in range(n))


def databases(n: int) -> Iterator[Command]:
    for db in reversed(range(n)):
        yield from [("SELECT", db), ("SET", "key", "value", "EX", 1000)]


def field_ttls(n: int) -> Iterator[Command]:
    return (("HEXPIRE", "hash", 1000 + i * 7919 % 1000, "FIELDS", 1, f"f{i}") for i in range(n))


def saving(before: Callable[[int], Iterable[Command]]) -> Case:
    return Case(3000, lambda n: [("SAVE",)], before)


fields = members("HSET", "hash", lambda i: (f"f{i}", i))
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
    "HSET": Case(5000, fields, after=lambda n: flush),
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
    # Skewed data.
    "SET one tag": Case(2000, tagged, after=lambda n: flush),
    "SCAN one tag": Case(2000, lambda n: [("SCAN", 0, "COUNT", n)], tagged),
    "RANDOMKEY one tag": Case(2000, lambda n: [("RANDOMKEY",)] * 2000, lambda n: [*tagged(n), *keys(100)]),
    "databases": Case(DATABASES // 100, lambda n: [*databases(n), *flush]),
    "HEXPIRE one key": Case(1000, field_ttls, fields),
    "SAVE one tag": saving(tagged),
    "SAVE databases": dataclasses.replace(saving(databases), size=DATABASES // 100),
    "SAVE string": saving(lambda n: [("SETRANGE", "string", 100 * n, "x")]),
    "SAVE list": saving(numbers),
    "SAVE hash": saving(lambda n: [*fields(n), *field_ttls(n)]),
    "SAVE set": saving(members("SADD", "set", lambda i: (f"m{i}",))),
    "SAVE zset": saving(members("ZADD", "zset", lambda i: (i, f"m{i}"))),
    "SAVE stream": saving(lambda n: (("XADD", "stream", "*", "f", i) for i in range(n))),
}


def word(i: int) -> str:
    return "".join(chr(ord("a") + i * 2_654_435_761 // 26 ** place % 26) for place in range(7))


def document(n: int) -> list[Command]:
    return [("JSON.SET", "d", "$", json.dumps({"o": {f"m{i}": "x" * 50 for i in range(n)}, "a": ["x" * 50] * n}))]


def index(n: int) -> Iterator[Command]:
    yield from [*flush, ("FT.CREATE", "i", "SCHEMA", "t", "TEXT", "NOSTEM")]
    yield from (("HSET", f"d{i}", "t", " ".join(map(word, range(i, i + 100)))) for i in range(0, n, 100))
    yield ("FT.SEARCH", "i", "x")


def indexes(n: int) -> Iterator[Command]:
    for i in range(n):
        yield from [("FT.CREATE", f"i{i}", "SCHEMA", "t", "TEXT"), ("FT.ALIASADD", f"a{i}", f"i{i}")]


def pattern(form: str) -> Case:
    return Case(2000, lambda n: (("FT.SEARCH", "i", form.format(word(i)), "NOCONTENT", "TIMEOUT", 0, "DIALECT", 2)
                                 for i in range(20)), index)


MODULE_CASES = {
    "JSON.GET member": Case(500, lambda n: (("JSON.GET", "d", f"$.o.m{i}") for i in range(n)), document),
    "JSON.SET member": Case(500, lambda n: (("JSON.SET", "d", f"$.o.new{i}", i) for i in range(n)), document, document),
    "JSON.MSET member": Case(500, lambda n: (("JSON.MSET", "d", f"$.a[{i}]", i) for i in range(n)), document, document),
    "JSON.ARRPOP": Case(500, lambda n: [("JSON.ARRPOP", "d", "$.a")] * n, document, document),
    "FT.SYNUPDATE": Case(100, lambda n: (("FT.SYNUPDATE", "i", i, word(i), word(n + i)) for i in range(n)),
                         lambda n: index(0), lambda n: index(0)),
    "FT.DICTADD": Case(200, lambda n: (("FT.DICTADD", "d", word(i)) for i in range(n)), after=lambda n: flush),
    "FT.ALIASADD": Case(100, lambda n: (("FT.ALIASADD", word(i), "i") for i in range(n)),
                        lambda n: index(0), lambda n: index(0)),
    "FLUSHALL indexes": Case(100, lambda n: flush, indexes, indexes),
    "SAVE JSON": saving(document),
    "fuzzy": pattern("%%{}%%"),
    "wildcard": pattern("w'{0[0]}?{0[2]}*{0[6]}'"),
    "infix": pattern("*{:.4}*"),
    "pattern of all terms": Case(2000, lambda n: [("FT.SEARCH", "i", "w'?*'", "TIMEOUT", 0, "DIALECT", 2)], index),
    "TDIGEST.QUANTILE": Case(500, lambda n: [("TDIGEST.QUANTILE", "t", "0.5", "0.99")] * 2000,
                             lambda n: [("TDIGEST.CREATE", "t", "COMPRESSION", 1000), ("TDIGEST.ADD", "t", *range(n))]),
}


def start_peer(command: list[str], folder: str) -> harness.Process:
    port = harness.free_port()
    process = harness.Process([*command, "--port", port, "--bind", harness.HOST, "--save", "", "--dir", folder,
                               "--databases", DATABASES, "--dbfilename", f"{port}.rdb"], port, folder)
    process.start()
    return process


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
    if theirs and ours[-1] > JUDGED_MS and ours[-1] > PEER_MAX * theirs[-1]:
        faults.append(f"{name}: {ours[-1] / theirs[-1]:.1f} times what the peer needs")
    return faults


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="")
    parser.add_argument("--peer", default=harness.newest_redis())
    parser.add_argument("--sizes", type=int, default=3)
    options = parser.parse_args()
    only = [name for name in options.only.split(",") if name]
    faults = []
    with tempfile.TemporaryDirectory() as folder:
        ours = harness.node(folder, "--save", "", "--databases", DATABASES).start()
        theirs = start_peer(peer.command(options.peer), folder)
        stack = start_peer([os.environ["REDIS_STACK"]], folder) if "REDIS_STACK" in os.environ else None
        print(f"{'ms':20}{'n':>9} {'n':>9}{'10 n':>9}{'100 n':>10}   {options.peer}: the same")
        jobs: dict[str, tuple[int, Callable[..., float]]]
        jobs = {name: (case.size, lambda server, n, case=case: milliseconds(server, case, n))
                for name, case in (CASES | MODULE_CASES).items()}
        jobs["others beside BLPOP"] = (200, blocked)
        for name, (size, measure) in jobs.items():
            if only and name not in only:
                continue
            sizes = [size * 10 ** power for power in range(options.sizes)]
            other = stack if name in MODULE_CASES else theirs
            times = [[measure(server, n) for n in sizes] if server else [] for server in (ours, other)]
            row = ["".join(f"{value:9.1f}" for value in part) for part in times]
            print(f"{name:20}{size:9} {row[0]}   {row[1]}", flush=True)
            faults += judge(name, *times)
        ours.kill()
        theirs.kill()
        if stack:
            stack.kill()
    print(*faults, sep="\n")
    sys.exit(bool(faults))


if __name__ == "__main__":
    main()
