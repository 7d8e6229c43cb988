"""A pytest plugin: adds the end of each running server's log to the report of a failure."""

import pytest

from support import harness


def pytest_addoption(parser):
    parser.addoption("--server-log-lines", type=int, default=8, help="lines of each server's log to show on failure")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    for process in harness.running() if report.failed else ():
        lines = process.log.splitlines()[-item.config.option.server_log_lines:]
        report.sections.append((f"Log of {process.folder.name}", "\n".join(lines)))
    return report
