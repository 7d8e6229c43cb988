"""CPU time of every command on small, medium and large values, and of the interfaces, beside the better peer.

The rows come from the command table, so a new command is timed as soon as it has an example. The example's earlier
commands create the keys, which then grow to a shape that `--seed` draws. A write runs once on each of many copies of
them. Further rows time `DUMP` and `RESTORE` of each type, which snapshots and slot moves share. Then come the
commands without keys, and the interfaces: see `bench/support/interfaces.py`.

A peer that refuses a command is left out. Set REDIS_STACK to compare the module types. The exit status is 1 if the
geometric mean or a row exceeds its target.
"""

import argparse
import dataclasses
import random
import re
import statistics
import sys
from collections.abc import Iterator

from bench.support import interfaces
from bench.support.pipelines import RefusedError, Server, Timing, started_servers
from bench.support.shapes import FILLERS, SIZES, Shape, Words
from support import command_table
from support.resp import Error

MEAN_MAX, ROW_MAX = 0.5, 1.2
# A round has this many commands, or fewer if their keys have more elements than this in all.
COMMANDS_MAX, ELEMENTS_MAX = 1000, 100_000
# A read needs no copies, so it is repeated for up to this long.
READ_ROUND_US = 10_000


@dataclasses.dataclass
class Row:
    set_up: list[Words]
    command: command_table.Command

    @property
    def keys(self) -> list[bytes]:
        return list(dict.fromkeys(self.command.keys))


class Measurement:
    """One row in one shape, on one server."""

    def __init__(self, server: Server, row: Row, shape: Shape) -> None:
        self.server = server
        server.run([("FLUSHALL", "SYNC"), *row.set_up])
        types = server.run([("TYPE", key) for key in row.keys])
        kinds = {key: bytes(kind) for key, kind in zip(row.keys, types, strict=True) if isinstance(kind, bytes)}
        fillers = {key: FILLERS[kind] for key, kind in kinds.items() if kind in FILLERS}
        server.run([command for key, fill in fillers.items() for command in fill(key, shape)])
        self.types, self.has_grown = types, bool(fillers)
        count = min(COMMANDS_MAX, ELEMENTS_MAX // shape.elements) if fillers else COMMANDS_MAX
        dumps = dict(zip(row.keys, server.run([("DUMP", key) for key in row.keys]), strict=True))
        self.payloads = {key: dump for key, dump in dumps.items() if isinstance(dump, bytes)}
        self.resets: list[Words] = []
        self.commands: list[Words] = [tuple(row.command.words)] * count
        if row.command.row.name == "restore":
            self.commands = [("RESTORE", b"%d" % copy, 0, self.payloads[row.keys[0]]) for copy in range(count)]
            self.resets = [("DEL", *range(count))]
        elif "readonly" not in row.command.row.flags:
            self.commands = [self._on_copy(row, b"%d:" % copy) for copy in range(count)]
        server.check(self.resets)
        # Nothing blocks in a transaction.
        replies = server.run([("MULTI",), self.commands[0], ("EXEC",)])[-1]
        if not isinstance(replies, list) or isinstance(replies[0], Error):
            raise RefusedError
        if "blocking" in row.command.row.flags and replies[0] in (None, []):
            raise RefusedError

    def _on_copy(self, row: Row, prefix: bytes) -> Words:
        self.resets.append(("DEL", *(prefix + key for key in row.keys)))
        self.resets += [("RESTORE", prefix + key, 0, payload) for key, payload in self.payloads.items()]
        return tuple(row.command.with_keys(lambda key: prefix + key).words)

    def round(self) -> float:
        self.server.check(self.resets)
        return self.server.time(self.commands)


def rows() -> Iterator[tuple[str, Row]]:
    """The first use of each command in its example. Then the encoding and decoding of each type."""
    table = command_table.rows()
    creators: dict[str, Row] = {}
    for name, entry in table.items():
        at = next((at for at, command in enumerate(entry.example) if command.row is entry and command.keys), None)
        if at is not None and name != "restore":
            command, set_up = entry.example[at], [tuple(earlier.words) for earlier in entry.example[:at]]
            yield name.upper(), Row(set_up, command)
            if name in ("rpush", "sadd", "hset", "zadd", "xadd", "arinsert", "json.set", "ts.add", "bf.add"):
                creators[name] = Row([*set_up, tuple(command.words)], command)
    for name, creator in creators.items():
        for coding in ("dump", "restore"):
            command = command_table.Command(table[coding], [coding.encode(), creator.keys[0]], [1])
            yield f"{coding.upper()} after {name.upper()}", Row(creator.set_up, command)


def compare(servers: list[Server], row: Row, shape: Shape, rounds: int) -> tuple[list[float], bool]:
    """The medians of Slotward and the peers that take part, and whether the shape has an effect."""
    measurements = []
    for server in servers:
        try:
            measurements.append(Measurement(server, row, shape))
        except (RefusedError, KeyError):
            if not measurements:
                return [], True
    ours = measurements[0]
    # The set-up fails on a peer that lacks the type.
    measurements = [measurement for measurement in measurements if measurement.types == ours.types]
    if not ours.resets:
        count = max(len(ours.commands), min(COMMANDS_MAX, int(READ_ROUND_US / ours.round())))
        for measurement in measurements:
            measurement.commands = measurement.commands[:1] * count
    times = [[measurement.round() for measurement in measurements] for _ in range(rounds)]
    return [statistics.median(own) for own in zip(*times, strict=True)], ours.has_grown


def data_timings(seed: int, rounds: int, only: str) -> Iterator[Timing]:
    with started_servers() as servers:
        for name, row in rows():
            for size in SIZES if re.search(only, name, re.IGNORECASE) else ():
                shape = Shape.draw(random.Random(f"{seed} {name} {size}"), size)
                times, has_grown = compare(servers, row, shape, rounds)
                yield Timing(name, str(shape) if has_grown else "", times)
                if len(times) < 2 or not has_grown:
                    break


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", default="", metavar="REGEX", help="the rows to run")
    options = parser.parse_args()
    results, untimed = [], []
    for timings in data_timings, interfaces.timings:
        for name, shape, times in timings(options.seed, options.rounds, options.only):
            if len(times) < 2:
                untimed.append(name)
                continue
            ours, best = times[0], min(times[1:])
            line = f"{ours / best:6.2f}  {name:44}{shape:28}{ours:10.2f}{best:10.2f}"
            print(line, file=sys.stderr, flush=True)
            results.append((ours / best, line))
    print(f"{'ratio':>6}  {'µs of CPU time':72}{'Slotward':>10}{'peer':>10}")
    print(*(line for _, line in sorted(results, reverse=True)), sep="\n")
    print("Refused, or known to no peer:", ", ".join(untimed) or "none")
    ratios = [ratio for ratio, _ in results]
    mean, slow = statistics.geometric_mean(ratios), sum(ratio > ROW_MAX for ratio in ratios)
    print(f"Geometric mean {mean:.2f} of {len(ratios)} rows, {slow} above {ROW_MAX}")
    sys.exit(mean > MEAN_MAX or slow > 0)


if __name__ == "__main__":
    main()
