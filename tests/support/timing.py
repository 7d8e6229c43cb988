"""A pytest plugin: gives servers timeouts that a busy machine cannot exceed, unless a test is marked `real_timing`.

The settings are environment variables, so they also reach the servers that a tool or a script starts. They override
configuration files, and command-line options override them.
"""

import os

import pytest

from support.selection import is_long_suite

# Not longer, because a restarted group waits for a lease to end, and a frozen node is noticed after `down-after-ms`.
RELAXED = {
    "SLOTWARD_LEASE_MS": "6000",
    "SLOTWARD_DOWN_AFTER_MS": "7000",
    # A write must be able to wait until a silent replica has left the in-sync set.
    "SLOTWARD_INSYNC_TIMEOUT": "15000",
    # A shorter one would remove that replica before `down-after-ms`.
    "SLOTWARD_REPL_MAX_LAG": "15",
    # A stall would otherwise cut a query short.
    "SLOTWARD_SEARCH_TIMEOUT": "30000",
    "SLOTWARD_HEARTBEAT_MS": "250",
    "SLOTWARD_RECONNECT_WAIT_MS": "300",
    "SLOTWARD_RAFT_HEARTBEAT_MS": "200",
    "SLOTWARD_RAFT_ELECTION_MIN_MS": "700",
    "SLOTWARD_RAFT_ELECTION_MAX_MS": "1200",
}


def environment():
    """The current test's variables, for servers that do not inherit the environment."""
    return {name: os.environ[name] for name in RELAXED if name in os.environ}


def down_after_ms(real):
    """For a `sentinel.conf`, whose `down-after-milliseconds` overrides the environment and caps the lease."""
    return int(os.environ.get("SLOTWARD_DOWN_AFTER_MS", real))


def pytest_addoption(parser):
    parser.addoption("--real-timing", action="store_true", help="run all tests with the product's default timeouts")


def is_real(item):
    return item.config.option.real_timing or is_long_suite(item) or item.get_closest_marker("real_timing") is not None


# A hook and not a fixture, so that it precedes the fixtures of every scope.
@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    if is_real(item):
        for name in RELAXED:
            os.environ.pop(name, None)
    else:
        os.environ.update(RELAXED)


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item, nextitem):
    # Shared servers keep the timing that they started with. pytest has no public way to end fixtures early.
    if nextitem is not None and is_real(nextitem) != is_real(item):
        item.session._setupstate.teardown_exact(None)
