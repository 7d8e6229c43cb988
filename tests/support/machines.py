"""Machines with addresses of their own, for commands as pages have them: each is a network namespace on one bridge,
with an /etc and a /var/lib of its own. Nothing leaves these namespaces, so that runs beside each other do not meet."""

import contextlib
import os
import pathlib
import random
import signal
import subprocess
import sys

from support import harness, netns

HOLD = """
mount --make-rprivate /
mount -t tmpfs tmpfs /mnt && mkdir /mnt/upper /mnt/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/mnt/upper,workdir=/mnt/work /etc
mount -t tmpfs tmpfs /var/lib && mkdir -p /var/lib/slotward /var/lib/redis /etc/slotward
echo ready; exec sleep infinity
"""

# What a machine has beside the binary. `ssh HOST COMMAND…` runs the command on another of these machines.
TOOLS = {
    "ssh": """#!/bin/sh
host=$1; shift
exec nsenter -t "$(cat {folder}/$host/holder)" -m -n sh -c "$*"
""",
    "systemctl": """#!/bin/sh
exec {python} {tests}/machine_service.py "$@"
""",
}


class Machine:
    """One of them, by its address."""

    def __init__(self, machines, address):
        self.machines = machines
        self.address = address
        self.home = machines.folder / address
        self.home.mkdir()
        self.namespace = f"{machines.prefix}-{len(machines.all)}"
        port, switch = f"p{len(machines.all)}", machines.switch
        netns._ip(f"netns add {self.namespace}", f"-n {self.namespace} link set lo up",
                  f"-n {switch} link add {port} type veth peer name eth0 netns {self.namespace}",
                  f"-n {switch} link set {port} master br0 up",
                  f"-n {self.namespace} addr add {address}/16 dev eth0",
                  f"-n {self.namespace} link set eth0 up")
        # It keeps the machine's files for as long as it runs.
        self.holder = subprocess.Popen(
            ["ip", "netns", "exec", self.namespace, "unshare", "-m", "sh", "-ec", HOLD],
            stdout=subprocess.PIPE, text=True, preexec_fn=harness._die_with_us)
        assert self.holder.stdout.readline() == "ready\n"
        (self.home / "holder").write_text(str(self.holder.pid))

    def command(self, line):
        """The words that run a line of a shell here."""
        return ["nsenter", "-t", str(self.holder.pid), "-m", "-n", "bash", "-c", f"cd {self.home}\n{line}"]

    def start(self, line, environment):
        """A command that goes on running."""
        with open(self.machines.folder / f"{self.address}.log", "ab") as log:
            process = subprocess.Popen(self.command(f"exec {line}"), stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                       env=environment, preexec_fn=harness._die_with_us)
        self.machines.running.append(process)
        return process

    def run(self, line, environment, timeout_s=120):
        """A line to its end: (exit status, what it printed)."""
        done = subprocess.run(self.command(line), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, env=environment, timeout=timeout_s)
        return done.returncode, done.stdout

    def listens(self, process):
        """Whether a process serves a port here."""
        folder, sockets = f"/proc/{process.pid}/fd", set()
        for descriptor in os.listdir(folder):
            with contextlib.suppress(FileNotFoundError):
                sockets.add(os.readlink(f"{folder}/{descriptor}"))
        for name in ("tcp", "tcp6"):
            with open(f"/proc/{self.holder.pid}/net/{name}") as lines:
                rows = [line.split() for line in lines][1:]
            if any(row[3] == "0A" and f"socket:[{row[9]}]" in sockets for row in rows):
                return True
        return False


class Machines(contextlib.AbstractContextManager):
    """All of them. A machine appears when it is first asked for."""

    def __init__(self, folder):
        self.folder = folder
        self.prefix = f"slw{random.randrange(1 << 20):05x}"
        self.switch = f"{self.prefix}-sw"
        self.all = {}
        self.running = []
        netns._ip(f"netns add {self.switch}", f"-n {self.switch} link add br0 type bridge",
                  f"-n {self.switch} link set br0 up")

    def write_tools(self, folder):
        """Puts the machines' programs into a folder."""
        for name, text in TOOLS.items():
            tool = folder / name
            tool.write_text(text.format(folder=self.folder, python=sys.executable, tests=pathlib.Path(__file__).parent))
            tool.chmod(0o755)

    def __getitem__(self, address):
        if address not in self.all:
            self.all[address] = Machine(self, address)
        return self.all[address]

    def __exit__(self, *_):
        # Also what the commands have left running: nobody else is in these namespaces.
        for machine in self.all.values():
            inside = subprocess.run(["ip", "netns", "pids", machine.namespace], capture_output=True, text=True)
            for pid in inside.stdout.split():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            machine.holder.wait()
        for process in self.running:
            process.wait()
        names = [machine.namespace for machine in self.all.values()] + [self.switch]
        netns._ip(*(f"netns del {name}" for name in names))
