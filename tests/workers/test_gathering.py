"""A lightly loaded node serves its connections on few workers, and lets the others sleep."""

import pathlib
import time

import pytest

from support import resp
from support.harness import DEADLINE_S, PRODUCTION_WORKERS, eventually


class Counters:
    """One connection per worker. Each counts in a database of its own, so a lost request or setting shows."""

    def __init__(self, node):
        self.connections = [resp.Connection(node.port) for _ in range(PRODUCTION_WORKERS)]
        self.count = 0
        for database, connection in enumerate(self.connections):
            connection.call("SELECT", database)

    def workers(self):
        """Counts once more, and returns each connection's worker."""
        self.count += 1
        found = []
        for connection in self.connections:
            connection.send_all([("INCR", "count"), ("CLIENT", "INFO")])
            assert connection.read() == self.count
            found.append(connection.read().split(b"io-thread=")[1].split()[0])
        return found

    def run_until(self, condition):
        deadline = time.monotonic() + DEADLINE_S
        while not condition(workers := self.workers()):
            assert time.monotonic() < deadline, f"the connections stay on {workers}"

    def gather(self):
        self.run_until(lambda workers: len(set(workers)) <= PRODUCTION_WORKERS // 2)


@pytest.fixture
def node(start):
    return start("--io-threads-always-active", "no")


def test_connections_gather_and_return_after_a_slow_command(node):
    counters = Counters(node)
    homes = counters.workers()
    assert len(set(homes)) == PRODUCTION_WORKERS
    counters.gather()

    def is_spread_by_a_slow_command(workers):
        counters.connections[0].call("DEBUG", "SLEEP", 0.02)
        return workers == homes

    counters.run_until(is_spread_by_a_slow_command)


def test_the_setting_keeps_all_workers_in_use(node):
    counters = Counters(node)
    homes = counters.workers()
    counters.gather()
    node.call("CONFIG", "SET", "io-threads-always-active", "yes")
    counters.run_until(lambda workers: workers == homes)
    moved = node.info("stats")["connections_moved"]
    deadline = time.monotonic() + 0.5
    while time.monotonic() < deadline:
        assert counters.workers() == homes
    assert node.info("stats")["connections_moved"] == moved


def test_workers_without_clients_never_wake_up(node):
    def wakeups():
        tasks = pathlib.Path(f"/proc/{node.pid}/task")
        # The first two workers run the timers.
        names = [f"worker-{index}\n" for index in range(2, PRODUCTION_WORKERS)]
        return [(stat.parent / "schedstat").read_text().split()[2] for stat in tasks.glob("*/comm")
                if stat.read_text() in names]

    def is_quiet():
        before = wakeups()
        time.sleep(0.6)
        return len(before) == PRODUCTION_WORKERS - 2 and wakeups() == before

    eventually(is_quiet, "the idle workers to sleep")
