"""`--strict-skips` fails a test that skips for a missing tool."""

import subprocess
import sys

from support.harness import ROOT


def test_only_expected_skips_pass(tmp_path):
    (tmp_path / "test_sample.py").write_text(
        "import pytest\n"
        "def test_tool(): pytest.skip('promtool is missing')\n"
        "def test_kernel(): pytest.skip('this kernel allows no io_uring')\n")
    command = [sys.executable, "-m", "pytest", "-q", "-c", ROOT / "tests/pytest.ini", "--strict-skips", tmp_path]
    output = subprocess.run(command, capture_output=True, text=True, env={"PATH": "/usr/bin"}).stdout
    assert "1 failed, 1 skipped" in output and "unexpected skip" in output
