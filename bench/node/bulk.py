"""Elapsed and CPU time of work on a whole data set, beside the better peer, and of the data tools.

The keys are of mixed types, in shapes that `--seed` draws. CPU time is that of every process that takes part. The tools
have no peer that does the same work. The exit status is 1 if a row exceeds its target.
"""

import argparse
import binascii
import dataclasses
import os
import random
import re
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.cluster.deployments import start, start_cluster
from bench.node.cpu import cpu_us
from bench.node.workloads import SERVERS
from bench.support.shapes import Words
from support import harness
from support.resp import encode

ELAPSED_MAX, CPU_MAX = 0.5, 0.7
MOVED_SLOTS = 5000
# One template stands for many keys, whose number takes the place of this.
NUMBER = b"#########"
TEMPLATES = 1000


@dataclasses.dataclass(frozen=True)
class Cost:
    elapsed_s: float
    cpu_s: float


# Does the work once.
Round = Callable[[], Cost]


def template(draws: random.Random) -> tuple[bytes, bytes]:
    """A key, and the command that creates it. Half of the text is random, and half compresses."""
    def text(size: int) -> str:
        return draws.randbytes(size).hex()[:size] if draws.random() < 0.5 else ("id=1;ok=true;" * size)[:size]

    key, count = text(draws.choice((4, 12, 40))).encode() + NUMBER, draws.choice((3, 10, 20))
    members = [f"{number}:{text(10)}" for number in range(count)]
    commands: list[Words] = [
        ("SET", key, text(draws.randrange(10, 200))),
        ("SET", key, draws.randrange(1 << 40), "EX", 1 << 20),
        ("HSET", key, *(word for number in range(count) for word in (f"field{number}", text(16)))),
        ("SADD", key, *members),
        ("ZADD", key, *(word for member in members for word in (draws.random(), member))),
        ("RPUSH", key, *members),
        ("XADD", key, "*", "kind", text(20)),
    ]
    return key, encode(draws.choices(commands, weights=[50, 20, 15, 5, 5, 4, 1])[0])


def write_commands(path: Path, seed: int, keys: int, slots: int = 16384) -> Path:
    """Leaves out the keys that are not in the first `slots`."""
    draws = random.Random(seed)
    templates = [template(draws) for _ in range(TEMPLATES)]
    with path.open("wb") as file:
        for number in range(keys):
            (key, command), digits = templates[number % TEMPLATES], b"%09d" % number
            if binascii.crc_hqx(key.replace(NUMBER, digits), 0) % 16384 < slots:
                file.write(command.replace(NUMBER, digits))
    return path


def fill(server: harness.Process, commands: Path) -> harness.Process:
    with commands.open("rb") as file:
        pipe = ["redis-cli", "-h", harness.HOST, "-p", str(server.port), "--pipe"]
        subprocess.run(pipe, stdin=file, check=True, capture_output=True)
    return server


def cpu_s(server: harness.Process) -> float:
    """Includes the children that it has forked and reaped."""
    if not server.alive():
        return 0
    fields = Path(f"/proc/{server.pid}/stat").read_text().rpartition(")")[2].split()
    return cpu_us(server.pid) / 1e6 + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def timed(servers: Sequence[harness.Process], begin: Callable[[], object], is_done: Callable[[], object]) -> Cost:
    def total_cpu_s() -> float:
        tools = resource.getrusage(resource.RUSAGE_CHILDREN)
        return sum(map(cpu_s, servers)) + tools.ru_utime + tools.ru_stime

    before, began = total_cpu_s(), time.monotonic()
    begin()
    harness.eventually(is_done, "the work to end", 600)
    return Cost(time.monotonic() - began, total_cpu_s() - before)


def save(server: harness.Process) -> Cost:
    return timed([server], partial(server.call, "BGSAVE"),
                 lambda: not server.info("persistence")["rdb_bgsave_in_progress"])


def load(name: str, server: harness.Process) -> Cost:
    snapshot, keys = server.folder / "dump.rdb", server.call("DBSIZE")
    if not snapshot.exists():
        save(server)
    with ExitStack() as cleanup:
        new = start(name, cleanup)
        new.kill()
        os.link(snapshot, new.folder / snapshot.name)
        return timed([new], partial(new.start, wait=False), lambda: new.call("DBSIZE") == keys)


