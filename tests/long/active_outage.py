"""Full caches serve through a long loss of the other active region: `make test-outage`."""

import os
import random
import time

import pytest

from scenarios import guarantees
from support.active import active_regions, settle
from support.command_table import Client
from support.resp import Error
from support.tier import peak_resident_bytes

MINUTES = float(os.environ.get("MINUTES", "30"))
MAXMEMORY = 64 << 20
PLAN = ("Data and the process", "Active regions, while one is unreachable")
REQUESTS_PER_BATCH = 200
BATCH_INTERVAL_S = 0.05
FIELDS = ("user", "hits", "text")

pytestmark = pytest.mark.timeout(MINUTES * 60 + 900)


class Cache:
    """Reads pages and sessions with a long tail, and fills what it misses."""

    def __init__(self, node):
        self.client, self.rng = Client(node), random.Random(1)

    def serve_batch(self):
        """Returns the number of hits."""
        numbers = [int(10 ** self.rng.uniform(0, 7.5)) for _ in range(REQUESTS_PER_BATCH)]
        reads = [("GET", f"page:{n}") if n % 2 else ("HMGET", f"session:{n}", *FIELDS) for n in numbers]
        writes, hits = [], 0
        for (name, key, *_), reply in zip(reads, self.client.pipeline(reads)):
            text = "x" * self.rng.choice([20, 100, 1000])
            if name == "GET":
                hits += reply is not None
                writes += [] if reply else [("SET", key, text, "EX", self.rng.choice([30, 600, 86_400]))]
                continue
            assert all(reply) or not any(reply), (key, reply)
            hits += all(reply)
            writes.append(("HSET", key, "user", "ann", "hits", self.rng.randrange(100), "text", text))
        assert not [reply for reply in self.client.pipeline(writes) if isinstance(reply, Error)]
        return hits

    def serve(self, seconds):
        """Returns the hit rate, and the longest batch in seconds."""
        end, hits, durations = time.monotonic() + seconds, 0, []
        while (start := time.monotonic()) < end:
            hits += self.serve_batch()
            durations.append(time.monotonic() - start)
            time.sleep(max(0, BATCH_INTERVAL_S - durations[-1]))
        return hits / len(durations) / REQUESTS_PER_BATCH, max(durations)


def test_a_full_cache_serves_while_the_other_region_is_lost(folder):
    options = ("--maxmemory", MAXMEMORY, "--maxmemory-policy", "allkeys-lru")
    with active_regions(folder, (0, 0), options=options) as (east, west):
        node, lost = east.nodes[0], west.nodes[0]
        cache = Cache(node)
        while node.info("stats")["evicted_keys"] < 20_000:
            cache.serve_batch()
        usual_rate, _ = cache.serve(30)
        planned = guarantees.planned_bytes("Memory", PLAN, MAXMEMORY)

        def serve_and_check(phase):
            rate, longest_s = cache.serve(60)
            peak = peak_resident_bytes(node)
            print(f"{phase}: {rate:.1%} hits of {usual_rate:.1%}, {node.call('DBSIZE')} keys, "
                  f"{east.infos('metadata_bytes')[0] >> 20} MiB of metadata, "
                  f"peak {peak >> 20} of {planned / 2 ** 20:.0f} MiB, longest batch {longest_s:.2f} s", flush=True)
            assert peak <= planned and rate >= usual_rate - guarantees.hit_rate_margin()

        assert lost.call("SAVE")
        lost.kill()
        for minute in range(int(MINUTES)):
            serve_and_check(f"minute {minute + 1}")
        lost.start()
        serve_and_check("after the return")
        # No key may expire while the regions are compared.
        cache.client.pipeline([("PERSIST", key) for key in cache.client.check("KEYS", "page:*")])
        settle(east, west, deadline_s=300)
        assert peak_resident_bytes(lost) <= planned
