"""Runs client libraries against Redis and Slotward, and fails if one does worse on Slotward."""

import argparse
import concurrent.futures
import fnmatch
import itertools
import json
import os
import pathlib
import shutil
import sys
import traceback

from long.libraries import story
from long.libraries.deployments import Cluster, SentinelGroup
from long.libraries.drivers import RATE_PER_S
from support import harness

FOLDER = harness.ROOT / "target/libraries"
SETUPS = {"sentinel": (SentinelGroup, False), "sentinel-tls": (SentinelGroup, True),
          "cluster": (Cluster, False), "cluster-tls": (Cluster, True)}
RUNS = [f"{server}-{setup}" for setup, server in itertools.product(SETUPS, ["redis", "slotward"])]
# Clients poll the topology up to every 5 s, so the same pause differs by that much from run to run.
TOLERANCE_S = 5
FAILURES = ("errors", "nils", "lost")


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--drivers", type=pathlib.Path, default=FOLDER / "drivers",
                        help="a directory of programs that behave as drivers.py describes")
    parser.add_argument("--results", type=pathlib.Path, default=FOLDER / "results", help="gets logs and measurements")
    parser.add_argument("--only", default="*", metavar="PATTERN",
                        help=f"repeats only these runs, and keeps the results of the others: {', '.join(RUNS)}")
    parser.add_argument("--redis", help="the server to compare with (default: the newest installed)")
    parser.add_argument("--jobs", type=int, default=2)
    return parser.parse_args()


def run(name, arguments):
    server, setup = name.split("-", 1)
    kind, has_tls = SETUPS[setup]
    folder = arguments.results.resolve() / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    redis_binary = (arguments.redis or harness.peers()[harness.newest_redis()]) if server == "redis" else None
    programs = [file.absolute() for file in sorted(arguments.drivers.iterdir()) if os.access(file, os.X_OK)]
    deployment = kind(redis_binary, folder, has_tls)
    results = story.run(deployment, programs)
    harness.assert_no_panic(deployment.nodes + deployment.sentinels)
    (folder / "results.json").write_text(json.dumps(results, indent=1))
    print(f"{name} has run", flush=True)


def is_worse(ours, theirs):
    if ours is None or theirs is None or ours["nils"]:
        return True
    if not theirs["recovered"]:
        return False
    if not ours["recovered"] or ours["pause_s"] > theirs["pause_s"] + TOLERANCE_S:
        return True
    # Failures follow the length of a pause. Without one, only the call in flight may fail, which is a matter of chance.
    allowed = failures(theirs) + (TOLERANCE_S * RATE_PER_S if failures(theirs) else 1)
    return failures(ours) > allowed


def failures(summary):
    """Where Slotward refuses a call, Redis may answer it wrongly or lose it."""
    return sum(summary[kind] for kind in FAILURES)


def describe(summary):
    if summary is None:
        return "no reports"
    pause = f"{summary['pause_s']} s" if summary["recovered"] else "not recovered"
    return ", ".join([pause, *(f"{summary[count]} {count}" for count in FAILURES if summary[count])])


def compare(setup, results):
    """Prints the longest pause and the failures of each workload, and returns how many did worse on Slotward."""
    files = [results / f"{server}-{setup}/results.json" for server in ("redis", "slotward")]
    if not all(file.exists() for file in files):
        print(f"{setup} has not run on both servers")
        return 0
    on_redis, on_slotward = (json.loads(file.read_text()) for file in files)
    worse = 0
    for event in on_redis:
        print(f"\n{f'{setup}: {event}':36}{'Redis':36}Slotward")
        for name in sorted(on_redis[event] | on_slotward[event]):
            theirs, ours = on_redis[event].get(name), on_slotward[event].get(name)
            verdict = ""
            if is_worse(ours, theirs):
                worse += 1
                verdict = f"WORSE {ours['commonest_errors'][:1] if ours else ''}"
            print(f"{name:36}{describe(theirs):36}{describe(ours):36}{verdict}".rstrip())
    return worse


def main():
    arguments = parse_arguments()
    with concurrent.futures.ThreadPoolExecutor(arguments.jobs) as pool:
        runs = {name: pool.submit(run, name, arguments) for name in fnmatch.filter(RUNS, arguments.only)}
    failed = [name for name, finished in runs.items() if finished.exception()]
    for name in failed:
        print(f"{name} did not finish:", *traceback.format_exception(runs[name].exception()))
    worse = sum(compare(setup, arguments.results) for setup in SETUPS)
    print(f"\n{worse} did worse on Slotward, and {len(failed)} runs did not finish")
    return 1 if worse or failed else 0


if __name__ == "__main__":
    sys.exit(main())
