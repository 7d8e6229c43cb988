"""Disks that can become slow, hang, fail or lose power, for real processes. See `faulty_disk.c`."""

import atexit
import errno
import functools
import pathlib
import shutil
import struct
import subprocess
import tempfile

from support import harness

ERRORS = {"failing": errno.EIO, "read-only": errno.EROFS, "full": errno.ENOSPC}
# The files that are appended to. All others are replaced atomically.
LOGS = ("*.incr.aof", "log-*")


@functools.cache
def _library():
    harness.need("cc")
    folder = pathlib.Path(tempfile.mkdtemp(prefix="slotward-disk-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    library, source = folder / "faulty_disk.so", pathlib.Path(__file__).with_name("faulty_disk.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-Werror", "-o", library, source], check=True)
    return library


class Disk:
    """The disk of a process that has not been started yet, or that of the files with `only_file` in their path."""

    def __init__(self, process, only_file=None):
        self.process = process
        self._control = process.folder.with_name(f"{process.folder.name}.disk")
        self._journal = self._control.with_name(f"{self._control.name}.synced")
        self._control.touch()
        self.repair()
        process.environment.update(LD_PRELOAD=str(_library()), FAULTY_DISK=str(self._control))
        if only_file:
            # Reads through io_uring would bypass the library.
            process.environment.update(FAULTY_FILE=only_file, SLOTWARD_TIER_IO_URING="no")

    def _set(self, is_hung=False, sync_delay_ms=0, error=0, transfer_delay_ms=0):
        # In place, because the process has the file mapped.
        with open(self._control, "r+b") as file:
            file.write(struct.pack("iiii", is_hung, sync_delay_ms, error, transfer_delay_ms))

    def repair(self):
        self._set()

    def slow_down(self, sync_delay_ms):
        self._set(sync_delay_ms=sync_delay_ms)

    def delay_transfers(self, delay_ms):
        self._set(transfer_delay_ms=delay_ms)

    def break_down(self, status):
        """`status` is `hung`, or a key of `ERRORS`."""
        self._set(is_hung=status == "hung", error=ERRORS.get(status, 0))

    def forget_syncs(self):
        """Call after replacing the files of the stopped process."""
        self._journal.unlink(missing_ok=True)

    def lose_unsynced(self, rng):
        """Call after killing the process. Each log keeps a random part of what was not fsynced."""
        synced = dict(map(int, line.split()) for line in self._journal.read_text().splitlines())
        lost_bytes = 0
        for path in (path for pattern in LOGS for path in self.process.folder.rglob(pattern)):
            status = path.stat()
            durable = min(synced.get(status.st_ino, status.st_size), status.st_size)
            kept = rng.choice((durable, rng.randint(durable, status.st_size)))
            with open(path, "r+b") as file:
                file.truncate(kept)
            lost_bytes += status.st_size - kept
        return lost_bytes
