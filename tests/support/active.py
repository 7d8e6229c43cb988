"""Two active regions, and a load whose outcome can be checked exactly."""

import collections
import contextlib
import itertools
import random
import threading
import time

from support.command_table import Client
from support.harness import eventually
from support.regions import two_regions
from support.resp import Connection, Error


@contextlib.contextmanager
def active_regions(folder, masters=(1, 1), **layout):
    """The regions east and west, after west has joined east."""
    with two_regions(folder, masters, follow=False, **layout) as (east, west):
        west.run("join", "--peer", east.source)
        yield east, west


def problems(region):
    return [master["error"] for master in region.status()["active"]["masters"] if master["error"]]


def check_equal(east, west):
    ours, theirs = ({key: value for keys in region.digests().values() for key, value in keys.items()}
                    for region in (east, west))
    differing = [(key, ours.get(key), theirs.get(key)) for key in ours | theirs if ours.get(key) != theirs.get(key)]
    assert not differing, (len(differing), differing[:5])
    east.check_replicas()
    west.check_replicas()
    return True


def settle(east, west, deadline_s=90):
    """Waits until every slot exchanges writes, no node has metadata, and all have the same data."""
    def is_settled():
        for region in (east, west):
            for master in region.status()["active"]["masters"]:
                assert master["receiving"] == master["slots"], (region.name, master)
            assert not any(region.infos("metadata_bytes")), (region.name, problems(region))
        return check_equal(east, west)
    eventually(is_settled, "the regions to converge", deadline_s)


def drive(region, commands):
    """Runs single-key commands on their masters."""
    pending = list(commands)

    def send():
        for master in region.masters():
            replies = Client(master).pipeline(pending)
            pending[:] = [command for command, reply in zip(pending, replies) if isinstance(reply, Error)]
        assert not pending, replies[-1]
        return True
    with region.inside():
        eventually(send, f"writes in {region.name}")


class Load:
    """Clients in both regions that increment shared counters, and create and delete keys.

    An increment shares a script with the addition of a unique member. A counter must therefore equal the size of its
    set, even if some replies never arrived.
    """

    TAGS = 40
    COUNT = """redis.call('INCR', KEYS[1]) redis.call('HINCRBY', KEYS[2], 'n', 1)
               redis.call('ZINCRBY', KEYS[3], 1, 'n') return redis.call('SADD', KEYS[4], ARGV[1])"""

    def __init__(self, regions, pause_s=0.01):
        self.regions, self.pause_s = regions, pause_s
        self.counted, self.kept, self.deleted = collections.defaultdict(set), set(), set()
        self.doomed = collections.deque(maxlen=200)
        self.numbers, self.stopping = itertools.count(), threading.Event()

    @contextlib.contextmanager
    def running(self, clients=1):
        self.stopping.clear()
        threads = [threading.Thread(target=self._run, args=(region,)) for region in self.regions * clients]
        for thread in threads:
            thread.start()
        try:
            yield self
        finally:
            self.stopping.set()
            for thread in threads:
                thread.join()

    def _run(self, region):
        rng, connections = random.Random(next(self.numbers)), {}

        def call(*words):
            port = rng.choice(region.nodes).port
            try:
                for _ in range(3):
                    if port not in connections:
                        connections[port] = Connection(port)
                        connections[port].socket.settimeout(2)
                    reply = connections[port].call(*words)
                    if not (isinstance(reply, Error) and reply.startswith(b"MOVED")):
                        return reply
                    port = int(reply.rpartition(b":")[2])
            except (OSError, EOFError):
                connections.pop(port, None)
            return None

        with region.inside():
            while not self.stopping.is_set():
                self._step(call, rng)
                time.sleep(self.pause_s)

    def _step(self, call, rng):
        number, tag = next(self.numbers), rng.randrange(self.TAGS)
        if call("EVAL", self.COUNT, 4, *(f"{{{tag}}}{kind}" for kind in "nhzs"), number) == 1:
            self.counted[tag].add(b"%d" % number)
        if call("HSET", f"key:{number}", "field", number) == 1:
            (self.doomed.append if number % 4 else self.kept.add)(f"key:{number}")
        if self.doomed and call("DEL", key := self.doomed[rng.randrange(len(self.doomed))]) == 1:
            self.deleted.add(key)
        key, member = f"contested:{rng.randrange(30)}", rng.randrange(4)
        call(*rng.choice([
            ("SET", key, number), ("INCRBYFLOAT", key, 0.1), ("HSET", key, member, number), ("HDEL", key, member),
            ("ZINCRBY", key, 0.1, member), ("ZADD", key, "GT", number, member), ("ZPOPMIN", key), ("SADD", key, member),
            ("SPOP", key), ("PEXPIRE", key, rng.randrange(1, 900)), ("PERSIST", key), ("DEL", key)]))

    def check_counters(self, region):
        for tag in self.counted:
            members = region.call("SCARD", f"{{{tag}}}s")
            counters = [region.call("GET", f"{{{tag}}}n"), region.call("HGET", f"{{{tag}}}h", "n"),
                        region.call("ZSCORE", f"{{{tag}}}z", "n")]
            assert [int(counter or 0) for counter in counters] == [members] * 3

    def check(self, region):
        """Every acknowledged write counts exactly once, and no deleted key has returned."""
        assert self.counted and self.kept and self.deleted
        self.check_counters(region)
        for tag, acknowledged in self.counted.items():
            assert not acknowledged - set(region.call("SMEMBERS", f"{{{tag}}}s"))
        keys = {key.decode() for keys in region.digests().values() for _, key in keys}
        assert not self.kept - keys and not self.deleted & keys
