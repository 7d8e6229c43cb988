"""Keyspace notifications and client-side caching for all shards on one connection."""

import collections
import concurrent.futures
import contextlib
import itertools
import pathlib
import signal
import subprocess
import threading

import pytest
import redis
from redis.cache import CacheConfig

from support import harness
from support.command_table import DEBUG, Client
from support.harness import HOST, eventually
from support.proxy import fails, primary, reader, running
from support.resp import Status, Tagged
from support.shards import SLOT, hand_over, open_slot, replica_of

GAP = "__slotward__:gap"
# One for each shard of a new cluster.
KEYS = ("b", "c", "a")
FLUSH = None


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    options = (*DEBUG, "--io-threads", "2")
    with running(harness.Cluster(tmp_path_factory.mktemp("notifications"), options=options)) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    """`entry` is a replica of the shard of `a`. The tests change the other two shards."""
    for node in shared.nodes:
        if not node.alive():
            node.start()
    shared.wait_healthy()
    shared.entry = replica_of(shared, shared.master_of("a"))
    client = primary(shared.entry)
    client.check("FLUSHALL")
    client.check("CONFIG", "SET", "notify-keyspace-events", "KEA")
    return shared


def other_master(cluster):
    """The master that has neither `a` nor `b`."""
    taken = {cluster.master_of(key).port for key in "ab"}
    return next(cluster.node_at(port) for port in cluster.owners().values() if port not in taken)


def keys_of_all_masters(cluster):
    master = other_master(cluster)
    return ["a", "b", next(key for key in map(str, itertools.count()) if cluster.master_of(key) is master)]


def move_slot(cluster):
    source, target = cluster.master_of("b"), other_master(cluster)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: target.call("EXISTS", "b") is not None, "the move")
    eventually(lambda: cluster.master_of("b") is target, "the topology")


def migrate_key_by_key(cluster):
    source, target = cluster.master_of("b"), other_master(cluster)
    open_slot(source, target)
    while keys := source.call("CLUSTER", "GETKEYSINSLOT", SLOT, 100):
        source.call("MIGRATE", HOST, target.port, "", 0, 5000, "KEYS", *keys)
    for node in (target, source):
        node.call("CLUSTER", "SETSLOT", SLOT, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: cluster.master_of("b") is target, "the topology")


def fail_over(cluster):
    hand_over(cluster, replica_of(cluster, cluster.master_of("b")))


def restart_master(cluster):
    master = cluster.master_of("b")
    master.stop()
    master.start()
    cluster.wait_healthy()


@contextlib.contextmanager
def without_replication(replica):
    replica.call("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong")
    replica.call("CLIENT", "KILL", "TYPE", "master")
    try:
        yield
    finally:
        replica.call("CONFIG", "SET", "masteruser", "", "masterauth", "")


def subscribed(connection, *patterns):
    for pattern in patterns:
        assert connection.check("PSUBSCRIBE", pattern)[0] == b"psubscribe"
    return connection


def messages_until(subscriber, last):
    """Pairs of channel and text, up to a text."""
    messages = iter(lambda: tuple(part.decode() for part in subscriber.read()[2:]), None)
    return list(itertools.takewhile(lambda message: message[1] != last, messages))


def feeds_sent(cluster):
    return [node.info("stats")["event_feeds_sent"] for node in cluster.nodes]


def test_nodes_send_nothing_without_a_subscriber(cluster):
    client = primary(cluster.entry)
    subscribed(primary(cluster.entry), "news.*").close()
    assert not any(feeds_sent(cluster))
    subscriber = subscribed(primary(cluster.entry), "__keyevent@0__:del")
    assert all(feeds_sent(cluster))
    client.pipeline([["SET", key, 1] for key in KEYS] + [["DEL", "b"]])
    assert subscriber.read()[2:] == [b"__keyevent@0__:del", b"b"]
    subscriber.close()
    eventually(lambda: not any(feeds_sent(cluster)), "the feeds to end")


