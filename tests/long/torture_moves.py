"""Two masters that give each other slots while clients write: what has moved must be what it was."""

import itertools
import random
import re
import time

from redis.crc import key_slot

from support import harness
from support.harness import HOST, eventually
from support.resp import Connection, Error, encode
from long.torture_world import (
    BATCH, PAUSE_MS, SETTLED_S, Crowd, Difference, World, command, info, keys, pipelined, shown, text)
from long.torture_words import endless

# Keys of one tag meet in a slot; those of a connection have the same one for a while.
TAGS = 40
BATCHES_PER_TAG = 20
# What looks like a key gets a tag; that some members do too does no harm.
KEY = re.compile(r"[a-z]+:?\d+")
# Bytes per second: slow enough that a move of any key is still running when it is checked.
SLOW = 10


def tagged(seed):
    """Batches of commands, and the tag of their keys."""
    draw, commands = random.Random(f"{seed} tags"), endless(seed)
    while True:
        tag = f"{{{draw.randrange(TAGS)}}}"
        for _ in range(BATCHES_PER_TAG):
            yield tag, [[tag + word if isinstance(word, str) and KEY.fullmatch(word) else word for word in words]
                        for words in itertools.islice(commands, BATCH)]


def load(ports, seed, stopping, sent, failures, protocol):
    """One client of the cluster. What it is redirected with is lost: others come."""
    links, owners, batches = {}, {}, tagged(seed)
    while not stopping.is_set():
        tag, batch = next(batches)
        port = owners.setdefault(tag, ports[0])
        sent.value += len(batch)
        try:
            if port not in links:
                links[port] = Connection(port, timeout=300)
                links[port].call("HELLO", protocol)
            links[port].send(b"".join(map(encode, batch)))
            for each in batch:
                reply = links[port].read()
                if isinstance(reply, Error) and reply.startswith(b"MOVED"):
                    owners[tag] = int(reply.rsplit(b":", 1)[1])
                elif isinstance(reply, Error) and b"internal" in reply.lower():
                    raise AssertionError((each, reply))
        except OSError:
            # Cut off in the middle. That nobody has died is looked after elsewhere.
            del links[port]
        except Exception as error:  # Whatever it is, the parent has to hear of it.
            failures.put(f"{seed}: {error!r}")
            return


