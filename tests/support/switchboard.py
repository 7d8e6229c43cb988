"""A network in which the packets between any two places can be dropped, delayed or rejected.

Each place is a network namespace on a bridge. A fault routes a pair's packets to a TUN device, from which a thread of
this process handles them. The kernel therefore needs neither netem nor a firewall. No traffic leaves the namespaces.
"""

import contextlib
import fcntl
import heapq
import itertools
import os
import random
import select
import socket
import struct
import subprocess
import threading
import time

from support import netns

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
TCP, SYN, RST, ACK = 6, 0x02, 0x04, 0x10
# What happens to a packet. A number delays it by so many seconds.
DROP, REJECT = "drop", "reject"


def why_not():
    """Why this machine cannot run a switchboard; None if it can."""
    return netns.why_not() or (None if os.path.exists("/dev/net/tun") else "/dev/net/tun is missing")


def _ip(namespace, *commands):
    subprocess.run(["ip", "-n", namespace, "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Switchboard:
    """As a context manager, it moves the calling thread to a place that no fault affects."""

    def __init__(self):
        self.prefix = f"slw{os.getpid() % 100000}{random.randrange(1000):03d}"
        self.switch = f"{self.prefix}-switch"
        self._devices = {}
        # {(source address, destination address): effect}
        self._effects = {}
        self._routed = set()
        self._cleanup = contextlib.ExitStack()
        self._stopping = threading.Event()

    def __enter__(self):
        with self._cleanup as cleanup:
            self._add_namespace(self.switch)
            _ip(self.switch, "link add br0 type bridge", "link set br0 up")
            cleanup.enter_context(self.add_place().inside())
            thread = threading.Thread(target=self._forward)
            thread.start()
            cleanup.callback(thread.join)
            cleanup.callback(self._stopping.set)
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_):
        self._cleanup.close()
        for device in self._devices.values():
            os.close(device)

    def _add_namespace(self, name):
        subprocess.run(["ip", "netns", "add", name], check=True)
        self._cleanup.callback(subprocess.run, ["ip", "netns", "del", name], check=False)

    def add_place(self):
        number = len(self._devices) + 1
        place = netns.Place(self, str(number), number)
        self._add_namespace(place.namespace)
        place.plug()
        with place.inside():
            device = os.open("/dev/net/tun", os.O_RDWR)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"fault0", IFF_TUN | IFF_NO_PI))
            # A delayed packet arrives on another device than the one that replies leave by.
            for name in ("all", "eth0", "fault0"):
                with open(f"/proc/sys/net/ipv4/conf/{name}/rp_filter", "w") as setting:
                    setting.write("0")
        _ip(place.namespace, "link set lo up", "link set fault0 up")
        self._devices[place.address] = device
        return place

    def house(self, process):
        """Makes a process that has not started yet run in a place of its own. Returns that place."""
        place = self.add_place()
        process.host = place.address
        process.command[process.command.index("--bind") + 1] = place.address
        process.command = ["ip", "netns", "exec", place.namespace, *process.command, "--protected-mode", "no"]
        return place

    def disturb(self, pairs, effect):
        """Applies the effect to the packets from the first place of each pair to the second."""
        self._effects.update({(source.address, target.address): effect for source, target in pairs})
        self._change_routes("add", set(pairs) - self._routed)
        self._routed.update(pairs)

    def heal(self):
        self._effects = {}
        self._change_routes("del", self._routed)
        self._routed = set()

    def _change_routes(self, verb, pairs):
        for source in {source for source, _ in pairs}:
            _ip(source.namespace, *(f"route {verb} {target.address}/32 dev fault0 src {source.address}"
                                    for one, target in pairs if one is source))

    def _forward(self):
        delayed, serial = [], itertools.count()
        while not self._stopping.is_set():
            timeout_s = min(max(delayed[0][0] - time.monotonic(), 0), 0.05) if delayed else 0.05
            for device in select.select(list(self._devices.values()), [], [], timeout_s)[0]:
                packet = os.read(device, 1 << 16)
                if packet[0] >> 4 != 4 or packet[9] != TCP:
                    continue
                source, target = socket.inet_ntoa(packet[12:16]), socket.inet_ntoa(packet[16:20])
                effect = self._effects.get((source, target), 0)
                if effect == REJECT and (reset := _reset_for(packet)):
                    os.write(device, reset)
                elif effect not in (DROP, REJECT):
                    heapq.heappush(delayed, (time.monotonic() + effect, next(serial), target, packet))
            while delayed and delayed[0][0] <= time.monotonic():
                _, _, target, packet = heapq.heappop(delayed)
                os.write(self._devices[target], packet)


def both_ways(side, other_side):
    """The pairs that `disturb` needs to separate two groups of places."""
    return [*itertools.product(side, other_side), *itertools.product(other_side, side)]


def _reset_for(packet):
    """What a firewall's `REJECT --reject-with tcp-reset` replies. None for a reset."""
    source_port, target_port, sequence, acknowledged, _, flags = struct.unpack_from(
        "!HHIIBB", packet, (packet[0] & 15) * 4)
    if flags & RST:
        return None
    numbers = (0, (sequence + 1) % (1 << 32), 5 << 4, RST | ACK) if flags & (SYN | ACK) == SYN else (
        acknowledged, 0, 5 << 4, RST)
    addresses = packet[16:20] + packet[12:16]
    segment = struct.pack("!HHIIBBH", target_port, source_port, *numbers, 0)
    segment += _checksum(addresses + struct.pack("!HH", TCP, 20) + segment) + bytes(2)
    header = struct.pack("!BBHIBB", 0x45, 0, 40, 0, 64, TCP)
    return header + _checksum(header + addresses) + addresses + segment


def _checksum(data):
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return struct.pack("!H", total ^ 0xFFFF)