def reshard(cluster):
    source, target = cluster.master_of("b"), other_master(cluster)
    shards = ("--cluster", source.address, "--from", source.address, "--to", target.address)
    assert harness.run_binary("cluster", "reshard", *shards, "--slots", 100)[0] == 0


@pytest.mark.parametrize("change", [fail_over, move_slot, reshard, migrate_key_by_key, restart_master])
def test_an_expiry_listener_gets_each_event_once_through_planned_changes(cluster, change):
    listener = redis.Redis(HOST, cluster.entry.proxy_port, decode_responses=True)
    listener.config_set("notify-keyspace-events", "Ex")
    heard, written, stop = collections.Counter(), [], threading.Event()
    pubsub = listener.pubsub(ignore_subscribe_messages=True)
    pubsub.psubscribe(**{"__keyevent@*__:expired": lambda message: heard.update([message["data"]])})
    pubsub.subscribe(**{GAP: lambda message: heard.update([GAP])})
    eventually(lambda: listener.pubsub_numsub(GAP)[0][1], "the subscriptions")
    thread = pubsub.run_in_thread(0.01, daemon=True)

    def write():
        client = primary(cluster.entry)
        for batch in itertools.takewhile(lambda _: not stop.wait(0.01), itertools.count()):
            keys = [f"{tag}{batch}:{number}" for tag in ("{b}", "") for number in range(10)]
            commands = [["SET", key, 1, "PX", 1 + 7 * (number % 10) ** 2] for number, key in enumerate(keys)]
            assert set(client.pipeline(commands)) == {Status(b"OK")}
            written.extend(keys)

    writer = concurrent.futures.ThreadPoolExecutor().submit(write)
    try:
        eventually(lambda: heard, "the first event")
        change(cluster)
        count = len(heard)
        eventually(lambda: len(heard) > count + 50, "more events")
    finally:
        stop.set()
        writer.result()
    eventually(lambda: listener.dbsize() == 0, "all keys to expire")
    # One last event from each master follows all of its others.
    for key in keys_of_all_masters(cluster):
        listener.set(key, 1, px=1)
        eventually(lambda key=key: key in heard, "the last event")
        written.append(key)
    thread.stop()
    thread.join()
    expected = collections.Counter(written)
    assert not expected - heard and not heard - expected, (expected - heard, heard - expected)


@pytest.mark.parametrize("change", [move_slot, migrate_key_by_key])
def test_a_key_keeps_its_order_while_the_entry_falls_behind(cluster, change):
    subscriber = subscribed(primary(cluster.entry), "__keyspace@0__:{b}*")
    steps = [("SET", 1), ("APPEND", 1), ("INCRBY", 1), ("SETRANGE", 0, 1)]
    cluster.entry.signal(signal.SIGSTOP)
    # The topology is read from the first node.
    cluster.nodes.sort(key=lambda node: node is cluster.entry)
    try:
        for name, *arguments in steps:
            cluster.master_of("b").call(name, "{b}key", *arguments)
            change(cluster)
        cluster.master_of("b").call("PEXPIRE", "{b}key", 100_000)
    finally:
        cluster.entry.signal(signal.SIGCONT)
    events = [event for _, event in messages_until(subscriber, "expire") if event != "restore"]
    assert events == ["set", "append", "incrby", "setrange"]


@pytest.mark.parametrize("fault", ["crash", "freeze"])
def test_a_subscriber_learns_of_a_gap(cluster, fault):
    subscriber = subscribed(primary(cluster.entry), GAP, "__keyevent@0__:set")
    master, gaps = cluster.master_of("b"), cluster.entry.info("stats")["event_feed_gaps"]
    master.kill() if fault == "crash" else master.signal(signal.SIGSTOP)
    assert subscriber.read()[2:] == [GAP.encode(), b"start"]
    if fault == "freeze":
        master.signal(signal.SIGCONT)
    assert subscriber.read()[2:] == [GAP.encode(), b"end"]
    eventually(lambda: primary(cluster.entry).check("SET", "b", 1), "a master")
    assert subscriber.read()[2:] == [b"__keyevent@0__:set", b"b"]
    assert cluster.entry.info("stats")["event_feed_gaps"] == gaps + 1


