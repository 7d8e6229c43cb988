"""Servers with modules."""

import pytest

from support import harness
from support.command_table import DEBUG
from support.modules import probe


@pytest.fixture
def start(start_node, production_workers):
    """Starts nodes that have loaded the probe module, built with these compiler flags."""
    return lambda *options, flags=(): start_node("--loadmodule", probe(*flags), *DEBUG, *options)


@pytest.fixture
def start_reference(folder):
    """Starts the newest Redis."""
    started = []

    def start(*options):
        started.append(harness.real_redis(folder, *options))
        started[-1].command[0] = str(harness.peers()[harness.newest_redis()])
        return started[-1].start()

    yield start
    for process in started:
        process.kill()
