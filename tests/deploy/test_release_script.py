"""`scripts/release.sh` refuses what is not a release. Needs the git history."""

import pathlib
import subprocess

from support.harness import ROOT


def test_a_release_needs_a_tag_that_says_its_version_everywhere(tmp_path: pathlib.Path) -> None:
    subprocess.run(["git", "clone", "-q", ROOT, tmp_path], check=True)
    subprocess.run(["git", "tag", "v99.0.0"], cwd=tmp_path, check=True)
    for tag, reason in [("v98.0.0", "there is no tag"), ("v99.0.0", "Cargo.toml of v99.0.0 lacks")]:
        done = subprocess.run([tmp_path / "scripts/release.sh", tag], capture_output=True, text=True)
        assert done.returncode == 1 and reason in done.stderr, done.stderr
