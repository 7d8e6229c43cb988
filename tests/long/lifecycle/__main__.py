"""The command line. Exits with 1 if an invariant fails in any walk."""

import argparse
import collections
import concurrent.futures
import pathlib
import re
import shutil
import sys
import tempfile
import threading

from support import netns

from . import walk
from .network import in_own_process


def show(result):
    print(f"seed {result.seed} {'FAILED' if result.faults else 'passed'}: {len(result.steps)} procedures in "
          f"{result.seconds:.0f} s; {result.deployment}")
    if result.faults:
        for number, step in enumerate(["create", *result.steps]):
            print(f"  {number:2} {step}")
            for fault in (fault for at, fault in result.faults if at == number):
                print(f"     FAULT {fault}")
        print(f"  walk.log and the members' files are in {result.folder}")
    sys.stdout.flush()


def signature(fault):
    """What a fault has in common with its repetitions."""
    text = re.sub(r" \[.*", "", str(fault).strip().replace("\n", " "))
    return re.sub(r"\S*\d\S*", "_", text)[:160]


def main():
    parser = argparse.ArgumentParser(
        prog="lifecycle", description="Walks through the manual's procedures. BINARY selects the program.")
    parser.add_argument("--seed", type=int, default=1, help="fixes the deployment and the choices, not the timing")
    parser.add_argument("--walks", type=int, default=1, help="number of consecutive seeds")
    parser.add_argument("--procedures", type=int, default=20, help="per walk")
    parser.add_argument("--jobs", type=int, default=1, help="walks at a time")
    parser.add_argument("--only", nargs="+", choices=[procedure.__name__ for procedure in walk.PROCEDURES],
                        metavar="PROCEDURE", help="perform only these: %(choices)s")
    parser.add_argument("--keep-going", action="store_true", help="start further walks after one has failed")
    arguments = parser.parse_args()
    if reason := netns.why_not():
        parser.error(reason)
    seeds_by_fault, printing = collections.defaultdict(set), threading.Lock()

    def run(seed):
        if seeds_by_fault and not arguments.keep_going:
            return
        folder = pathlib.Path(tempfile.mkdtemp(prefix=f"slotward-lifecycle-{seed}-"))
        result = in_own_process(walk.run, folder, seed, arguments.procedures, arguments.only)
        with printing:
            show(result)
            for _, fault in result.faults:
                seeds_by_fault[signature(fault)].add(seed)
        if not result.faults:
            shutil.rmtree(folder)

    with concurrent.futures.ThreadPoolExecutor(arguments.jobs) as pool:
        list(pool.map(run, range(arguments.seed, arguments.seed + arguments.walks)))
    print(f"{len(seeds_by_fault)} distinct faults" if seeds_by_fault else "no faults")
    for fault, seeds in sorted(seeds_by_fault.items()):
        print(f"  seeds {sorted(seeds)}: {fault}")
    return 1 if seeds_by_fault else 0


if __name__ == "__main__":
    sys.exit(main())
