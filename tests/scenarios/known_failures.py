"""Faults that are not fixed yet. The list may only shrink.

An entry excuses the matching failures of all scenarios that have its traits. Every full set includes its example, and
fails if the example no longer shows the fault.
"""

import re
from typing import NamedTuple


class KnownFailure(NamedTuple):
    reason: str
    traits: set
    # Matches `check: message`.
    pattern: str
    example: str

    def excuses(self, scenario, failure):
        return self.traits <= scenario.traits() and re.search(self.pattern, str(failure)) is not None


KNOWN_FAILURES = [
    KnownFailure(
        "A small write to an offloaded value writes all of it to the tier again",
        {"tier"}, r"^amplification: A tier: \d+ times", "analytics/single/none/noeviction,tier,large-values"),
    KnownFailure(
        "A full tiered cache reads its hot values from the disk",
        {"tier", "evicts"}, r"of the reads go to the disk", "cache/single/none/allkeys-lru,full,tier"),
    KnownFailure(
        "A tiered cache nearly stops once keys fill its memory",
        {"tier", "evicts", "long-keys"}, r"was held up|^errors: OOM|^progress: OOM",
        "rate-limiter/single/none/allkeys-lru,full,tier,long-keys"),
    KnownFailure(
        "A full tier evicts new and popular keys, most of all during a snapshot",
        {"tier", "evicts"}, r"^hit rate", "cache/single/snapshot/allkeys-lru,full,tier,large-values"),
    KnownFailure(
        "A node that receives or loads more than its tier has room for keeps the rest in memory",
        {"tier", "full"}, r"^memory", "queue/group/full-sync/noeviction,full,tier,large-values"),
    KnownFailure(
        "A busy or nearly full tier holds or refuses writes, and stops replicas, followers and slot moves",
        {"tier"}, r"^progress|^errors: OOM", "cache/follower/none/allkeys-lru,full,tier,large-values"),
    KnownFailure(
        "An active region reports only some of its expired keys",
        {"active"}, r"timers have not fired", "sessions/standby/none/noeviction"),
    KnownFailure(
        "A restart from a snapshot deletes newer data in all active regions",
        {"active", "restart"}, r"session has ended early", "sessions/active/restart/noeviction"),
    KnownFailure(
        "Expired keys and metadata fill the memory of an active region while another is unreachable",
        {"active", "full"}, r"^errors: OOM|was held up",
        "sessions/standby/region-lost/noeviction,full,large-values,ttls"),
    KnownFailure(
        "Searches count expired documents while an active region is unreachable",
        {"active"}, r"a search in", "catalogue/standby/region-lost/noeviction,ttls"),
    KnownFailure(
        "In non-clustered active regions, a job's ID can arrive before its data",
        {"active", "queue"}, r"not found the data", "queue/active/link-down/noeviction,large-values"),
    KnownFailure(
        "A change of one bit sends and logs the whole bitmap, and each flush of counters logs all earlier tombstones",
        {"active", "analytics"}, r"^amplification|^steady state|regions to converge|was held up",
        "analytics/standby/none/noeviction"),
    KnownFailure(
        "Concurrent SETBITs in two active regions lose one region's bits",
        {"active"}, r"the bitmap in", "analytics/active/none/noeviction"),
    KnownFailure(
        "An idle active region evicts the keys that the other reads most",
        {"active", "evicts"}, r"^hit rate", "cache/standby/none/allkeys-lru,full,large-values"),
    KnownFailure(
        "An eviction in one active region and an update in another leave a part of a hash",
        {"active", "evicts"}, r"has only the fields", "cache/standby/none/allkeys-lru,full,large-values"),
]
