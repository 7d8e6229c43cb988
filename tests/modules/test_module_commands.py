"""A module's commands: replies, permissions, routing, failures and concurrency."""

import concurrent.futures
import pathlib
import random
import re

import pytest

from support import harness
from support.command_table import Client
from support.harness import eventually
from support.modules import EXAMPLES, THREADED, c_module, follow_tutorial, probe
from support.resp import Error

LIKE_REDIS = """
P.APPEND blob abc; P.APPEND blob de ttl; P.GET blob; P.GET none; TYPE blob; OBJECT ENCODING blob; GET blob
P.APPEND blob; COPY blob copy; P.APPEND copy f; P.GET blob; P.APPEND copy g rename moved; P.GET moved
SCAN 0 MATCH m* TYPE probeblob COUNT 99999
P.APPEND tmp a digested; COPY tmp other; DEL tmp; P.INCR a b a; MGET a b; P.APPEND a x; PERSIST blob
P.FILL s 3; GET s; P.FILL s 5; P.FILL s 2; GET s; P.FILL blob 1; P.FILL s 9999999999
P.HSET h 0 f 1; P.HSET h 0 f 2; P.HSET h 1 f 3; P.HSET h 2 g 4; P.HSET h 16 g 5; P.HSET h 0 g; P.HSET a 0 f 1
P.CALL v HGETALL h; P.CALL 3v HGETALL h; P.CALL 0v GET none; P.CALL v INCR h; P.CALL v NONE; P.CALL v GET; P.CALL x GET
P.CALL Wv SET a 1; P.CALL SEv SHUTDOWN; P.CALL Ev GET; P.CALL v P.INCR a c; P.CALL v BLPOP none 0; P.CALL v DBSIZE
P.CALL v CONFIG GET probe.limit; P.SHOW REPLIES; P.SHOW; P.SHOW none; P.LAST x a; COMMAND GETKEYS P.LAST x y
MULTI; P.INCR a z; P.APPEND; P.GET blob; EXEC; EVAL return(redis.call('P.INCR','a','y')) 0
WATCH blob; P.APPEND blob x; MULTI; EXEC
CONFIG SET probe.limit 1kb; CONFIG GET probe.*; CONFIG SET probe.limit 13
CONFIG SET probe.limit 5000; CONFIG SET probe.limit x
CONFIG GET probe.limit; P.COUNT; INFO probe; INFO probe_state; ACL CAT probing
CONFIG SET hurry yes; CONFIG GET go-fast; CONFIG GET hurry; CONFIG GET probe.go-fast
ARSET array 5 x y; P.TYPE array; P.TYPE h; P.TYPE blob; P.TYPE none; P.TEXT s; P.TEXT s SETRANGE s 0 z
"""


def is_error(reply, text):
    return isinstance(reply, Error) and text.encode() in reply


@pytest.mark.parametrize(("protocol", "flags"), [(2, ()), (3, THREADED)])
def test_replies_are_those_of_redis(start, start_reference, protocol, flags):
    ours, theirs = Client(start(flags=flags)), Client(start_reference("--loadmodule", probe()))
    ours.call("HELLO", protocol)
    theirs.call("HELLO", protocol)
    lines = re.split("[;\n]", LIKE_REDIS.strip())
    replies = [(line, repr(ours.call(*line.split())), repr(theirs.call(*line.split()))) for line in lines]
    assert not (differences := [reply for reply in replies if reply[1] != reply[2]]), "\n".join(map(str, differences))


@pytest.mark.timeout(1200)
def test_the_tutorial_in_c_works_here_and_in_redis(start_node, start_reference):
    options = ("--loadmodule", c_module(EXAMPLES / "samples.c"))
    for server in start_node(*options), start_reference(*options):
        follow_tutorial(server, "A data type in C")


def test_commands_are_reported(start):
    node = start("--notify-keyspace-events", "EA", "--slowlog-log-slower-than", 0)
    client, subscriber, cache = Client(node), Client(node), Client(node)
    subscriber.call("SUBSCRIBE", "__keyevent@0__:p.append")
    cache.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("P.GET", "k")])
    client.pipeline([("P.APPEND",), ("P.APPEND", "k", "v")])
    assert client.call("SLOWLOG", "GET", 1)[0][3] == [b"P.APPEND", b"k", b"v"]
    assert subscriber.read()[-1] == b"k"
    assert "invalidate" in repr(cache.read())
    stats = node.info("commandstats")["cmdstat_p.append"]
    assert (stats["calls"], stats["failed_calls"]) == (2, 1)
    assert b"p.show|replies" in client.call("COMMAND", "LIST", "FILTERBY", "MODULE", "probe")


