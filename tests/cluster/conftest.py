"""Fixtures of the cluster tests."""

import pytest

from support import harness


@pytest.fixture
def start(folder):
    """Starts a cluster of three shards, or with `plain` a master and so many replicas."""
    groups = []

    def begin(*options, plain=None, replicas=1):
        if plain is None:
            groups.append(harness.Cluster(folder, replicas=replicas, options=options))
            groups[-1].start().create()
        else:
            groups.append(harness.PlainGroup(folder, nodes=1 + plain, options=options))
            groups[-1].start().wait_settled()
        return groups[-1]

    yield begin
    for group in groups:
        group.kill()
        harness.assert_no_panic(group.nodes + group.sentinels)
