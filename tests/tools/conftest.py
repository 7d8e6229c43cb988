"""Fixtures for tests of the tools."""

import pytest

from support import small


@pytest.fixture
def replicated_cluster(folder):
    """Three masters with a replica each, and one sentinel."""
    with small.running(small.cluster(folder, replicas=1)) as cluster:
        yield cluster
