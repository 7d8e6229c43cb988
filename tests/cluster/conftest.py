"""Fixtures of the cluster tests."""

import pytest

from support import harness
from support.recovery import run


def create(cluster):
    if cluster.masters >= 3:
        cluster.create()
    else:
        # redis-cli refuses fewer than three masters.
        run("cluster", "create", "--masters", cluster.masters, *(node.address for node in cluster.nodes))
        cluster.wait_healthy()


@pytest.fixture
def start(folder):
    """Starts a cluster, or with `plain` a master and so many replicas.

    The tags {b}, {c} and {a} are in the first, second and third of three shards. Of two, the second has only {a}.
    """
    groups = []

    def begin(*options, plain=None, masters=3, replicas=1, sentinels=3):
        if plain is None:
            groups.append(harness.Cluster(folder, masters, replicas, options, sentinel_count=sentinels))
            create(groups[-1].start())
        else:
            groups.append(harness.PlainGroup(folder, nodes=1 + plain, options=options, sentinel_count=sentinels))
            groups[-1].start().wait_settled()
        return groups[-1]

    yield begin
    for group in groups:
        group.kill()
        harness.assert_no_panic(group.nodes + group.sentinels)
