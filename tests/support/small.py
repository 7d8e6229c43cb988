"""The smallest cluster that has redirects, for tests that are not about failover."""

import contextlib

from support import harness


def cluster(folder, *options, replicas=0):
    """Three masters and one sentinel, not started. A lone sentinel needs no elections and no Raft traffic."""
    return harness.Cluster(folder, replicas=replicas, options=options, sentinel_count=1)


@contextlib.contextmanager
def running(cluster):
    """Starts and creates the cluster. Afterwards, kills it and fails if a process has panicked."""
    try:
        cluster.start().create()
        yield cluster
    finally:
        cluster.kill()
        harness.assert_no_panic(cluster.sentinels + cluster.nodes)
