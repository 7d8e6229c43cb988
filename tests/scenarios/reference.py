"""The same application on one Redis 8.8 with the same memory, or on a plain Slotward node if Redis lacks a command."""

import fcntl
import json
import shutil
from typing import NamedTuple

from . import redis_site
from .applications import APPLICATIONS
from .events import EVENTS
from .run import Run
from .scenario import Scenario


class Reference(NamedTuple):
    # What the server logs for each byte of the application's requests.
    log_ratio: float
    hit_rates: dict
    miss_share: float


def _simplified(scenario):
    """Leaves out what does not change the figures, so that many scenarios share a reference."""
    plain = Scenario(scenario.application, "single", "none", aof=True, long_keys=scenario.long_keys,
                     large_values=scenario.large_values)
    if APPLICATIONS[scenario.application].has_hit_rates and scenario.evicts:
        return plain._replace(full=True, policy=scenario.policy, ttls=scenario.ttls, tier=scenario.tier)
    return plain


class _ReferenceRun(Run):
    def __init__(self, scenario, folder):
        on_redis = redis_site.program() is not None and not APPLICATIONS[scenario.application].extensions
        # Only hit rates need as long as a scenario takes.
        super().__init__(scenario, EVENTS["none"], folder, stretch=1 if scenario.evicts else 0.2, on_redis=on_redis)
        # The application and the memory stay those of the tiered run.
        self.scenario = self.deployment.scenario = scenario._replace(tier=False)
        self.deployment.settings += ("--auto-aof-rewrite-percentage", 0)


def _measure(scenario, folder):
    run = _ReferenceRun(scenario, folder).execute(checks_copies=False)
    assert run.stuck is None, f"the reference run {scenario.name} has failed: {run.stuck}"
    start, end = run.readings["start"], run.readings["end"]
    logged, hits, misses = (sum(end.since(start, field))
                            for field in ("aof_current_size", "keyspace_hits", "keyspace_misses"))
    # The bystanders' requests are logged about as they are.
    own = max(0, logged - (end.other_request_bytes - start.other_request_bytes))
    # Messages are sent to replicas, but are not in the AOF.
    return Reference(max(1, own / (end.request_bytes - start.request_bytes)), run.application.hit_rates(),
                     misses / max(hits + misses, 1))


def for_scenario(scenario, store):
    """Measures it once for all processes that share the directory `store`."""
    scenario = _simplified(scenario)
    folder = store / scenario.name.replace("/", "_")
    store.mkdir(parents=True, exist_ok=True)
    with open(store / f"{folder.name}.json", "a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        if text := file.read():
            return Reference(*json.loads(text))
        folder.mkdir(exist_ok=True)
        reference = _measure(scenario, folder)
        shutil.rmtree(folder)
        file.write(json.dumps(reference))
        return reference
