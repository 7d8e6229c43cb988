"""The data set, and the check that a copy holds it. Its values are random, so snapshots are as large as memory."""

import contextlib
import itertools
import os
import random
import struct

from scenarios import client
from support import resp

FULL_BYTES = 4_000_000_000
STREAM_BYTES = 1_000_000_000
MEMBERS = 10_000_000
STRING_BYTES, ENTRY_BYTES = 4000, 1000
# A string starts with the number of the batch that wrote it.
VERSION_BYTES = 10
# The writer's stream entries have IDs above those of the initial ones.
FIRST_WRITTEN_ID = 10**9
GROUP = "workers"
# Both are in the last slots, which a new shard takes.
STREAM, SORTED_SET = "{big33}stream", "{big33}ranking"

_END = b"end of the pipeline"
_REQUEST_BYTES = 1 << 20
_POOL = os.urandom(32 << 20)


def noise(size):
    start = int(random.random() * (len(_POOL) - size))
    return _POOL[start:start + size]


def string_key(number):
    return b"string:%08d" % number


def set_string(key, version):
    return b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%0*d%b\r\n" % (
        len(key), key, STRING_BYTES, VERSION_BYTES, version, noise(STRING_BYTES - VERSION_BYTES))


def add_entry(entry_id):
    name = b"%d-0" % entry_id
    return b"*5\r\n$4\r\nXADD\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$4\r\nbody\r\n$%d\r\n%b\r\n" % (
        len(STREAM), STREAM.encode(), len(name), name, ENTRY_BYTES, noise(ENTRY_BYTES))


def _send(port, requests):
    """Pipelines encoded commands, and looks only for errors in their replies."""
    def flush():
        connection.send(b"".join([*batch, resp.encode(("ECHO", _END))]))
        replies = b"\r\n"
        while not replies.endswith(_END + b"\r\n"):
            piece = connection.socket.recv(1 << 20)
            assert piece, "the server closed the connection"
            replies += piece
        assert b"\r\n-" not in replies, replies[replies.index(b"\r\n-"):][:200]
        batch.clear()
    with contextlib.closing(resp.Connection(port, timeout=120)) as connection:
        batch, size = [], 0
        for request in requests:
            batch.append(request)
            size += len(request)
            if size >= _REQUEST_BYTES:
                flush()
                size = 0
        flush()


