"""Faults that are not fixed yet. The list may only shrink.

Every full set includes each entry's example, and fails if the example no longer shows the fault.
"""

import re
from typing import NamedTuple


class KnownFailure(NamedTuple):
    reason: str
    example: str
    # {the traits that a scenario must have: a pattern for `check: message`}
    symptoms: dict

    def excuses(self, scenario, failure):
        return any(set(traits.split()) <= scenario.traits() and re.search(pattern, str(failure))
                   for traits, pattern in self.symptoms.items())


KNOWN_FAILURES = [
    KnownFailure(
        "An active region reports no expired keys while another is unreachable",
        "sessions/standby/region-lost/noeviction",
        {"active region-lost": r"timers have not fired"}),
    KnownFailure(
        "A restart from a snapshot deletes newer data in all active regions",
        "sessions/active/restart/noeviction",
        {"active restart": r"session has ended early"}),
    KnownFailure(
        "Expired keys and metadata fill the memory of an active region while another is unreachable",
        "sessions/standby/region-lost/noeviction,full,large-values,ttls",
        {f"active full {event}": r"^errors: OOM|was held up" for event in ("link-down", "region-lost", "restart")}),
    KnownFailure(
        "In non-clustered active regions, a job's ID can arrive before its data",
        "queue/active/link-down/noeviction,large-values",
        {"active queue": r"not found the data"}),
    KnownFailure(
        "A change of one bit sends and logs the whole bitmap",
        "analytics/standby/none/noeviction",
        {"active analytics": r"^amplification|^steady state|^progress|^memory"}),
    KnownFailure(
        "Concurrent SETBITs in two active regions lose one region's bits",
        "analytics/active/none/noeviction",
        {"active": r"the bitmap in"}),
    KnownFailure(
        "An idle active region evicts the keys that the other reads most",
        "cache/standby/none/allkeys-lru,full,large-values",
        {"active evicts": r"^hit rate"}),
    KnownFailure(
        "An eviction in one active region and an update in another leave a part of a hash",
        "cache/standby/none/allkeys-lru,full,large-values",
        {"active evicts": r"has only the fields"}),
]
