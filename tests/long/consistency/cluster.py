"""The cluster under test: its processes, its topology and its health."""

import glob
import json
import subprocess
from typing import NamedTuple

from support import harness
from support.disks import Disk
from support.encryption import KeyFile
from support.harness import eventually

FORMS = ("separate", "inside")
ACKS = ("insync", "async")
DISKS = {
    "always": ("--save", "", "--appendonly", "yes", "--appendfsync", "always", "--insync-durable", "yes"),
    "everysec": ("--save", "", "--appendonly", "yes", "--appendfsync", "everysec"),
    "snapshots": ("--save", "5 1"),
    "none": ("--save", ""),
}
# Stretches a move to about a second, so that faults hit it while keys are being copied.
MOVE_RATE = "400kb"
# Shorter than the default, for more faults per run.
DISK_TIMEOUT_MS = 2500


class Settings(NamedTuple):
    form: str = "separate"
    acks: str = "insync"
    disk: str = "always"
    # Whether clients use the proxy ports.
    proxy: bool = False
    encrypted: bool = False
    # Whether each process and client has a network namespace and each process a clock of its own.
    partitions: bool = False
    # 0 leaves the number of workers to the nodes.
    workers: int = 0


class Shard(NamedTuple):
    master: harness.Process
    replica: harness.Process
    slot_count: int


