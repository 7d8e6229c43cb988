"""Both history checkers find a lease that never expires. `make test-checkers` builds a binary with that bug."""

import pytest

from long.consistency.cluster import Settings
from long.consistency.runner import run


@pytest.mark.real_timing
def test_both_checkers_find_the_planted_lease_bug(tmp_path):
    result = run(tmp_path, Settings("separate", "async", "none", partitions=True), 1, 60, ("full",))
    assert {"stale-read", "not-linearizable"} <= set(result.violations)
