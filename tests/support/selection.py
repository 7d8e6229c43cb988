"""A pytest plugin: selects a level, applies the markers, finds the installed tools, and fails on unexpected skips."""

import os
import pathlib
import shutil
import sys

import pytest

TESTS = pathlib.Path(__file__).resolve().parents[1]
# They start first, so that no parallel worker is left with one at the end. Each row has one file that keeps a core busy
# and one that mostly waits. Several busy ones at once would starve their servers' low-priority threads.
SLOW_FILES = [
    "modules/test_module_commands.py", "persistence/test_released.py",
    "regions/test_active_data.py", "cluster/test_last_copy.py",
    "tools/test_restore.py", "cluster/test_recovery.py",
    "regions/test_active_faults.py", "cluster/test_combined_faults.py",
    "migration/test_clusters.py", "sentinel/test_migration.py",
    "tier/test_tier_routes.py", "docs/test_pages.py",
    "regions/test_region_faults.py", "console/test_edits.py",
    "commands/test_contexts.py", "security/test_member_auth.py",
    "tier/test_tier_disks.py", "console/test_console.py",
    "regions/test_region_data.py", "console/test_tasks.py",
    "long/test_torture.py", "sentinel/test_discovery.py",
    "tier/test_tier_memory.py", "cluster/test_disk_faults.py",
    "regions/test_active_group.py", "cluster/test_apply.py",
    "migration/test_restricted.py", "tools/test_drill.py",
    "memory/test_limits.py", "sentinel/test_watched.py",
]
# Prefixes of test ids. Other tests carry the marker themselves.
PRIVILEGED = ("deploy/test_netns.py", "long/drill_netns.py",
              "deploy/test_docker.py::test_what_is_kept_belongs_to_the_server")
# Skips that depend on the host, and that no installation can avoid.
HOST_LIMITS = ("io_uring", "has no query threads", "may raise its limits", "port 9121", "mount", "/dev/net/tun")
FROM_CONDA = ("helm is not installed", "Redis 8.8", "redis-8.8")


def is_long_suite(item):
    """Their files are collected only when a `make` target names them."""
    return not item.path.name.startswith("test_")


def start_order(item):
    file = item.nodeid.partition("::")[0]
    return SLOW_FILES.index(file) if file in SLOW_FILES else len(SLOW_FILES)


def listed_files(level):
    """The files of the level `quick` or `extended`, relative to this directory. All others are the `rest`."""
    lines = (TESTS / f"{level}.txt").read_text().splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def level_of(file):
    return next((level for level in ("quick", "extended") if file in listed_files(level)), "rest")


def pytest_addoption(parser):
    parser.addoption("--level", choices=["quick", "rest", "extended"], help="run only the files of this level")
    parser.addoption("--strict-skips", action="store_true", help="fail a test that skips for an unexpected reason")


def pytest_configure():
    os.environ["PATH"] += f"{os.pathsep}{sys.prefix}/tools/usr/bin{os.pathsep}{sys.prefix}/helm/bin"


def pytest_ignore_collect(collection_path, config):
    """The other levels' files are not even imported, because `make test` does not install their packages."""
    if config.option.level is None or not collection_path.match("test_*.py"):
        return None
    if level_of(str(collection_path.resolve().relative_to(TESTS))) != config.option.level:
        return True
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    items.sort(key=start_order)
    for item in items:
        if item.nodeid.startswith(tuple(SLOW_FILES)):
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
