"""Memory and key count of a full cache while its value size changes: `make bench-cache`.

Writes new keys to one allkeys-lru node. The value size cycles twice through 100 B, 2 KB and 300 B. A few keys from each
phase stay hot, which pins allocator pages of the earlier sizes. Unrecognized options are passed to the server.

Exits with 1 if RSS exceeds 1.25 x maxmemory + 32 MiB, a command fails, or the key count varies by more than 15 percent
in the last third of a phase. The first two thirds must be long enough to replace the cache's contents.

If the cache turns over in about a second, LRU evicts hot keys too. The last column counts them; --rate keeps them.
"""

import argparse
import itertools
import random
import re
import socket
import sys
import tempfile
import time
from array import array
from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import redis

from support import harness
from support.resp import Connection, Error, encode

MIB = 2**20
SIZES = (100, 2000, 300) * 2
BATCH = 200
HOT_KEYS_PER_PHASE = 200
HOT_READS_PER_BATCH = 40
SAMPLE_INTERVAL_S = 0.1
MAX_KEY_VARIATION = 0.15
DIMENSIONS = 64
VECTOR_BYTES = 4 * DIMENSIONS
KEY = b"key:%012d"
UNIQUE_WORD = b" id%012d"
SCHEMAS = {"text": "body TEXT", "vector": f"embedding VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2"}
INDEXES = {"none": [], "text": ["text"], "vector": ["vector"], "both": ["text", "vector"]}


