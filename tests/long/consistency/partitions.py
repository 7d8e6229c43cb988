"""Rounds of network faults between any of clients, masters, replicas and sentinels.

A partition has a shape, an effect and a side that it separates from the rest. Clients are on both sides, so a master
that has been cut off still gets requests.
"""

import contextlib
import itertools
import time

from support.switchboard import DROP, REJECT, both_ways

from .faults import Faults

SHAPES = ("full", "one-way", "bridged", "flapping")
EFFECTS = (DROP, DROP, DROP, REJECT, REJECT, 0.05, 0.4, 1.2)
CLOCK_JUMPS_S = (-86400, -30, 30, 86400)


class Partitions(Faults):
    lossy = (*Faults.lossy, *SHAPES)

    def __init__(self, cluster, seed, kinds, log, clients):
        super().__init__(cluster, seed, kinds, log)
        self.clients = clients

    def _full(self, shard, victim):
        side, rest = self._sides(shard, victim)
        self._hold("full partition", side, both_ways(side, rest))

    def _one_way(self, shard, victim):
        side, rest = self._sides(shard, victim)
        direction, pairs = self.rng.choice((("from", (side, rest)), ("to", (rest, side))))
        self._hold(f"one-way partition {direction}", side, list(itertools.product(*pairs)))

    def _bridged(self, shard, victim):
        """Some processes reach both sides, so that they disagree with the others about who is down."""
        side, rest = self._sides(shard, victim)
        any_two = self.rng.sample(self.cluster.processes, 2)
        bridges = self.rng.choice(([shard.replica], [self.cluster.leader()], any_two))
        self.log("  bridged by " + " ".join(process.address for process in bridges))
        rest = [place for place in rest if place not in map(self.cluster.places.get, bridges)]
        self._hold("partition", side, both_ways(side, rest))

    def _flapping(self, shard, victim):
        side, rest = self._sides(shard, victim)
        with self._partition("flapping partition", side) as effect:
            for _ in range(4):
                for current in (effect, 0):
                    self.cluster.switchboard.disturb(both_ways(side, rest), current)
                    time.sleep(self.rng.uniform(0.05, 1.4))

    def _sides(self, shard, victim):
        leader, processes = self.cluster.leader(), self.cluster.processes
        sentinels = self.cluster.sentinels or self.cluster.nodes
        chosen = self.rng.choice((
            [victim], [shard.master], [shard.master], [shard.master, shard.replica], [shard.master, leader], [leader],
            [shard.master, *self.rng.sample(sentinels, 2)], self.cluster.sentinels,
            self.rng.sample(processes, len(processes) // 2)))
        side = [self.cluster.places[process] for process in dict.fromkeys(chosen)]
        side += self.rng.sample(self.clients, len(self.clients) // 2)
        return side, [place for place in [*self.cluster.places.values(), *self.clients] if place not in side]

    def _hold(self, name, side, pairs):
        with self._partition(name, side) as effect:
            self.cluster.switchboard.disturb(pairs, effect)
            # Shorter than a lease, about as long, and long enough for a failover or for keepalives to fail.
            time.sleep(self.rng.choice((0.5, 1.2, 3, 3, 5)))

    @contextlib.contextmanager
    def _partition(self, name, side):
        """Yields the effect. Half of the partitions come with a clock jump or a disk fault."""
        effect, other = self.rng.choice(EFFECTS), self.rng.choice(self.cluster.processes)
        self.log(f"  {name} {' '.join(place.address for place in side)}: {effect}")
        with contextlib.ExitStack() as faults:
            faults.callback(self.cluster.switchboard.heal)
            extra = self.rng.choice((None, None, None, "clock", "clock", "disk"))
            if extra == "clock":
                for process in self.rng.sample(self.cluster.processes, 3):
                    offset_s = self.rng.choice(CLOCK_JUMPS_S)
                    self.log(f"  the clock of {process.address} jumps to {offset_s:+d} s")
                    self.cluster.set_clock(process, offset_s)
            elif extra == "disk":
                hangs = self.rng.random() < 0.5
                self.log(f"  the disk of {other.address} {'hangs' if hangs else 'is slow'}")
                faults.enter_context(self._disks(
                    [other], lambda disk: disk.break_down("hung") if hangs else disk.slow_down(500)))
            yield effect
