"""Runs scenarios side by side, each in a process and a network namespace of its own."""

import concurrent.futures
import itertools
import multiprocessing
import pathlib
import random
import shutil
import tempfile
import time
import traceback
from typing import NamedTuple

from support import harness, isolation

from . import reference
from .checks import CHECKS, depends_on_time
from .events import EVENTS
from .known_failures import KNOWN_FAILURES
from .run import Run
from .scenario import Scenario, parse

# Some known failures are races. Only one that stays away so many times counts as fixed.
EXAMPLE_ATTEMPTS = 3


class Options(NamedTuple):
    folder: pathlib.Path
    seed: int = 1
    # Lengthens the phases and the events that last a while.
    stretch: float = 1
    on_redis: bool = False


class Failure(NamedTuple):
    check: str
    message: str

    def __str__(self):
        return f"{self.check}: {self.message}"


class Outcome(NamedTuple):
    scenario: Scenario
    failures: list
    known: list
    seconds: float
    # Holds the logs if there are failures.
    folder: pathlib.Path
    # The failures of an earlier run, if this one ran alone.
    beside_others: list = ()


def _judge(scenario, event, folder, options):
    run = Run(scenario, event, folder, options.seed, options.stretch, options.on_redis)
    if options.on_redis:
        # The manual's bounds are not those of Redis.
        run.execute()
        return [Failure("invariant", message) for message in CHECKS["invariant"](run, None)] + [
            Failure("progress", message) for message in filter(None, [run.stuck])]
    figures = reference.for_scenario(scenario, options.folder / "references")
    run.execute()
    return [Failure(name, message) for name, check in CHECKS.items() for message in check(run, figures)]


def _not_shown(scenario, failures):
    """The known failures that have this scenario as their example, but are not among these."""
    return [entry for entry in KNOWN_FAILURES
            if parse(entry.example) == scenario and not any(entry.excuses(scenario, failure) for failure in failures)]


def _attempt(scenario, event, folder, options):
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    try:
        return _judge(scenario, event, folder, options)
    except Exception:
        return [Failure("suite", traceback.format_exc(limit=-3))]


def apply_known_failures(scenario, failures):
    """Returns the failures that count, and those that are excused."""
    known = [failure for failure in failures if any(entry.excuses(scenario, failure) for entry in KNOWN_FAILURES)]
    new = [failure for failure in failures if failure not in known]
    new += [Failure("known failure", f"no longer fails, so remove it from the list: {entry.reason}")
            for entry in _not_shown(scenario, failures)]
    return new, known


def run_one(scenario, options, event=None):
    """`event` replaces the scenario's own."""
    isolation.enter_private_network()
    # Without a namespace, runs that start at the same port would collide.
    harness._next_port = random.randrange(11000, 19000)
    started = time.monotonic()
    folder = options.folder / (scenario.name.replace("/", "_") + (f"_{event.happen.__name__}" if event else ""))
    # This process ends without running the handlers that delete temporary files.
    tempfile.tempdir = str(options.folder)
    failures = []
    for _ in range(EXAMPLE_ATTEMPTS):
        failures += _attempt(scenario, event or EVENTS[scenario.event], folder, options)
        if options.on_redis or not _not_shown(scenario, failures):
            break
    failures, known = (failures, []) if options.on_redis else apply_known_failures(scenario, failures)
    if failures:
        # Only the logs and the sentinels' state are small enough to keep.
        for path in folder.rglob("*"):
            if path.is_file() and path.stat().st_size > 1 << 20 and path.suffix != ".log":
                path.unlink()
    else:
        shutil.rmtree(folder)
    return Outcome(scenario, failures, known, time.monotonic() - started, folder)


def processes(jobs):
    """A pool that gives each task a new process."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__])
    return concurrent.futures.ProcessPoolExecutor(jobs, context, max_tasks_per_child=1)


def run_all(scenarios, options, jobs):
    """Yields the outcomes as they complete. A run that was merely slow is judged again at the end, alone."""
    pool, slow = processes(jobs), []
    try:
        futures = [pool.submit(run_one, scenario, options) for scenario in scenarios]
        for future in concurrent.futures.as_completed(futures):
            outcome = future.result()
            if jobs > 1 and outcome.failures and all(itertools.starmap(depends_on_time, outcome.failures)):
                slow.append(outcome)
            else:
                yield outcome
        for outcome in slow:
            yield pool.submit(run_one, outcome.scenario, options).result()._replace(beside_others=outcome.failures)
    finally:
        pool.shutdown(cancel_futures=True)
