"""What all applications share: the shape of their data, and the record of what the server has acknowledged."""

import contextlib
import math
import random
import time
from collections.abc import Callable
from typing import NamedTuple

LONG_KEY_BYTES = 300
SMALL_VALUE_BYTES = 300
LARGE_VALUE_BYTES = 8000
# Longer than any run.
HOUR_MS = 3_600_000
_NOISE = random.Random(1).randbytes(1 << 20)


class Shape(NamedTuple):
    has_long_keys: bool
    value_bytes: int
    # The share of keys with a TTL, where the application has a choice.
    ttl_share: float
    # How much the application may store.
    budget_bytes: int
    # Whether the keys of one command or transaction need a common hash tag.
    needs_tags: bool
    # Whether the server evicts only keys that have a TTL.
    needs_ttls: bool

    def key(self, name):
        return f"{name}?".ljust(LONG_KEY_BYTES, "x") if self.has_long_keys else name

    def tag(self, name):
        """The hash tag that a library would add only for a cluster."""
        return f"{{{name}}}" if self.needs_tags else name

    def value(self, number, size=None):
        """Differs for each number, and does not compress."""
        size = size or self.value_bytes
        start = number * 7919 % (len(_NOISE) - size)
        return _NOISE[start:start + size]

    def has_ttl(self, number):
        return number * 37 % 100 < self.ttl_share * 100

    def cache_ttl(self, number):
        """The TTL of an entry that may be evicted, or None."""
        return HOUR_MS if self.needs_ttls or self.has_ttl(number) else None


class Service(NamedTuple):
    """A thread with its own client, which calls `step(client)` so many times per second."""

    name: str
    step: Callable
    pace: float
    is_read_only: bool = False
    # Whether it runs in the other region, if that accepts writes.
    is_remote: bool = False


class Copy(NamedTuple):
    name: str
    client: object
    # Whether it has all writes. Otherwise it shows an earlier moment.
    is_current: bool
    # Whether all keys of a slot show the same moment. Otherwise only each key is whole.
    is_atomic: bool = True


class Write:
    """When a write was sent, and when it was acknowledged, if ever."""

    __slots__ = ("acknowledged", "sent")

    # Of any write in this process, which has one run at a time.
    last_acknowledged = 0

    def __init__(self):
        self.sent = time.monotonic()
        self.acknowledged = None

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        if error is None:
            self.acknowledged = Write.last_acknowledged = time.monotonic()


class Periods(list):
    """Pairs of a start and an end."""

    def touch(self, start, end):
        return any(start <= last and first <= end for first, last in self)

    @contextlib.contextmanager
    def covering(self, start):
        """A period from `start` to the end of the block."""
        period = [start, math.inf]
        self.append(period)
        try:
            yield
        finally:
            period[1] = time.monotonic()


class Allowances:
    """The periods in which the guarantees allow something to go missing."""

    def __init__(self):
        self.lost_writes = Periods()
        # Writes that a node may lack for now, but that must be back in the end.
        self.hidden_writes = Periods()
        # A deletion removes only what its node has, so it may miss hidden writes.
        self.blind_deletions = Periods()
        self.lost_messages = Periods()
        # A new master does not know which keys were read.
        self.cold_cache = Periods()

    def keeps(self, write):
        """Whether the write must be visible from now on."""
        return write.acknowledged is not None and not self.may_roll_back(write.sent, write.acknowledged)

    def keeps_deleted(self, write):
        return self.keeps(write) and not self.blind_deletions.touch(write.sent, write.acknowledged)

    def may_roll_back(self, start, end):
        return self.lost_writes.touch(start, end) or self.hidden_writes.touch(start, end)


class Application:
    """A subclass implements `step` and `check`, and reports through `expect`."""

    pace = 50
    # The policies under which a full server keeps what the application cannot lose.
    policies = ("noeviction", "volatile-lru")
    # What it needs in the servers' configuration.
    settings = ()
    # Commands that it uses if the server has them.
    extensions = ()
    # Whether its invariant survives the replay of lost writes from rollback files.
    survives_replay = False
    # The replies that may wait for its clients at once. Redis needs memory for them, or else evicts keys.
    reply_bytes = 0
    has_hit_rates = False

    def __init__(self, shape, allowances, seed, may_be_evicted=False):
        self.shape = shape
        self.allowances = allowances
        self.random = random.Random(seed)
        self.may_be_evicted = may_be_evicted
        self.violations = []

    def expect(self, condition, message):
        if not condition:
            self.violations.append(message)
        return condition

    def set_up(self, client):
        """Stores the initial data."""

    def warm_up(self, client):
        """Runs once the servers have been filled."""

    def services(self):
        return [Service("main", self.step, self.pace)]

    def step(self, client):
        """One unit of work. `Failed` ends it early."""
        raise NotImplementedError

    def finish(self, client):
        """Completes the remaining work, once all services have stopped."""

    def check(self, copy):
        raise NotImplementedError

    def hit_rates(self):
        """{what was read: share of hits}, to compare with the reference's."""
        return {}


def has_command(client, name):
    return client.call("COMMAND", "INFO", name) != [None]


def as_dict(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def batches(items, size=200):
    items = list(items)
    return [items[start:start + size] for start in range(0, len(items), size)]
