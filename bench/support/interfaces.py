"""The rows of `bench width` that time commands without keys, and the ways in which clients use a server."""

import dataclasses
import random
import re
import resource
import select
import statistics
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing

from bench.cluster.deployments import start_cluster
from bench.node.workloads import SERVERS
from bench.support.pipelines import PIPELINE_DEPTH, RefusedError, Server, Timing, started_servers
from bench.support.shapes import SIZES, Shape, Words
from support import command_table
from support.resp import Connection

COMMANDS_MAX = 1000
ROUND_US = 10_000
CLIENTS = (10, 300, 2000)
# These end the connection or its replies, or change how it reads later commands.
NOT_REPEATABLE = {"multi", "quit", "client|reply", "script|debug"}
# These do nothing in a peer that was built without jemalloc.
NOT_COMPARABLE = {"memory|malloc-stats", "memory|purge"}
RATE_LIMITER = """
local now = redis.call('TIME')
now = now[1] + now[2] / 1e6
local state = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens = math.min(100, (tonumber(state[1]) or 100) + (now - (tonumber(state[2]) or now)) * 10)
local allowed = tokens >= 1
redis.call('HSET', KEYS[1], 'tokens', allowed and tokens - 1 or tokens, 'at', now)
redis.call('EXPIRE', KEYS[1], 60)
return allowed and 1 or 0"""


@dataclasses.dataclass
class Case:
    name: str
    # They count as one operation.
    commands: Sequence[Words]
    # For the timed connection.
    set_up: Sequence[Words] = ()
    # What each of many other clients sends. With None, there are no others.
    crowd: Sequence[Words] | None = None
    clean_up: Sequence[Words] = ()


def keyless_cases(cluster: bool) -> Iterator[Case]:
    """The shortest form of each command that has no keys and changes nothing."""
    for name, row in command_table.rows().items():
        flags = set(row.flags)
        changes_state = flags & {"write", "admin", "blocking"} or flags >= {"pubsub", "noscript"}
        is_left_out = row.example or changes_state or name in NOT_REPEATABLE | NOT_COMPARABLE
        if not is_left_out and name.startswith("cluster") == cluster:
            yield Case(name.upper(), [tuple(row.variants({"cursor": "0", "index": "0"})[0])])


def interface_cases(key: str) -> Iterator[Case]:
    get, put = [("GET", key)], [("SET", key, "value")]
    user = [("ACL", "SETUSER", "app", "reset", "on", "nopass", "+@all", *(f"~app{n}:*" for n in range(20)), f"~{key}")]
    events = ("CONFIG", "SET", "notify-keyspace-events")
    yield Case("RESP3: GET", get, [("HELLO", 3)])
    yield Case("Restricted user: GET", get, [*user, ("AUTH", "app", "any")])
    yield Case("Transaction of 10 SETs", [("MULTI",), *put * 10, ("EXEC",)])
    yield Case("Rate limiter script", [("EVAL", RATE_LIMITER, 1, "limit:" + key)])
    yield Case("Tracking: GET and SET", get + put, [("HELLO", 3), ("CLIENT", "TRACKING", "ON", "NOLOOP")])
    yield Case("Broadcast tracking: SET", put, crowd=[("HELLO", 3), ("CLIENT", "TRACKING", "ON", "BCAST")])
    yield Case("Notifications: SET", put, [(*events, "KEA")], [("PSUBSCRIBE", "__keyevent*")], [(*events, "")])
    yield Case("Subscribers: PUBLISH", [("PUBLISH", "news", key)], crowd=[("SUBSCRIBE", "news")])
    for line in "INFO", "CLIENT LIST", "CLIENT LIST TYPE pubsub":
        yield Case(f"Idle clients: {line}", [tuple(line.split())], crowd=[("PING",)])
    for line in "CONFIG GET maxmemory", "CONFIG SET maxmemory-samples 5", "SLOWLOG GET", "ACL LIST":
        yield Case(line, [tuple(line.split())])


class Measurement:
    """One case on one server, over connections of its own."""

    def __init__(self, server: Server, case: Case, clients: int, cleanup: ExitStack) -> None:
        self.server, self.case = Server(server.process), case
        cleanup.callback(self.server.connection.close)
        cleanup.callback(server.run, case.clean_up)
        self.crowd = select.poll()
        self.others: dict[int, Connection] = {}
        for _ in range(clients):
            other = cleanup.enter_context(closing(Connection(server.process.port)))
            other.send_all(case.crowd)
            self.crowd.register(other.socket, select.POLLIN)
            self.others[other.socket.fileno()] = other
        self.server.check([*case.set_up, *case.commands])

    def round(self, count: int) -> float:
        # Full sockets would hold messages back, and so leave out a part of their cost.
        while ready := self.crowd.poll(0):
            for number, _ in ready:
                assert self.others[number].socket.recv(1 << 20), "the server has closed a connection"
        length = len(self.case.commands)
        return self.server.time([*self.case.commands] * count, PIPELINE_DEPTH * length) * length


def compare(servers: Sequence[Server], case: Case, clients: int, rounds: int) -> list[float]:
    with ExitStack() as cleanup:
        measurements = []
        for server in servers:
            try:
                measurements.append(Measurement(server, case, clients, cleanup))
            except RefusedError:
                if not measurements:
                    return []
        slowest = max(measurement.round(16) for measurement in measurements)
        count = max(16, min(COMMANDS_MAX, int(ROUND_US / slowest)))
        times = [[measurement.round(count) for measurement in measurements] for _ in range(rounds)]
        return [statistics.median(own) for own in zip(*times, strict=True)]


def timings(seed: int, rounds: int, only: str) -> Iterator[Timing]:
    """The seed draws the number of keys in the database, the length of their names, and the number of clients."""
    def selected(cases: Iterator[Case]) -> list[Case]:
        return [case for case in cases if re.search(only, case.name, re.IGNORECASE)]

    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    draws = random.Random(seed)
    shape = Shape.draw(draws, draws.choice(list(SIZES)))
    keys = f"{shape.elements} keys of {shape.name_bytes} B"
    with started_servers() as servers:
        for server in servers:
            server.check([("SET", name, name) for name in shape.names()])
        for case in selected(keyless_cases(cluster=False)):
            yield Timing(case.name, keys, compare(servers, case, 0, rounds))
        for case in selected(interface_cases(shape.names()[0])):
            clients = 0 if case.crowd is None else random.Random(f"{seed} {case.name}").choice(CLIENTS)
            yield Timing(case.name, f"{clients} clients" if clients else keys, compare(servers, case, clients, rounds))
    if cases := selected(keyless_cases(cluster=True)):
        with ExitStack() as cleanup:
            nodes = [Server(start_cluster(name, cleanup)[0]) for name in SERVERS]
            for case in cases:
                yield Timing(case.name, "3 shards", compare(nodes, case, 0, rounds))
