"""The application: it adds numbers to sets, and remembers which were acknowledged."""

import contextlib
import itertools
import threading
import time

from redis.crc import key_slot

from .access import Refused
from .faults import Fault, require

PAUSE_S = 0.15
CLUSTER_KEYS = 6
# Written once. They give a load or a full sync something to do.
BALLAST = 200


def key_in(first, last):
    """A key in this range of slots."""
    return next(key for number in itertools.count() if first <= key_slot((key := f"key{number}").encode()) <= last)


class Writer(threading.Thread):
    """Follows redirects in a cluster, and asks a sentinel for a group's master."""

    def __init__(self, site, group, key):
        super().__init__(daemon=True)
        self.site, self.group, self.key = site, group, key
        self.numbers, self.turns = itertools.count(), itertools.count()
        self.acknowledged = set()
        self.last_error = self.connection = None
        self.is_stopping = False
        self.lock = threading.RLock()

    def _connect(self, address):
        self.connection = self.site.access.connect(address, "app", timeout_s=2)

    def _find_node(self):
        seeds = self.site.sentinels() if self.group else self.site.nodes()
        if not seeds:
            raise Refused("nothing runs")
        seed = seeds[next(self.turns) % len(seeds)]
        if not self.group:
            return seed.address
        master = seed.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.group, timeout_s=2)
        if not master:
            raise Refused(f"{seed} knows no master")
        return b":".join(master).decode()

    def call(self, *command):
        with self.lock:
            try:
                if not self.connection:
                    self._connect(self._find_node())
                return self.connection.call(*command)
            except OSError as error:
                self.last_error = error
                # Only a master replies that it lacks replicas, so there is no other to look for.
                if self.connection and not str(error).startswith("NOREPLICAS"):
                    self.connection.close()
                    self.connection = None
                if str(error).startswith("MOVED"):
                    self._connect(str(error).split()[2])
                raise

    def write(self, call):
        number = next(self.numbers)
        call("SADD", self.key, number)
        self.acknowledged.add(number)

    def run(self):
        while not self.is_stopping:
            with self.lock, contextlib.suppress(OSError):
                self.write(self.call)
            time.sleep(PAUSE_S)

    def insist(self, *command):
        return require("serves", f"a reply to {command[0]} {self.key}", lambda: [self.call(*command)])[0]

    def read(self):
        """From the master: a replica of a group would reply too, but may be behind."""
        with self.lock:
            if self.group and self.call("ROLE")[0] != b"master":
                self.connection.close()
                self.connection = None
                return None
            return [set(map(int, self.call("SMEMBERS", self.key)))]


class Writers:
    def __init__(self, site):
        self.site = site
        if site.deployment.is_cluster:
            width = 16384 // CLUSTER_KEYS
            keys = [key_in(index * width + width // 4, index * width + width // 2) for index in range(CLUSTER_KEYS)]
            self.all = [Writer(site, None, key) for key in keys]
        else:
            self.all = [Writer(site, group, f"key-of-{group}") for group in site.groups]

    def start(self):
        for writer in self.all:
            keys = [f"{{{writer.key}}}{number}" for number in range(BALLAST // (1 if writer.group else 2))]
            writer.insist("MSET", *(word for key in keys for word in (key, "ballast")))
            writer.start()

    def stop(self):
        for writer in self.all:
            writer.is_stopping = True
        for writer in self.all:
            if writer.is_alive():
                writer.join()

    @contextlib.contextmanager
    def paused(self):
        with contextlib.ExitStack() as stack:
            for writer in self.all:
                stack.enter_context(writer.lock)
            yield

    def write_at_once(self, node):
        """A client that has kept a node's address reconnects as soon as it can. If its write is accepted, it counts."""
        writer = next(writer for writer in self.all if writer.group == node.group)
        end = time.monotonic() + 5
        while time.monotonic() < end:
            try:
                writer.write(lambda *command: node.call(*command, user="app", timeout_s=0.5))
            except ConnectionRefusedError:
                time.sleep(0.005)
                continue
            except OSError:
                pass
            return

    def _lacks_replica(self, writer):
        """`min-replicas-to-write` refuses writes, as it should, while all of a master's replicas are down."""
        if not str(writer.last_error).startswith("NOREPLICAS") or not (report := self.site.glance()):
            return False
        replicas = report.addresses(report.shard_with(writer.group, writer.key))[1:]
        return replicas and not {node.address for node in self.site.nodes()} & set(replicas)

    def require_writes(self, invariant, when, writers=None):
        # The first may have been under way.
        targets = {writer: len(writer.acknowledged) + 2 for writer in (self.all if writers is None else writers)}

        def all_write():
            for writer, target in targets.items():
                assert len(writer.acknowledged) >= target or self._lacks_replica(writer), (
                    f"{writer.key} gets {writer.last_error!r}")
            return True
        require(invariant, f"writes {when}", all_write)

    def require_no_loss(self, when, writers=None):
        for writer in self.all if writers is None else writers:
            expected = writer.acknowledged.copy()
            (found,) = require("serves", f"a read of {writer.key} {when}", writer.read)
            if lost := expected - found:
                writer.acknowledged -= lost
                self.site.record(Fault("no-loss", f"{len(lost)} acknowledged writes to {writer.key} are gone {when}: "
                                                  f"{sorted(lost)[:5]}"))
