"""For client_suite.py: compares the digests after each test, before its fixtures delete the data."""

import contextlib
import time

import pytest

from support.resp import Connection, Error

compared, different = [], []


def digest(port):
    with contextlib.closing(Connection(port)) as connection:
        return connection.call("DEBUG", "DIGEST")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    result = yield
    # A test may have set a password or replaced the sockets with mocks.
    with contextlib.suppress(AttributeError, OSError, TypeError, ValueError):
        deadline = time.monotonic() + 5
        while not isinstance(ours := digest(6379), Error):
            if ours == digest(6380) or time.monotonic() > deadline:
                (compared if time.monotonic() <= deadline else different).append(item.nodeid)
                break
            time.sleep(0.01)
    return result


def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_line(f"DIGESTS compared after {len(compared)} tests, different after {different}")
