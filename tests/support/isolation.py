"""A pytest plugin: keeps parallel tests from slowing each other down."""

import os


def pytest_configure(config):
    # Linux divides CPU time equally among sessions. In a shared one, a busy test would starve the low-priority
    # threads of another test's servers. The first worker stays, so that the build's low-priority jobs yield to it.
    if hasattr(config, "workerinput") and config.workerinput["workerid"] != "gw0":
        os.setsid()
