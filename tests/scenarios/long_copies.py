"""The option `long-copies`: a small data set's copies outlast the buffers and timeouts, as a large one's do."""

import contextlib
import os
import threading

from support import harness

from . import client

COPY_S = 5
LIMITS = {"client-output-buffer-limit": "replica 2mb 0 0", "repl-ping-replica-period": 1, "repl-timeout": 3}
SLOWING_SETTINGS = ("rdb-key-save-delay", "slot-migration-bytes-per-second")
# 2 MB/s for each master.
BALLAST_BYTES, BALLAST_INTERVAL_S = 100_000, 0.05


def slow_snapshots(node, seconds=COPY_S):
    delay_us = int(seconds * 1e6) // max(client.ask(node.port, "DBSIZE"), 1)
    client.ask(node.port, "CONFIG", "SET", "rdb-key-save-delay", max(delay_us, 1))


def slow_moves(node):
    """A new shard takes a third of each master's data."""
    size = int(client.info(node.port, "memory")["used_memory_dataset"])
    client.ask(node.port, "CONFIG", "SET", "slot-migration-bytes-per-second", size // 3 // COPY_S)


def _configure(node, settings):
    client.ask(node.port, "CONFIG", "SET", *(word for setting in settings.items() for word in setting))


def _write_ballast(run, keys, done):
    """Its errors do not count: the applications see the same ones."""
    value = os.urandom(BALLAST_BYTES)
    with contextlib.closing(client.Client(run.site.slot_owners)) as writer:
        while not done.wait(BALLAST_INTERVAL_S):
            with contextlib.suppress(client.Failed):
                writer.pipeline([("SET", key, value, "PX", 1000) for key in keys])


@contextlib.contextmanager
def outlasting_limits(run):
    """Only while the event lasts, because the checks save and copy the data too."""
    originals = {node: {name: client.ask(node.port, "CONFIG", "GET", name)[1] for name in (*LIMITS, *SLOWING_SETTINGS)}
                 for node in run.site.nodes}
    for node in originals:
        _configure(node, LIMITS)
        run.event.slow_down(node)
    keys, done = [run.key_on(master, "ballast") for master in run.site.masters()], threading.Event()
    thread = threading.Thread(target=_write_ballast, args=(run, keys, done), daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    for node in filter(harness.Process.alive, originals):
        _configure(node, originals[node])
