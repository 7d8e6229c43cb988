"""Nodes with as many workers as on a production machine."""

import pytest

from support.command_table import DEBUG
from support.harness import PRODUCTION_WORKERS


@pytest.fixture
def start(start_node):
    return lambda *options: start_node(*DEBUG, "--io-threads", PRODUCTION_WORKERS, *options)
