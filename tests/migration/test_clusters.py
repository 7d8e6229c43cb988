"""`slotward migrate` between clusters, under writes and faults."""

import concurrent.futures
import itertools
import threading
import time

import pytest
from redis.crc import key_slot

from support import harness
from support.harness import HOST, eventually, redis_cli
from support.resp import Connection, Error
from support.shards import hand_over, replica_of

LATER = 33177117420000
# A write, and a read that shows it. Keys `l` and `z` start large, so their commands are replayed.
COMMON = {"INCR {}n": "GET {}n", "APPEND {}a ,%": "GET {}a", "RPUSH {}l %": "LRANGE {}l 0 -1",
          "HSET {}h % v": "HKEYS {}h", f"HPEXPIREAT {{}}h {LATER} FIELDS 1 %": "HPEXPIRETIME {}h FIELDS 1 1",
          "SADD {}s m%": "SMEMBERS {}s", "ZINCRBY {}z 1 m%": "ZRANGE {}z 0 -1 WITHSCORES", "PFADD {}p %": "PFCOUNT {}p",
          "XADD {}x %-1 f v": "XRANGE {}x - +", "SETBIT {}b % 1": "BITCOUNT {}b", "GEOADD {}g 1 1 %": "ZCARD {}g",
          f"SET {{}}t % PXAT {LATER}": "PEXPIRETIME {}t", "SET {}brief % PX 30": "EXISTS {}brief"}
OF_REDIS = {"ARSET {}r % %.0": "ARGETRANGE {}r 0 9", "VADD {}v VALUES 2 1 % e%": "VCARD {}v",
            "XADD {}i IDMP p % * f v": "XLEN {}i"}
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"


class Router:
    """Repeats only commands that were refused, so each write runs exactly once."""

    def __init__(self, *clusters):
        self.clusters, self.is_cut_over = list(clusters), False
        self.connection = Connection(self.clusters[0][0].port)

    def call(self, *words):
        while isinstance(reply := self.connection.call(*words), Error):
            code = reply.split()[0]
            assert code in (b"MOVED", b"ASK", b"NOREPLICAS", b"TRYAGAIN", b"CLUSTERDOWN"), (words, reply)
            # An attempt that is given up may refuse writes too.
            if code == b"NOREPLICAS" and self.is_cut_over:
                self.clusters, self.is_cut_over = self.clusters[::-1], False
            if not (is_redirect := code in (b"MOVED", b"ASK")):
                time.sleep(0.02)
            self.connection = Connection(int(reply.split(b":")[-1]) if is_redirect else self.clusters[0][0].port)
            if code == b"ASK":
                self.connection.call("ASKING")
        return reply


class Writer:
    """Sends each acknowledged write to a reference server too, and switches clusters at a cutover."""

    def __init__(self, tag, router, reference, commands):
        self.tag, self.router, self.commands = f"{{{tag}}}", router, commands
        self.reference, self.rounds = Connection(reference.port), 0
        self.write("RPUSH {}l " + " ".join(f"element-{number}" for number in range(5000)))
        self.write("ZADD {}z " + " ".join(f"1 member-{number}" for number in range(1000)))

    def write(self, line):
        words = line.format(self.tag).split()
        self.router.call(*words)
        self.reference.call(*words)

    def run(self, stop):
        for number in itertools.takewhile(lambda _: not stop.wait(0.1), itertools.count(1)):
            for line in self.commands:
                self.write(line.replace("%", str(number)))
            self.rounds = number

    def check(self):
        for words in (line.format(self.tag).split() for line in self.commands.values()):
            order = sorted if words[0] in ("HKEYS", "SMEMBERS") else lambda reply: reply
            assert order(self.router.call(*words)) == order(self.reference.call(*words)), words


def peer_cluster(start_peer, name):
    options = ("--cluster-enabled", "yes", "--cluster-node-timeout", 4000, "--repl-ping-replica-period", 1)
    nodes = [start_peer(name, *options) for _ in range(4)]
    redis_cli("--cluster", "create", *(node.address for node in nodes[:3]), "--cluster-yes")
    for node in nodes[:3]:
        nodes[3].call("CLUSTER", "MEET", HOST, node.port)
    eventually(lambda: nodes[3].call("CLUSTER", "REPLICATE", nodes[0].call("CLUSTER", "MYID")), "the replica")
    # A master ignores the failover request of a replica that it knows only from gossip, without its master's ID.
    role = f"slave {nodes[0].call('CLUSTER', 'MYID')}"
    eventually(lambda: all("cluster_state:ok" in node.call("CLUSTER", "INFO")
                           and role in node.call("CLUSTER", "NODES") for node in nodes), "the cluster")
    return nodes


