"""From Redis with its sentinels to Slotward and back, and who decides about a group on the way."""

import json
import pathlib
import threading
import time

import pytest
import redis

from support import harness, seeds, timing
from support.harness import HOST, eventually

DOWN_AFTER_MS = 1500


class Sentinels:
    """Three sentinels with a file and a folder each, of ours or of Redis."""

    def __init__(self, folder, port, quorum=2):
        self.folder = pathlib.Path(folder) / "sentinels"
        self.ports = harness.free_ports(3)
        self.processes = {}
        for own in self.ports:
            where = self.folder / str(own)
            where.mkdir(parents=True)
            text = [f"port {own}", f"bind {HOST}", f"dir {where}",
                    f"sentinel monitor mymaster {HOST} {port} {quorum}",
                    f"sentinel down-after-milliseconds mymaster {timing.down_after_ms(DOWN_AFTER_MS)}",
                    "sentinel failover-timeout mymaster 20000", ""]
            (where / "sentinel.conf").write_text("\n".join(text))

    def start(self, port, program=None, wait=True):
        file = self.folder / str(port) / "sentinel.conf"
        command = [program, file, "--sentinel"] if program else [harness.BINARY, "sentinel", file]
        process = harness.Process(command, port, file.parent)
        self.processes[port] = process.start(wait)
        return process

    def start_all(self, program=None):
        for port in self.ports:
            self.start(port, program)

    def all(self):
        return [process for process in self.processes.values() if process.alive()]

    def kill(self):
        for process in self.processes.values():
            process.kill()

    def master(self):
        """The port of the master on which all agree."""
        asked = [s.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") for s in self.all()]
        ports = {int(found[1]) if found else None for found in asked}
        assert len(ports) == 1 and None not in ports, asked
        return ports.pop()

    def knows(self, others, replicas):
        for sentinel in self.all():
            found = sentinel.call("SENTINEL", "MASTER", "mymaster")
            fields = dict(zip(found[::2], found[1::2])) if isinstance(found, list) else found
            known = (int(fields["num-other-sentinels"]), int(fields["num-slaves"]))
            assert (fields["flags"], *known) == ("master", others, replicas), fields
        return True

    def shards(self):
        """What the log has, in the eyes of each sentinel."""
        found = [json.loads(s.call("SENTINEL", "SLOTWARD-STATUS"))["shards"] for s in self.all()]
        assert all(len(shards) == len(found[0]) for shards in found)
        return found[0]

    def in_log(self, *nodes):
        """The log has these nodes as a healthy group."""
        shards = self.shards()
        assert len(shards) == 1, shards
        shard = shards[0]
        members = {member["address"]: member for member in shard["members"]}
        assert shard["state"] == "ok" and set(members) == {node.address for node in nodes}, shard
        assert all(member["promotable"] for member in members.values()), members
        return True


class Writer:
    """Writes numbered keys to whatever takes them, one after the other. It notes what was acknowledged, and
    which server did it."""

    def __init__(self, servers):
        self.servers = servers
        self.written = []
        self.masters = []
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self):
        clients = {}
        while not self.ended.is_set():
            for server in list(self.servers):
                if server.port not in clients:
                    clients[server.port] = server.client(socket_timeout=0.3)
                number = len(self.written)
                try:
                    clients[server.port].set(f"n{number}", number)
                except (redis.RedisError, OSError):
                    continue
                self.written.append(number)
                if self.masters[-1:] != [server.port]:
                    self.masters.append(server.port)
            time.sleep(0.002)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.ended.set()
        self.thread.join()

    def goes_on(self):
        """Returns when more was acknowledged."""
        count = len(self.written)
        eventually(lambda: len(self.written) > count + 20, "more writes")

    def lost(self, server):
        client = server.client()
        keys = [f"n{number}" for number in self.written]
        found = []
        for at in range(0, len(keys), 1000):
            found += client.mget(keys[at:at + 1000])
        return [number for number, value in zip(self.written, found) if value != str(number)]


@pytest.fixture
def watch(folder):
    made = []

    def make(port, **options):
        made.append(Sentinels(folder, port, **options))
        return made[-1]

    yield make
    for one in made:
        one.kill()
        harness.assert_no_panic([p for p in one.processes.values() if p.command[1] == "sentinel"])


def follows(replica, master):
    info = replica.info("replication")
    return (info["role"], info.get("master_port"), info.get("master_link_status")) == (
        "slave", master.port, "up")


