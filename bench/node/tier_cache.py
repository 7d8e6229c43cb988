"""A cache on a Zipf trace, with and without a tier: `make bench-tier-cache`.

The data are up to ten times `maxmemory`, and fit in the tier only under `noeviction`. Each miss stores its key. Exits
with 1 if the tier lowers a hit rate, or serves too many reads of the hottest keys from its disk.
"""

import argparse
import itertools
import os
import random
import sys
import tempfile
from collections.abc import Iterable

from support import harness

MAXMEMORY = 24 << 20
KEYS_MAX = 500_000
KEY_OVERHEAD_BYTES = 60
EXPONENT = 0.99
POLICIES = ["noeviction", "volatile-ttl",
            *(f"{scope}-{order}" for scope in ("allkeys", "volatile") for order in ("lru", "lfu", "lrm", "random"))]
HOT_SHARE, DISK_SHARE_MAX = 0.01, 0.05
# Two runs without a tier differ by this much, because eviction samples keys.
HIT_RATE_NOISE = 0.01
# Returns where each value was: in memory, on the disk or nowhere.
READ = """local found = {}
for index, key in ipairs(KEYS) do
    local memory = redis.call('MEMORY', 'USAGE', key)
    local length = redis.call('STRLEN', key)
    found[index] = not memory and '-' or memory < #key + length and 'd' or 'm'
end
return table.concat(found)"""
WRITE = "#!lua\nfor _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1], 'EX', 9999) end"


def replay(policy: str, key_bytes: int, value_bytes: int, has_tier: bool) -> tuple[float, float]:
    """Returns the hit rate, and the share of the hottest keys' reads that went to the disk."""
    count = min(10 * MAXMEMORY // (key_bytes + value_bytes), KEYS_MAX)
    if policy == "noeviction":
        count = min(count // 2, MAXMEMORY // 2 // (key_bytes + KEY_OVERHEAD_BYTES))
    batch = min(200, 400_000 // value_bytes)
    choices, value = random.Random(1), os.urandom(value_bytes)
    weights = [(rank + 1) ** -EXPONENT for rank in range(count)]
    trace = choices.choices(range(count), weights, k=max(count, 6000))
    tier = ("--tier-dir", "tier", "--tier-size", 8 * MAXMEMORY) if has_tier else ()
    with tempfile.TemporaryDirectory() as folder:
        node = harness.node(folder, "--save", "", "--maxmemory", MAXMEMORY, "--maxmemory-policy", policy, *tier).start()
        client = node.client(socket_timeout=60)

        def run(script: str, ranks: Iterable[int], *arguments: bytes) -> str:
            keys = [b"%0*d" % (key_bytes, rank) for rank in ranks]
            pipeline = client.pipeline(transaction=False).eval(script, len(keys), *keys, *arguments)
            (reply,) = pipeline.execute(raise_on_error=policy != "noeviction")
            return str(reply)

        try:
            everything = choices.sample(range(count), count)
            for start in range(0, count, batch):
                run(WRITE, everything[start:start + batch], value)
            results: list[tuple[int, str]] = []
            for start in range(0, len(trace), batch):
                ranks = trace[start:start + batch]
                results += (found := list(zip(ranks, run(READ, ranks), strict=True)))
                if missing := {rank for rank, place in found if place == "-"}:
                    run(WRITE, missing, value)
        finally:
            node.kill()
    # The first half is a warm-up.
    measured = results[len(results) // 2:]
    hot = [place for rank, place in measured if rank < HOT_SHARE * count]
    return sum(place != "-" for _, place in measured) / len(measured), hot.count("d") / len(hot)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--policies", nargs="+", default=POLICIES)
    parser.add_argument("--keys", nargs="+", type=int, default=[16, 300], metavar="BYTES")
    parser.add_argument("--values", nargs="+", type=int, default=[50, 400, 4000, 100_000], metavar="BYTES")
    arguments = parser.parse_args()
    print("policy            key   value  hits without  with a tier  hot reads from disk")
    misses = 0
    for policy, key_bytes, value_bytes in itertools.product(arguments.policies, arguments.keys, arguments.values):
        plain, _ = replay(policy, key_bytes, value_bytes, has_tier=False)
        tiered, from_disk = replay(policy, key_bytes, value_bytes, has_tier=True)
        is_miss = tiered < plain - HIT_RATE_NOISE or from_disk > DISK_SHARE_MAX
        misses += is_miss
        print(f"{policy:<16}{key_bytes:>5}{value_bytes:>8}{plain:>14.1%}{tiered:>13.1%}{from_disk:>21.1%}",
              "<" * is_miss, flush=True)
    sys.exit(misses > 0)


if __name__ == "__main__":
    main()
