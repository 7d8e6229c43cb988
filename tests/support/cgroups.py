"""A memory limit that a node sees, but that nothing enforces. A private mount supplies the cgroup's files."""

import subprocess

import pytest

MOUNT = """set -e
for point in $(findmnt -ln -t cgroup,cgroup2 -o TARGET); do mount --bind "$0" "$point"; found=yes; done
[ "$found" ]
exec "$@"
"""


def limit_container(node, folder, mib):
    """Call before the node starts. Returns a function that changes the limit."""
    def resize(mib):
        for name in ("memory.max", "memory.limit_in_bytes"):
            (folder / "next").write_text(f"{mib << 20}\n")
            (folder / "next").rename(folder / name)

    resize(mib)
    wrapper = ["unshare", "--mount", "sh", "-c", MOUNT, str(folder)]
    if subprocess.run([*wrapper, "true"], check=False).returncode:
        pytest.skip("cannot mount over a cgroup")
    node.command[:0] = wrapper
    return resize
