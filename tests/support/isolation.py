"""A pytest plugin: keeps parallel tests from slowing each other down."""

import os


def pytest_configure(config):
    # Linux divides CPU time equally among sessions. In a shared one, a busy test would starve the low-priority
    # threads of another test's servers.
    if hasattr(config, "workerinput"):
        os.setsid()
