"""A pytest plugin: with `--coverage`, records the CPU time of each test and the coverage of each file."""

import json
import os
import pathlib
import time

import pytest


def pytest_addoption(parser):
    parser.addoption("--coverage", type=pathlib.Path, metavar="DIR", help="write profiles and CPU times there")


def cpu_seconds():
    """Of this worker, and of the processes that it has waited for. Fixtures wait for the servers that they kill."""
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    if item.config.option.coverage is None:
        return (yield)
    file = item.nodeid.partition("::")[0]
    directory = item.config.option.coverage / "process" / file
    directory.mkdir(parents=True, exist_ok=True)
    # %c maps the counters into the file, so that they survive `kill -9`. With %m, all servers share that file.
    os.environ["LLVM_PROFILE_FILE"] = str(directory / "%c%m.profraw")
    cpu_before = cpu_seconds()
    started = time.monotonic()
    try:
        return (yield)
    finally:
        record = {
            "test": item.nodeid,
            "cpu_s": cpu_seconds() - cpu_before,
            "elapsed_s": time.monotonic() - started,
        }
        with open(directory / "times.jsonl", "a") as times:
            print(json.dumps(record), file=times)
