"""Takes a deployment with attached clients through the events, and measures what each workload notices."""

import collections
import contextlib
import itertools
import threading
import time

import redis

from long.libraries.drivers import RATE_PER_S, Drivers
from support.harness import eventually

# A workload counts as working if it had only successes for so long.
CALM_S = 3
# Clients are watched at least so long after an event, because some notice it only at their next poll.
WATCH_S = 10
# How long they get to recover. After a crash, that covers go-redis's reload and Lettuce's timeout, of 60 s each.
RECOVERY_S = 35
CRASH_RECOVERY_S = 70
START_S = 120


def publish(deployment, tag, stop):
    """Publishes on whichever node is the tag's master."""
    master = None
    while not stop.wait(1 / RATE_PER_S):
        try:
            if master is None or not deployment.is_master(master, tag):
                master = next((node for node in deployment.living() if deployment.is_master(node, tag)), None)
            if master:
                master.pool.spublish(f"{tag}news", "message")
        except redis.RedisError:
            master = None


def summarize(reports, start, end, has_recovered):
    start = next((report.at for report in reports if report.outcome == "start"), start)
    successes = [start, *(report.at for report in reports if report.outcome == "ok"), end]
    errors = collections.Counter(report.text[:200] for report in reports if report.outcome == "error")
    counts = [int(report.text) for report in reports if report.outcome == "ok" and report.text]
    return {"errors": errors.total(), "nils": sum(report.outcome == "nil" for report in reports),
            "lost": sum(max(0, before + 1 - after) for before, after in itertools.pairwise(counts)),
            "pause_s": round(max(after - before for before, after in itertools.pairwise(successes)), 1),
            "recovered": has_recovered, "commonest_errors": errors.most_common(3)}


def observe(drivers, tag, event, recovery_s=RECOVERY_S):
    """{client and workload: summary} of the time from the event until all work again."""
    def working():
        return drivers.working(tag, time.monotonic() - CALM_S)

    start = time.monotonic()
    broken = set(drivers.reports(tag, start)) - working()
    # A write that the event loses shows only against a count from before it.
    time.sleep(1)
    event()
    time.sleep(WATCH_S)
    with contextlib.suppress(AssertionError):
        expected = set(drivers.reports(tag, start)) - broken
        eventually(lambda: working() >= expected, "the clients to recover", deadline_s=recovery_s - WATCH_S)
    recovered = working()
    return {name: summarize(reports, start, time.monotonic(), name in recovered)
            for name, reports in drivers.reports(tag, start).items()}


def wait_working(drivers, tags):
    def all_work():
        since = time.monotonic() - CALM_S
        return all(drivers.working(tag, since) == set(drivers.reports(tag, since)) for tag in tags)

    eventually(drivers.have_started, "the drivers to start", deadline_s=START_S)
    # A workload that never works shows in the results.
    with contextlib.suppress(AssertionError):
        eventually(all_work, "all clients to work", deadline_s=START_S)


def run(deployment, programs):
    """{event: {client and workload: summary}}. In a cluster, a subscriber that one event silences misses no other."""
    tags = deployment.tags
    with deployment:
        deployment.start()
        with Drivers(programs, deployment.folder, deployment.driver_environment()) as drivers:
            stop = threading.Event()
            drivers.callback(stop.set)
            for tag in tags:
                threading.Thread(target=publish, args=(deployment, tag, stop), daemon=True).start()
            wait_working(drivers, tags)
            results = {"new replica": observe(
                drivers, tags[0], lambda: deployment.add_replica(tags[0], lambda: drivers.add_readers("late-read")))}
            if deployment.topology == "cluster":
                target = deployment.master_of(tags[1])
                results["slot move"] = observe(drivers, tags[0], lambda: deployment.move_slot(tags[0], target))
            planned = tags[len(tags) // 2]
            results["failover"] = observe(drivers, planned, lambda: deployment.fail_over(planned))
            results["crash"] = observe(drivers, tags[-1], lambda: deployment.crash(tags[-1]), CRASH_RECOVERY_S)
            return results
