"""Fixtures for other servers, and for a running `slotward migrate`."""

import contextlib
import os
import pathlib

import pytest

from support import harness
from support.harness import eventually

# `make soak` sets the default limit, which needs a release build on an idle machine.
MAX_PAUSE_MS = os.environ.get("MAX_PAUSE_MS", 20000)


@pytest.fixture
def cleanup(folder):
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def start_peer(folder, cleanup):
    def start(name, *options):
        if name not in harness.peers():
            pytest.skip(f"{name} is not installed")
        peer = harness.real_redis(folder, "--repl-diskless-sync-delay", 0, *options)
        peer.command[0] = str(harness.peers()[name])
        cleanup.callback(peer.kill)
        return peer.start()
    return start


class Migration(harness.Process):
    def __init__(self, folder, source, target, *options):
        ends = [getattr(end, "address", end) for end in (source, target)]
        super().__init__([harness.BINARY, "migrate", "--from", ends[0], "--to", ends[1], "--scratch", folder, *options],
                         None, pathlib.Path(folder) / "migrate")

    def run(self, *options, status=0):
        if "--cutover" in options and "--max-pause-ms" not in options:
            options += ("--max-pause-ms", MAX_PAUSE_MS)
        actual, out, error = harness.run_binary(*self.command[1:], *options)
        assert actual == status, out + error + self.log
        return out + error

    def follow(self):
        seen = len(self.log)
        self.start(wait=False)
        eventually(lambda: "In sync" in self.log[seen:] or not self.alive(), "the first comparison")
        assert self.alive(), self.log
        return self


@pytest.fixture
def migration(folder, cleanup):
    def create(*arguments):
        cleanup.callback((new := Migration(folder, *arguments)).kill)
        cleanup.callback(lambda: print(new.log))
        return new
    return create
