"""Measures the nodes from outside: memory, disk space, CPU time, and the bytes that they log, send and offload."""

import collections
import contextlib
import os
import pathlib
import threading
import time
from typing import NamedTuple

from . import client
from .guarantees import MIB

INTERVAL_S = 0.25
# What the manual's plan includes for the executable. That of a debug build is larger.
EXECUTABLE_BYTES = 27 * MIB


class Reading(NamedTuple):
    at: float
    steps: int
    # The bytes of the requests of the application under test, and of all others.
    request_bytes: int
    other_request_bytes: int
    link_bytes: int
    # {(field, process ID): value}
    counters: dict

    def since(self, earlier, field):
        """By how much the field has grown in each process that both readings have."""
        return [value - earlier.counters[key] for key, value in self.counters.items()
                if key[0] == field and key in earlier.counters]

    def has_rewritten_since(self, earlier):
        """Whether any node has worked on a rewrite of its AOF."""
        flags = (value for reading in (earlier, self) for (field, _), value in reading.counters.items()
                 if field == "aof_rewrite_in_progress")
        return any(flags) or any(self.since(earlier, "aof_rewrites"))


def _cpu_seconds(pid):
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def read_counters(nodes):
    counters = {}
    for node in filter(lambda node: node.alive(), nodes):
        with contextlib.suppress(OSError):
            state = client.info(node.port, "replication", "persistence", "stats", "tier")
            for field in ("master_repl_offset", "aof_current_size", "tier_written_bytes", "tier_reads",
                          "keyspace_hits", "keyspace_misses", "evicted_keys", "aof_rewrites",
                          "aof_rewrite_in_progress"):
                counters[field, node.pid] = int(state.get(field, 0))
            counters["cpu", node.pid] = _cpu_seconds(node.pid)
    return counters


def _peak_memory(pid):
    lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
    sizes = {line.partition(":")[0]: int(line.split()[1]) << 10 for line in lines if line.endswith(" kB")}
    return sizes["VmHWM"] - max(0, sizes["RssFile"] - EXECUTABLE_BYTES)


def _disk_usage(folder):
    total = 0
    for parent, directories, names in os.walk(folder):
        # A region's log has a limit of its own, which no run reaches.
        directories[:] = [name for name in directories if not name.startswith("region-log-")]
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(os.path.join(parent, name)).st_blocks * 512
    return total


class Peaks:
    """The most memory and disk space that each node has used, also in processes that have ended since."""

    def __init__(self, deployment):
        self.deployment = deployment
        self.memory = collections.Counter()
        self.disk = collections.Counter()

    def _sample(self):
        for node in self.deployment.nodes():
            # A process that is ending has no figures for memory.
            with contextlib.suppress(OSError, KeyError):
                self.memory[node] = max(self.memory[node], _peak_memory(node.pid))
            self.disk[node] = max(self.disk[node], _disk_usage(node.folder))

    @contextlib.contextmanager
    def watching(self):
        def watch():
            while not done.is_set():
                self._sample()
                time.sleep(INTERVAL_S)
        done, thread = threading.Event(), threading.Thread(target=watch)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()
            self._sample()