class Cluster:
    """Shards of a master and a replica, on loopback or a switchboard. As a context manager it runs them."""

    def __init__(self, folder, settings, shard_count=3, switchboard=None):
        self.folder = folder
        self.switchboard = switchboard
        self.places = {}
        self.settings = settings
        self.shard_count = shard_count
        self.sentinels = harness.sentinels(folder) if settings.form == "separate" else []
        for sentinel in self.sentinels:
            self._house(sentinel)
        for sentinel in self.sentinels:
            sentinel.command[sentinel.command.index("--peers") + 1] = harness.sentinel_list(self.sentinels)
        self.client_ports = []
        self.client_hosts = {}
        self.nodes = [self._node() for _ in range(2 * shard_count)]
        self.processes = self.sentinels + self.nodes
        self.disks = {process: Disk(process) for process in self.processes}
        for process in self.places:
            self._fake_clock(process)
        if settings.encrypted:
            keys = KeyFile(folder)
            for process in self.processes:
                process.command += keys.options
        self._by_address = {self.announced(process): process for process in self.processes}
        self._crashes = []
        self._log_read = dict.fromkeys(self.processes, 0)

    def _node(self):
        form = (("--sentinels", harness.sentinel_list(self.sentinels)) if self.sentinels
                else ("--cluster-port", harness.free_port()))
        proxy_port = harness.free_port() if self.settings.proxy else 0
        node = harness.node(self.folder, "--cluster-enabled", "yes", "--enable-debug-command", "yes",
                            "--slot-migration-bytes-per-second", MOVE_RATE, "--disk-timeout-ms", DISK_TIMEOUT_MS,
                            "--write-acks", self.settings.acks, *DISKS[self.settings.disk], *form)
        node.command += ["--proxy-port", str(proxy_port)] * self.settings.proxy
        if self.settings.workers:
            node.command += ["--io-threads", str(self.settings.workers)]
        self._house(node)
        self.client_ports.append(proxy_port or node.port)
        self.client_hosts[proxy_port or node.port] = node.host
        return node

    def announced(self, process):
        """The address by which the other members know the process."""
        return process.address

    def _house(self, process):
        if self.switchboard:
            self.places[process] = self.switchboard.house(process)

    def _fake_clock(self, process):
        (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        self.set_clock(process, 0)
        process.environment["LD_PRELOAD"] += f" {library}"
        process.environment.update(FAKETIME_TIMESTAMP_FILE=f"{process.folder}.clock", FAKETIME_CACHE_DURATION="1",
                                   DONT_FAKE_MONOTONIC="1")

    def set_clock(self, process, offset_s):
        """Within a second, the time of day of the process differs from the real one by this much."""
        new = process.folder.with_name("next.clock")
        new.write_text(f"{offset_s:+d}\n")
        new.rename(f"{process.folder}.clock")

    def __enter__(self):
        try:
            for process in self.processes:
                process.start(wait=False)
            for process in self.processes:
                process.wait_ready()
            status, _, errors = harness.run_binary("cluster", "form", "--masters", self.shard_count,
                                                   *map(self.announced, self.nodes))
            assert status == 0, errors
            self.wait_healthy()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()

    def status(self):
        node = next(node for node in self.nodes if node.alive())
        try:
            _, output, errors = harness.run_binary("cluster", "status", "--json", "--cluster", node.address,
                                                   timeout_s=20)
        except subprocess.TimeoutExpired as error:
            raise AssertionError("cluster status timed out") from error
        assert output.startswith("{"), f"cluster status: {errors}"
        return json.loads(output)

    def leader(self):
        """The process that holds the sentinels' leader: a sentinel, or a node with one inside."""
        return eventually(lambda: self._by_address[self.status()["leader"]], "a leader of the sentinels")

    def healthy(self):
        """The shards, if every process is up, no slot is moving and every replica could take over."""
        status = self.status()
        assert status["slots_assigned"] == 16384, f"{status['slots_assigned']} slots are assigned"
        assert not status["moves"], f"open moves: {status['moves']}"
        shards = [self._healthy_shard(shard) for shard in sorted(status["shards"], key=lambda shard: shard["id"])]
        assert len(shards) == self.shard_count, f"{len(shards)} shards"
        for sentinel in self.sentinels:
            assert sentinel.call("PING", socket_timeout=2)
        return shards

    def _healthy_shard(self, shard):
        assert shard["state"] == "ok", f"{shard['name']} is {shard['state']}"
        roles = {}
        for member in shard["members"]:
            assert member["state"] == "online", f"{member['address']} is {member['state']}"
            assert member["promotable"], f"{member['address']} is not in sync"
            assert member["disk"] == "ok", f"the disk of {member['address']} is {member['disk']}"
            roles[member["role"]] = self._by_address[member["address"]]
        master, replica = roles["master"], roles["replica"]
        assert _replication(master)["role"] == "master", f"{master.address} is not master yet"
        link = _replication(replica)
        assert (link["master_port"], link["master_link_status"]) == (master.port, "up"), f"{replica.address}: {link}"
        for node in master, replica:
            state = node.call("CLUSTER INFO", socket_timeout=2)["cluster_state"]
            assert state == "ok", f"{node.address} reports cluster_state:{state}"
        return Shard(master, replica, shard["slots_count"])

    def wait_healthy(self, timeout_s=harness.DEADLINE_S):
        """Returns the shards once they are healthy and each replica has all writes acknowledged before the call."""
        def replicated():
            self._restart_crashed()
            shards = self.healthy()
            for master, replica, _ in shards:
                offset = _replication(master)["master_repl_offset"]
                eventually(lambda: _replication(replica)["slave_repl_offset"] >= offset,
                           f"{replica.address} to catch up", 2)
            return shards
        return eventually(replicated, "a healthy cluster", timeout_s)

    def _restart_crashed(self):
        """Faults restart what they stop, so a process that is down here has exited by itself."""
        for process in self.processes:
            if not process.alive():
                self.record_crash(process)
                process.start(wait=False)

    def record_crash(self, process):
        last_line = process.log.rstrip().rpartition("\n")[2]
        self._crashes.append(f"{process.address} exited with {process.process.returncode}: {last_line}")

    def take_crashes(self):
        """The unexpected exits and the panics since the last call."""
        self._restart_crashed()
        crashes, self._crashes = self._crashes, []
        for process in self.processes:
            log = process.log
            crashes += [f"{process.address}: {line}" for line in log[self._log_read[process]:].splitlines()
                        if "panicked at" in line]
            self._log_read[process] = len(log)
        return crashes


def _replication(node):
    return node.call("INFO", "replication", socket_timeout=2)