def move_by_keys(source, target, slot):
    ids = [node.call("CLUSTER", "MYID") for node in (source, target)]
    eventually(lambda: target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[0]), "the new master to be known")
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[1])
    while keys := source.call("CLUSTER", "GETKEYSINSLOT", slot, 2):
        source.call("MIGRATE", HOST, target.port, "", 0, 5000, "KEYS", *keys)
    for node in (target, source):
        node.call("CLUSTER", "SETSLOT", slot, "NODE", ids[1])


def move_atomically(name, source, target, tag):
    slot = key_slot(tag.encode())
    if name.startswith("redis"):
        target.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
    else:
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: target.call("EXISTS", tag) == 0, "the move")


def cut_over(migration, writers):
    assert "gave another result" not in migration.run("--cutover")
    assert migration.process.wait(30) == 0
    for writer in writers:
        writer.router.is_cut_over = True


@pytest.mark.parametrize("name", ["redis-8.8", "valkey-9.1"])
def test_a_cluster_moves_in_and_back_without_losing_a_write(name, start_peer, migration, folder, cleanup):
    old, reference = peer_cluster(start_peer, name), start_peer(name)
    new = harness.Cluster(folder, masters=4, sentinel_count=1)
    cleanup.callback(new.kill)
    new.start()
    assert harness.run_binary("cluster", "create", "--masters", 4, *(node.address for node in new.nodes))[0] == 0
    new.wait_healthy()
    for node in old[:3]:
        node.call("FUNCTION", "LOAD", LIBRARY)
    for node in old:
        node.call("ACL", "SETUSER", "app", "on", ">pw", "~*", "+@read")
    commands = COMMON | (OF_REDIS if name == "redis-8.8" else {})
    writers, stop = [Writer(tag, Router(old, new.nodes), reference, commands) for tag in "abcd"], threading.Event()
    pool = cleanup.enter_context(concurrent.futures.ThreadPoolExecutor())
    cleanup.callback(stop.set)
    futures = [pool.submit(writer.run, stop) for writer in writers]

    def progress():
        for writer, future, goal in [(*pair, pair[0].rounds + 3) for pair in zip(writers, futures)]:
            eventually(lambda: future.done() or writer.rounds >= goal, "writes")
            assert not future.done(), future.exception()

    inbound = migration(old[0], new.nodes[0]).follow()
    eventually(lambda: old[3].info("replication")["master_link_status"] == "up", "the replica")
    old[3].call("CLUSTER", "FAILOVER")
    eventually(lambda: old[0].info("replication")["master_link_status"] == "up", "the failover")
    eventually(lambda: old[3].info("replication")["connected_slaves"] == 2, "the migration to follow")
    move_by_keys(old[3], old[1], key_slot(b"b"))
    move_atomically(name, old[2], old[1], "a")
    new.wait_healthy()
    victim = new.master_of("c")
    victim.kill()
    eventually(lambda: new.master_of("c") is not victim, "the failover")
    victim.start()
    new.wait_healthy()
    move_atomically("slotward", new.master_of("d"), new.master_of("b"), "d")
    inbound.kill()
    progress()
    assert "Resuming" in inbound.follow().log
    cut_over(inbound, writers)
    progress()
    assert new.master_of("b").call("FCALL", "one", 0) == 1
    assert new.master_of("b").call("EXISTS", "{b}n", username="app", password="pw")

    outbound = migration(new.nodes[0], old[0], "--replace").follow()
    new.wait_healthy()
    hand_over(new, replica_of(new, new.master_of("b")))
    move_atomically("slotward", new.master_of("d"), new.master_of("a"), "d")
    cut_over(outbound, writers)
    progress()
    stop.set()
    for writer, future in zip(writers, futures):
        future.result()
        time.sleep(0.05)
        assert writer.router.clusters[0] is old
        writer.check()


def test_a_migration_does_not_resume_after_a_shard_has_lost_its_keys(start_peer, start_node, migration):
    old, target = peer_cluster(start_peer, "valkey-9.1"), start_node()
    for key in "abc":
        Router(old).call("SET", key, 1)
    (stopped := migration(old[0], target).follow()).kill()
    old[2].kill()
    old[2].start()
    assert Router(old).call("EXISTS", "a") == 0
    assert "lacks 1 of 1" in stopped.run("--cutover", status=1)
    assert target.call("DBSIZE") == 3
    stopped.run("--cutover", "--replace")
    assert target.call("DBSIZE") == 2