def test_permissions_cover_undeclared_keys(start):
    node = start()
    admin, client = Client(node), Client(node)
    for rules, command, is_allowed in [
        ("~* +@all -p.incr", "P.INCR a", False), ("~* +@all -@probing", "P.INCR a", False),
        ("~* +@probing", "P.INCR a", True), ("~* +@read", "P.GET k", True), ("~* +@read", "P.APPEND k v", False),
        ("~* +p.show", "P.SHOW REPLIES", True), ("~* +@all -p.show|replies", "P.SHOW REPLIES", False),
        ("~a +@all", "P.INCR secret", False), ("~a +@all", "P.INCR a secret", False),
        ("~a %R~secret +@all", "P.INCR a secret", False), ("~a +@all", "P.CALL v SET secret 1", False),
        ("~a +p.call", "P.CALL v GET a", True), ("~a +@all", "P.LAST a secret", False), ("%R~k +@all", "P.GET k", True),
    ]:
        admin.check("ACL", "SETUSER", "u", "reset", "on", "nopass", "&*", *rules.split())
        client.check("AUTH", "u", "")
        assert is_error(client.call(*command.split()), "NOPERM") != is_allowed, (rules, command)
    assert admin.call("EXISTS", "secret") == 0


def test_a_cluster_routes_declared_keys_and_confines_others(start):
    nodes = [start("--cluster-enabled", "yes", "--proxy-port", harness.free_port()) for _ in range(2)]
    harness.join(nodes)
    other, owner = map(Client, nodes)
    eventually(lambda: owner.check("P.INCR", "{a}1", "{a}2"), "writes")
    eventually(lambda: is_error(other.call("P.LAST", "x", "{a}1"), "MOVED 15495"), "the redirect")
    assert is_error(other.call("P.CALL", "v", "GET", "{a}1"), "non local key")
    assert owner.call("P.CALL", "v", "GET", "{a}2")[-1] == b"1"
    assert is_error(owner.call("P.INCR", "{a}1", "d"), "same slot")
    proxy_port = other.call("CONFIG", "GET", "proxy-port")[1].decode()
    assert harness.redis_cli("-p", proxy_port, "P.INCR", "{a}2").strip() == "2"


@pytest.mark.parametrize("flags", [(), ("-O2",), ("-O2", "-fvisibility=hidden")])
def test_a_misbehaving_command_fails_alone(start, flags):
    client = Client(start(flags=flags))
    for command, error in [("P.MISBEHAVE unsupported", "'probe' called RedisModule_GetMyClusterID"),
                           ("P.MISBEHAVE mute", "no complete reply"), ("P.MISBEHAVE allocate", "cannot allocate"),
                           ("P.CALL v SUBSCRIBE c", "'subscribe'"),
                           ("P.CALL v " * 70 + "PING", "nested too deeply")] * 2:
        assert is_error(client.call(*command.split()), error), command
    assert client.pipeline([("P.MISBEHAVE", "twice"), ("P.COUNT",)]) == [1, 1]


@pytest.mark.parametrize("flags", [(), THREADED])
def test_the_crash_log_names_the_module(start, flags):
    node = start(flags=flags)
    Client(node).send_all([("P.MISBEHAVE", "crash")])
    eventually(lambda: not node.alive(), "the crash")
    assert "SIGSEGV while running the module 'probe'" in node.log


def test_a_slow_command_delays_only_its_module(start, folder):
    node = start("--io-threads", 2)
    clients = [Client(node) for _ in range(6)]
    first, second = ([client for client in clients if b"io-thread=%d" % worker in client.call("CLIENT", "INFO")]
                     for worker in (0, 1))
    release = pathlib.Path(folder) / "release"
    first[0].check("P.APPEND", "k", "v")
    first[0].send_all([("P.MISBEHAVE", "wait", str(release))])
    eventually(lambda: "<probe> waiting" in node.log, "the slow command")
    second[0].send_all([("P.COUNT",)])
    assert second[1].pipeline([("DEL", "k"), ("MSETNX", "a", 1, "b", 2)]) == [1, 1]
    release.touch()
    assert (first[0].read(), second[0].read()) == (2, 1)
    assert node.info("probe")["probe_values"] == 0


@pytest.mark.parametrize("flags", [(), THREADED])
def test_undeclared_keys_are_updated_atomically(start, flags):
    node = start(flags=flags)
    keys = [f"k{number}" for number in range(4)]
    slow = "for _, k in ipairs(KEYS) do redis.call('INCR', k) end for i = 1, 30000 do end"

    def work(seed):
        client, rng = Client(node), random.Random(seed)
        for _ in range(100):
            order = rng.sample(keys, len(keys))
            replies = client.pipeline([*rng.choice([
                [("P.INCR", *order)], [("P.CALL", "v", "P.INCR", *order)], [("EVAL", slow, len(keys), *order)],
                [("EVAL", "return redis.call('P.INCR', unpack(ARGV))", 0, *order)],
                [("MULTI",), ("INCR", order[0]), ("P.INCR", *order[1:]), ("EXEC",)],
            ]), ("MGET", *keys)])
            assert len(set(replies[-1])) == 1, replies

    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        list(pool.map(work, range(16)))
    assert Client(node).call("MGET", *keys) == [b"1600"] * len(keys)
