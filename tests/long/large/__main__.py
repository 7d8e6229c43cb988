"""The command line. Exits with 1 if a step fails on Slotward."""

import argparse
import functools
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

import redis

from scenarios import client
from support import harness, isolation

from . import data
from .measure import MB, Result
from .servers import Slotward, Valkey
from .steps import NARROW_BYTES, Steps, narrow_link

CLUSTER_STEPS = ["full-sync", "rolling-restart", "backup", "restore", "add-shard", "remove-shard", "follower"]
NARROW_LINK = "narrow-link"
# The data leave this much of `maxmemory` for the backlog, the growing keys and the process.
HEADROOM, PROCESS_BYTES = 1.15, 32 << 20
FAILURES = (AssertionError, OSError, RuntimeError, LookupError, subprocess.TimeoutExpired, redis.RedisError,
            client.Failed)


def _parse_arguments():
    parser = argparse.ArgumentParser(prog="long.large", description="Copies gigabytes under writes. BINARY selects "
                                     "the program, and TMPDIR the disk.")
    steps = [*CLUSTER_STEPS, NARROW_LINK]
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"run only these: {', '.join(steps)}")
    parser.add_argument("--skip", nargs="+", default=[], metavar="STEP", help="leave these out")
    parser.add_argument("--size", type=float, default=1, help="a share of the full size, such as 0.02")
    parser.add_argument("--rate", type=float, default=20, help=f"MB of writes per second, except in {NARROW_LINK}")
    parser.add_argument("--timeout-s", type=float, default=900, help=f"for each step; {NARROW_LINK} gets an hour more")
    parser.add_argument("--set", nargs=2, action="append", default=[], metavar=("NAME", "VALUE"),
                        help="a setting for all nodes, which otherwise have no save points and no AOF")
    parser.add_argument("--no-catch-up", action="store_true",
                        help=f"in {NARROW_LINK}, lift the limit 40 s after the snapshot, which saves 19 minutes")
    parser.add_argument("--valkey", action="store_true", help="report how Valkey does in the steps that it has")
    arguments = parser.parse_args()
    if unknown := {*arguments.steps, *arguments.skip} - set(steps):
        parser.error(f"unknown steps: {', '.join(unknown)}")
    left_out = [*arguments.skip, *["follower"] * arguments.valkey]
    arguments.steps = [step for step in steps if step in (arguments.steps or steps) and step not in left_out]
    return arguments


def _servers(arguments, folder, data_bytes):
    folder.mkdir()
    settings = [word for name, value in arguments.set for word in (f"--{name}", value)]
    maxmemory = int(HEADROOM * data_bytes * arguments.size) + PROCESS_BYTES
    return (Valkey if arguments.valkey else Slotward)(folder, maxmemory, settings)


def _run_step(name, step, servers, timeout_s):
    result = Result(name)
    servers.deadline = time.monotonic() + timeout_s
    try:
        step(result)
        harness.assert_no_panic(servers.started)
    except FAILURES as error:
        result.faults.append(str(error) or repr(error))
    if (result.attempts or 1) > 1:
        result.faults.append("it needed more than one attempt")
    for node in servers.living():
        if node not in servers.members:
            node.kill()
    print(result)
    return result


def _kill_all():
    for process in harness.running():
        process.kill()


def _run(arguments, folder):
    if names := [name for name in arguments.steps if name in CLUSTER_STEPS]:
        servers = _servers(arguments, folder / "cluster", data.FULL_BYTES)
        servers.deadline = time.monotonic() + arguments.timeout_s
        steps = Steps(servers, arguments.size, arguments.rate * MB)
        steps.fill(has_modules=not arguments.valkey)
        for name in names:
            yield _run_step(name, getattr(steps, name.replace("-", "_")), servers, arguments.timeout_s)
        _kill_all()
    if NARROW_LINK in arguments.steps:
        pair = _servers(arguments, folder / NARROW_LINK, NARROW_BYTES)
        step = functools.partial(narrow_link, servers=pair, size=arguments.size, catches_up=not arguments.no_catch_up)
        yield _run_step(NARROW_LINK, step, pair, arguments.timeout_s + 3600 * arguments.size)
        _kill_all()


def main():
    arguments = _parse_arguments()
    sys.stdout.reconfigure(line_buffering=True)
    isolation.enter_private_network()
    folder = pathlib.Path(tempfile.mkdtemp(prefix="slotward-large-"))
    print(f"The servers' logs are in {folder}, and stay if a step fails.")
    results = list(_run(arguments, folder))
    print("", *results, sep="\n")
    has_failed = any(result.faults for result in results)
    if not has_failed:
        shutil.rmtree(folder)
    return int(has_failed and not arguments.valkey)


if __name__ == "__main__":
    sys.exit(main())
