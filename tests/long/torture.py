"""Random commands of every kind on many connections at once; at random moments all views of the data agree.

`make torture` keeps a master busy with what torture_words.py draws, changes its settings, breaks its links,
cuts clients off in the middle of transactions, and now and then lets nobody write for a moment. Then the live
data, those of replicas, those loaded from snapshots and logs, and those that went through dumps must be the same,
by digest. With `--variant moves` two masters give each other slots meanwhile, and what has moved must be what it was.

    PYTHONPATH=tests .venv/bin/python -m long.torture --minutes 30 --seed 7 --variant eviction

What each connection sends follows from the seed; when it meets the others' commands does not, unless there is
one (`--connections 1`). A difference is printed with the first key that differs, what each view holds of it,
and the last commands of every connection that name it.
"""

import argparse
import sys
import tempfile
import threading
import time

import redis

from support.command_table import rows
from support.tier import OFFLOAD_ALL
from long.torture_moves import Moves
from long.torture_skew import Skewed
from long.torture_world import World

VARIANTS = {
    "plain": (World, []),
    # One worker, and a log that is too short for replicas that were away.
    "narrow": (World, ["--io-threads", "1", "--repl-backlog-size", "16kb"]),
    "eviction": (World, ["--maxmemory", "12mb", "--maxmemory-policy", "allkeys-random"]),
    "tier": (World, list(map(str, OFFLOAD_ALL))),
    "moves": (Moves, []),
    "skewed": (Skewed, []),
}

# A run continues until it has made this many checks, for at most this long: well below a test's timeout.
ENOUGH, GRACE_S = 2, 150


def torture(minutes, seed, variant, connections, say=lambda line: None, record=False):
    """Runs one world; raises what it finds."""
    # Read once, before the clients' processes are forked.
    rows()
    with tempfile.TemporaryDirectory() as folder:
        kind, settings = VARIANTS[variant]
        world = kind(folder, seed, settings, connections, record)
        end = time.monotonic() + minutes * 60
        try:
            # What a check is to see may not have come yet on a slow machine.
            while time.monotonic() < end or (world.checks < ENOUGH and time.monotonic() < end + GRACE_S):
                # Not to let anybody settle: the moment is to be a random one.
                threading.Event().wait(world.random.uniform(0.05, 1.5))
                world.crowd.check()
                if world.random.random() < 0.6:
                    world.event()
                else:
                    world.check()
                    say(f"{world.crowd.total()} commands, {world.checks} checks, {len(world.happened) - world.checks} events")
            world.finish()
            assert world.crowd.total() > 0 and world.checks > 0, "the run was dull"
            return world.crowd.total(), world.checks, len(world.happened) - world.checks
        except BaseException:
            for server in world.servers:
                if not server.alive():
                    say(f"{server.port} ended: {server.log[-3000:]}")
            raise
        finally:
            world.close()


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--minutes", type=float, default=30, help="in all")
    parser.add_argument("--seed", default="1")
    parser.add_argument("--connections", type=int, default=6)
    parser.add_argument("--variant", choices=list(VARIANTS), action="append", help="default: all in turn")
    parser.add_argument("--record", action="store_true", help="the stream, and show it with a difference")
    options = parser.parse_args()
    chosen = options.variant or list(VARIANTS)

    def say(line):
        if sys.stderr.isatty():
            print(f"\r{line}", end="", file=sys.stderr, flush=True)

    for variant in chosen:
        name = f"torture {variant}, seed {options.seed}"
        try:
            done, checks, events = torture(
                options.minutes / len(chosen), options.seed, variant, options.connections, say, options.record)
        except (AssertionError, redis.RedisError, OSError) as error:
            sys.exit(f"{name}: {error}")
        print(f"{name}: {done} commands, {checks} checks, {events} events: all views agree", flush=True)


if __name__ == "__main__":
    main()