class Moves(World):
    """Each master has a replica."""

    EVENTS = ["thresholds", "cut_client", "unblock", "cut_links", "move", "move", "cancel"]

    def __init__(self, folder, seed, settings, connections, record=False):
        # Of two masters there is no one stream to record.
        del settings, record
        self.random = random.Random(f"{seed} world")
        options = ["--enable-debug-command", "yes", "--io-threads", harness.PRODUCTION_WORKERS]
        # A master that has given everything away stays one.
        cluster = ["--cluster-enabled", "yes", "--cluster-allow-replica-migration", "no"]
        self.masters, self.replicas = ([harness.node(folder, *cluster, *options) for _ in range(2)] for _ in range(2))
        self.spare, self.peer = harness.node(folder, *options), None
        self.servers = [*self.masters, *self.replicas, self.spare]
        for server in self.servers:
            server.start()
        harness.join(self.masters)
        for master, replica in zip(self.masters, self.replicas):
            command(self.operator(replica), "CLUSTER", "MEET", HOST, master.port)
            eventually(lambda: replica.call("CLUSTER", "REPLICATE", master.call("CLUSTER", "MYID")), "a replica")
        self.crowd = Crowd([master.port for master in self.masters], seed, connections, load)
        self.checks, self.happened = 0, []

    def operator(self, server=None):
        return Connection((server or self.random.choice(self.masters)).port, timeout=300)

    def begin_move(self, needs_keys=False):
        """Moves a random range of slots. With `needs_keys`, the range starts at a slot that has keys."""
        source, target = self.random.sample(self.masters, 2)
        if needs_keys and not source.call("DBSIZE"):
            source, target = target, source
        giver = self.operator(source)
        ranges = [(first, last) for first, last, owner, *_ in command(giver, "CLUSTER", "SLOTS")
                  if owner[1] == source.port]
        if needs_keys:
            slots = {key_slot(name) for name in keys(giver)}
            choices = [(slot, last) for slot in sorted(slots) for first, last in ranges if first <= slot <= last]
        else:
            choices = [(self.random.randint(first, last), last) for first, last in ranges]
        if choices:
            # This fails if the range overlaps a running move.
            giver.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *self.random.choice(choices),
                       "NODE", command(self.operator(target), "CLUSTER", "MYID"))

    def move(self, _):
        self.begin_move()

    def cancel(self, operator):
        operator.call("CLUSTER", "CANCELSLOTMIGRATIONS")

    def states(self):
        """Of all moves."""
        return [dict(zip(one[::2], one[1::2]))[b"state"]
                for master in self.masters for one in command(self.operator(master), "CLUSTER", "GETSLOTMIGRATIONS")]

    def is_moving(self):
        return b"migrating" in self.states()

    def set_all(self, *words):
        for master in self.masters:
            command(self.operator(master), *words)

    def check(self):
        """Nobody writes while a move ends that writers have seen; then all is as it was."""
        self.set_all("CONFIG", "SET", "slot-migration-bytes-per-second", SLOW)
        self.begin_move(needs_keys=True)
        time.sleep(self.random.uniform(0, 1))
        self.set_all("CLIENT", "PAUSE", PAUSE_MS, "WRITE")
        try:
            states, parcels = self.all_parcels()
            self.set_all("CONFIG", "SET", "slot-migration-bytes-per-second", 0)
            eventually(lambda: not self.is_moving(), "the moves to end", 60)
            self.compare_with(parcels)
            for master, replica in zip(self.masters, self.replicas):
                operator = self.operator(master)
                eventually(lambda: self.has_all(operator, replica), f"{replica.port} to have everything")
                self.compare(operator, f"replica {replica.port}", replica)
            self.checks += b"migrating" in states
            self.happened.append("check")
        finally:
            self.set_all("CLIENT", "UNPAUSE")

    def all_parcels(self):
        """What there is, read while no move ended, and how the moves were then."""
        deadline = time.monotonic() + SETTLED_S
        while time.monotonic() < deadline:
            states, names = self.states(), self.names()
            parcels = [parcel for master in self.masters for parcel in self.parcels(self.operator(master))]
            # A slot changes its owner a moment before its move is reported as ended.
            is_complete = {name for name, *_ in parcels} >= self.names() and names == self.names()
            if self.states() == states and is_complete and self.owners_agree():
                return states, parcels
        unread = sorted(names - {name for name, *_ in parcels})[:5]
        views = [text(self.operator(master), "CLUSTER", "NODES") for master in self.masters]
        raise Difference(f"the paused masters do not settle; listed but unreadable: {unread}\n" + "\n".join(views))

    def names(self):
        return {name for master in self.masters for name in keys(self.operator(master))}

    def owners_agree(self):
        first, second = ([(*one[:2], one[2][1]) for one in command(self.operator(master), "CLUSTER", "SLOTS")]
                         for master in self.masters)
        return first == second

    @staticmethod
    def parcels(master):
        names = keys(master)
        dumps = pipelined(master, [["DUMP", name] for name in names])
        ends = pipelined(master, [["PEXPIRETIME", name] for name in names])
        return [(name, dump, end) for name, dump, end in zip(names, dumps, ends)
                if isinstance(dump, bytes) and isinstance(end, int) and end != -2]

    def compare_with(self, parcels):
        """The cluster has what it had; but for what has ended since."""
        spare = self.operator(self.spare)
        command(spare, "FLUSHALL")
        for reply in pipelined(spare, [["RESTORE", name, max(end, 0), dump, "ABSTTL"] for name, dump, end in parcels]):
            assert not isinstance(reply, Error), reply
        begun = time.monotonic()
        while different := self.different(spare):
            if time.monotonic() > begun + SETTLED_S:
                lines = [f"{name!r}: {shown(sides)}" for name, sides in list(different.items())[:10]]
                raise Difference(f"after {self.happened[-10:]}:\n    " + "\n    ".join(lines))
            time.sleep(0.2)

    def different(self, spare):
        """{key: what was, what is}."""
        was = self.digests(spare)
        there = [self.digests(self.operator(master)) for master in self.masters]
        twice = {name: "in two places" for name in there[0].keys() & there[1].keys()}
        there = there[0] | there[1] | twice
        return {name: [was.get(name), there.get(name)] for name in was.keys() | there.keys()
                if was.get(name) != there.get(name)}

    @staticmethod
    def digests(connection):
        names = keys(connection)
        found = zip(names, pipelined(connection, [["DEBUG", "DIGEST-VALUE", name] for name in names]))
        return {name: digest for name, (digest,) in found if digest.strip(b"0")}

    def finish(self):
        self.check()
        self.crowd.stop(lambda: self.unblock(self.operator()))
        eventually(lambda: not self.is_moving(), "the moves to end", 60)
        for master in self.masters:
            clients = info(self.operator(master), "clients")
            assert clients["blocked_clients"] == "0", clients
            assert "cluster_state:ok" in text(self.operator(master), "CLUSTER", "INFO")
