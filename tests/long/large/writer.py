"""A client that writes at a steady rate, follows redirects and failovers, and records what was acknowledged."""

import collections
import contextlib
import random
import threading
import time
from typing import NamedTuple

from scenarios import client
from support import resp

from . import data

BATCH_S = 0.025
# Time lost beyond this is not made up for.
CATCH_UP_S = 1
RETRY_S = 0.01
# The reply to an `XADD` whose first attempt has run.
ALREADY_ADDED = b"-ERR The ID specified in XADD is equal or smaller"


class Acknowledged(NamedTuple):
    batches: int
    # {a string's key: the last batch that wrote it}
    versions: dict


class Writer:
    """A batch overwrites random strings, and adds to both large keys. `discover` returns the port of each slot."""

    def __init__(self, data_set, bytes_per_second, discover):
        self.data_set = data_set
        self.bytes_per_second = bytes_per_second
        self._discover = discover
        self._strings_per_batch = max(1, round(bytes_per_second * BATCH_S / data.STRING_BYTES))
        self._owners = None
        self._connections = {}
        self._batches = 0
        self._versions = {}
        self._lock = threading.Lock()
        self._reset()

    def _reset(self):
        self.written_bytes = 0
        self.errors = collections.Counter()
        self._longest_wait_s = 0
        self._waiting_since = None
        self._stop_at = None

    @property
    def longest_wait_s(self):
        since = self._waiting_since
        return max(self._longest_wait_s, time.monotonic() - since if since else 0)

    def acknowledged(self):
        with self._lock:
            return Acknowledged(self._batches, dict(self._versions))

    @contextlib.contextmanager
    def running(self):
        """The figures start anew."""
        self._reset()
        thread = threading.Thread(target=self._run, daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._stop_at = time.monotonic()
            thread.join()
            self._disconnect()

    def _run(self):
        due, size = time.monotonic(), self._strings_per_batch * data.STRING_BYTES
        while self._stop_at is None and self._write_batch(self._batches + 1):
            self.written_bytes += size
            due = max(due + size / self.bytes_per_second, time.monotonic() - CATCH_UP_S)
            time.sleep(max(0, due - time.monotonic()))

    def _write_batch(self, number):
        keys = [data.string_key(int(random.random() * self.data_set.strings)) for _ in range(self._strings_per_batch)]
        pending = [(client.slot_of(key), data.set_string(key, number)) for key in keys]
        if self.data_set.has_large_keys:
            member = resp.encode(("ZADD", data.SORTED_SET, number, f"written:{number}"))
            pending += [(client.slot_of(data.STREAM), data.add_entry(data.FIRST_WRITTEN_ID + number)),
                        (client.slot_of(data.SORTED_SET), member)]
        self._waiting_since = time.monotonic()
        while pending := self._attempt(pending):
            self._disconnect()
            if self._stop_at and time.monotonic() > self._stop_at + client.TIMEOUT_S:
                return False
            time.sleep(RETRY_S)
        self._longest_wait_s, self._waiting_since = self.longest_wait_s, None
        with self._lock:
            self._batches = number
            self._versions.update(dict.fromkeys(keys, number))
        return True

    def _attempt(self, writes):
        """Returns the writes to repeat. Repeating one that has run changes nothing."""
        try:
            self._owners = self._owners or self._discover()
            by_port = collections.defaultdict(list)
            for write in writes:
                by_port[self._owners[write[0]]].append(write)
            for port, batch in by_port.items():
                if port not in self._connections:
                    self._connections[port] = resp.Connection(port)
                self._connections[port].send(b"".join(request for _, request in batch))
            return [write for port, batch in by_port.items() for write in batch
                    if not self._read_success(self._connections[port].file)]
        except (OSError, LookupError, client.Failed):
            self.errors["disconnect"] += 1
            return writes

    def _read_success(self, file):
        line = file.readline()
        if line.startswith(b"$"):
            line = file.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("the server closed the connection")
        if not line.startswith(b"-") or line.startswith(ALREADY_ADDED):
            return True
        if not line.startswith(b"-MOVED"):
            self.errors[line[1:].split()[0].decode()] += 1
        return False

    def _disconnect(self):
        for connection in self._connections.values():
            connection.close()
        self._connections.clear()
        self._owners = None
