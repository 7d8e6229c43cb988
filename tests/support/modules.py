"""Builds modules for the tests. The C header comes from the Rust SDK's crate."""

import functools
import json
import os
import pathlib
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples/modules"
BUILT = ROOT / "target/modules"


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
def c_module(source):
    """Test processes build side by side, so the library is replaced by renaming."""
    BUILT.mkdir(parents=True, exist_ok=True)
    draft = BUILT / f"{source.stem}.{os.getpid()}"
    include = source_of("valkey-module") / "src/include"
    subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-Werror", "-isystem", include, "-o", draft, source], check=True)
    return str(draft.replace(BUILT / f"{source.stem}.so"))


def probe():
    return c_module(ROOT / "tests/support/probe_module.c")


def rust_example():
    cargo(EXAMPLES / "rust", "build", "--offline", "--locked")
    return str(BUILT / "debug/libhswap.so")