def hand_over(sentinels, old, new):
    """As the documentation says it: nothing is acknowledged by the old master that the new one lacks."""
    old.call("CONFIG", "SET", "min-replicas-to-write", 1000)
    end = old.info("replication")["master_repl_offset"]
    eventually(lambda: new.info("replication")["slave_repl_offset"] >= end, "the replica to catch up")
    eventually(lambda: sentinels.all()[0].call("SENTINEL", "FAILOVER", "mymaster"), "a failover")
    eventually(lambda: sentinels.master() == new.port, "all to know the new master")
    eventually(lambda: follows(old, new), "the old master to follow")
    old.call("CONFIG", "SET", "min-replicas-to-write", 0)


def test_from_redis_to_slotward_and_back(watch, start_redis, start_node):
    first = start_redis()
    second = start_redis("--replicaof", HOST, first.port)
    sentinels = watch(first.port)
    sentinels.start_all("redis-server")
    eventually(lambda: sentinels.knows(2, 1), "the sentinels of Redis to know everybody")
    servers = [first, second]
    with Writer(servers) as writer:
        writer.goes_on()
        for port in sentinels.ports:
            sentinels.processes[port].kill()
            sentinels.start(port)
            eventually(lambda: sentinels.knows(2, 1), "the group to be whole again")
        nodes = [start_node("--replicaof", HOST, first.port) for _ in range(2)]
        servers.extend(nodes)
        eventually(lambda: all(follows(node, first) for node in nodes), "the new replicas")
        eventually(lambda: sentinels.knows(2, 3), "the sentinels to know them")
        # Redis's replica and one node are not to be chosen.
        second.call("CONFIG", "SET", "replica-priority", 0)
        nodes[1].call("CONFIG", "SET", "replica-priority", 0)
        def chosen():
            replicas = sentinels.all()[0].call("SENTINEL", "REPLICAS", "mymaster")
            told = [dict(zip(r[::2], r[1::2])) if isinstance(r, list) else r for r in replicas]
            return sum(int(replica["slave-priority"]) == 0 for replica in told) == 2
        eventually(chosen, "the sentinels to know the priorities")
        hand_over(sentinels, first, nodes[0])
        eventually(lambda: follows(first, nodes[0]) and follows(second, nodes[0]), "the old servers")
        writer.goes_on()
        assert sentinels.shards() == [], "with servers of Redis it is no group of the log"
        nodes[1].call("CONFIG", "SET", "replica-priority", 100)
        for server in (first, second):
            servers.remove(server)
            server.kill()
        for sentinel in sentinels.all():
            sentinel.call("SENTINEL", "RESET", "mymaster")
        eventually(lambda: sentinels.in_log(*nodes), "the log to take the nodes over by itself")
        writer.goes_on()
        eventually(lambda: sentinels.all()[0].call("SENTINEL", "FAILOVER", "mymaster"), "a failover")
        eventually(lambda: sentinels.master() == nodes[1].port, "the other node to be master")
        eventually(lambda: sentinels.in_log(*nodes), "both nodes to be well")
        writer.goes_on()

        for sentinel in sentinels.all():
            assert sentinel.call("SENTINEL", "REMOVE", "mymaster")
        eventually(lambda: sentinels.shards() == [], "the log to forget them")
        eventually(lambda: follows(nodes[0], nodes[1]), "the replica to follow as a plain server")
        writer.goes_on()
        back = start_redis("--replicaof", HOST, nodes[1].port)
        eventually(lambda: follows(back, nodes[1]), "the server of Redis")
        for sentinel in sentinels.all():
            assert sentinel.call("SENTINEL", "MONITOR", "mymaster", HOST, nodes[1].port, 2)
            sentinel.call("SENTINEL", "SET", "mymaster", "down-after-milliseconds", timing.down_after_ms(DOWN_AFTER_MS))
        eventually(lambda: sentinels.knows(2, 2), "the sentinels to watch them")
        nodes[0].call("CONFIG", "SET", "replica-priority", 0)
        servers.append(back)
        def only_one():
            replicas = sentinels.all()[0].call("SENTINEL", "REPLICAS", "mymaster")
            told = [dict(zip(r[::2], r[1::2])) if isinstance(r, list) else r for r in replicas]
            return sum(int(replica["slave-priority"]) == 0 for replica in told) == 1
        eventually(only_one, "the sentinels to know the priority")
        hand_over(sentinels, nodes[1], back)
        eventually(lambda: all(follows(node, back) for node in nodes), "the nodes to follow Redis")
        writer.goes_on()
        for port in sentinels.ports:
            sentinels.processes[port].call("SENTINEL", "FLUSHCONFIG")
            sentinels.processes[port].kill()
            sentinels.start(port, "redis-server")
        eventually(lambda: sentinels.master() == back.port, "the sentinels of Redis to know it")
        for node in nodes:
            servers.remove(node)
            node.kill()
        writer.goes_on()
    assert writer.lost(back) == []
    path = [first.port, nodes[0].port, nodes[1].port, back.port]
    assert writer.masters == path, "at any time one server took writes"


