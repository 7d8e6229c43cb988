"""A few short scenarios, and a planted fault for each check. `make scenarios` runs a full set."""

import contextlib
import os
import pathlib
import threading
import time

import pytest

from . import client, suite
from .checks import CHECKS
from .deployments import MAXMEMORY
from .events import Event
from .guarantees import MIB
from .scenario import parse

pytestmark = pytest.mark.real_timing

SHORT = ["queue/cluster/add-shard/large-values", "sessions/group/crash/aof", "catalogue/proxy/sigterm/large-values"]


def _call(run, *command):
    return client.ask(run.site.nodes[0].port, *command, timeout_s=30)


def lose_a_write(run):
    _call(run, "LPOP", "witness:log:0")


def evict_popular_records(run):
    _call(run, "DEL", *(f"record:{number}" for number in range(100)))


def drop_clients(run):
    _call(run, "CLIENT", "KILL", "TYPE", "normal")


def stall(run):
    _call(run, "CLIENT", "PAUSE", 3000, "WRITE")
    time.sleep(3)


def double_the_memory(run):
    _call(run, "CONFIG", "SET", "maxmemory", 0)
    for number in range(2 * MAXMEMORY // MIB):
        _call(run, "SETRANGE", f"copy:{number}", MIB, "x")


def fill_the_disk(run):
    with open(run.site.nodes[0].folder / "leftover", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, 3 * MAXMEMORY)


def rewrite_a_large_value(run):
    for _ in range(8):
        _call(run, "SET", "large", b"x" * MIB)


def start_a_busy_loop(run):
    def spin():
        with contextlib.suppress(OSError):
            while run.load.stopped_at is None:
                _call(run, "EVAL", "for _ = 1, 5e6 do end", 0)
    threading.Thread(target=spin, daemon=True).start()


PLANTED = {
    "invariant": (lose_a_write, "queue/single/none/large-values"),
    "hit rate": (evict_popular_records, "cache/single/none/allkeys-lru,full,large-values"),
    "errors": (drop_clients, "queue/single/none/large-values"),
    "progress": (stall, "queue/single/none/large-values"),
    "memory": (double_the_memory, "queue/single/none/large-values"),
    "disk": (fill_the_disk, "queue/single/none/large-values"),
    "amplification": (rewrite_a_large_value, "catalogue/single/none/aof,large-values"),
    "steady state": (start_a_busy_loop, "queue/single/none/large-values"),
}


def test_short_scenarios_pass(folder):
    outcomes = suite.run_all(map(parse, SHORT), suite.Options(pathlib.Path(folder)), jobs=2)
    assert {outcome.scenario.name: outcome.failures for outcome in outcomes if outcome.failures} == {}


def test_each_planted_fault_is_reported_by_its_check_alone(folder):
    assert PLANTED.keys() == CHECKS.keys()
    options = suite.Options(pathlib.Path(folder))
    with suite.processes(3) as pool:
        futures = {check: pool.submit(suite.run_one, parse(name), options, Event(fault, "Normal operation"))
                   for check, (fault, name) in PLANTED.items()}
    failures = {check: future.result().failures for check, future in futures.items()}
    assert {check: found for check, found in failures.items() if {each.check for each in found} != {check}} == {}
