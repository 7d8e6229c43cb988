"""`systemctl restart slotward`, on a machine of `machines.py`: its server ends, and begins again with its arguments."""

import contextlib
import os
import pathlib
import select
import signal
import subprocess
import sys


def servers() -> list[int]:
    """The processes `slotward server` of this network namespace."""
    here, found = os.readlink("/proc/self/ns/net"), []
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (process / "cmdline").read_bytes().split(b"\0")
            if os.readlink(process / "ns/net") == here and words[0].endswith(b"slotward") and words[1] == b"server":
                found.append(int(process.name))
    return found


def restart(pid: int) -> None:
    """Ends it as systemd does, and starts it again."""
    command = pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().rstrip(b"\0").split(b"\0")
    folder = os.readlink(f"/proc/{pid}/cwd")
    ended = os.pidfd_open(pid)
    os.kill(pid, signal.SIGTERM)
    select.select([ended], [], [])
    with open(os.path.join(folder, "restarted.log"), "ab") as log:
        subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)


if __name__ == "__main__":
    assert sys.argv[1:] == ["restart", "slotward"], sys.argv
    (server,) = servers()
    restart(server)
