"""What each released version has stored opens whole: data folders, the sentinels' log, backups."""

import json
import pathlib
import re
import subprocess
import tarfile

import pytest

from persistence.released import FOLDER, NODE_PORTS, ask, processes, slotward
from support import harness
from support.harness import ROOT, eventually

VERSIONS = re.findall(r"^## (\d+\.\d+\.\d+)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)


@pytest.fixture(params=VERSIONS)
def stored(request: pytest.FixtureRequest, tmp_path: pathlib.Path) -> pathlib.Path:
    with tarfile.open(FOLDER / f"{request.param}.tar.gz") as archive:
        archive.extractall(tmp_path, filter="data")
    return tmp_path


def assert_same(port: int, stored: pathlib.Path, part: str) -> None:
    replies = json.loads((stored / "replies.json").read_text())[part]
    assert len(replies) >= 3
    for command, reply in replies:
        eventually(lambda: ask(port, command) == reply, f"{command} to give {reply!r}")


def test_a_cluster_goes_on_in_its_folders(stored: pathlib.Path) -> None:
    group = processes(stored)
    try:
        eventually(group.start().promotable, "the cluster")
        assert_same(NODE_PORTS[0], stored, "keys")
        assert_same(NODE_PORTS[0], stored, "shared")
        assert ask(NODE_PORTS[0], ["INCR", "number"]) == "8\n"
    finally:
        group.kill()
    harness.assert_no_panic(group.nodes + group.sentinels)


def test_a_backup_is_restored(stored: pathlib.Path, cluster: harness.Cluster) -> None:
    slotward("check", "backup", stored / "backup")
    slotward("restore", stored / "backup", "--cluster", cluster.nodes[0].address)
    assert_same(cluster.nodes[0].port, stored, "keys")
    for command, reply in json.loads((stored / "replies.json").read_text())["shared"]:
        if command[0] in ("FUNCTION", "FT.SEARCH"):
            eventually(lambda: ask(cluster.nodes[0].port, command) == reply, f"{command} to give {reply!r}")


def test_a_release_needs_a_tag_that_says_its_version_everywhere(tmp_path: pathlib.Path) -> None:
    subprocess.run(["git", "clone", "-q", ROOT, tmp_path], check=True)
    subprocess.run(["git", "tag", "v99.0.0"], cwd=tmp_path, check=True)
    for tag, reason in [("v98.0.0", "there is no tag"), ("v99.0.0", "Cargo.toml of v99.0.0 lacks")]:
        done = subprocess.run([tmp_path / "scripts/release.sh", tag], capture_output=True, text=True)
        assert done.returncode == 1 and reason in done.stderr, done.stderr
