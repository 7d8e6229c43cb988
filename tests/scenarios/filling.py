"""Brings the servers to a scenario's level of memory with the crawler's pages."""

import time

from . import client
from .applications.base import LONG_KEY_BYTES
from .deployments import PROCESS_MEMORY, TIERED_MAXMEMORY
from .guarantees import MIB
from .sites import DEADLINE_S

# Shares of the capacity. A full server that may not evict keeps some room for the application.
BELOW, NEARLY_FULL = 0.2, 0.8
# What the manual plans for each key in a tier's memory, and the share of the memory that keys may take.
KEY_OVERHEAD_BYTES, KEY_SHARE = 60, 0.8
# The crawler replaces the contents of a full server's memory in this time, if it can do so at its highest rate.
# Only a hit rate needs the short one.
SHORT_TURNOVER_S, LONG_TURNOVER_S = 14, 50
MAX_PAGES_PER_S = 3000


def _page_bytes(shape):
    return KEY_OVERHEAD_BYTES + LONG_KEY_BYTES * shape.has_long_keys + shape.value_bytes


def _fullness(run, master):
    """The share of the capacity that is in use, and whether keys have been evicted."""
    state, maxmemory = client.info(master.port, "memory", "stats", "tier"), run.deployment.maxmemory
    if run.scenario.tier:
        key_bytes = int(state["tier_keys"]) * (_page_bytes(run.shape) - run.shape.value_bytes)
        share = max(int(state["tier_data_bytes"]) / int(state["tier_usable_bytes"]),
                    key_bytes / (TIERED_MAXMEMORY - PROCESS_MEMORY) / KEY_SHARE)
    else:
        share = (int(state["used_memory"]) - int(state["mem_not_counted_for_evict"])) / maxmemory
    return share, state["evicted_keys"] != "0"


def fill(run, crawler, connection):
    masters, scenario = run.site.masters(), run.scenario
    # In active regions, another region may be the one that evicts.
    watched = [master for site in run.deployment.writable() for master in site.masters()]
    deadline = time.monotonic() + 2 * DEADLINE_S
    while True:
        shares, evictions = zip(*(_fullness(run, master) for master in watched), strict=True)
        if any(evictions) if scenario.evicts else max(shares) >= (NEARLY_FULL if scenario.full else BELOW):
            break
        assert time.monotonic() < deadline, f"the servers are only {max(shares):.0%} full after {2 * DEADLINE_S} s"
        crawler.store(connection, len(masters) * MIB // 2 // _page_bytes(run.shape))
    if scenario.evicts:
        capacity = len(masters) * max(run.deployment.maxmemory, run.deployment.tier_size // 2)
        turnover_s = SHORT_TURNOVER_S if run.application.has_hit_rates else LONG_TURNOVER_S
        per_second = min(capacity / turnover_s / _page_bytes(run.shape), MAX_PAGES_PER_S)
        crawler.pages_per_step = int(per_second / crawler.pace)
