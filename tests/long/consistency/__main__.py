"""The command line. Exits with 1 if a check fails in any run."""

import argparse
import itertools
import pathlib
import shutil
import sys
import tempfile

from .cluster import ACKS, DISKS, FORMS, Settings
from .faults import KINDS
from .partitions import SHAPES
from .runner import run

# Ordered so that any four consecutive seeds cover both forms with both modes, and any sixteen cover everything.
ROTATION = [
    Settings(form, acks, list(DISKS)[(index + shift) % len(DISKS)])
    for shift in range(len(DISKS))
    for index, (acks, form) in enumerate(itertools.product(ACKS, FORMS))
]


def main():
    parser = argparse.ArgumentParser(
        prog="consistency", description="Checks a cluster under faults and slot moves. BINARY selects the program.",
        epilog="The seed selects --form, --acks and --disk unless they are given.")
    parser.add_argument("--seed", type=int, default=1, help="fixes the choice of faults, not their timing")
    parser.add_argument("--runs", type=int, default=1, help="number of consecutive seeds")
    parser.add_argument("--duration", type=float, default=60, help="seconds of faults per run")
    parser.add_argument("--form", choices=FORMS, help="sentinels as separate processes, or inside the nodes")
    parser.add_argument("--acks", choices=ACKS)
    parser.add_argument("--disk", choices=DISKS)
    parser.add_argument("--proxy", action="store_true", help="connect the clients to the proxy ports")
    parser.add_argument("--encrypted", action="store_true", help="enable encryption at rest")
    parser.add_argument("--partitions", action="store_true", help="inject network faults; needs root")
    parser.add_argument("--workers", type=int, help="active workers per node")
    parser.add_argument("--faults", nargs="+", choices=KINDS + SHAPES,
                        help="by default the partitions with --partitions, and otherwise all others")
    arguments = parser.parse_args()
    arguments.faults = arguments.faults or (SHAPES if arguments.partitions else KINDS)
    if set(arguments.faults) & set(SHAPES) and not arguments.partitions:
        parser.error("these faults need --partitions")
    if set(arguments.faults) == {"kill-shard"} and arguments.disk != "always":
        parser.error("kill-shard needs --disk always")
    given = {name: getattr(arguments, name) for name in Settings._fields if getattr(arguments, name)}

    failed = []
    for seed in range(arguments.seed, arguments.seed + arguments.runs):
        settings = ROTATION[(seed - 1) % len(ROTATION)]._replace(**given)
        folder = pathlib.Path(tempfile.mkdtemp(prefix="slotward-consistency-"))
        if run(folder, settings, seed, arguments.duration, arguments.faults).violations:
            failed.append(seed)
            print(f"logs, data and history.jsonl are in {folder}")
        else:
            shutil.rmtree(folder)
    print(f"failed seeds: {failed}" if failed else "no violations")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