def test_a_forced_failover_that_discards_writes_is_a_gap(cluster):
    subscriber = subscribed(primary(cluster.entry), GAP, "__keyevent@0__:del")
    master = cluster.master_of("b")
    replica = replica_of(cluster, master)
    with without_replication(replica):
        master.call("SET", "b", "discarded")
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
        assert messages_until(subscriber, "end") == [(GAP, "start")]


def test_the_client_port_can_cover_all_shards(cluster):
    node = cluster.master_of("a")
    primary(node).check("CONFIG", "SET", "notify-keyspace-events", "E$")
    local = subscribed(Client(node), "__key*")
    node.call("CONFIG", "SET", "notify-keyspace-scope", "cluster")
    try:
        everything = subscribed(Client(node), "__key*")
    finally:
        node.call("CONFIG", "SET", "notify-keyspace-scope", "node")
    client = primary(node)
    client.pipeline([["SET", key, 1] for key in KEYS])
    assert sorted(everything.read()[3].decode() for _ in KEYS) == sorted(KEYS)
    client.check("PUBLISH", "__keyevent@0__:set", "published")
    assert messages_until(everything, "published") == []
    assert messages_until(local, "published") == [("__keyevent@0__:set", "a")]


def tracker(connection, *options):
    connection.check("HELLO", 3)
    connection.check("CLIENT", "TRACKING", "ON", *options)
    return connection


def invalidated(reply):
    assert isinstance(reply, Tagged) and reply[1][0] == b"invalidate", reply
    return FLUSH if reply[1][1] == Tagged(("null",)) else [key.decode() for key in reply[1][1]]


def invalidations(client):
    """All that are due. The client's own write waits for those of its shard."""
    found = []
    for key in KEYS:
        client.send_all([["DEL", f"{{{key}}}none"], ["PING"]])
        replies = itertools.takewhile(lambda reply: reply != b"PONG", iter(client.read, None))
        found += [invalidated(reply) for reply in replies if reply != 0]
    return sorted(found, key=str)


def test_each_tracking_mode_covers_all_shards(cluster):
    writer = primary(cluster.master_of("b"))
    plain, broadcast = tracker(primary(cluster.entry)), tracker(primary(cluster.entry), "BCAST", "PREFIX", "c")
    opt_in, opt_out = tracker(primary(cluster.entry), "OPTIN"), tracker(primary(cluster.entry), "OPTOUT")
    plain.pipeline([["MGET", "a", "b"], ["MULTI"], ["GET", "c"], ["EXEC"]])
    for client, answer in ((opt_in, "YES"), (opt_out, "NO")):
        client.pipeline([["GET", "a"], ["CLIENT", "CACHING", answer], ["GET", "b"], ["GET", "c"]])
    writer.check("MSET", "a", 1, "b", 1, "c", 1)
    assert invalidations(plain) == [["a"], ["b"], ["c"]]
    assert invalidations(broadcast) == [["c"]]
    assert invalidations(opt_in) == [["b"]]
    assert invalidations(opt_out) == [["a"], ["c"]]
    writer.check("MSET", "a", 2, "b", 2)
    assert invalidations(plain) == []
    writer.check("FLUSHALL")
    assert FLUSH in invalidations(plain)


def test_own_writes_invalidate_at_once_unless_noloop_is_set(cluster):
    plain, quiet = tracker(primary(cluster.entry)), tracker(primary(cluster.entry), "NOLOOP")
    for key in KEYS * 20:
        plain.send_all([["GET", key], ["INCR", key], ["PING"]])
        replies = [plain.read() for _ in range(4)]
        assert invalidated(replies[2]) == [key], replies
    quiet.pipeline([["GET", "b"], ["INCR", "b"], ["GET", "c"]])
    plain.check("INCR", "c")
    assert invalidated(quiet.read()) == ["c"]


