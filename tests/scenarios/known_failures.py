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


KNOWN_FAILURES = []
