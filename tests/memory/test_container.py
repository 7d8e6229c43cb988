"""A node reads the memory limit of its cgroup. A private mount supplies the cgroup's files."""

import subprocess

import pytest

from memory.usage import MIB
from support import harness
from support.resp import Connection

MOUNT = """set -e
for point in $(findmnt -ln -t cgroup,cgroup2 -o TARGET); do mount --bind "$0" "$point"; found=yes; done
[ "$found" ]
exec "$@"
"""


@pytest.mark.privileged
def test_maxmemory_follows_the_limit_of_the_container(folder, tmp_path):
    def resize(mib):
        for name in ("memory.max", "memory.limit_in_bytes"):
            (tmp_path / "next").write_text(f"{mib * MIB}\n")
            (tmp_path / "next").rename(tmp_path / name)

    resize(200)
    wrapper = ["unshare", "--mount", "sh", "-c", MOUNT, str(tmp_path)]
    if subprocess.run([*wrapper, "true"], check=False).returncode:
        pytest.skip("cannot mount over a cgroup")
    node = harness.node(folder)
    node.command[:0] = wrapper
    try:
        node.start()
        assert node.info("memory")["slotward_container_memory"] == 200 * MIB
        assert "memory limit is 200.00M and maxmemory is not set" in node.log
        assert b"container" in Connection(node.port).call("SETRANGE", "key", 300 * MIB, "x")
        node.call("CONFIG", "SET", "maxmemory", "50%")
        assert node.info("memory")["maxmemory"] == 100 * MIB
        resize(400)
        harness.eventually(lambda: node.info("memory")["maxmemory"] == 200 * MIB, "the new limit")
        assert node.client().config_get("maxmemory") == {"maxmemory": "50%"}
    finally:
        node.kill()
