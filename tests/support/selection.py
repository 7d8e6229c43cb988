"""A pytest plugin: applies the markers, finds the installed tools, and fails on unexpected skips."""

import os
import shutil
import sys

import pytest

# They start first, so that no parallel worker is left with one at the end.
SLOW_FILES = {
    "backup", "backup_faults", "cluster", "cluster_changes", "clusters", "combined_faults", "consistency", "console",
    "contexts", "discovery", "drill", "eviction", "indirect_access", "last_copy", "member_auth", "migration", "pages",
    "rdb", "recovery", "redis_cli", "reshard", "restore", "slot_moves", "tls", "torture", "vector",
}
# Prefixes of test ids. Other tests carry the marker themselves.
PRIVILEGED = ("deploy/test_netns.py", "long/drill_netns.py",
              "deploy/test_docker.py::test_what_is_kept_belongs_to_the_server")
# Skips that depend on the host, and that no installation can avoid.
HOST_LIMITS = ("io_uring", "has no query threads", "may raise its limits", "port 9121", "mount")
FROM_CONDA = ("helm is not installed", "Redis 8.8", "redis-8.8")


def is_long_suite(item):
    """Their files are collected only when a `make` target names them."""
    return not item.path.name.startswith("test_")


def is_slow(item):
    return item.path.stem.removeprefix("test_") in SLOW_FILES


def pytest_addoption(parser):
    parser.addoption("--strict-skips", action="store_true", help="fail a test that skips for an unexpected reason")


def pytest_configure():
    os.environ["PATH"] += f"{os.pathsep}{sys.prefix}/tools/usr/bin{os.pathsep}{sys.prefix}/helm/bin"


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    items.sort(key=is_slow, reverse=True)
    for item in items:
        if is_slow(item):
            item.add_marker("slow")
        if item.nodeid.startswith(PRIVILEGED):
            item.add_marker("privileged")


def is_expected(item, reason):
    from support import netns

    if item.get_closest_marker("privileged") and netns.why_not():
        return True
    return any(text in reason for text in HOST_LIMITS + (() if shutil.which("micromamba") else FROM_CONDA))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.skipped and item.config.option.strict_skips and not is_expected(item, report.longrepr[2]):
        report.outcome, report.longrepr = "failed", f"unexpected skip: {report.longrepr[2]}"
    return report
