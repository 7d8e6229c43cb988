"""Values on SSD: costs, memory, and throughput beside Kvrocks under one memory limit: `make bench-tier`.

Needs root for a cgroup, and KVROCKS, the path of its binary (`micromamba create -c conda-forge kvrocks`). TMPDIR
selects the disk.
"""

import argparse
import contextlib
import os
import pathlib
import random
import selectors
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping

from bench.node import cpu
from support import harness
from support.disks import Disk

MIB = 1 << 20
MAXMEMORY = 128 * MIB
LIMIT = int(1.2 * MAXMEMORY) + 64 * MIB
VALUE_BYTES = 1024
KEYS = 10 * MAXMEMORY // VALUE_BYTES
REPLY_BYTES = len(b"$%d\r\n" % VALUE_BYTES) + VALUE_BYTES + 2
TIERED = ("--tier-dir", "tier", "--maxmemory", MAXMEMORY)
Choice = Callable[[], int]


def key(number: int) -> bytes:
    return b"key:%012d" % number


def uniform() -> int:
    return random.randrange(KEYS)


def skewed() -> int:
    """90 % of the reads go to every tenth key."""
    return random.randrange(0, KEYS, 10) if random.random() < 0.9 else uniform()


@contextlib.contextmanager
def memory_limit(name: str) -> Iterator[list[str]]:
    """Yields a command prefix for a cgroup below our own, which also limits the page cache."""
    lines = (line.split(":", 2) for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
    own = {controller: path for _, controller, path in lines}
    parent, file = (f"memory{own['memory']}", "memory.limit_in_bytes") if "memory" in own else (own[""], "memory.max")
    group = pathlib.Path(f"/sys/fs/cgroup/{parent}/slotward-bench-{os.getpid()}-{name}")
    group.mkdir()
    try:
        (group / file).write_text(str(LIMIT))
        yield ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


def slotward(folder: str, *options: object) -> harness.Process:
    return harness.node(folder, "--io-threads", 1, "--save", "", *options)


def kvrocks(folder: str) -> harness.Process:
    """Its buffers and cache must fit within the limit. It writes no log, like the tier."""
    port = harness.free_port()
    settings = {"port": port, "bind": harness.HOST, "dir": ".", "workers": 2, "rocksdb.block_cache_size": 64,
                "rocksdb.write_buffer_size": 16, "rocksdb.max_write_buffer_number": 2, "rocksdb.compression": "no",
                "rocksdb.write_options.disable_wal": "yes"}
    options = [word for name, value in settings.items() for word in (f"--{name}", value)]
    return harness.Process([os.environ["KVROCKS"], *options], port, pathlib.Path(folder) / "kvrocks")


def write(server: harness.Process, count: int, choose: Choice | None = None) -> None:
    with server.client(socket_timeout=600) as client:
        for first in range(0, count, 500):
            numbers = [choose() if choose else number for number in range(first, min(first + 500, count))]
            client.mset({key(number): os.urandom(VALUE_BYTES) for number in numbers})


def read(server: harness.Process, choose: Choice, seconds: float, clients: int = 50, depth: int = 1) -> int:
    """Keeps `depth` GETs in flight on each connection, and returns the number of replies."""
    batches = [b"".join(b"*2\r\n$3\r\nGET\r\n$16\r\n%s\r\n" % key(choose()) for _ in range(depth))
               for _ in range(int(seconds * 100_000 / depth))]
    sent = 0
    buffer = bytearray(depth * REPLY_BYTES)
    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as stack:
        missing: dict[socket.socket, int] = {}

        def send(connection: socket.socket) -> None:
            nonlocal sent
            connection.sendall(batches[sent % len(batches)])
            missing[connection] = len(buffer)
            sent += 1

        for _ in range(clients):
            connection = stack.enter_context(socket.create_connection((harness.HOST, server.port)))
            selector.register(connection, selectors.EVENT_READ, connection)
            send(connection)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for ready, _ in selector.select(1):
                missing[ready.data] -= ready.data.recv_into(buffer)
                if not missing[ready.data]:
                    send(ready.data)
    return (sent - clients) * depth


def medians(jobs: Mapping[str, Callable[[], float]], rounds: int) -> str:
    """Interleaves the jobs. The first round is a warm-up."""
    samples = [{name: job() for name, job in jobs.items()} for _ in range(1 + rounds)][1:]
    return "".join(f"  {name} {statistics.median(one[name] for one in samples):.2f}" for name in jobs)


def in_memory(folder: str, rounds: int) -> None:
    servers = {"without a tier": slotward(folder, "--maxmemory", MAXMEMORY).start(),
               "with one": slotward(folder, *TIERED).start()}
    for case in (cpu.Case("SET", "set"), cpu.Case("GET", "get")):
        def job(server: harness.Process, case: cpu.Case = case) -> Callable[[], float]:
            return lambda: cpu.measure(server, case, 500_000, 100_000)
        print(f"{case.name} in memory, µs:", medians({name: job(one) for name, one in servers.items()}, rounds))
    for server in servers.values():
        server.kill()


def read_cost(server: harness.Process, choose: Choice, depth: int) -> float:
    before = cpu.cpu_us(server.pid)
    count = read(server, choose, 2, depth=depth)
    return (cpu.cpu_us(server.pid) - before) / count


def snapshot_rate(server: harness.Process) -> float:
    start = time.monotonic()
    command = ["redis-cli", "-p", str(server.port), "--rdb", "-"]
    subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)
    return KEYS * VALUE_BYTES / MIB / (time.monotonic() - start)


