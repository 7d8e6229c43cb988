"""A running `slotward backup --follow`."""

import datetime
import os
import re
import subprocess
import tempfile
import time

from support.harness import BINARY, eventually


def utc(second):
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(second))


class Following:
    def __init__(self, store, node, *options, environment=None):
        self.file = tempfile.TemporaryFile()  # noqa: SIM115
        words = [BINARY, "backup", store, "--cluster", node.address, "--follow", "--every", "1", *options]
        self.process = subprocess.Popen(words, stdout=self.file, stderr=self.file, env=os.environ | (environment or {}))

    @property
    def output(self):
        return os.pread(self.file.fileno(), 1 << 24, 0).decode()

    def reach(self):
        times = re.findall(r"any second up to (\S+Z)", self.output)
        return int(datetime.datetime.fromisoformat(times[-1]).timestamp()) if times else 0

    def catch_up(self):
        """Waits until all that happened so far is in the store. Returns a second after it."""
        now = time.time() + 0.2
        eventually(lambda: self.reach() > now or self.process.poll() is not None, "the backup to catch up")
        assert self.process.poll() is None
        return self.reach()

    def stop(self):
        self.process.terminate()
        return self.process.wait(90)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        print(self.output)
        self.file.close()
