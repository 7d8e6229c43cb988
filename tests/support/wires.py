"""Latency and packet loss between network namespaces, with VDE's wirefilter: `scripts/install.sh far`."""

import contextlib
import pathlib
import socket
import subprocess
import tempfile

from support import harness, netns
from support.harness import eventually


class Wire:
    """Moves a place to a bridge of its own, and delays the packets between the two bridges in each direction."""

    def __init__(self, place, delay_ms):
        network, number = place.network, place.number
        switch, bridge, near, away = network.switch, f"w{number}", f"n{number}", f"a{number}"
        netns._ip(f"-n {switch} link add {bridge} type bridge",
                  f"-n {switch} tuntap add dev {near} mode tap",
                  f"-n {switch} tuntap add dev {away} mode tap",
                  *(f"-n {switch} link set {link} txqueuelen 20000 up" for link in (bridge, near, away)),
                  f"-n {switch} link set {place.port} master {bridge}",
                  f"-n {switch} link set {near} master {bridge}",
                  f"-n {switch} link set {away} master br0")
        sockets = network.folder / f"wire-{number}"
        self.processes = []
        # wirefilter drops a packet when the switch's socket is full.
        with netns.inside(switch):
            pathlib.Path("/proc/sys/net/unix/max_dgram_qlen").write_text("10000")
        self._run(switch, "vde_switch", "--hub", "--tap", near, "--sock", sockets)
        eventually((sockets / "ctl").exists, "the wire's switch")
        self.console = network.folder / f"console-{number}"
        self._run(switch, "wirefilter", "-v", f"{sockets}:tap://{away}", "-d", delay_ms, "-M", self.console)
        eventually(self.console.exists, "the wire's console")

    def _run(self, switch, *command):
        # Both programs exit when their input closes.
        self.processes.append(subprocess.Popen(
            ["ip", "netns", "exec", switch, *map(str, command)], stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, preexec_fn=harness._die_with_us))

    def set(self, name, value):
        """Sets `delay` in milliseconds, or `loss` in percent."""
        with socket.socket(socket.AF_UNIX) as console:
            console.settimeout(5)
            console.connect(str(self.console))
            console.sendall(f"{name} {value}\n".encode())
            reply = b""
            while b"1000 Success" not in reply:
                part = console.recv(1000)
                assert part, reply
                reply += part

    def close(self):
        for process in self.processes:
            process.kill()
            process.wait()


@contextlib.contextmanager
def distant_sites(round_trip_ms, names=("east", "west")):
    """Places, and the wire between west and the others."""
    assert netns.why_not() is None, netns.why_not()
    with (tempfile.TemporaryDirectory() as folder, netns.Network(folder, [], list(names)) as network,
          contextlib.closing(Wire(network["west"], round_trip_ms / 2)) as wire):
        yield [network[name] for name in names], wire
