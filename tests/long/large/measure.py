"""Measures one step while it runs, and prints its progress."""

import contextlib
import dataclasses
import pathlib
import threading
import time

import redis

from memory.usage import peak_bytes
from scenarios import guarantees
from scenarios.events import MASTER_MEMORY, SNAPSHOT_MEMORY

WAIT_MAX_S = 1
RATE_SHARE_MIN = 0.8
# What a node that restarts or leaves the cluster may reply.
ALLOWED_ERRORS = {"disconnect", "LOADING", "CLUSTERDOWN"}
SAMPLE_S = 0.5
MB = 1e6


@dataclasses.dataclass
class Result:
    step: str
    seconds: float = 0
    attempts: int | None = None
    longest_wait_s: float = 0
    bytes_per_second: float = 0
    # Of the node that came closest to its plan.
    peak_bytes: int = 0
    planned_bytes: float = 1
    faults: list = dataclasses.field(default_factory=list)

    def __str__(self):
        figures = (f"{self.step:<16} {'FAILED' if self.faults else 'ok':<6} {self.seconds:>5.0f} s  "
                   f"attempts {self.attempts or '?'}  longest wait {self.longest_wait_s:.2f} s  "
                   f"writes {self.bytes_per_second / MB:.1f} MB/s  "
                   f"peak {self.peak_bytes / MB:.0f} of {self.planned_bytes / MB:.0f} MB")
        return "\n    ".join([figures, *self.faults])


class Meter:
    """Samples the nodes' memory, and the writer's rate in each period."""

    def __init__(self, result, servers, writer, period_s, memory_rows=()):
        self.result = result
        self.servers = servers
        self.writer = writer
        self.period_s = period_s
        self.memory_rows = ("Data and the process", SNAPSHOT_MEMORY, *memory_rows)
        self.rates = []
        self._peaks = {}
        self._masters = set()
        self._descriptions = {}

    @contextlib.contextmanager
    def under_writes(self):
        for node in self.servers.living():
            # Resets the kernel's record of the peak.
            pathlib.Path(f"/proc/{node.pid}/clear_refs").write_text("5")
        started, done = time.monotonic(), threading.Event()
        thread = threading.Thread(target=self._watch, args=(started, done), daemon=True)
        try:
            with self.writer.running():
                thread.start()
                yield
        finally:
            self.result.seconds = time.monotonic() - started
            done.set()
            thread.join()
            self._sample()
            self._judge()

    def _sample(self):
        for node in self.servers.living():
            # It may be restarting, or too busy to reply.
            with contextlib.suppress(OSError, StopIteration, redis.RedisError):
                self._peaks[node] = max(self._peaks.get(node, 0), peak := peak_bytes(node))
                state = node.client(socket_timeout=1).info("memory", "replication", "persistence")
                # What a forked child holds alone.
                self._peaks[node] = max(self._peaks[node], peak + state.get("current_cow_size", 0))
                if state["role"] == "master":
                    self._masters.add(node)
                self._descriptions[node] = f"{state['role']} {state['used_memory'] / MB:.0f} MB"

    def _watch(self, started, done):
        since, written = started, 0
        while not done.wait(SAMPLE_S):
            self._sample()
            if (now := time.monotonic()) >= since + self.period_s:
                self.rates.append((self.writer.written_bytes - written) / (now - since))
                since, written = now, self.writer.written_bytes
                nodes = ", ".join(self._descriptions.get(node, "starting") for node in self.servers.living())
                print(f"  {self.result.step} {now - started:>4.0f} s: writes {self.rates[-1] / MB:.2f} MB/s, "
                      f"longest wait {self.writer.longest_wait_s:.2f} s; {nodes}")

    def _planned_bytes(self, node):
        rows = [*self.memory_rows, *[MASTER_MEMORY] * (node in self._masters)]
        return guarantees.planned_bytes("Memory", rows, self.servers.maxmemory)

    def _judge(self):
        result, writer = self.result, self.writer
        result.longest_wait_s = writer.longest_wait_s
        result.bytes_per_second = writer.written_bytes / result.seconds
        if self._peaks:
            fullest = max(self._peaks, key=lambda node: self._peaks[node] / self._planned_bytes(node))
            result.peak_bytes, result.planned_bytes = self._peaks[fullest], self._planned_bytes(fullest)
        if result.peak_bytes > result.planned_bytes:
            result.faults.append(f"{fullest.address} has exceeded the plan for memory")
        if result.longest_wait_s > WAIT_MAX_S:
            result.faults.append(f"a client has waited for over {WAIT_MAX_S} s; its errors: {dict(writer.errors)}")
        if errors := {code: count for code, count in writer.errors.items() if code not in ALLOWED_ERRORS}:
            result.faults.append(f"writes were refused: {errors}")
        if result.bytes_per_second < RATE_SHARE_MIN * writer.bytes_per_second:
            result.faults.append(f"the writes fell below {RATE_SHARE_MIN:.0%} of their rate")
