"""`systemctl enable --now UNIT` and `systemctl restart slotward`, on a machine of `machines.py`. The process gets
the arguments of the packaged unit, so a page that names another configuration file fails."""

import contextlib
import os
import pathlib
import re
import select
import signal
import socket
import subprocess
import sys

UNITS = pathlib.Path(__file__).parents[2] / "deploy/systemd"
LOG = pathlib.Path("/var/lib/slotward.log")


def servers() -> list[int]:
    """The processes `slotward server` of this network namespace."""
    here, found = os.readlink("/proc/self/ns/net"), []
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (process / "cmdline").read_bytes().split(b"\0")
            if os.readlink(process / "ns/net") == here and words[0].endswith(b"slotward") and words[1] == b"server":
                found.append(int(process.name))
    return found


def start(unit: str) -> None:
    """Starts the unit's command, and waits until it is ready, as systemd does with `Type=notify`."""
    text = (UNITS / f"{unit}.service").read_text()
    (arguments,) = re.findall(r"^ExecStart=\S+ (.*)", text, re.M)
    (state,) = re.findall(r"^StateDirectory=(.*)", text, re.M)
    pathlib.Path("/var/lib", state).mkdir(exist_ok=True)
    name = f"slotward-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ready, LOG.open("ab") as log:
        ready.bind(f"\0{name}")
        server = subprocess.Popen(["slotward", *arguments.split()], env=os.environ | {"NOTIFY_SOCKET": f"@{name}"},
                                  stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        readable, _, _ = select.select([ready, os.pidfd_open(server.pid)], [], [])
        if ready not in readable:
            sys.exit(LOG.read_text())


def stop(pid: int) -> None:
    """Ends a server as systemd does."""
    ended = os.pidfd_open(pid)
    os.kill(pid, signal.SIGTERM)
    select.select([ended], [], [])


if __name__ == "__main__":
    if sys.argv[1:] == ["restart", "slotward"]:
        (running,) = servers()
        stop(running)
    else:
        assert sys.argv[1:-1] == ["enable", "--now"], sys.argv
    start(sys.argv[-1])
