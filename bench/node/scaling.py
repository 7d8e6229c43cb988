"""One worker against two, inside the server, and the serial time per command: `make bench-scaling`.

The workers run pipelines of 16 from a prepared buffer (`DEBUG BENCHMARK`), so no load generator takes a core. The
replica only discards its stream.

- *Speedup* is the throughput of two workers over that of one. *By CPU time* divides by the workers' CPU time instead of
  the elapsed time, which leaves out the cores that the replica and the AOF writer take on a small machine.
- *Log lock* is the time that one worker spends appending to the replication log. *Sender* is the time of the replica's
  link, and *AOF* that of the AOF writer. Each runs on one core at a time, whatever the number of workers.
- The bounds are projections for the default number of workers: each costs as much as with two, until the slowest serial
  part is saturated. They leave out the network, and cache misses that only more cores would cause.
"""

import argparse
import contextlib
import dataclasses
import pathlib
import socket
import statistics
import tempfile
import threading
from collections.abc import Iterator

from support import harness, resp

KEY, VALUE = "k:__rand_int__", "v" * 100
LIBRARY = "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)"
# The default on 16 and on 64 cores.
PROJECTED_WORKERS = (12, 48)


@dataclasses.dataclass(frozen=True)
class Case:
    name: str
    command: tuple[str, ...]
    options: tuple[str, ...] = ()
    has_replica: bool = False


OPTIONS = ("--enable-debug-command", "yes", "--save", "", "--io-threads", "2", "--repl-diskless-sync-delay", "0")
AOF = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")
CACHE = ("--maxmemory", "40mb", "--maxmemory-policy", "allkeys-lru")
CASES = [
    Case("GET", ("GET", KEY)),
    Case("SET", ("SET", KEY, VALUE)),
    Case("SET EX, replica", ("SET", KEY, VALUE, "EX", "1000"), has_replica=True),
    Case("SET EX, replica and AOF", ("SET", KEY, VALUE, "EX", "1000"), AOF, has_replica=True),
    Case("SET, full cache", ("SET", KEY, VALUE), CACHE),
    Case("SET, full cache, replica", ("SET", KEY, VALUE), CACHE, has_replica=True),
    Case("MGET of 4 slots", ("MGET", KEY, KEY, KEY, KEY)),
    Case("FCALL", ("FCALL", "f", "1", "n:__rand_int__")),
    Case("INCR of one key", ("INCR", "counter")),
]


@dataclasses.dataclass(frozen=True)
class Sample:
    """Commands per second, and microseconds per command."""

    rate: float
    cpu: float
    log: float
    sender: float
    aof: float


@contextlib.contextmanager
def discarding_replica(node: harness.Process) -> Iterator[None]:
    """A replica that reads its stream and keeps nothing."""
    link = socket.create_connection((harness.HOST, node.port))
    link.sendall(resp.encode(["SYNC"]))

    def discard() -> None:
        buffer = bytearray(4 << 20)
        with contextlib.suppress(OSError):
            while link.recv_into(buffer):
                pass

    threading.Thread(target=discard, daemon=True).start()
    harness.eventually(lambda: node.info("replication")["slave0"]["state"] == "online", "the replica")
    yield
    assert node.info("replication")["connected_slaves"] == 1, "the replica fell behind and was dropped"
    link.close()


def aof_writer_us(node: harness.Process) -> float:
    tasks = pathlib.Path(f"/proc/{node.pid}/task").iterdir()
    writers = [task for task in tasks if (task / "comm").read_text().strip() == "aof"]
    return sum(int((task / "schedstat").read_text().split()[0]) for task in writers) / 1000


def measure(node: harness.Process, case: Case, workers: int, chosen: argparse.Namespace) -> Sample:
    aof_before = aof_writer_us(node)
    replies = node.call("DEBUG", "BENCHMARK", workers, chosen.milliseconds, chosen.keys, *case.command)
    totals = {name: sum(reply[reply.index(name) + 1] for reply in replies) for name in replies[0][::2]}
    assert totals["errors"] == 0, f"{case.name}: {node.info('errorstats')}"
    commands = totals["commands"]
    return Sample(
        rate=commands / chosen.milliseconds * 1000,
        cpu=totals["cpu-usec"] / commands,
        log=totals["log-usec"] / commands,
        sender=totals["other-tasks-usec"] / commands if case.has_replica else 0,
        aof=(aof_writer_us(node) - aof_before) / commands,
    )


def rounds(case: Case, chosen: argparse.Namespace) -> list[tuple[Sample, Sample]]:
    """Samples of one worker and of two, in turns."""
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder, contextlib.ExitStack() as stack:
        node = harness.node(folder, *OPTIONS, *case.options).start()
        stack.callback(node.kill)
        node.call("FUNCTION", "LOAD", LIBRARY)
        if case.has_replica:
            stack.enter_context(discarding_replica(node))
        # Creates the keys, or fills the cache.
        measure(node, dataclasses.replace(case, command=("SET", KEY, VALUE)), 2, chosen)
        measure(node, case, 2, chosen)
        return [(measure(node, case, 1, chosen), measure(node, case, 2, chosen)) for _ in range(chosen.rounds)]


def report(case: Case, pairs: list[tuple[Sample, Sample]]) -> None:
    speedup = statistics.median(two.rate / one.rate for one, two in pairs)
    by_cpu = statistics.median(2 * one.cpu / two.cpu for one, two in pairs)
    cpu, log, sender, aof = (statistics.median(getattr(one, name) for one, _ in pairs)
                             for name in ("cpu", "log", "sender", "aof"))
    # With two workers, the time includes moving the log's cache lines and waiting for its lock.
    serial = max(statistics.median(two.log for _, two in pairs), sender, aof, 1e-9)
    # The commands on one key are serial too, and two workers already saturate it.
    is_one_key = not any("__rand_int__" in word for word in case.command)
    bounds = [min((2 if is_one_key else workers) * by_cpu / 2 / cpu, 1 / serial) for workers in PROJECTED_WORKERS]
    shares = "".join(f"{100 * time / cpu:9.1f} %" for time in (log, sender, aof))
    print(f"{case.name:26}{cpu:6.2f}{speedup:9.2f}{by_cpu:13.2f}{shares}{bounds[0]:10.1f}{bounds[1]:10.1f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--milliseconds", type=int, default=1000, help="the length of each measurement")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("names", nargs="*", help="parts of the names of the cases to run")
    chosen = parser.parse_args()
    print(f"{'':26}{'µs':>6}{'speedup':>9}{'by CPU time':>13}{'log lock':>11}{'sender':>11}{'AOF':>11}"
          f"{'16 cores':>10}{'64 cores':>10}  (bounds in million commands per second)")
    for case in CASES:
        if not chosen.names or any(part in case.name for part in chosen.names):
            report(case, rounds(case, chosen))


if __name__ == "__main__":
    main()
