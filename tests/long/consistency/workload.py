"""What the clients do, and the history that they record.

Every write appends a unique value to a list, so the final list shows which writes were executed, how often and in
which order. A transfer also moves one unit between two accounts, and its list is their journal.
"""

import contextlib
import itertools
import random
import threading
import time
from typing import NamedTuple

from .client import OK, Client

KINDS = ("append", "read", "multi", "script", "audit", "pipeline")
PIPELINE_DEPTH = 4
TRANSFER = """
redis.call('DECR', KEYS[2])
redis.call('INCR', KEYS[3])
return redis.call('RPUSH', KEYS[1], ARGV[1])
"""
# Clients use a few lists at a time and then move on to new ones, which keeps reads short and covers many slots.
ACTIVE_LISTS = 8
OPERATIONS_PER_GENERATION = 2000
OLD_KEYS_PER_SLOT = 64
# Short timeouts find the new master during a pause; long ones are still waiting when the old master resumes.
CLIENT_TIMEOUTS_S = (0.3, 0.3, 0.3, 1, 6, 6)


class Operation(NamedTuple):
    kind: str
    key: str
    # What a write appends; None for reads.
    value: str | None
    start: float
    end: float
    outcome: str
    result: object
    port: int


class Contents(NamedTuple):
    """What the cluster holds at the end."""

    lists: dict
    # {journal: result of an audit}
    audits: dict
    # {key: (expected, found)}
    old_keys: dict


def _commands(kind, key, value):
    debit, credit = f"{key}:debit", f"{key}:credit"
    return {
        "append": [("RPUSH", key, value)],
        "read": [("LRANGE", key, 0, -1)],
        "multi": [("DECR", debit), ("INCR", credit), ("RPUSH", key, value)],
        "script": [("EVAL", TRANSFER, 3, key, debit, credit, value)],
        "audit": [("GET", debit), ("GET", credit), ("LLEN", key)],
    }[kind]


class Workload:
    def __init__(self, ports, prefix="run", old_slots=128, hosts=None):
        self.ports = ports
        self.hosts = hosts
        self.prefix = prefix
        self.history = []
        self.old_keys = [[f"{{{prefix}:old:{tag}}}:{index}" for index in range(OLD_KEYS_PER_SLOT)]
                         for tag in range(old_slots)]
        self._numbers = itertools.count()

    def write_old_keys(self):
        """Keys that are never written again. They also give slot moves enough data to be hit by a fault."""
        with contextlib.closing(Client(self.ports, hosts=self.hosts)) as client:
            for keys in self.old_keys:
                client.call(keys[0], ("MSET", *(word for key in keys for word in (key, _old_value(key)))))

    def perform(self, client, kind, index):
        """Attempts one operation on one of the active lists, and records it."""
        number = next(self._numbers)
        family = "list" if kind in ("append", "read", "pipeline") else "journal"
        key = f"{{{self.prefix}:{number // OPERATIONS_PER_GENERATION}:{index}}}:{family}"
        value = None if kind in ("read", "audit") else f"v{number}"
        start = time.monotonic()
        if kind == "pipeline":
            values = [f"{value}.{position}" for position in range(PIPELINE_DEPTH)]
            replies = client.pipeline(key, [("RPUSH", key, value) for value in values])
        else:
            values, replies = [value], [client.request(key, _commands(kind, key, value))]
        end = time.monotonic()
        self.history += [Operation(kind, key, value, start, end, *reply) for value, reply in zip(values, replies)]
        return replies[-1]

    @contextlib.contextmanager
    def running(self, seed, places=()):
        """Concurrent clients perform random operations for the duration of the block, each in its place if any."""
        stop = threading.Event()
        errors = []

        def loop(index, timeout_s):
            rng = random.Random(f"{seed}:{index}")
            inside = places[index].inside if places else contextlib.nullcontext
            try:
                with inside(), contextlib.closing(Client(self.ports, timeout_s, self.hosts)) as client:
                    while not stop.is_set():
                        reply = self.perform(client, rng.choice(KINDS), rng.randrange(ACTIVE_LISTS))
                        time.sleep(0.003 if reply.outcome == OK else 0.01)
            except Exception as error:
                errors.append(error)

        threads = [threading.Thread(target=loop, args=client) for client in enumerate(CLIENT_TIMEOUTS_S)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        if errors:
            raise errors[0]

    def read_back(self):
        contents = Contents({}, {}, {})
        with contextlib.closing(Client(self.ports, hosts=self.hosts)) as client:
            for key in {operation.key for operation in self.history}:
                contents.lists[key] = client.call(key, *_commands("read", key, None))
                if key.endswith(":journal"):
                    contents.audits[key] = client.call(key, *_commands("audit", key, None))
            for keys in self.old_keys:
                for key, found in zip(keys, client.call(keys[0], ("MGET", *keys))):
                    contents.old_keys[key] = (_old_value(key), found)
        return contents


def _old_value(key):
    return key * 20
