"""Server CPU time and memory for common application workloads, beside Redis and Valkey: `make bench-workloads`.

Each workload gets fresh servers with one worker. CPU time covers all threads. Figures are medians of interleaved
rounds, and a ratio below 1 means that Slotward needs less than the better peer.
"""

import argparse
import itertools
import random
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

from bench.node.cpu import cpu_us
from bench.support import peer
from support import harness
from support.certificates import Authority
from support.resp import Connection, Error, encode

SERVERS = {"slotward": "Slotward", "redis-8.8": "Redis 8.8", "valkey-9.1": "Valkey 9.1"}
DEPTH = 16
KEYS = 100_000
VALUE = b"v" * 100
TOKEN_BUCKET = """
local capacity, per_second = tonumber(ARGV[1]), tonumber(ARGV[2])
local clock = redis.call('TIME')
local now = clock[1] + clock[2] / 1e6
local state = redis.call('HMGET', KEYS[1], 'tokens', 'updated')
local tokens = capacity
if state[1] then tokens = math.min(capacity, state[1] + (now - state[2]) * per_second) end
local granted = tokens >= 1 and 1 or 0
redis.call('HSET', KEYS[1], 'tokens', tokens - granted, 'updated', now)
redis.call('EXPIRE', KEYS[1], 60)
return granted
"""

Command = Sequence[object]
# Runs one batch and returns its number of operations.
Step = Callable[[], int]


def server_command(name: str) -> list[str]:
    return [str(harness.BINARY), "server"] if name == "slotward" else peer.command(name)


@cache
def supports_tls(name: str) -> bool:
    """TLS is a build option of the peers, which link OpenSSL for it."""
    return name == "slotward" or b"libssl" in subprocess.run(["ldd", harness.peers()[name]], capture_output=True).stdout


class Server:
    """A running server and its connections, which end when `cleanup` closes."""

    def __init__(self, name: str, cleanup: ExitStack, tls: bool = False) -> None:
        self.name, self.cleanup = name, cleanup
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="slotward-bench-")))
        port = harness.free_port()
        options = ["--port", port, "--bind", harness.HOST, "--dir", folder, "--save", "", "--io-threads", 1]
        if tls:
            self.authority, self.tls_port = Authority(folder / "tls"), harness.free_port()
            options += ["--tls-port", self.tls_port, "--tls-auth-clients", "no"]
            options += self.authority.server_options(extensions=f"subjectAltName=IP:{harness.HOST}", key="rsa:2048")
        self.process = harness.Process([*server_command(name), *options], port, folder)
        cleanup.callback(self.process.kill)
        self.process.start()
        self.connection = self.connect()

    def connect(self) -> Connection:
        connection = self.cleanup.enter_context(closing(Connection(self.process.port)))
        connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def exchange(self, requests: Sequence[bytes]) -> None:
        """Sends one pipeline and reads its replies. Exits on an error reply."""
        self.connection.send(b"".join(requests))
        for _ in requests:
            if isinstance(reply := self.connection.read(), Error):
                sys.exit(f"bench: {self.name} replied {reply!r}")

    def load(self, commands: Iterable[Command]) -> None:
        requests = map(encode, commands)
        while batch := list(itertools.islice(requests, 200)):
            self.exchange(batch)

    def replay(self, commands: Iterable[Command], depth: int = DEPTH, commands_per_operation: int = 1) -> Step:
        """Returns a step that sends the next `depth` operations, cycling through `commands`."""
        requests = itertools.cycle([encode(command) for command in commands])

        def step() -> int:
            self.exchange(list(itertools.islice(requests, depth * commands_per_operation)))
            return depth

        return step


def full_cache(server: Server) -> Step:
    server.load([("CONFIG", "SET", "maxmemory", "40mb", "maxmemory-policy", "allkeys-lru")])
    template = encode(("SET", "#" * 16, VALUE, "EX", 3600)).replace(b"#" * 16, b"page:%011d")
    requests = (template % number for number in itertools.count())

    def step(depth: int = DEPTH) -> int:
        server.exchange(list(itertools.islice(requests, depth)))
        return depth

    while not server.process.info("stats")["evicted_keys"]:
        for _ in range(100):
            step(200)
    return step


