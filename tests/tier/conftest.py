"""Fixtures for the tests of the tier."""

import pytest

from support import harness
from support.disks import Disk
from support.tier import FILE, tiered


@pytest.fixture
def start_faulty(folder):
    nodes = []

    def start(*options):
        nodes.append(node := harness.node(folder, *tiered(), *options))
        node.disk = Disk(node, only_file=FILE)
        return node.start()

    yield start
    for node in nodes:
        node.kill()
    harness.assert_no_panic(nodes)
