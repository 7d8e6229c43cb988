"""Writes what this version stores into an archive in tests/persistence/releases, for all later versions to open.

    BINARY=target/release/slotward PYTHONPATH=tests .venv/bin/python -m persistence.released 0.5.0
"""

import os
import pathlib
import sys
import tarfile
import tempfile

from persistence import (
    released_active,
    released_cluster,
    released_encrypted,
    released_grown,
    released_modules,
    released_regions,
)
from support.certificates import Authority
from support.harness import BINARY, run_binary

FOLDER = pathlib.Path(__file__).parent / "releases"


def without_machine(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out the owner, and the processes' output, which names paths."""
    if member.name.endswith("/output.log"):
        return None
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


def use_default_settings() -> None:
    """Servers read settings from the environment, and the sentinels' log would keep a test's timing."""
    for name in list(os.environ):
        if name.startswith("SLOTWARD_"):
            del os.environ[name]


def main() -> None:
    (version,) = sys.argv[1:]
    use_default_settings()
    assert version in run_binary("--version")[1].split(), f"{BINARY} is not of version {version}"
    with tempfile.TemporaryDirectory() as temporary:
        stored = pathlib.Path(temporary) / "stored"
        released_cluster.write(stored)
        authority = Authority(pathlib.Path(temporary) / "authority")
        released_regions.write(stored / "regions", authority)
        released_active.write(stored / "active", authority)
        released_encrypted.write(stored / "encrypted", key_folder=pathlib.Path(temporary))
        released_modules.write(stored / "modules")
        released_grown.write(stored / "grown")
        with tarfile.open(FOLDER / f"{version}.tar.gz", "w:gz") as archive:
            archive.add(stored, ".", filter=without_machine)


if __name__ == "__main__":
    main()
