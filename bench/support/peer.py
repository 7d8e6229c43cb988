"""The servers that ours is measured beside."""

import os
import pathlib
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
from support import harness  # noqa: E402

JEMALLOC = [pathlib.Path(folder) / "libjemalloc.so.2"
            for folder in ("/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib64", "/usr/lib")]


def command(name: str) -> list[str]:
    """How this peer is started. One that was built with the C library's allocator gets jemalloc, as its makers ship it:
    else we would measure how somebody packed it."""
    binary = str(harness.peers()[name])
    version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout
    if "malloc=libc" not in version:
        return [binary]
    library = next((path for path in JEMALLOC if path.exists()), None)
    if library is None:
        sys.exit(f"bench: {binary} was built without jemalloc, and there is none to preload (Debian's libjemalloc2)")
    return ["env", f"LD_PRELOAD={os.fspath(library)}", binary]
