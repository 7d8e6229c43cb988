"""The tier's figures reflect its device, which other nodes may share."""

import fcntl
import subprocess

import pytest

from support import harness, tier
from support.command_table import Client
from support.tier import FILE, KEYS, MIB, tier_info, tiered


@pytest.mark.privileged
def test_a_small_tmpfs_is_reported_as_such(start_node, tmp_path):
    (disk := tmp_path / "disk").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "none", disk], check=True)
    try:
        node = start_node(*tiered(24, "--tier-dir", disk))
        assert "tier-dir is on a tmpfs" in node.log
        assert tier.write(Client(node), range(800), 100_000)
        info = tier_info(node)
        assert 28 * MIB < info["usable_bytes"] < info["data_bytes"] and info["direct_io"] == 0
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


def test_a_node_leaves_the_file_of_another_with_its_port_alone(folder, tmp_path):
    (shared := tmp_path / "shared").mkdir()
    node = harness.node(folder, *tiered(24, "--tier-dir", shared))
    (other := shared / f"{FILE}{node.port}").write_text("values")
    with other.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        try:
            tier.check(tier.fill(node.start(), KEYS), range(KEYS))
            assert node.stop() == 0
        finally:
            node.kill()
    assert list(shared.iterdir()) == [other] and other.read_text() == "values"
