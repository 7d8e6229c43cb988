"""A healthy cluster looks like one server through its proxy ports."""

import contextlib
import hashlib
import signal
import socket

import pytest

from commands.test_contexts import CONTEXTS, FIXTURE, LIBRARY, VALUES, run
from support import harness
from support.command_table import DEBUG, Client, parse, rows, scripts, split
from support.harness import eventually
from support.proxy import address, fails, primary, reader, running
from support.resp import Error, Status, Tagged
from support.shards import replica_of

OK = Status(b"OK")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The keys `b` and `a` are in the first and the second shard."""
    options = (*DEBUG, "--cluster-databases", 16, "--io-threads", 2)
    folder = tmp_path_factory.mktemp("proxy")
    with running(harness.Cluster(folder, masters=2, options=options, sentinel_count=1)) as cluster:
        cluster.entry, cluster.owner = cluster.master_of("b"), cluster.master_of("a")
        cluster.replica = replica_of(cluster, cluster.entry)
        yield cluster


@pytest.fixture
def client(cluster):
    with contextlib.closing(primary(cluster.entry)) as client:
        client.check("FLUSHALL")
        yield client


@pytest.mark.parametrize("context", [context for context in CONTEXTS if "undeclared" not in context])
def test_every_data_command_replies_as_on_the_client_port(cluster, client, start_node, context):
    direct = Client(start_node("--cluster-enabled", "yes", "--cluster-databases", 16))
    direct.check("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    differences, compared = [], 0
    for connection in (direct, client):
        connection.check("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        connection.check("HELLO", 3 if context == "multi" else 2)
    for script in scripts(b"{%d}"):
        script = [command for command in script if command.keys and not command.row.name.startswith("himport")]
        varies = any(tip.startswith("nondeterministic") for command in script for tip in command.row.tips) or any(
            word in command.row.name for command in script for word in ("expire", "ts.", "topk", "rand"))
        for command, want, got in zip(script, run(direct, context, script), run(client, context, script)):
            compared += not varies
            if isinstance(want, Error) != isinstance(got, Error) or (not varies and repr(want) != repr(got)):
                differences.append((command, want, got))
    assert differences == [] and compared > 1000


def test_no_command_reveals_that_the_entry_is_a_replica(cluster, client):
    for row in (row for row in rows().values() if not row.script and "admin" not in row.flags):
        for words in row.variants({**VALUES, "port": cluster.replica.port, "index": "idx"})[:2]:
            command = parse(client, rows(), words)
            client.pipeline([split(line) for line in FIXTURE])
            for request in ([words], [["MULTI"], ["HLEN", "{n}doc"], words, ["EXEC"]]):
                with contextlib.closing(primary(cluster.replica)) as connection:
                    connection.send_all([*request, ["QUIT"]])
                    lines = connection.file.read().split(b"\r\n")
                assert not [line for line in lines if line.startswith((b"-MOVED", b"-READONLY", b"-CLUSTERD"))], command
    entry = primary(cluster.replica)
    assert {b"redis_mode:standalone", b"role:master", b"cluster_enabled:0"} <= {*entry.call("INFO").split()}
    assert entry.call("ROLE")[0] == b"master" and b"standalone" in entry.call("HELLO")


def test_multi_key_commands_are_split(client):
    keys = [f"k{number}".encode() for number in range(3000)]
    assert client.call("MSET", *(word for key in keys for word in (key, key))) == OK
    assert client.call("MGET", "missing", *keys, keys[0]) == [None, *keys, keys[0]]
    assert [client.call(name, *keys[:9], "k0", "missing") for name in ("EXISTS", "TOUCH", "UNLINK")] == [10, 10, 9]
    assert fails(client.call("MSET", "a", 1, "b"), "wrong number") and client.call("EXISTS", "a") == 0
    client.pipeline([["JSON.SET", "a", "$", 1], ["JSON.SET", "b", "$", 2],
                     ["TS.CREATE", "{a}t"], ["TS.CREATE", "{b}t"]])
    assert client.call("JSON.MGET", "a", "b", "c", "$") == [b"[1]", b"[2]", None]
    assert client.call("TS.MADD", "{a}t", 1, 0, "{b}t", 2, 0, "{a}t", 3, 0) == [1, 2, 3]


def test_keyspace_commands_cover_all_shards(cluster, client):
    assert [client.call("RANDOMKEY"), client.call("SCAN", 0)] == [None, [b"0", []]]
    keys = sorted(f"{tag}{number}".encode() for tag in ("k", "{a}") for number in range(200))
    client.pipeline([["SET", key, 1] for key in keys])
    assert client.call("DBSIZE") == 400 and sorted(client.call("KEYS", "*")) == keys
    assert client.call("RANDOMKEY") in keys
    entries, found, cursor = [primary(node) for node in cluster.nodes], [], 0
    while cursor != b"0":
        cursor, page = entries[len(found) % 4].call("SCAN", cursor, "COUNT", 20)
        assert len(page) < 100 and int(cursor) < 2 ** 53
        found += page
    assert sorted(found) == keys
    assert client.pipeline([["SELECT", 1], ["SET", "a", 1], ["DBSIZE"], ["FLUSHDB"], ["SELECT", 0], ["DBSIZE"]]) == [
        OK, OK, 1, OK, OK, 400]


@pytest.mark.parametrize(("lines", "error"), [
    ("MSETNX a 1 b 2", "hash tag"),
    ("RENAME a b", "hash tag"),
    ("BLPOP a b 0", "hash tag"),
    ("EVAL return 2 a b", "hash tag"),
    ("MULTI; SET a 1; SET b 1; EXEC", "hash tag"),
    ("WATCH a; MULTI; SET b 1; EXEC", "hash tag"),
    ("MULTI; SET a 1; FLUSHALL; EXEC", "EXECABORT"),
    ("MULTI; SET a 1; SELECT 1; EXEC", "SELECT cannot share"),
    ("EVAL redis.call('FLUSHDB') 0", "involves all shards"),
    ("SYNC", "SYNC is not supported"),
    ("SLOTWARD RESUME x y 0 0", "not supported"),
    ("CLUSTER SLOTS", "cluster support disabled"),
])
def test_limits_are_named(client, lines, error):
    assert fails(client.pipeline([line.split() for line in lines.split(";")])[-1], error)
    assert client.call("DBSIZE") == 0


def test_replies_keep_their_order(client):
    client.send(b"INCR a\r\nNOSUCH\r\nINCR b\r\nINCR a\r\nINCR b\r\nGET\r\nCLIENT REPLY SKIP\r\nINCR a\r\nINCR a\r\n"
                b"BLPOP {a}l 0.01\r\nECHO x\r\nINCR a\r\n*x\r\n")
    replies = [client.read() for _ in range(11)]
    assert ["error" if isinstance(reply, Error) else reply for reply in replies] == [
        1, "error", 1, 2, 2, "error", 4, None, b"x", 5, "error"]


@pytest.mark.parametrize("key", "ab")
def test_watch(cluster, client, key):
    def transaction():
        return client.pipeline([["MULTI"], ["INCR", key], ["EXEC"]])[-1]

    assert client.call("WATCH", key) == client.call("WATCH", f"{{{key}}}2") == OK
    primary(cluster.replica).check("SET", key, 10)
    assert transaction() is None
    client.pipeline([["WATCH", key], ["SET", key, 20], ["UNWATCH"], ["WATCH", key]])
    assert transaction() == [21]
    client.check("WATCH", key)
    assert cluster.master_of(key).call("CLIENT", "KILL", "FLAGS", "F") > 0
    eventually(lambda: "F" not in {*"".join(one["flags"] for one in cluster.master_of(key).client().client_list())},
               "closed links")
    assert client.call("GET", key) == b"21" and transaction() is None


def test_scripts_reach_every_owner_and_run_once(cluster, client):
    text = "redis.call('INCR', KEYS[1]) return redis.error_reply('MOVED 1 127.0.0.1:1')"
    sha = hashlib.sha1(text.encode()).hexdigest()
    assert fails(client.call("EVALSHA", sha, 1, "a"), "NOSCRIPT")
    assert fails(client.call("EVAL", text, 1, "b"), "MOVED 1")
    assert client.pipeline([["EVALSHA", sha, 1, "a"], ["MGET", "a", "b"]])[1] == [b"1", b"1"]
    cluster.owner.call("SCRIPT", "FLUSH")
    assert client.pipeline([["MULTI"], ["EVALSHA", sha, 1, "a"], ["GET", "a"], ["EXEC"]])[-1][1] == b"2"
    primary(cluster.replica).check("SCRIPT", "FLUSH")
    assert fails(client.call("EVALSHA", sha, 1, "a"), "NOSCRIPT")
    client.check("SCRIPT", "LOAD", text)
    assert all(node.call("SCRIPT", "EXISTS", sha) == [1] for node in cluster.nodes)


def test_a_blocked_client_that_leaves_pops_nothing(cluster, client):
    for leave in (lambda blocked: blocked.close(), lambda blocked: client.check("CLIENT", "UNBLOCK", blocked.id)):
        blocked = primary(cluster.entry)
        blocked.send_all([["BLPOP", "a", 0]])
        eventually(lambda: cluster.owner.info("clients")["blocked_clients"] == 1, "the client to block")
        leave(blocked)
        eventually(lambda: cluster.owner.info("clients")["blocked_clients"] == 0, "the wait to end")
        assert client.pipeline([["RPUSH", "a", "x"], ["LPOP", "a"]]) == [1, b"x"]
    assert blocked.read() is None


def test_a_half_closed_client_gets_the_element_that_was_popped(cluster, client):
    client.send_all([["RPUSH", "a", "x"], ["BLPOP", "a", 0], ["BLPOP", "a", 0]])
    client.socket.shutdown(socket.SHUT_WR)
    assert [client.read(), client.read(), client.file.read()] == [1, [b"a", b"x"], b""]
    eventually(lambda: cluster.owner.info("clients")["blocked_clients"] == 0, "the wait to end")


@pytest.mark.parametrize(("user", "push", "pop", "read"), [
    ("default", ["RPUSH", "a", 1, 2, 3], ["BLPOP", "a", 0], ["LRANGE", "a", 0, -1]),
    ("consumer", ["RPUSH", "a", 1, 2, 3], ["BLMPOP", 0, 1, "a", "RIGHT", "COUNT", 2], ["LRANGE", "a", 0, -1]),
    ("default", ["ZADD", "a", 0.1, 1, 0.2, 2, 0.3, 3], ["BZPOPMAX", "a", 0], ["ZRANGE", "a", 0, -1]),
])
def test_what_was_popped_for_a_client_that_has_left_is_put_back(cluster, client, user, push, pop, read):
    """The consumer may not push, so the node does that as an internal user."""
    client.check("ACL", "SETUSER", "consumer", "on", "nopass", "~a", "+@connection", "+blmpop")
    eventually(lambda: "consumer" in cluster.owner.call("ACL", "USERS"), "the owner to know the user")
    blocked, owner = primary(cluster.entry), Client(cluster.owner)
    blocked.check("AUTH", user, "any")
    blocked.send_all([pop])
    eventually(lambda: cluster.owner.info("clients")["blocked_clients"] == 1, "the client to block")
    # The entry cannot tell the owner in time.
    cluster.entry.signal(signal.SIGSTOP)
    try:
        blocked.close()
        owner.check(*push)
        assert len(owner.call(*read)) < 3
    finally:
        cluster.entry.signal(signal.SIGCONT)
    eventually(lambda: owner.call(*read) == [b"1", b"2", b"3"], "the elements to return", 10)


def test_the_owner_sees_the_real_client(cluster, client):
    client.check("ACL", "SETUSER", "app", "on", ">pw", "~a", "+@all", "-set")
    eventually(lambda: "app" in cluster.owner.call("ACL", "USERS"), "the owner to know the user")
    app = primary(cluster.entry)
    app.check("HELLO", 2, "AUTH", "app", "pw", "SETNAME", "web")
    assert [fails(reply, "NOPERM") for reply in app.pipeline([["INCR", "a"], ["MGET", "a", "b"]])] == [False, True]
    assert fails(app.call("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "a"), "User app has no permissions")
    cluster.owner.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
    app.check("GET", "a")
    cluster.owner.call("CONFIG", "SET", "slowlog-log-slower-than", 10000)
    owner = Client(cluster.owner)
    assert [[b"GET", b"a"], address(app).encode(), b"web"] in [entry[3:6] for entry in owner.call("SLOWLOG", "GET")]
    assert f"addr={address(app)} ".encode() in owner.call("CLIENT", "LIST", "USER", "app")
    app.check("FLUSHDB")
    eventually(lambda: [line for line in cluster.owner.log.splitlines() if address(app) in line and "app" in line],
               "the audit log")
    client.check("ACL", "SETUSER", "app", "~*")
    owner.check("AUTH", "app", "pw")
    assert fails(owner.call("SLOTWARD", "AS", "default", "x"), "NOPERM")


def test_the_read_port_uses_replicas_and_refuses_writes(cluster, client):
    assert client.pipeline([["MSET", "a", 1, "b", 2], ["WAIT", 1, 0]]) == [OK, 1]
    for entry in (cluster.entry, cluster.replica):
        hits = [node.info("stats")["keyspace_hits"] for node in (cluster.entry, cluster.owner)]
        connection = reader(entry)
        assert connection.pipeline([["GET", "b"], ["MGET", "a", "b"]]) == [b"2", [b"1", b"2"]]
        assert [node.info("stats")["keyspace_hits"] for node in (cluster.entry, cluster.owner)] == hits
        for write in (["SET", "b", 0], ["FLUSHALL"], ["EVAL", "return redis.call('DEL', KEYS[1])", 1, "b"]):
            assert fails(connection.call(*write), "READONLY")


def test_a_slow_client_affects_no_other(cluster, client):
    client.check("MSET", "a", "x" * 500_000, "{a}n", 0)
    slow = primary(cluster.entry)
    try:
        for node in (cluster.entry, cluster.owner):
            node.call("CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0")
        others, peak = [primary(cluster.entry) for _ in range(2)], cluster.entry.info("memory")["used_memory_peak"]
        slow.send_all([["GET", "a"]] * 2000)
        while client.call("CLIENT", "LIST", "ID", slow.id):
            assert all(other.check("INCR", "{a}n") for other in others)
        assert cluster.entry.info("memory")["used_memory_peak"] < peak + (32 << 20)
    finally:
        for node in (cluster.entry, cluster.owner):
            node.call("CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0")
    assert client.pipeline([["GET", "a"]] * 20) == [b"x" * 500_000] * 20


def test_clients_share_links_whatever_their_protocol(cluster, client):
    before, clients = cluster.replica.info("stats"), [primary(cluster.replica) for _ in range(200)]
    for number, one in enumerate(clients):
        one.send_all([["HELLO", 2 + number // 2 % 2], ["MGET", "a", "b"]])
    for number, one in enumerate(clients):
        assert one.read() and one.read() == [Tagged(("null",)) if number // 2 % 2 else None] * 2
    after = cluster.replica.info("stats")
    assert after["proxy_links"] <= before["proxy_links"] + 4
    assert after["proxy_forwarded_commands"] == before["proxy_forwarded_commands"] + 200


def test_a_paused_write_delays_no_read(cluster, client):
    others, retries = [primary(cluster.entry) for _ in range(2)], cluster.entry.info("stats")["proxy_retries"]
    cluster.owner.call("CLIENT", "PAUSE", 100_000, "WRITE")
    try:
        client.send_all([["INCR", "a"]])
        eventually(lambda: cluster.owner.info("clients")["blocked_clients"], "the write to wait")
        assert cluster.entry.info("stats")["proxy_retries"] == retries + 1
        assert [other.call("GET", "a") for other in others] == [None, None]
    finally:
        cluster.owner.call("CLIENT", "UNPAUSE")
    assert client.read() == 1


@contextlib.contextmanager
def paused_writes(node):
    node.call("CLIENT", "PAUSE", 100_000, "WRITE")
    try:
        yield
    finally:
        node.call("CLIENT", "UNPAUSE")


def wait_until_blocked(node):
    eventually(lambda: node.info("clients")["blocked_clients"], "the write to wait")


@pytest.mark.parametrize("commands", [
    [["SET", "a", 1], ["SET", "b", 1]],
    [["MSET", "a", 1, "c", 1], ["SET", "b", 1]],
    [["EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "a"], ["MSET", "b", 1, "c", 1]],
    [["MULTI"], ["DEL", "b"], ["SET", "a", 1], ["SET", "b", 1], ["EXEC"]],
], ids=["commands", "split", "script", "transaction"])
def test_a_write_waits_for_an_earlier_one_on_another_shard(cluster, client, commands):
    client.check("CONFIG", "SET", "proxy-split-transactions", "yes")
    try:
        with paused_writes(cluster.owner):
            client.send_all(commands)
            wait_until_blocked(cluster.owner)
            assert cluster.entry.call("GET", "b") is None
        assert not [reply for reply in (client.read() for _ in commands) if isinstance(reply, Error)]
        assert client.call("MGET", "a", "b") == [b"1", b"1"]
    finally:
        cluster.entry.call("CONFIG", "SET", "proxy-split-transactions", "no")


def test_a_read_waits_for_an_earlier_write_on_another_shard(cluster, client):
    retries = cluster.entry.info("stats")["proxy_retries"]
    assert client.pipeline([["INCR", "{a}n"], ["INCR", "{b}n"]] * 3) == [1, 1, 2, 2, 3, 3]
    assert cluster.entry.info("stats")["proxy_retries"] == retries
    with paused_writes(cluster.owner):
        client.send_all([["SET", "a", 1], ["GET", "b"]])
        wait_until_blocked(cluster.owner)
        cluster.entry.call("SET", "b", "meanwhile")
    assert [client.read(), client.read()] == [OK, b"meanwhile"]


@pytest.mark.parametrize("choice", ["CLIENT ORDER SLOT", "CONFIG SET proxy-order slot", "CLIENT SETNAME slotward-tool"])
def test_a_bulk_load_can_give_up_the_order(cluster, client, choice):
    assert fails(client.call("CLIENT", "ORDER", "ANY"), "syntax")
    client.check(*choice.split())
    try:
        with paused_writes(cluster.owner):
            client.send_all([["SET", "a", 1], ["SET", "b", 1]])
            eventually(lambda: cluster.entry.call("GET", "b"), "the later write")
        assert [client.read(), client.read()] == [OK, OK]
    finally:
        cluster.entry.call("CONFIG", "SET", "proxy-order", "writes")


def test_pubsub_counts_the_subscribers_of_all_nodes(cluster, client):
    with contextlib.ExitStack() as stack:
        for number, node in enumerate(cluster.nodes):
            subscriber = stack.enter_context(contextlib.closing(primary(node)))
            subscriber.check("PSUBSCRIBE", f"pattern{number % 2}*")
            subscriber.check("SUBSCRIBE", "room")
            subscriber.check("SUBSCRIBE", f"own{number}")
        stack.enter_context(contextlib.closing(Client(cluster.owner))).check("SSUBSCRIBE", "a")
        for connection in (client, reader(cluster.replica)):
            assert connection.call("PUBSUB", "NUMSUB", "room", "none", "room") == [b"room", 4, b"none", 0, b"room", 4]
            assert connection.call("PUBSUB", "NUMSUB") == []
            assert connection.call("PUBSUB", "NUMPAT") == 2
            assert sorted(connection.call("PUBSUB", "CHANNELS")) == [b"own0", b"own1", b"own2", b"own3", b"room"]
            assert connection.call("PUBSUB", "CHANNELS", "r*") == [b"room"]
            assert connection.call("PUBSUB", "SHARDCHANNELS") == [b"a"]
            assert connection.call("PUBSUB", "SHARDNUMSUB", "a") == [b"a", 1]
            assert fails(connection.call("PUBSUB", "CHANNELS", "a", "b"), "wrong number")
        assert Client(cluster.entry).call("PUBSUB", "NUMSUB", "room") == [b"room", 1]


def test_info_counts_the_keys_of_all_shards(cluster, client):
    client.pipeline([["MSET", "a", 1, "b", 2], ["SET", "{a}2", 1, "EX", 1000]])
    for node in (cluster.entry, cluster.replica):
        eventually(lambda: b"db0:keys=3,expires=1," in primary(node).call("INFO"), "the totals")
    assert b"db0:keys=1," in client.pipeline([["MULTI"], ["INFO", "keyspace"], ["EXEC"]])[-1][0]


def test_search_cursors_and_settings_work_through_any_entry(cluster, client):
    client.check("FT.CREATE", "paged", "SCHEMA", "n", "NUMERIC")
    client.pipeline([["HSET", number, "n", number] for number in range(5)])
    query = ["FT.AGGREGATE", "paged", "*", "SORTBY", "1", "@n", "WITHCURSOR", "COUNT", "1"]
    cursor = primary(cluster.replica).call(*query)[1]
    client.check(*query)
    pages = [primary(node).check("FT.CURSOR", "READ", "paged", cursor)[0] for node in cluster.nodes]
    assert [page[1] for page in pages] == [[b"n", b"%d" % number] for number in range(1, 5)]
    client.check("FT.CONFIG", "SET", "TIMEOUT", 54321)
    assert all(Client(node).call("FT.CONFIG", "GET", "TIMEOUT")[0][1] == b"54321" for node in cluster.nodes)
    for timeout, node in enumerate(cluster.nodes, 54322):
        primary(node).check("CONFIG", "SET", "search-timeout", timeout)
        assert primary(node).call("FT.CONFIG", "GET", "TIMEOUT")[0][1] == b"%d" % timeout


def test_a_large_reply_evicts_no_client_of_the_owner(cluster, client):
    client.check("SET", "a", "x" * 1_000_000)
    idle = Client(cluster.owner)
    idle.check("CONFIG", "SET", "maxmemory-clients", "1mb")
    try:
        assert len(client.call("MGET", *"a" * 60)) == 60 and idle.check("PING")
    finally:
        cluster.owner.call("CONFIG", "SET", "maxmemory-clients", 0)