class Requests:
    """Encodes requests from precomputed parts, to keep the client cheap."""

    def __init__(self, indexed: list[str]) -> None:
        self.indexed = indexed
        self.rng = random.Random(1)
        vocabulary = [bytes(self.rng.choices(b"bcdeghiklmnoprtu", k=self.rng.randint(4, 9))) for _ in range(50_000)]
        self.words = self.rng.choices(vocabulary, [1 / (rank + 1) for rank in range(len(vocabulary))], k=500_000)
        # Vectors are overlapping windows of this pool, so duplicates are rare.
        self.floats = array("f", (self.rng.random() for _ in range(2_000_000 if "vector" in indexed else 0)))

    def text(self, size: int) -> bytes:
        """Returns whole words, padded to `size` bytes."""
        start = self.rng.randrange(len(self.words) - size)
        return b" ".join(self.words[start : start + size // 4])[:size].rpartition(b" ")[0].ljust(size)

    def vector(self) -> bytes:
        start = self.rng.randrange(len(self.floats) - DIMENSIONS)
        return self.floats[start : start + DIMENSIONS].tobytes()

    def template(self, size: int) -> bytes:
        """Returns a write with placeholders for the key number, the unique word and the optional vector."""
        key, word, vector = KEY % 0, UNIQUE_WORD % 0, b"#" * VECTOR_BYTES
        value = self.text(size - len(word)) + word
        command = ["HSET", key, "body", value] if self.indexed else ["SET", key, value]
        if "vector" in self.indexed:
            command += ["embedding", vector]
        return encode(command).replace(key, KEY).replace(word, UNIQUE_WORD).replace(vector, b"%b")

    def writes(self, size: int, first: int) -> Iterator[bytes]:
        templates = enumerate(itertools.cycle([self.template(size) for _ in range(5000)]), first)
        if "vector" in self.indexed:
            return (template % (number, number, self.vector()) for number, template in templates)
        return (template % (number, number) for number, template in templates)

    def read(self, key: bytes) -> bytes:
        return encode(("HGET", key, "body") if self.indexed else ("GET", key))

    def searches(self) -> Iterator[bytes]:
        if "text" in self.indexed:
            yield encode(("FT.SEARCH", "cache", self.rng.choice(self.words)))
        if "vector" in self.indexed:
            query = "*=>[KNN 10 @embedding $query]"
            yield encode(("FT.SEARCH", "cache", query, "PARAMS", 2, "query", self.vector(), "DIALECT", 2))


@dataclass
class Phase:
    size: int
    writes_per_s: float = 0
    rss_high_water: int = 0
    rss_sampled: int = 0
    used_memory: int = 0
    hot_keys: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    # From the last third only.
    key_counts: list[int] = field(default_factory=list)

    def cells(self) -> list[str]:
        memory = [f"{size / MIB:.1f}" for size in (self.rss_high_water, self.rss_sampled, self.used_memory)]
        counts = [self.errors.total(), min(self.key_counts), max(self.key_counts), self.hot_keys]
        return [f"{self.size} B", f"{self.writes_per_s:,.0f}", *memory, *(f"{count:,}" for count in counts)]

    def failures(self, rss_limit: float) -> Iterator[str]:
        if (rss := max(self.rss_high_water, self.rss_sampled)) > rss_limit:
            yield f"RSS reached {rss / MIB:.1f} MiB"
        for message, count in self.errors.most_common(3):
            yield f"{count} x {message}"
        if not any(self.key_counts):
            yield "the cache was empty"
        elif (variation := 1 - min(self.key_counts) / max(self.key_counts)) > MAX_KEY_VARIATION:
            yield f"the key count varied by {variation:.1%}"


def take_rss_high_water(pid: int) -> int:
    """Returns VmHWM in bytes and resets it."""
    kib = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return int(kib) * 1024


class Soak:
    """Drives one node through the phases."""

    def __init__(self, node: harness.Process, indexed: list[str]) -> None:
        self.pid, self.client = node.pid, node.client()
        self.connection = Connection(node.port)
        self.connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.requests = Requests(indexed)
        self.written = 0
        self.hot_keys: list[bytes] = []
        self.hot_reads: deque[bytes] = deque()
        if indexed:
            schema = [word for kind in indexed for word in SCHEMAS[kind].split()]
            self.client.execute_command("FT.CREATE", "cache", "PREFIX", 1, "key:", "SCHEMA", *schema)

    def exchange(self, phase: Phase, kind: str, requests: list[bytes]) -> None:
        self.connection.send(b"".join(requests))
        for _ in requests:
            if isinstance(reply := self.connection.read(), Error):
                phase.errors[f"{kind} failed: {reply!r}"] += 1

    def run_batch(self, phase: Phase, writes: Iterator[bytes], number: int) -> None:
        self.exchange(phase, "write", list(itertools.islice(writes, BATCH)))
        if number < HOT_KEYS_PER_PHASE:
            self.hot_keys.append(KEY % self.written)
            self.hot_reads.append(self.requests.read(KEY % self.written))
        self.written += BATCH
        self.exchange(phase, "read", list(itertools.islice(self.hot_reads, HOT_READS_PER_BATCH)))
        self.hot_reads.rotate(-HOT_READS_PER_BATCH)
        if number % 25 == 0:
            self.exchange(phase, "search", list(self.requests.searches()))

    def sample(self, phase: Phase, last_third: bool) -> None:
        phase.rss_sampled = max(phase.rss_sampled, harness.resident_bytes(self.pid))
        phase.used_memory = max(phase.used_memory, self.client.info("memory")["used_memory"])
        if last_third:
            phase.key_counts.append(self.client.dbsize())

    def run_phase(self, size: int, duration_s: float, rate: int) -> Phase:
        phase, writes = Phase(size), self.requests.writes(size, self.written)
        start, next_sample, batches = time.monotonic(), 0.0, 0
        while (elapsed := time.monotonic() - start) < duration_s:
            if elapsed >= next_sample:
                self.sample(phase, last_third=elapsed >= duration_s * 2 / 3)
                next_sample = elapsed + SAMPLE_INTERVAL_S
            self.run_batch(phase, writes, batches)
            batches += 1
            if rate > 0:
                time.sleep(max(0, start + elapsed + BATCH / rate - time.monotonic()))
        self.sample(phase, last_third=True)
        phase.writes_per_s = batches * BATCH / elapsed
        phase.rss_high_water = take_rss_high_water(self.pid)
        phase.hot_keys = self.client.exists(*self.hot_keys)
        return phase


def run(node: harness.Process, options: argparse.Namespace) -> list[str]:
    """Prints a row per phase and returns the failures."""
    soak = Soak(node, INDEXES[options.index])
    maxmemory = node.info("memory")["maxmemory"]
    rss_limit = 1.25 * maxmemory + 32 * MIB
    print(f"Index: {options.index}. Peak memory in MiB; maxmemory {maxmemory / MIB:g}, RSS limit {rss_limit / MIB:g}.")
    print("\n| Phase | Value | Writes/s | VmHWM | RSS | used_memory | Errors | Min keys | Max keys | Hot keys |")
    print("|---:" * 10 + "|", flush=True)
    failures = []
    for number, size in enumerate(SIZES, 1):
        phase = soak.run_phase(size, options.minutes * 60 / len(SIZES), options.rate)
        print(f"| {number} | {' | '.join(phase.cells())} |", flush=True)
        failures += [f"phase {number}: {failure}" for failure in phase.failures(rss_limit)]
    if not node.info("stats")["evicted_keys"]:
        failures.append("no key was evicted: raise --minutes or lower --maxmemory")
    return failures


def memory_size(text: str) -> str:
    if not re.fullmatch(r"[1-9]\d*([kmg]b?)?", text.lower()):
        raise argparse.ArgumentTypeError("expected MiB, or a size such as 1gb")
    return f"{text}mb" if text.isdigit() else text


def parse_options() -> tuple[argparse.Namespace, list[str]]:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--maxmemory", type=memory_size, default="128", help="MiB, or a size such as 1gb (default 128)")
    parser.add_argument("--minutes", type=float, default=10, help="duration of the whole run (default 10)")
    parser.add_argument("--index", choices=INDEXES, default="none")
    parser.add_argument("--rate", type=int, default=0, help="maximum writes per second (default unlimited)")
    options, extra = parser.parse_known_args()
    if options.minutes <= 0:
        parser.error("--minutes must be positive")
    return options, [word for word in extra if word != "--"]


def main() -> None:
    options, extra = parse_options()
    eviction = ["--maxmemory", options.maxmemory, "--maxmemory-policy", "allkeys-lru"]
    with tempfile.TemporaryDirectory(prefix="slotward-bench-") as folder:
        node = harness.node(folder, "--save", "", *eviction, *extra)
        try:
            failures = run(node.start(), options)
        except (OSError, redis.RedisError) as error:
            failures = [f"{error}\n{node.log[-2000:]}"]
        finally:
            node.kill()
    print("\n" + ("\n".join(f"FAILED: {failure}" for failure in failures) or "Passed."))
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
