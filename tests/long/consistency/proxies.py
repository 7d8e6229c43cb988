"""A shard whose nodes reach the sentinels and each other through a real TCP proxy. Clients connect directly."""

import contextlib
import math
import os
import signal
import subprocess
import time

import redis

from support import harness
from support.harness import eventually
from support.switchboard import DROP, Switchboard

from .checks import verify
from .cluster import Cluster, Settings
from .workload import Workload

PROGRAMS = ("haproxy", "socat")
# The packets that are lost: between the proxy and its node, or the proxy and all other members.
LOSSES = ("none", "to-node", "from-node", "node-both-ways", "to-others", "from-others", "others-both-ways")
ORDERS = ("loss-first", "exit-first")
GRPC_OFFSET = 1000


class Proxy:
    """Forwards each port of its own place to the same port of a host."""

    def __init__(self, program, place, routes, folder):
        self.place = place
        if program == "socat":
            self.commands = [["socat", f"TCP-LISTEN:{port},fork,reuseaddr,nodelay", f"TCP:{host}:{port},nodelay"]
                             for port, host in routes.items()]
        else:
            file = folder / f"haproxy-{place.number}.cfg"
            file.write_text("global\n maxconn 200\ndefaults\n mode tcp\n timeout connect 1s\n timeout client 1h\n"
                            " timeout server 1h\n"
                            + "".join(f"listen port{port}\n bind :{port}\n server only {host}:{port}\n"
                                      for port, host in routes.items()))
            self.commands = [["haproxy", "-db", "-f", file]]
        self.processes = []

    def start(self):
        with self.place.inside():
            self.processes = [subprocess.Popen(command, start_new_session=True, stderr=subprocess.DEVNULL)
                              for command in self.commands]

    def kill(self):
        while self.processes:
            process = self.processes.pop()
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


class ProxiedShard(Cluster):
    def __init__(self, folder, switchboard, program):
        self.program = program
        self.proxies = {}
        super().__init__(folder, Settings("separate", "async", "none"), shard_count=1, switchboard=switchboard)

    def announced(self, process):
        return f"{self.proxies[process].place.address}:{process.port}" if process in self.proxies else process.address

    def _node(self):
        node = super()._node()
        place = self.switchboard.add_place()
        routes = {node.port: node.host, **{it.port + GRPC_OFFSET: it.host for it in self.sentinels}}
        self.proxies[node] = Proxy(self.program, place, routes, self.folder)
        node.command[node.command.index("--sentinels") + 1] = " ".join(
            f"{place.address}:{sentinel.port}" for sentinel in self.sentinels)
        node.command += ["--cluster-announce-ip", place.address]
        return node

    def __enter__(self):
        for proxy in self.proxies.values():
            proxy.start()
        return super().__enter__()

    def __exit__(self, *_):
        super().__exit__()
        for proxy in self.proxies.values():
            proxy.kill()

    def fail_proxy(self, node, loss, order):
        proxy = self.proxies[node]
        places = [*self.places.values(), *(other.place for other in self.proxies.values())]
        near = self.places[node]
        side = [near] if "node" in loss else [place for place in places if place not in (near, proxy.place)]
        pairs = [(proxy.place, place) for place in side if loss.startswith("to") or "both" in loss]
        pairs += [(place, proxy.place) for place in side if loss.startswith("from") or "both" in loss]
        steps = [lambda: self.switchboard.disturb(pairs, DROP), proxy.kill]
        for step in steps if order == "loss-first" else reversed(steps):
            step()


def run(folder, program, cuts):
    """Fails the master's proxy once for each (loss, order). Returns the violations of the history."""
    harness.need(program)
    with Switchboard() as switchboard, ProxiedShard(folder, switchboard, program) as shard:
        workload = Workload(shard.client_ports, old_slots=1, hosts=shard.client_hosts)
        workload.write_old_keys()
        loss_windows = []
        with workload.running(seed=1):
            for loss, order in cuts:
                loss_windows.append([time.monotonic(), math.inf])
                ((master, replica, _),) = shard.wait_healthy()
                # A replica that has just started waits for a lease in any case, which would hide the fault.
                eventually(lambda node=replica: time.monotonic() > node.started_at + 2, "the promises to expire")
                shard.fail_proxy(master, loss, order)
                eventually(lambda node=replica: node.call("SET", "promoted", 1), "the failover")
                eventually(lambda node=master: _refuses_writes(node), "the old master to stop")
                switchboard.heal()
                shard.proxies[master].start()
                shard.wait_healthy()
                loss_windows[-1][1] = time.monotonic()
        return verify(shard, workload, loss_windows)


def _refuses_writes(node):
    with contextlib.suppress(redis.RedisError):
        return not node.call("SET", "deposed", 1, socket_timeout=1)
    return True