def full_sync(name: str, master: harness.Process) -> Cost:
    with ExitStack() as cleanup:
        replica = start(name, cleanup)
        return timed([master, replica], partial(replica.call, "REPLICAOF", harness.HOST, master.port),
                     lambda: replica.info("replication")["master_link_status"] == "up")


def move(name: str, ends: list[harness.Process], cluster: list[harness.Process]) -> Cost:
    """The next round moves the slots back."""
    (source, target), keys = ends, ends[0].call("DBSIZE")
    ends.reverse()
    slots = 0, MOVED_SLOTS - 1
    begin = partial(target.call, "CLUSTER", "MIGRATION", "IMPORT", *slots) if name.startswith("redis") else partial(
        source.call, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *slots, "NODE", target.text("CLUSTER", "MYID"))
    cost = timed(cluster, begin, lambda: source.call("DBSIZE") == 0 and target.call("DBSIZE") == keys)
    # Until every node has heard of it.
    time.sleep(2)
    return cost


def run_tool(server: harness.Process, *words: object) -> Cost:
    command = [str(word) for word in (harness.BINARY, *words, "--cluster", server.address)]
    return timed([server], partial(subprocess.run, command, check=True, capture_output=True), lambda: True)


def copy_out(server: harness.Process, tool: str, folder: Path) -> Cost:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    return run_tool(server, tool, folder / "copy")


def copy_in(server: harness.Process, tools: tuple[str, str], folder: Path) -> Cost:
    if not folder.exists():
        copy_out(server, tools[0], folder)
    with ExitStack() as cleanup:
        return run_tool(start("slotward", cleanup), tools[1], folder / "copy")


def rows(options: argparse.Namespace, folder: Path) -> Iterator[tuple[str, list[Round]]]:
    """Each row with its rounds: Slotward's, then those of the peers."""
    with ExitStack() as cleanup:
        commands = write_commands(folder / "commands", options.seed, options.keys)
        servers = {name: fill(start(name, cleanup), commands) for name in SERVERS}
        yield "BGSAVE", [partial(save, server) for server in servers.values()]
        yield "Start from a snapshot", [partial(load, *named) for named in servers.items()]
        yield "Full sync", [partial(full_sync, *named) for named in servers.items()]
        for tools in ("backup", "restore"), ("export", "import"):
            yield tools[0], [partial(copy_out, servers["slotward"], tools[0], folder / tools[0])]
            yield tools[1], [partial(copy_in, servers["slotward"], tools, folder / tools[0])]
    if re.search(options.only, row := f"Move of {MOVED_SLOTS} slots", re.IGNORECASE):
        with ExitStack() as cleanup:
            commands = write_commands(folder / "commands", options.seed, options.keys, MOVED_SLOTS)
            clusters = {name: start_cluster(name, cleanup) for name in SERVERS}
            yield row, [partial(move, name, [fill(nodes[0], commands), nodes[1]], nodes)
                        for name, nodes in clusters.items()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", default="", metavar="REGEX", help="the rows to run")
    parser.add_argument("--keys", type=int, default=2_000_000)
    options = parser.parse_args()
    print("| Work | Elapsed (s) | Ratio | CPU time (s) | Ratio |\n|---|--:|--:|--:|--:|")
    misses_target = False
    with tempfile.TemporaryDirectory() as folder:
        for name, candidates in rows(options, Path(folder)):
            if not re.search(options.only, name, re.IGNORECASE):
                continue
            costs = list(zip(*([run() for run in candidates] for _ in range(options.rounds)), strict=True))
            cells = []
            for field, target in ("elapsed_s", ELAPSED_MAX), ("cpu_s", CPU_MAX):
                ours, *peers = (statistics.median(getattr(cost, field) for cost in own) for own in costs)
                cells += [f"{ours:.2f}", f"{ours / min(peers):.2f}" if peers else ""]
                misses_target |= bool(peers) and ours / min(peers) > target
            print(f"| {name} | {' | '.join(cells)} |", flush=True)
    sys.exit(misses_target)


if __name__ == "__main__":
    main()
