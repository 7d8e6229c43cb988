"""Active regions, and a load whose outcome can be checked exactly."""

import collections
import contextlib
import itertools
import json
import pathlib
import random
import threading
import time

from support import certificates
from support.command_table import Client
from support.harness import eventually
from support.regions import Region
from support.resp import Connection, Error

NAMES = ("east", "west", "north", "south", "centre")


@contextlib.contextmanager
def active_regions(folder, masters=(1, 1), sites=(None,) * 5, join=True, **layout):
    """One region per number of masters. Each has joined the one before it, unless `join` is false."""
    authority = certificates.Authority(pathlib.Path(folder) / "ca")
    with contextlib.ExitStack() as stack:
        regions = [stack.enter_context(Region(folder, name, authority, count, site=site, **layout))
                   for name, count, site in zip(NAMES, masters, sites)]
        for earlier, region in itertools.pairwise(regions if join else []):
            region.run("join", "--peer", earlier.source)
        yield regions


def problems(region):
    return [master["error"] for master in region.status()["active"]["masters"] if master["error"]]


def check_equal(*regions):
    digests = [{key: value for keys in region.digests().values() for key, value in keys.items()} for region in regions]
    for ours, theirs in itertools.pairwise(digests):
        differing = [(key, ours.get(key), theirs.get(key)) for key in ours | theirs if ours.get(key) != theirs.get(key)]
        assert not differing, (len(differing), differing[:5])
    for region in regions:
        region.check_replicas()
    return True


def settle(*regions, deadline_s=90):
    """Waits until every slot exchanges writes, no node has metadata, and all have the same data."""
    def is_settled():
        for region in regions:
            for master in region.status()["active"]["masters"]:
                assert master["receiving"] == master["slots"], (region.name, master)
            assert not any(region.infos("metadata_bytes")), (region.name, problems(region))
        return check_equal(*regions)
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
    """Clients in all regions that increment shared counters, create and delete keys, and produce and consume jobs.

    An increment shares a script with the addition of a unique member. A counter must therefore equal the size of its
    set, even if some replies never arrived. The script also puts that member in a list and in a stream.
    """

    TAGS = 40
    COUNT = """redis.call('INCR', KEYS[1]) redis.call('HINCRBY', KEYS[2], 'n', 1)
               redis.call('ZINCRBY', KEYS[3], 1, 'n') redis.call('RPUSH', KEYS[5], ARGV[1])
               redis.pcall('XGROUP', 'CREATE', KEYS[6], 'group', 0, 'MKSTREAM')
               redis.call('XADD', KEYS[6], '*', 'n', ARGV[1]) redis.call('PFADD', KEYS[7], ARGV[1])
               redis.call('JSON.SET', KEYS[8], '$', '{"in":{}}', 'NX')
               redis.call('JSON.SET', KEYS[8], '$.in.n' .. ARGV[1], ARGV[1])
               return redis.call('SADD', KEYS[4], ARGV[1])"""
    # Counts each delivery by job and region. Returns their number.
    CONSUME = """local job = redis.call('LPOP', KEYS[1])
                 if job then redis.call('HINCRBY', KEYS[3], job .. ARGV[1], 1) end
                 local read = redis.call('XREADGROUP', 'GROUP', 'group', 'me', 'COUNT', 1, 'STREAMS', KEYS[2], '>')
                 if read then
                     local entry = read[1][2][1]
                     redis.call('HINCRBY', KEYS[4], entry[2][2] .. ARGV[1], 1)
                     redis.call('XACK', KEYS[2], 'group', entry[1])
                 end
                 return (job and 1 or 0) + (read and 1 or 0)"""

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
                if rng.random() < 0.8:
                    call(*self._consumption(rng.randrange(self.TAGS), region))
                time.sleep(self.pause_s)

    def _consumption(self, tag, region):
        return "EVAL", self.CONSUME, 4, *(f"{{{tag}}}{kind}" for kind in "lxLX"), f" {region.name}"

    def _step(self, call, rng):
        number, tag = next(self.numbers), rng.randrange(self.TAGS)
        if call("EVAL", self.COUNT, 8, *(f"{{{tag}}}{kind}" for kind in "nhzslxpj"), number) == 1:
            self.counted[tag].add(b"%d" % number)
        if call("HSET", f"key:{number}", "field", number) == 1:
            (self.doomed.append if number % 4 else self.kept.add)(f"key:{number}")
        if self.doomed and call("DEL", key := self.doomed[rng.randrange(len(self.doomed))]) == 1:
            self.deleted.add(key)
        key, member = f"contested:{rng.randrange(30)}", rng.randrange(4)
        call(*rng.choice([
            ("SET", key, number), ("INCRBYFLOAT", key, 0.1), ("HSET", key, member, number), ("HDEL", key, member),
            ("ZINCRBY", key, 0.1, member), ("ZADD", key, "GT", number, member), ("ZPOPMIN", key), ("SADD", key, member),
            ("LPUSH", key, member, number), ("RPOP", key), ("LREM", key, 1, member), ("LSET", key, member, number),
            ("XADD", key, "MAXLEN", 3, "*", "n", number), ("XGROUP", "CREATE", key, member, "$"),
            ("JSON.SET", key, "$", '{"a":{"b":1}}'), ("JSON.NUMINCRBY", key, "$..b", 1), ("JSON.DEL", key, "$.a"),
            ("HPEXPIRE", key, rng.randrange(1, 900), "FIELDS", 1, member), ("PFADD", key, number),
            ("SPOP", key), ("PEXPIRE", key, rng.randrange(1, 900)), ("PERSIST", key), ("DEL", key)]))

    def check_counters(self, region):
        for tag in self.counted:
            members = region.call("SCARD", f"{{{tag}}}s")
            counters = [region.call("GET", f"{{{tag}}}n"), region.call("HGET", f"{{{tag}}}h", "n"),
                        region.call("ZSCORE", f"{{{tag}}}z", "n")]
            assert [int(counter or 0) for counter in counters] == [members] * 3

    def check_jobs(self, region):
        """Consumes the remaining jobs. Each must have been delivered, and at most once in each region."""
        for tag in self.counted:
            with region.inside():
                client = Client(region.owner(f"{{{tag}}}"))
            while client.check(*self._consumption(tag, region)):
                pass
            jobs = sorted(client.check("SMEMBERS", f"{{{tag}}}s"))
            assert sorted(fields[1] for _, fields in client.check("XRANGE", f"{{{tag}}}x", "-", "+")) == jobs
            for deliveries in (f"{{{tag}}}L", f"{{{tag}}}X"):
                assert sorted({field.split()[0] for field in client.check("HKEYS", deliveries)}) == jobs
                assert set(client.check("HVALS", deliveries)) == {b"1"}
            document = json.loads(client.check("JSON.GET", f"{{{tag}}}j"))
            assert sorted(b"%d" % number for number in document["in"].values()) == jobs
            assert client.check("PFADD", f"{{{tag}}}p", *jobs) == 0

    def check(self, region):
        """Every acknowledged write counts exactly once, and no deleted key has returned."""
        assert self.counted and self.kept and self.deleted
        self.check_counters(region)
        for tag, acknowledged in self.counted.items():
            assert not acknowledged - set(region.call("SMEMBERS", f"{{{tag}}}s"))
        keys = {key.decode() for keys in region.digests().values() for _, key in keys}
        assert not self.kept - keys and not self.deleted & keys
