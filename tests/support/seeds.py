"""A pytest plugin: randomized tests have fixed seeds, unless `--random-seeds` or TEST_SEED varies them."""

import os
import random

VARIABLE = "TEST_SEED"


def seed(fixed):
    """`fixed`, or a seed that follows from it and from the seed of the run."""
    if VARIABLE not in os.environ:
        return fixed
    return random.Random(f"{os.environ[VARIABLE]} {fixed}").getrandbits(32)


def generator(fixed):
    return random.Random(seed(fixed))


def pytest_addoption(parser):
    parser.addoption("--random-seeds", action="store_true", help=f"draw new seeds; {VARIABLE} replays them")


def pytest_configure(config):
    # Parallel workers start later, and inherit the variable.
    if config.option.random_seeds:
        os.environ.setdefault(VARIABLE, str(random.getrandbits(32)))


def report(terminal):
    if terminal is not None and VARIABLE in os.environ:
        terminal.write_line(f"To replay this run's seeds, set {VARIABLE}={os.environ[VARIABLE]}")


def pytest_sessionstart(session):
    # A timeout ends the run without a summary, and `-q` hides the header.
    report(session.config.pluginmanager.get_plugin("terminalreporter"))


def pytest_terminal_summary(terminalreporter):
    report(terminalreporter)
