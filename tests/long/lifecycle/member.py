"""A node or a sentinel: its files and its process."""

import os
import shutil
import subprocess

from support import harness

from .faults import Fault, require
from .network import GATEWAY


def spawn(command, log_path, **options):
    """Only for the main thread: the process dies with the thread that has started it."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SLOTWARD_")}
    with open(log_path, "ab") as log:
        return subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *map(str, command)], stdin=subprocess.DEVNULL,
                                stdout=log, stderr=log, env=environment, **options)


class Member:
    def __init__(self, site, kind, machine, port, group):
        self.deployment, self.access = site.deployment, site.access
        self.kind, self.machine, self.port, self.group = kind, machine, port, group
        self.folder = site.folder / f"{len(site.everyone):02}-{kind}-{machine.ip}-{port}"
        self.directory, self.file, self.log_path = (self.folder / name for name in ("data", "conf", "log"))
        self.directory.mkdir(parents=True)
        self.process, self.forwarders, self.connection = None, [], None
        # Settings that the operator has written into the file.
        self.edits = {}

    def __repr__(self):
        return f"{self.kind} {self.address}"

    @property
    def is_node(self):
        return self.kind != "sentinel"

    @property
    def host(self):
        if self.deployment.form == "published":
            return GATEWAY
        return self.machine.name if self.deployment.names else self.machine.ip

    @property
    def announced_port(self):
        return 7000 + self.machine.number if self.deployment.form == "published" else self.port

    @property
    def address(self):
        return f"{self.host}:{self.announced_port}"

    @property
    def is_running(self):
        return self.process is not None

    @property
    def log(self):
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def call(self, *command, **options):
        return self.access.call(self.address, *command, **options)

    def poll(self, *command):
        """Like `call`, but keeps the connection: handshakes would take most of a TLS walk's time."""
        try:
            self.connection = self.connection or self.access.connect(self.address)
            return self.connection.call(*command)
        except OSError:
            self._disconnect()
            raise

    def _disconnect(self):
        if self.connection:
            self.connection.close()
            self.connection = None

    def info(self, section):
        return dict(line.split(":", 1) for line in self.poll("INFO", section).splitlines() if ":" in line)

    def start(self, *options):
        assert not self.is_running
        with self.machine.inside():
            command = [harness.BINARY, "server" if self.is_node else "sentinel", self.file, *options]
            self.process = spawn(command, self.log_path, cwd=self.directory)
        if self.deployment.form == "published":
            self.forwarders = [
                spawn(["socat", f"TCP-LISTEN:{self.announced_port + offset},bind={GATEWAY},fork,reuseaddr,nodelay",
                       f"TCP:{self.machine.ip}:{self.port + offset},nodelay"], os.devnull)
                for offset in (0, 10000)]

    def check_process(self):
        if self.is_running and self.process.poll() is not None:
            raise Fault("no-crash", f"{self} exited with {self.process.returncode}: {self.log[-400:]}")

    def wait_until_listening(self):
        def replies():
            self.check_process()
            return self.info("server")
        require("starts", f"{self} to reply", replies)

    def kill(self):
        if self.is_running:
            self.process.kill()
            self.wait_until_gone()

    def stop(self):
        self.process.terminate()
        self.wait_until_gone()

    def wait_until_gone(self):
        require("stops", f"{self} to exit", lambda: self.process.poll() is not None)
        self._disconnect()
        for forwarder in self.forwarders:
            forwarder.kill()
            forwarder.wait()
        self.process, self.forwarders = None, []

    def empty_directory(self):
        shutil.rmtree(self.directory)
        self.directory.mkdir()