def _thousands(count, head, item):
    """Commands with 1,000 items each. An item's `#` becomes its number, of fixed width, so one encoding serves all."""
    mark = "#" * 6
    words = [word.replace("#", f"{mark}{number:03}") for number in range(1000) for word in item]
    template = resp.encode((*head, *words))
    return (template.replace(mark.encode(), b"%06d" % number) for number in range(max(1, int(count) // 1000)))


class DataSet:
    """`size` is a share of the full size."""

    def __init__(self, size):
        self.size = size
        self.strings = 0
        self.keys = 0
        self.entries = 0
        self.members = 0
        # {a read of something that the writer leaves alone: its reply}
        self.samples = {}

    @property
    def has_large_keys(self):
        return self.entries > 0

    def _scaled(self, count):
        return max(2, int(count * self.size))

    def fill_mixed(self, port, has_modules, report):
        parts = [self._stream, self._sorted_set, self._collections, *[self._other_types] * has_modules]
        for part in parts:
            _send(port, part())
            report(part.__name__.strip("_").replace("_", " "))
        self.members = client.ask(port, "ZCARD", SORTED_SET)
        self.samples = {read: client.ask(port, *read, timeout_s=30) for read in self.samples}
        assert all(self.samples.values()), [read for read, reply in self.samples.items() if not reply]
        while (missing := FULL_BYTES * self.size - int(client.info(port, "memory")["used_memory"])) > 0:
            self.add_strings(port, 0.7 * missing + 100 * STRING_BYTES)
        report("strings")

    def add_strings(self, port, size):
        numbers = range(self.strings, self.strings + int(size) // STRING_BYTES)
        _send(port, (set_string(string_key(number), 0) for number in numbers))
        self.strings = numbers.stop
        self.keys = client.ask(port, "DBSIZE")

    def _sample(self, *reads):
        self.samples.update(dict.fromkeys(reads))

    def _stream(self):
        self.entries = self._scaled(STREAM_BYTES // ENTRY_BYTES)
        yield from map(add_entry, range(1, self.entries + 1))
        yield resp.encode(("XGROUP", "CREATE", STREAM, GROUP, 0))
        # Unlike a read, a claim can leave the entries out of its reply.
        for consumer in range(self._scaled(100)):
            ids = range(1000 * consumer + 1, 1000 * consumer + 1001)
            yield resp.encode(("XCLAIM", STREAM, GROUP, f"worker{consumer % 10}", 0, *ids, "FORCE", "JUSTID",
                               "LASTID", ids[-1]))
        self._sample(("XPENDING", STREAM, GROUP),
                     *(("XRANGE", STREAM, at, at) for at in range(1, self.entries, self.entries // 20)))

    def _sorted_set(self):
        count = self._scaled(MEMBERS)
        yield from _thousands(count, ("ZADD", SORTED_SET), ("1#", "player:#"))
        self._sample(*(("ZSCORE", SORTED_SET, f"player:{at:09}") for at in range(0, count - 1000, count // 20)))

    def _collections(self):
        for number in range(count := self._scaled(10_000)):
            fields = itertools.chain.from_iterable((b"field%d" % field, noise(1000)) for field in range(20))
            yield resp.encode(("HSET", f"hash:{number}", *fields))
            yield resp.encode(("RPUSH", f"list:{number}", *(noise(1000) for _ in range(20))))
            yield resp.encode(("SADD", f"set:{number}", *(noise(500) for _ in range(20))))
        for number in range(0, count, max(1, count // 20)):
            self._sample(("HGET", f"hash:{number}", "field7"), ("LRANGE", f"list:{number}", 0, -1),
                         ("SCARD", f"set:{number}"))

    def _other_types(self):
        for number in range(self._scaled(5000)):
            tags = ",".join(f'"{noise(100).hex()}"' for _ in range(20))
            yield resp.encode(("JSON.SET", f"json:{number}", "$", f'{{"id":{number},"tags":[{tags}]}}'))
        yield resp.encode(("TS.CREATE", "series"))
        yield from _thousands(self._scaled(500_000), ("TS.MADD",), ("series", "1#", "0.#"))
        yield resp.encode(("BF.RESERVE", "filter", 0.001, self._scaled(20_000_000)))
        yield from _thousands(self._scaled(500_000), ("BF.MADD", "filter"), ("item:#",))
        for start in range(0, self._scaled(50_000), 100):
            yield resp.encode(("ARSET", "array", start, *(noise(1000) for _ in range(100))))
        for number in range(self._scaled(5000)):
            vector = struct.pack("64f", *(byte - 127.5 for byte in noise(64)))
            yield resp.encode(("VADD", "vectors", "FP32", vector, f"element{number}", "EF", 20))
        self._sample(("JSON.GET", "json:1"), ("TS.GET", "series"), ("BF.CARD", "filter"),
                     ("BF.EXISTS", "filter", "item:000000007"), ("ARLEN", "array"), ("ARGET", "array", 7),
                     ("VCARD", "vectors"), ("VEMB", "vectors", "element1"))

    def faults_in(self, owners, acknowledged):
        """What a copy lacks. `owners` has the port of each slot's node, and `acknowledged` is the writer's record."""
        keys = sum(client.ask(port, "DBSIZE") for port in set(owners))
        if keys < self.keys:
            yield f"{self.keys - keys} keys are missing"
        if lost := _stale_strings(owners, acknowledged.versions):
            yield f"{lost} strings lack an acknowledged write"
        if not self.has_large_keys:
            return
        with contextlib.closing(client.Client(lambda: list(owners), greeting=[("READONLY",)])) as reader:
            yield from (f"{read} has another reply" for read, reply in self.samples.items()
                        if reader.call(*read) != reply)
            # Batches are numbered from 1, and the writer adds nothing else.
            if (lost := self.entries + acknowledged.batches - reader.call("XLEN", STREAM)) > 0:
                yield f"the stream lacks {lost} entries"
            if lost := acknowledged.batches - reader.call("ZCOUNT", SORTED_SET, 1, acknowledged.batches):
                yield f"the sorted set lacks {lost} acknowledged members"
            if (lost := self.members + acknowledged.batches - reader.call("ZCARD", SORTED_SET)) > 0:
                yield f"the sorted set lacks {lost} members"


def _stale_strings(owners, versions):
    stale, request = 0, resp.encode(("GETRANGE", string_key(0), 0, VERSION_BYTES - 1)).replace(string_key(0), b"%b")
    for port in set(owners):
        keys = [key for key in versions if owners[client.slot_of(key)] == port]
        with contextlib.closing(resp.Connection(port)) as connection:
            connection.call("READONLY")
            for start in range(0, len(keys), 2000):
                batch = keys[start:start + 2000]
                connection.send(b"".join(request % key for key in batch))
                for key in batch:
                    reply = connection.read()
                    assert not isinstance(reply, resp.Error), reply
                    stale += int(reply or 0) < versions[key]
    return stale
