"""The command line. Exits with 1 if a scenario fails."""

import argparse
import os
import pathlib
import shutil
import sys
import tempfile

from . import combinations, planning, redis_site
from .known_failures import KNOWN_FAILURES
from .scenario import parse
from .suite import Options, run_all

SHOWN_PER_SCENARIO = 4


def _parse_arguments():
    parser = argparse.ArgumentParser(
        prog="scenarios", description="Runs applications on deployments through events. BINARY selects the program.")
    parser.add_argument("names", nargs="*", metavar="NAME", help="run only these, such as bank/cluster/crash/aof,full")
    parser.add_argument("--seed", type=int, default=1, help="picks the set, and the applications' requests")
    parser.add_argument("--only", nargs="+", default=[], metavar="TRAIT",
                        help="run only the set's scenarios with all these choices")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)), help="scenarios at a time")
    parser.add_argument("--stretch", type=float, default=1, help="lengthen the phases and events by this factor")
    parser.add_argument("--redis", action="store_true", help="check the invariants on Redis 8.8, where it can run them")
    parser.add_argument("--list", action="store_true", help="print the set, and run nothing")
    arguments = parser.parse_args()
    try:
        arguments.scenarios = [parse(name) for name in arguments.names]
    except ValueError as error:
        parser.error(str(error))
    for scenario in arguments.scenarios:
        if refusal := combinations.refusal_of(scenario):
            parser.error(f"Slotward refuses {refusal}")
        if not scenario.makes_sense():
            parser.error(f"{scenario.name}: the event cannot happen here, or the application needs another policy")
        if arguments.redis and not scenario.runs_on_redis():
            parser.error(f"Redis cannot run {scenario.name}")
    if arguments.redis and redis_site.program() is None:
        parser.error("Redis 8.8 is not installed: run `make test-tools` with micromamba on the PATH")
    return arguments


def _choose(arguments):
    scenarios = planning.plan(arguments.seed, dict.fromkeys(parse(entry.example) for entry in KNOWN_FAILURES))
    scenarios += planning.production_scenarios()
    if arguments.redis:
        plain = (scenario._replace(tier=False, insync=False, encryption=False, long_copies=False)
                 for scenario in scenarios)
        scenarios = [scenario for scenario in plain if scenario.runs_on_redis()]
    return [scenario for scenario in scenarios if set(arguments.only) <= scenario.traits()]


def _repeat_command(scenario, arguments):
    words = [scenario.name, *[f"--stretch {arguments.stretch:g}"] * (arguments.stretch != 1),
             *["--redis"] * arguments.redis]
    return f"make scenarios SEED={arguments.seed} ARGS='{' '.join(words)}'"


def _print_failures(failures):
    by_check = {}
    for failure in failures:
        by_check.setdefault(failure.check, []).append(failure.message)
    for check, messages in by_check.items():
        for message in messages[:SHOWN_PER_SCENARIO]:
            print(f"    {check:<14} {message}")


def _report(outcomes, arguments):
    failed = [outcome for outcome in outcomes if outcome.failures]
    print("\nKnown failures, and the scenarios that have shown each:" if KNOWN_FAILURES else "")
    for entry in KNOWN_FAILURES:
        count = sum(any(entry.excuses(outcome.scenario, failure) for failure in outcome.known) for outcome in outcomes)
        print(f"{count:>5}  {entry.reason}")
    print("\nFailures:" if failed else "")
    for outcome in failed:
        print(f"\n{outcome.scenario.name}")
        _print_failures(outcome.failures)
        print(f"    {'repeat':<14} {_repeat_command(outcome.scenario, arguments)}\n    {'logs':<14} {outcome.folder}")
    print(f"\n{len(failed)} of {len(outcomes)} scenarios failed")
    return failed


def main():
    arguments = _parse_arguments()
    scenarios = arguments.scenarios or _choose(arguments)
    if arguments.list:
        print(*(scenario.name for scenario in scenarios), sep="\n")
        return 0
    options = Options(pathlib.Path(tempfile.mkdtemp(prefix="slotward-scenarios-")), arguments.seed, arguments.stretch,
                      arguments.redis)
    outcomes = []
    for outcome in run_all(scenarios, options, arguments.jobs):
        outcomes.append(outcome)
        verdict = "FAILED" if outcome.failures else "known" if outcome.known else "ok"
        print(f"[{len(outcomes):>3}/{len(scenarios)}] {verdict:<6} {outcome.seconds:>3.0f} s  {outcome.scenario.name}")
        _print_failures(outcome.failures + outcome.known)
        if outcome.beside_others:
            print(f"    ran again alone, after {outcome.beside_others[0]}")
        sys.stdout.flush()
    if _report(outcomes, arguments):
        return 1
    shutil.rmtree(options.folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