def test_invalidations_are_redirected_and_follow_replicas(cluster):
    target = primary(cluster.entry)
    target.check("SUBSCRIBE", "__redis__:invalidate")
    client = reader(cluster.entry)
    client.check("CLIENT", "TRACKING", "ON", "REDIRECT", target.id)
    client.check("GET", "b")
    cluster.master_of("b").call("SET", "b", "new")
    assert target.read()[2] == [b"b"]
    assert client.check("GET", "b") == b"new"


def test_a_cache_is_flushed_when_its_replica_falls_behind(cluster):
    client, master = tracker(reader(cluster.entry)), cluster.master_of("b")
    client.check("EXISTS", "b")
    with without_replication(replica_of(cluster, master)):
        master.call("SET", "b", "new")
        assert invalidated(client.read()) is FLUSH


def test_a_missing_key_is_invalidated_when_it_may_appear_on_the_target_of_a_migration(cluster):
    clients = [tracker(primary(cluster.entry)), tracker(reader(cluster.entry))]
    source, target = cluster.master_of("b"), other_master(cluster)
    for client in clients:
        client.check("EXISTS", "b")
    open_slot(source, target)
    try:
        for client in clients:
            assert invalidated(client.read()) in (["b"], FLUSH)
    finally:
        for node in (target, source):
            node.call("CLUSTER", "SETSLOT", SLOT, "STABLE")


@contextlib.contextmanager
def redis_py(port):
    with redis.Redis(HOST, port, protocol=3, cache_config=CacheConfig(), decode_responses=True) as client:
        yield client.get


@contextlib.contextmanager
def node_redis(port):
    harness.need("node")
    script = pathlib.Path(harness.__file__).with_name("node") / "cache.js"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["node", script, str(port)], text=True, **pipes) as node:
        def get(key):
            print(key, file=node.stdin, flush=True)
            return node.stdout.readline().strip()
        yield get


def crash_master(cluster):
    master = cluster.master_of("b")
    master.wait_replicated(1)
    master.kill()
    eventually(lambda: cluster.master_of("b") is not master, "the failover")


def test_the_caches_of_redis_py_and_node_redis_follow_every_change(cluster):
    writer, port = primary(cluster.entry), cluster.entry.proxy_port

    def hits():
        return sum(node.info("stats")["keyspace_hits"] for node in cluster.nodes if node.alive())

    def is_cached(get, value):
        assert [get(key) for key in KEYS] == [value] * 3
        before = hits()
        return [get(key) for key in KEYS] == [value] * 3 and hits() == before

    with redis_py(port) as python, node_redis(port) as javascript:
        for number, change in enumerate((lambda _: None, fail_over, move_slot, migrate_key_by_key, crash_master, id)):
            change(cluster)
            value = str(number)
            writer.check("MSET", *itertools.chain(*((key, value) for key in KEYS)))
            for get in (python, javascript):
                eventually(lambda get=get, value=value: is_cached(get, value), f"the value {value}")


def test_a_master_that_refuses_its_feed_is_named_and_nothing_of_it_stays_cached(cluster):
    master, client = cluster.master_of("b"), tracker(primary(cluster.entry))
    admin = Client(master)
    admin.check("ACL", "SETUSER", "default", "-slotward|feed", "-psync")
    try:
        feeds = [line for line in master.text("CLIENT", "LIST").splitlines() if "cmd=slotward|feed" in line]
        for line in feeds:
            admin.check("CLIENT", "KILL", "ID", line.split()[0].removeprefix("id="))
        assert invalidated(client.read()) is FLUSH
        eventually(lambda: fails(primary(cluster.entry).call("SUBSCRIBE", "__keyevent@0__:set"), master.address),
                   "the refusal")
        assert fails(primary(cluster.entry).call("CLIENT", "TRACKING", "ON"), "NOPERM")
        assert primary(cluster.entry).check("PSUBSCRIBE", "*")[2] == 1
        invalidations(client)
        assert client.call("EXISTS", "b") == 0
        assert invalidated(client.read()) is FLUSH
    finally:
        admin.check("ACL", "SETUSER", "default", "+@all")
