"""Fixtures for console tests."""

import pytest

from support import harness
from support.browser import browser
from support.console_client import Page
from support.harness import BINARY, HOST, Process, eventually, free_port


@pytest.fixture(scope="module")
def console(tmp_path_factory):
    """Starts consoles; kills them at the end."""
    started = []

    def start(*nodes, options=()):
        port = free_port()
        command = [BINARY, "console", "--cluster", ",".join(node.address for node in nodes),
                   "--listen", f"{HOST}:{port}", *options]
        started.append(Process(command, port, tmp_path_factory.mktemp("console")))
        started[-1].start(wait=False)
        page = Page(port)

        def answers():
            assert started[-1].alive(), started[-1].log
            return page.status("GET", "") == 200
        eventually(answers, "the console to answer")
        page.process = started[-1]
        return page

    yield start
    for process in started:
        process.kill()
    harness.assert_no_panic(started)


@pytest.fixture(scope="module")
def chromium():
    with browser() as chromium:
        yield chromium
