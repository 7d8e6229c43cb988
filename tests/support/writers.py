"""Clients that write to every shard during a change, and measure outages and lost writes."""

import contextlib
import itertools
import threading
import time

import redis
from redis.crc import key_slot

from support.harness import eventually

TIMEOUT_S = 0.25
KEY_COUNT = 12


class Client:
    """Follows redirects, or asks a sentinel. Resolves names on each connection, as client libraries do."""

    def __init__(self, seeds, uses_sentinel=False, **options):
        self.seeds, self.uses_sentinel, self.options = itertools.cycle(seeds), uses_sentinel, options
        self.connection = None

    def connect(self, host, port):
        kind = redis.SSLConnection if "ssl_ca_certs" in self.options else redis.Connection
        return kind(host=host, port=int(port), socket_connect_timeout=TIMEOUT_S, socket_timeout=2 * TIMEOUT_S,
                    decode_responses=True, protocol=2, **self.options)

    def call(self, *command):
        try:
            if not self.connection:
                self.connection = self.connect(*next(self.seeds))
                if self.uses_sentinel:
                    self.connection = self.connect(*self.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"))
            self.connection.send_command(*command)
            return self.connection.read_response()
        except redis.exceptions.MovedError as moved:
            self.connection = self.connect(moved.host, moved.port)
            raise
        except redis.RedisError:
            self.connection = None
            raise

    def retry(self, *command):
        return eventually(lambda: [self.call(*command)], f"a reply to {command[0]}", 90)[0]


class Writer(threading.Thread):
    """Adds increasing numbers to one set."""

    def __init__(self, client, key):
        super().__init__(daemon=True)
        self.client, self.key = client, key
        self.acknowledged, self.outage, self.is_stopping = 0, (0, ""), False

    def run(self):
        since, errors = time.monotonic(), {}
        while not self.is_stopping:
            try:
                self.client.call("SADD", self.key, self.acknowledged)
            except redis.RedisError as error:
                errors[str(error)] = None
                time.sleep(0.02)
                continue
            self.acknowledged += 1
            self.outage = max(self.outage, (time.monotonic() - since, f"until {time.strftime('%X')}: {list(errors)}"))
            since, errors = time.monotonic(), {}
            time.sleep(0.05)


class Load:
    """Writers for keys that are spread evenly over the slots."""

    def __init__(self, new_client, count=KEY_COUNT):
        def key(index):
            names = (f"key{number}" for number in itertools.count())
            return next(name for name in names if key_slot(name.encode()) * count // 16384 == index)
        self.new_client = new_client
        self.writers = [Writer(new_client(), key(index)) for index in range(count)]

    def __enter__(self):
        for writer in self.writers:
            writer.start()
        self.wait_for_writes()
        return self

    def __exit__(self, *_):
        for writer in self.writers:
            writer.is_stopping = True
        for writer in self.writers:
            writer.join()

    def counts(self):
        return {writer.key: writer.acknowledged for writer in self.writers}

    def wait_for_writes(self):
        before = self.counts()
        eventually(lambda: all(count > before[key] + 2 for key, count in self.counts().items()), "writes", 90)

    def lost(self, client=None, counts=None):
        client = client or self.new_client()
        return sum(len(set(range(count)) - set(map(int, client.retry("SMEMBERS", key))))
                   for key, count in (counts or self.counts()).items())

    @contextlib.contextmanager
    def during(self, what, outage_s=1.0, may_lose=False):
        """Checks the longest time between two writes to a key, and that no acknowledged write is lost."""
        started, lost_before = time.monotonic(), self.lost()
        for writer in self.writers:
            writer.outage = (0, "")
        yield
        self.wait_for_writes()
        (outage, details), lost = max(writer.outage for writer in self.writers), self.lost() - lost_before
        print(f"{what}: took {time.monotonic() - started:.0f} s, longest outage {outage:.2f} s, {lost} writes lost")
        assert may_lose or not lost
        assert outage <= outage_s, details
