"""`make far`: three sentinels and three nodes, each in a network namespace of its own, and 150 ms from any to any
other (MS=n: another time). They form a group, elect, fail over, take 500 KB of users, and catch a member up that was
away meanwhile. Prints how long each takes; docs/reference/performance.md has these times."""

import contextlib
import json
import os
import pathlib
import shutil
import tempfile
import time

import pytest

from support import drills, netns, resp
from support.harness import eventually
from support.wires import Wire

ONE_WAY_MS = int(os.environ.get("MS", "150"))
PATTERNS = 10_000
ABSENT_CHANGES = 5
HOUR_OF_CHANGES = 3600


class Watch:
    """Says how long something took."""

    def __init__(self, what):
        self.what = what

    def __enter__(self):
        self.since = time.monotonic()

    def __exit__(self, error, *_):
        drills.say(f"{self.what}: {'not within ' if error else ''}{time.monotonic() - self.since:.1f} s")


@pytest.fixture(scope="module")
def network():
    reason = netns.why_not()
    if reason:
        pytest.exit(f"make far: {reason}", 1)
    # Not pytest's own folder, which other runs close to the nodes' user.
    folder = pathlib.Path(tempfile.mkdtemp(prefix="slotward-far-"))
    services = drills.PLAIN_SENTINELS + drills.PLAIN_NODES
    wires = []
    with netns.Network(folder, services, drills.CLIENTS, drills.ENVIRONMENT) as network:
        try:
            for name in services:
                network[name].plug()
                wires.append(Wire(network[name], ONE_WAY_MS / 2))
            with Watch("from nothing to a master with two replicas"):
                drills.start_plain(network)
            network.wires = wires
            yield network
        finally:
            for wire in wires:
                wire.close()
    shutil.rmtree(folder)


def end(container):
    """The process ends; its machine and address stay."""
    container.process.kill()
    container.process.wait()


def has_another_leader(network, chief):
    """Nobody leads while they elect."""
    address = drills.report(network)["leader"]
    return address and network[address.rsplit(":", 1)[0]] is not chief


def versions(network):
    """The version of the topology that each sentinel has."""
    return [json.loads(sentinel.text("SENTINEL", "SLOTWARD-STATUS"))["version"]
            for sentinel in drills.living(drills.sentinels(network))]


def set_user(network, number):
    """Changes a user whose rules take half a megabyte."""
    master = next(iter(drills.shards(network).values()))[0]
    patterns = [f"~{number:06}:{index:06}:{'k' * 34}" for index in range(PATTERNS)]
    assert master.call("ACL", "SETUSER", "far", "on", "nopass", "resetkeys", "+@all", *patterns,
                       timeout=60) == resp.Status(b"OK")


def test_the_distance_is_there(network):
    here, there = (network[name] for name in drills.PLAIN_SENTINELS[:2])
    said = here.run("ping", "-c", "3", "-i", "0.3", there.address).stdout if shutil.which("ping") else ""
    drills.say(said.strip().rpartition("\n")[2] or "no ping here")
    began = time.monotonic()
    here.connect(there.address, there.client_port, 5).close()
    assert time.monotonic() - began >= 2 * ONE_WAY_MS / 1000


def test_another_sentinel_is_elected(network):
    chief = drills.leader(network)
    end(chief)
    with Watch("another sentinel leads after the leader's death"):
        eventually(lambda: has_another_leader(network, chief), "another leader")
    chief.start()
    network.wait_healthy(chief.name)
    drills.settled(network)


def test_half_a_megabyte_of_users_reaches_everybody(network):
    with Watch("a user of 500 KB is set"):
        set_user(network, 0)
    with Watch("all nodes have it"):
        eventually(lambda: all(b"far" in node.call("ACL", "USERS") for node in drills.nodes(network)),
                   "the user everywhere")


def test_a_member_that_was_away_catches_up(network):
    chief = drills.leader(network)
    absent = next(sentinel for sentinel in drills.sentinels(network) if sentinel is not chief)
    end(absent)
    with Watch(f"{ABSENT_CHANGES} changes of 500 KB without one of three sentinels"):
        for number in range(1, ABSENT_CHANGES + 1):
            set_user(network, number)
    with Watch("the absent one is back and has all of them"):
        absent.start()
        network.wait_healthy(absent.name)
        eventually(lambda: len(set(versions(network))) == 1, "the same version everywhere")
    drills.settled(network)


@contextlib.contextmanager
def side_by_side(network):
    """All are beside each other for a while."""
    for wire in network.wires:
        wire.set("delay", 0)
    try:
        yield
    finally:
        for wire in network.wires:
            wire.set("delay", ONE_WAY_MS / 2)


@pytest.mark.timeout(900)
def test_a_member_that_was_away_for_an_hour_of_changes(network):
    """One change a second, as programs make them that rotate passwords. They are made faster here. The log is cut
    meanwhile, so the member gets a snapshot first."""
    chief = drills.leader(network)
    absent = next(sentinel for sentinel in drills.sentinels(network) if sentinel is not chief)
    end(absent)
    with side_by_side(network), Watch(f"{HOUR_OF_CHANGES} changes of users without one of three sentinels"):
        master = next(iter(drills.shards(network).values()))[0]
        connection, ok = master.connect(master.address, master.client_port, 60), resp.Status(b"OK")
        # All users travel with each change, and the rules of this one take half a megabyte.
        eventually(lambda: connection.call("ACL", "DELUSER", "far") in (0, 1), "the large user to go")
        for number in range(HOUR_OF_CHANGES):
            user = "ACL", "SETUSER", f"program-{number % 20}", "on", "resetpass", f">{number}", "~*", "+@all"
            # The sentinel that has gone may have been about to answer.
            eventually(lambda: connection.call(*user) == ok, "a user to be changed")
        connection.close()
    with Watch("the absent one is back and has all of them"):
        absent.start()
        network.wait_healthy(absent.name)
        eventually(lambda: len(set(versions(network))) == 1, "the same version everywhere")
    drills.settled(network)


def test_a_dead_master_is_replaced(network):
    client = network[drills.CLIENTS[0]]
    with netns.Writer(client, drills.nodes(network), "far") as writer:
        writer.wait_writes()
        master = next(iter(drills.shards(network).values()))[0]
        end(master)
        eventually(lambda: next(iter(drills.shards(network).values()))[0] is not master, "another master")
        writer.wait_writes()
    drills.say(f"no write was acknowledged after the master's death for {writer.outage()[0]:.1f} s")
    master.start()
    network.wait_healthy(master.name)
    drills.settled(network)