def strings(server: Server, command: str, size: int, depth: int = 1) -> Step:
    value = random.Random(1).randbytes(size)
    keys = [f"key:{number}" for number in range(min(1600, 20_000_000 // size))]
    writes = [("SET", key, value) for key in keys]
    for write in writes:
        server.load([write])
    return server.replay(writes if command == "SET" else [("GET", key) for key in keys], depth)


def fill_keyspace(server: Server) -> list[str]:
    keys = [f"key:{number}" for number in range(KEYS)]
    server.load(("SET", key, VALUE[:32]) for key in keys)
    return keys


def mget(server: Server) -> Step:
    keys, rng = fill_keyspace(server), random.Random(1)
    return server.replay(("MGET", *rng.sample(keys, 100)) for _ in range(500))


def hgetall(server: Server, fields: int) -> Step:
    keys = [f"hash:{number}" for number in range(DEPTH)]
    server.load(("HSET", key, f"field:{number}", f"value:{number:012}") for key in keys for number in range(fields))
    return server.replay(("HGETALL", key) for key in keys)


def lrange(server: Server) -> Step:
    server.load(("RPUSH", "list", f"element:{number}") for number in range(10_000))
    return server.replay(("LRANGE", "list", start, start + 99) for start in range(0, 10_000, 100))


def zrange(server: Server) -> Step:
    rng = random.Random(1)
    server.load(("ZADD", "board", rng.randrange(10**6), f"player:{number}") for number in range(KEYS))
    starts = rng.sample(range(KEYS - 100), 1000)
    return server.replay(("ZRANGE", "board", start, start + 99, "WITHSCORES") for start in starts)


def xadd(server: Server) -> Step:
    return server.replay([("XADD", "events", "MAXLEN", "~", 10_000, "*", "kind", "click", "payload", VALUE)])


def rate_limiter(server: Server) -> Step:
    digest = server.connection.call("SCRIPT", "LOAD", TOKEN_BUCKET)
    return server.replay(("EVALSHA", digest, 1, f"bucket:{user}", 100, 10) for user in range(100))


def transaction(server: Server, lines: Sequence[str]) -> Step:
    commands = (line.format(user).split() for user in range(100) for line in lines)
    return server.replay(commands, commands_per_operation=len(lines))


def multi_exec(server: Server) -> Step:
    body = ["INCR visits:{}", "EXPIRE visits:{} 60", "HSET user:{} page home", "LPUSH log:{} home", "LTRIM log:{} 0 99"]
    return transaction(server, ["MULTI", *body, "EXEC"])


def check_and_set(server: Server) -> Step:
    return transaction(server, ["WATCH stock:{}", "GET stock:{}", "MULTI", "SET stock:{} 42", "EXEC"])


def info(server: Server) -> Step:
    return server.replay([("INFO",)], depth=1)


def get_and_close(client: socket.socket) -> int:
    with client, client.makefile("rb") as replies:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.sendall(encode(("GET", "missing")))
        if (reply := replies.readline()) != b"$-1\r\n":
            sys.exit(f"bench: unexpected reply to GET: {reply!r}")
    return 1


def reconnect(server: Server) -> Step:
    return lambda: get_and_close(socket.create_connection((harness.HOST, server.process.port), 30))


def reconnect_tls(server: Server) -> Step:
    context = ssl.create_default_context(cafile=server.authority.trusted)
    # Python 3.13 enables strict checks, which require extensions that the test CA lacks.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def step() -> int:
        client = socket.create_connection((harness.HOST, server.tls_port), 30)
        return get_and_close(context.wrap_socket(client, server_hostname=harness.HOST))

    return step


def publish(server: Server, depth: int) -> Step:
    subscribers = [server.connect() for _ in range(100)]
    for subscriber in subscribers:
        subscriber.call("SUBSCRIBE", "news")
    send = server.replay([("PUBLISH", "news", VALUE)], depth)
    messages = encode(("message", "news", VALUE)) * depth

    def step() -> int:
        send()
        if any(subscriber.file.read(len(messages)) != messages for subscriber in subscribers):
            sys.exit(f"bench: a subscriber of {server.name} missed a message")
        return depth

    return step


def scan(server: Server) -> Step:
    fill_keyspace(server)

    def step() -> int:
        cursor = b"0"
        while True:
            cursor, _ = server.connection.call("SCAN", cursor, "MATCH", "key:4242*", "COUNT", 1000)
            if cursor == b"0":
                return KEYS // 1000

    return step


def interleaved(names: Sequence[str], rounds: int, sample: Callable[[str], float]) -> dict[str, float]:
    """Returns each server's median sample. The order rotates every round."""
    samples: dict[str, list[float]] = {name: [] for name in names}
    for round_number, position in itertools.product(range(rounds), range(len(names))):
        name = names[(round_number + position) % len(names)]
        samples[name].append(sample(name))
    return {name: statistics.median(values) for name, values in samples.items()}


def cpu_per_operation(server: Server, step: Step, operations: float) -> float:
    before = cpu_us(server.process.pid)
    done = step()
    while done < operations:
        done += step()
    return (cpu_us(server.process.pid) - before) / done


@dataclass
class CpuWorkload:
    name: str
    operations: int
    prepare: Callable[[Server], Step]
    tls: bool = False
    unit = "µs"

    def measure(self, rounds: int, scale: float) -> dict[str, float]:
        names = [name for name in SERVERS if not self.tls or supports_tls(name)]
        operations = self.operations * scale
        with ExitStack() as cleanup:
            servers = {name: Server(name, cleanup, self.tls) for name in names}
            steps = {name: self.prepare(server) for name, server in servers.items()}
            for name in names:
                cpu_per_operation(servers[name], steps[name], operations / 10)  # Warm-up.
            return interleaved(names, rounds, lambda name: cpu_per_operation(servers[name], steps[name], operations))


@dataclass
class HashMemory:
    name: str
    field_ttls: bool
    unit = "bytes/key"

    def commands(self, numbers: range) -> Iterator[Command]:
        for number in numbers:
            key = f"user:{number:011}"
            yield "HSET", key, "id", number, "role", "admin", "lang", "en"
            if self.field_ttls:
                yield "HEXPIRE", key, 3600, "FIELDS", 3, "id", "role", "lang"

    def bytes_per_key(self, name: str, keys: int) -> float:
        with ExitStack() as cleanup:
            server = Server(name, cleanup)
            # Fault in code and connection buffers before taking the baseline.
            server.load(self.commands(range(keys, keys + 1000)))
            before = harness.resident_bytes(server.process.pid)
            server.load(self.commands(range(keys)))
            return (harness.resident_bytes(server.process.pid) - before) / keys

    def measure(self, rounds: int, scale: float) -> dict[str, float]:
        # RSS grows in pages, so it cannot resolve a few keys.
        return interleaved(list(SERVERS), rounds, partial(self.bytes_per_key, keys=max(10_000, int(KEYS * scale))))


WORKLOADS: list[CpuWorkload | HashMemory] = [
    CpuWorkload("SET into a full allkeys-lru cache, pipelined", 100_000, full_cache),
    CpuWorkload("GET 1 KB, pipelined", 100_000, partial(strings, command="GET", size=1000, depth=DEPTH)),
    CpuWorkload("SET 1 KB, pipelined", 100_000, partial(strings, command="SET", size=1000, depth=DEPTH)),
    CpuWorkload("GET 100 KB", 2000, partial(strings, command="GET", size=100_000)),
    CpuWorkload("SET 100 KB", 2000, partial(strings, command="SET", size=100_000)),
    CpuWorkload("GET 1 MB", 200, partial(strings, command="GET", size=1_000_000)),
    CpuWorkload("SET 1 MB", 200, partial(strings, command="SET", size=1_000_000)),
    CpuWorkload("MGET of 100 keys, pipelined", 4000, mget),
    CpuWorkload("HGETALL of 20 fields, pipelined", 10_000, partial(hgetall, fields=20)),
    CpuWorkload("HGETALL of 1,000 fields, pipelined", 400, partial(hgetall, fields=1000)),
    CpuWorkload("LRANGE of 100 elements, pipelined", 5000, lrange),
    CpuWorkload("ZRANGE of 100 members with scores, pipelined", 3000, zrange),
    CpuWorkload("XADD with MAXLEN, pipelined", 50_000, xadd),
    CpuWorkload("Rate limiter script, pipelined", 10_000, rate_limiter),
    CpuWorkload("MULTI/EXEC of 5 commands, pipelined", 20_000, multi_exec),
    CpuWorkload("WATCH GET MULTI SET EXEC, pipelined", 20_000, check_and_set),
    CpuWorkload("INFO", 1000, info),
    CpuWorkload("Connect, GET, close", 1000, reconnect),
    CpuWorkload("Connect, GET, close with TLS (RSA-2048)", 100, reconnect_tls, tls=True),
    CpuWorkload("PUBLISH to 100 subscribers", 300, partial(publish, depth=1)),
    CpuWorkload("PUBLISH to 100 subscribers, pipelined", 3000, partial(publish, depth=DEPTH)),
    CpuWorkload("SCAN MATCH, per 1,000 keys", 500, scan),
    HashMemory("Memory of a 3-field hash", field_ttls=False),
    HashMemory("Memory of a 3-field hash with field TTLs", field_ttls=True),
]


def table_row(workload: CpuWorkload | HashMemory, medians: dict[str, float]) -> str:
    cells = [f"{medians[name]:.2f}" if name in medians else "n/a" for name in SERVERS]
    best = min((median for name, median in medians.items() if name != "slotward"), default=0)
    ratio = f"{medians['slotward'] / best:.2f}" if best > 0 else "n/a"
    return f"| {workload.name} | {workload.unit} | {' | '.join(cells)} | {ratio} |"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the operations per round")
    parser.add_argument("names", nargs="*", default=[""], help="run workloads whose name contains any of these")
    options = parser.parse_args()
    if options.rounds < 1 or options.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    return options


def main() -> None:
    options = parse_options()
    selected = [each for each in WORKLOADS if any(part.lower() in each.name.lower() for part in options.names)]
    if not selected:
        sys.exit("\n  ".join(["bench: no workload matches; choose from:", *(each.name for each in WORKLOADS)]))
    if "redis-8.8" not in harness.peers():
        sys.exit("bench: Redis 8.8 is missing: install micromamba, then run `make test-tools`")
    print(f"Medians of {options.rounds} rounds. Pipelines hold {DEPTH} operations. n/a: built without TLS.\n")
    print(f"| Workload | Unit | {' | '.join(SERVERS.values())} | Ratio to better peer |")
    print("|---|---|---:|---:|---:|---:|")
    for workload in selected:
        print(table_row(workload, workload.measure(options.rounds, options.scale)), flush=True)


if __name__ == "__main__":
    main()