def read_file(server: harness.Process, block_bytes: int, count: int) -> None:
    (file,) = (server.folder / "tier").iterdir()
    options = [f"bs={block_bytes}", f"count={count}", "iflag=direct", "status=none"]
    subprocess.run(["dd", f"if={file}", "of=/dev/null", *options], check=True)


def disk_rate(server: harness.Process) -> float:
    start = time.monotonic()
    read_file(server, MIB, 1000)
    return 1000 / (time.monotonic() - start)


def disk_read_cost(server: harness.Process) -> float:
    before = os.times()
    read_file(server, 4096, 20_000)
    after = os.times()
    return (after.children_user + after.children_system - before.children_user - before.children_system) * 1e6 / 20_000


def read_costs(server: harness.Process, depth: int) -> Mapping[str, Callable[[], float]]:
    return {"offloaded": lambda: read_cost(server, uniform, depth),
            "in memory": lambda: read_cost(server, lambda: 0, depth),
            "one read by dd": lambda: disk_read_cost(server)}


def blocking_read_costs(folder: str, rounds: int) -> None:
    server = slotward(folder, *TIERED, "--tier-io-uring", "no").start()
    write(server, KEYS)
    print("GET without tier-io-uring, µs of CPU time:", medians(read_costs(server, 1), rounds))
    server.stop()


def offloaded(folder: str, rounds: int) -> None:
    with memory_limit("slotward") as our_limit, memory_limit("kvrocks") as its_limit, contextlib.ExitStack() as stack:
        ours = slotward(folder, *TIERED, "--rdbcompression", "no", "--repl-diskless-sync-delay", 0)
        peer = kvrocks(folder)
        for server, limit in ((ours, our_limit), (peer, its_limit)):
            server.command[:0] = limit
            stack.callback(server.start().kill)
            write(server, KEYS)
        print(f"Resident memory, MiB: {harness.resident_bytes(ours.pid) / MIB:.0f}")
        for depth in (1, 16):
            print(f"GET at depth {depth}, µs of CPU time:", medians(read_costs(ours, depth), rounds))

            def job(server: harness.Process, depth: int = depth) -> Callable[[], float]:
                return lambda: read(server, skewed, 4, depth=depth) / 4000
            rates = medians({"Slotward": job(ours), "Kvrocks": job(peer)}, rounds)
            print(f"Skewed GETs at depth {depth}, thousands per second:", rates, flush=True)
        peer.kill()
        print("MiB/s:", medians({"snapshot": lambda: snapshot_rate(ours), "dd": lambda: disk_rate(ours)}, rounds))
        write(ours, 2 * KEYS, uniform)
        info = ours.info("tier")
        space = info["tier_disk_bytes"] / info["tier_data_bytes"]
        writes = info["tier_written_bytes"] / info["tier_offloaded_bytes"]
        print(f"Amplification after two overwrites per key:  space {space:.2f}  writes {writes:.2f}")


def memory_per_key(folder: str) -> None:
    server = slotward(folder, *TIERED, "--tier-offload-all", "yes").start()
    before = server.info("memory")["used_memory"]
    write(server, 500_000)
    harness.eventually(lambda: server.info("tier")["tier_keys"] > 499_000, "offloading", 600)
    print(f"Bytes per offloaded key: {(server.info('memory')['used_memory'] - before) / 500_000:.1f}")
    server.kill()


def latency_beside_slow_reads(folder: str, rounds: int) -> None:
    server = slotward(folder, "--tier-dir", "tier", "--maxmemory", "32mb")
    disk = Disk(server, only_file="slotward-tier-")
    write(server.start(), 100_000)
    server.call("SET", "hot", 1)

    def p99_us(clients: int, delay_ms: int) -> float:
        disk.delay_transfers(delay_ms)
        reader = threading.Thread(target=read, args=(server, lambda: random.randrange(100_000), 2, clients))
        reader.start()
        time.sleep(0.7)
        command = f"redis-benchmark -p {server.port} -c 1 -n 10000 --csv GET hot"
        output = subprocess.run(command.split(), capture_output=True, text=True, check=True).stdout
        reader.join()
        return float(output.splitlines()[1].split(",")[6].strip('"')) * 1000
    jobs = {"alone": lambda: p99_us(0, 0), "beside reads": lambda: p99_us(8, 0),
            "beside reads of 10 ms": lambda: p99_us(8, 10)}
    print("p99 in memory, µs:", medians(jobs, rounds))
    server.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    rounds = parser.parse_args().rounds
    with tempfile.TemporaryDirectory() as folder:
        in_memory(folder, rounds)
        memory_per_key(folder)
        latency_beside_slow_reads(folder, rounds)
        blocking_read_costs(folder, rounds)
        offloaded(folder, rounds)


if __name__ == "__main__":
    main()
