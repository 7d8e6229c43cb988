"""Writes that exceed a small replica buffer, with values that cannot be compressed."""

import concurrent.futures
import contextlib
import os
import threading

from support.resp import Connection, Error

MB = 1_000_000
VALUE_BYTES = 20_000
SMALL_BUFFER = ("--client-output-buffer-limit", "replica 4mb 0 0", "--repl-backlog-size", "1mb")
# Several times the small buffer and the sockets' buffers together.
OVERFLOW_MB = 30


def keys(prefix, megabytes):
    return [f"{prefix}:{number}" for number in range(int(megabytes * MB) // VALUE_BYTES)]


def _run(node, commands):
    with contextlib.closing(Connection(node.port)) as connection:
        for start in range(0, len(commands), 20):
            batch = commands[start:start + 20]
            connection.send_all(batch)
            for _ in batch:
                reply = connection.read()
                assert not isinstance(reply, Error), reply


def overwrite(node, names):
    value = os.urandom(VALUE_BYTES)
    _run(node, [("SET", name, value) for name in names])


def renew_ttls(node, names):
    """A few bytes in the log, but a running copy must take each whole value first."""
    _run(node, [("EXPIRE", name, 3600) for name in names])


def throttled_writes(node):
    return node.info("stats")["slotward_repl_throttled_writes"]


@contextlib.contextmanager
def repeating(action, pause_s):
    """Repeats the action in the background, and raises its exception at the end."""
    def repeat():
        while not done.wait(pause_s):
            action()
    done = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        result = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        result.result()
