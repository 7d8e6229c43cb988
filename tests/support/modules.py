"""Builds modules for the tests. The C header comes from the Rust SDK's crate."""

import functools
import json
import os
import pathlib
import re
import subprocess

from support import harness

ROOT = pathlib.Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples/modules"
BUILT = ROOT / "target/modules"
# Flags with which the probe module needs a thread of its own.
THREADED = ("-DTHREADED",)


def cargo(folder, *arguments):
    environment = {**os.environ, "CARGO_TARGET_DIR": str(BUILT)}
    done = subprocess.run(["cargo", *arguments], cwd=folder, env=environment, capture_output=True, text=True,
                          check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def source_of(crate, folder=EXAMPLES / "rust"):
    packages = json.loads(cargo(folder, "metadata", "--offline", "--format-version", "1"))["packages"]
    return next(pathlib.Path(package["manifest_path"]).parent for package in packages if package["name"] == crate)


@functools.cache
def c_module(source, *flags):
    """Test processes build side by side, so the library is replaced by renaming."""
    BUILT.mkdir(parents=True, exist_ok=True)
    name = source.stem + "".join(flags)
    draft = BUILT / f"{name}.{os.getpid()}"
    include = source_of("valkey-module") / "src/include"
    subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-Werror", *flags, "-isystem", include, "-o", draft, source],
                   check=True)
    return str(draft.replace(BUILT / f"{name}.so"))


def probe(*flags):
    return c_module(ROOT / "tests/support/probe_module.c", *flags)


def containers():
    return c_module(ROOT / "tests/support/containers_module.c")


def indexed(padding):
    return c_module(ROOT / "tests/support/indexed_module.c", f"-DPADDING={padding}")


def header_functions():
    header = source_of("valkey-module") / "src/include/redismodule.h"
    return re.findall(r"REDISMODULE_GET_API\((\w+)\);", header.read_text())


def rust_example():
    cargo(EXAMPLES / "rust", "build", "--offline", "--locked")
    return str(BUILT / "debug/libhswap.so")


def follow_tutorial(server, heading):
    section = (ROOT / "docs/start/write-a-module.md").read_text().partition(f"## {heading}")[2].partition("\n## ")[0]
    steps = re.findall(r"^> (.+)\n(.+)$", section, re.MULTILINE)
    assert len(steps) > 3
    for command, expected in steps:
        assert harness.redis_cli("-p", server.port, "--no-raw", *command.split()).strip() == expected
