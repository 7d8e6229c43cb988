"""The levels of tests, and `--strict-skips`."""

import subprocess
import sys

from support.harness import ROOT
from support.selection import SLOW_FILES, TESTS, listed_files


def test_the_lists_name_existing_files():
    files = listed_files("quick") + listed_files("extended") + SLOW_FILES
    assert [file for file in files if not (TESTS / file).exists()] == []


def test_each_topic_has_a_quick_test():
    topics = {file.parent.name for file in TESTS.glob("*/test_*.py")} - {"long"}
    assert topics == {file.partition("/")[0] for file in listed_files("quick")}


def test_only_expected_skips_pass(tmp_path):
    (tmp_path / "test_sample.py").write_text(
        "import pytest\n"
        "def test_tool(): pytest.skip('promtool is missing')\n"
        "def test_kernel(): pytest.skip('this kernel allows no io_uring')\n")
    command = [sys.executable, "-m", "pytest", "-q", "-c", ROOT / "tests/pytest.ini", "--strict-skips", tmp_path]
    output = subprocess.run(command, capture_output=True, text=True, env={"PATH": "/usr/bin"}).stdout
    assert "1 failed, 1 skipped" in output and "unexpected skip" in output