@pytest.mark.parametrize("returns", [True, False])
def test_adoption_waits_for_a_former_master(watch, start_node, returns):
    master = start_node()
    replica = start_node("--replicaof", HOST, master.port)
    master.call("SET", "key", 1)
    master.call("SAVE")
    eventually(lambda: replica.call("GET", "key"), "the replica")
    sentinels = watch(master.port)
    peers = " ".join(f"{HOST}:{port}" for port in sentinels.ports)
    for file in sentinels.folder.glob("*/sentinel.conf"):
        file.write_text(file.read_text() + f"sentinel adopt mymaster no\npeers {peers}\n")
    sentinels.start_all()
    eventually(lambda: sentinels.knows(2, 1), "the sentinels to meet")
    master.kill()
    eventually(lambda: sentinels.master() == replica.port, "the failover")
    if returns:
        sentinels.kill()
        sentinels.start_all()
    for sentinel in sentinels.all():
        sentinel.call("SENTINEL", "SET", "mymaster", "adopt", "yes")
    eventually(lambda: sentinels.shards() or any("former master" in s.log for s in sentinels.all()), "a decision")
    if returns:
        master.start()
        eventually(lambda: follows(master, replica) and sentinels.in_log(master, replica), "one master")
    else:
        for sentinel in sentinels.all():
            sentinel.call("SENTINEL", "RESET", "mymaster")
        eventually(lambda: sentinels.in_log(replica), "adoption")


def test_a_master_that_stops_while_sentinels_arrive_has_a_successor(watch, start_node):
    """At whatever moment of the takeover."""
    chance = seeds.generator(43)
    sentinels = None
    for round_number in range(4):
        master = start_node()
        replicas = [start_node("--replicaof", HOST, master.port) for _ in range(2)]
        master.call("SET", "precious", round_number)
        eventually(lambda: all(follows(r, master) for r in replicas), "the replicas")
        master.wait_replicated(2)
        sentinels = fresh(sentinels, master.port) if sentinels else watch(master.port)
        for port in sentinels.ports:
            sentinels.start(port, wait=False)
        def met():
            return all(len(s.call("SENTINEL", "SENTINELS", "mymaster")) == 2 for s in sentinels.all())
        eventually(met, "the sentinels to meet")
        time.sleep(chance.random() * 1.5)
        if round_number % 2:
            master.stop()
        else:
            master.kill()
        def taken():
            port = sentinels.master()
            assert port != master.port
            new = next(replica for replica in replicas if replica.port == port)
            assert new.call("SET", "taken", "over")
            return new
        new = eventually(taken, f"a replica to take over in round {round_number}")
        assert new.call("GET", "precious") == str(round_number)
        master.start()
        eventually(lambda: follows(master, new), "the old master to follow")
        eventually(lambda: sentinels.in_log(master, *replicas), "the log to have all three")
        for node in (master, *replicas):
            node.kill()


def fresh(before, port):
    before.kill()
    return Sentinels(before.folder / "next", port)


def test_a_node_that_follows_a_foreign_master_is_not_taken_back(watch, start_node, start_redis):
    """Released as it was done before there was a command: its file removed while the sentinels were away."""
    node = start_node()
    sentinels = watch(node.port)
    sentinels.start_all()
    eventually(lambda: sentinels.in_log(node), "the log to have it")
    sentinels.kill()
    node.kill()
    for file in node.folder.glob("slotward-sentinels-*"):
        file.unlink()
    foreign = start_redis()
    foreign.call("SET", "from", "redis")
    node.start()
    assert node.call("REPLICAOF", HOST, foreign.port)
    eventually(lambda: node.call("GET", "from") == "redis", "the node to follow it")
    sentinels.start_all()
    def refused():
        return any("which is not a member of mymaster" in s.log for s in sentinels.all())
    eventually(refused, "the node to refuse its former sentinels")
    assert follows(node, foreign)
    with pytest.raises(redis.ReadOnlyError):
        node.call("SET", "a", "second master")
    assert foreign.call("SET", "the", "only one")


