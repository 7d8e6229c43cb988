"""Machines: network namespaces on a bridge, in a network that has no route out."""

import concurrent.futures
import ctypes
import multiprocessing
import pathlib
import signal
import subprocess

from support import netns

CLONE_NEWNS, PR_SET_PDEATHSIG = 0x20000, 1
SUBNET = "10.213.8"
# The operator, the clients and the published ports are here.
GATEWAY = f"{SUBNET}.1"


def _shell(*lines):
    subprocess.run(["sh", "-ec", "\n".join(lines)], check=True)


def _die_with_parent():
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def in_own_process(function, *arguments):
    """A `Network` takes over its process, and vanishes with it."""
    context = multiprocessing.get_context("spawn")
    with concurrent.futures.ProcessPoolExecutor(1, context, _die_with_parent) as pool:
        return pool.submit(function, *arguments).result()


class Machine:
    def __init__(self, number, zone):
        self.number, self.zone = number, zone
        self.name, self.ip = f"machine{number}", f"{SUBNET}.{number}"
        _shell(f"ip netns add {self.name}",
               f"ip link add {self.name} type veth peer name eth0 netns {self.name}",
               f"ip link set {self.name} master br0 up",
               f"ip -n {self.name} link set lo up",
               f"ip -n {self.name} addr add {self.ip}/24 dev eth0",
               f"ip -n {self.name} link set eth0 up")

    def inside(self):
        return netns.inside(self.name)

    def unplug(self):
        """From now on, connections to it are not even refused."""
        _shell(f"ip link set {self.name} down")


class Network:
    """Moves this process to the gateway, with mounts of its own for the host names and the namespaces."""

    def __init__(self, folder):
        self.machines = []
        self.hosts = pathlib.Path(folder) / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | netns.CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "unshare")
        _shell("mount --make-rprivate /", "mkdir -p /run/netns", "mount -t tmpfs tmpfs /run/netns",
               f"mount --bind {self.hosts} /etc/hosts", "ip link set lo up",
               # Without an address of its own, a bridge takes that of a port, which changes as machines come.
               "ip link add br0 address 02:00:00:00:00:01 type bridge",
               f"ip addr add {GATEWAY}/24 dev br0", "ip link set br0 up")

    def add_machine(self, zone):
        machine = Machine(len(self.machines) + 2, zone)
        self.machines.append(machine)
        with self.hosts.open("a") as hosts:
            hosts.write(f"{machine.ip} {machine.name}\n")
        return machine