def test_with_a_replica_of_redis_there_is_a_failover(watch, start_node, start_redis):
    node = start_node()
    replica = start_redis("--replicaof", HOST, node.port)
    node.call("SET", "precious", "data")
    eventually(lambda: replica.call("GET", "precious") == "data", "the replica")
    sentinels = watch(node.port)
    sentinels.start_all()
    eventually(lambda: sentinels.knows(2, 1), "the sentinels to know the replica")
    assert sentinels.shards() == []
    node.kill()
    eventually(lambda: sentinels.master() == replica.port, "the replica to be master")
    assert replica.call("SET", "more", "data")
    node.start()
    eventually(lambda: follows(node, replica), "the node to follow Redis")


def test_who_was_away_learns_of_the_release(watch, start_node):
    master = start_node()
    replicas = [start_node("--replicaof", HOST, master.port) for _ in range(2)]
    sentinels = watch(master.port)
    sentinels.start_all()
    eventually(lambda: sentinels.in_log(master, *replicas), "the log to have them")
    replicas[1].kill()
    away = sentinels.processes[sentinels.ports[2]]
    away.kill()
    with Writer([master]) as writer:
        writer.goes_on()
        sentinels.all()[0].call("SENTINEL", "REMOVE", "mymaster")
        writer.goes_on()
    assert writer.lost(master) == []
    eventually(lambda: master.call("SLOTWARD", "GROUP") == "", "the master to be released")
    eventually(lambda: replicas[0].call("SLOTWARD", "GROUP") == "", "the replica to be released")
    away.start()
    replicas[1].start()
    eventually(lambda: follows(replicas[1], master), "the other replica to follow the plain master")
    eventually(lambda: replicas[1].call("SLOTWARD", "GROUP") == "", "the other replica to be released")
    # Started as it was, without a word about a master: it still is a replica.
    replicas[0].kill()
    replicas[0].start()
    eventually(lambda: follows(replicas[0], master), "the replica to know whom it followed")
    eventually(lambda: sentinels.shards() == [], "the sentinel that was away to know")
    assert master.call("REPLICAOF", "NO", "ONE"), "clients decide now"
    asked = [s.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") for s in sentinels.all()]
    assert asked == [None] * 3
    # And it is taken up again if somebody wants that.
    for sentinel in sentinels.all():
        sentinel.call("SENTINEL", "MONITOR", "mymaster", HOST, master.port, 2)
    # Only now: once one sentinel has adopted the group, the others refuse its name as a duplicate.
    for sentinel in sentinels.all():
        sentinel.call("SENTINEL", "SET", "mymaster", "adopt", "yes")
    eventually(lambda: sentinels.in_log(master, *replicas), "the log to have them again")
    assert master.call("SET", "after", "all")


def test_a_node_leaves_sentinels_that_are_gone(watch, start_node):
    master = start_node()
    replica = start_node("--replicaof", HOST, master.port)
    sentinels = watch(master.port)
    sentinels.start_all()
    eventually(lambda: sentinels.in_log(master, replica), "the log to have them")
    with pytest.raises(redis.ResponseError, match="send SENTINEL REMOVE"):
        replica.call("SLOTWARD", "RELEASE", "NO", "ONE")
    sentinels.kill()
    eventually(lambda: master.call("SLOTWARD", "RELEASE", "NO", "ONE"), "the master to leave")
    eventually(lambda: replica.call("SLOTWARD", "RELEASE", HOST, master.port), "the replica to leave")
    eventually(lambda: follows(replica, master), "the replica to follow it")
    master.call("SET", "still", "here")
    # A master that returns without its data would refuse a replica that has the key.
    master.call("SAVE")
    for node in (replica, master):
        node.kill()
        node.start()
    eventually(lambda: follows(replica, master), "the replica to follow it after a restart")
    assert master.call("SET", "it", "serves")
    eventually(lambda: replica.call("MGET", "still", "it") == ["here", "serves"], "the replica to have both keys")
    with pytest.raises(redis.ResponseError, match="not managed by sentinels"):
        master.call("SLOTWARD", "RELEASE", "NO", "ONE")
