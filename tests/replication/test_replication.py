"""Replicas without sentinels: REPLICAOF, synchronisation, WAIT, and a real Redis on either side."""

import contextlib
import os
import pathlib
import signal
import socket
import threading

import pytest
import redis

from support.harness import HOST, eventually
from support.resp import Connection, encode
from long.torture_world import Recorder

pytestmark = pytest.mark.usefixtures("production_workers")


def digest(process):
    return process.call("DEBUG", "DIGEST")


def linked(replica):
    replication = replica.info("replication")
    return replication["role"] == "slave" and replication["master_link_status"] == "up"


def follow(replica, master):
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: linked(replica), f"{replica.port} to follow {master.port}")


def same_offset(master, replica):
    ours = master.info("replication")["master_repl_offset"]
    theirs = replica.info("replication")
    return theirs.get("slave_repl_offset", theirs["master_repl_offset"]) >= ours


def same_data(master, replica):
    eventually(lambda: same_offset(master, replica), "the replica to catch up")
    eventually(lambda: digest(master) == digest(replica), "equal digests")
    assert master.call("DBSIZE") == replica.call("DBSIZE")


READ = {
    "string": lambda client, key: client.get(key),
    "list": lambda client, key: client.lrange(key, 0, -1),
    "set": lambda client, key: sorted(client.smembers(key)),
    "hash": lambda client, key: sorted(client.hgetall(key).items()),
    "zset": lambda client, key: client.zrange(key, 0, -1, withscores=True),
    "stream": lambda client, key: client.xrange(key),
}


def content(process):
    """Everything in database 0, read by its type."""
    client, held = process.client(encoding_errors="surrogateescape"), {}
    for key in client.scan_iter(count=1000):
        kind = client.type(key)
        kind = kind.decode() if isinstance(kind, bytes) else kind
        if kind != "none":
            held[key] = READ[kind](client, key)
    return held


def same_content(master, replica):
    """As `same_data`, between servers of two makes, whose digests are their own."""
    eventually(lambda: same_offset(master, replica), "the replica to catch up")
    eventually(lambda: content(master) == content(replica), "equal contents")


def fill(process, count=2000):
    """Keys of every type, some that expire, compact and large ones."""
    pipe = process.client().pipeline(transaction=False)
    for n in range(count):
        pipe.set(f"s:{n}", f"value {n}" * (n % 5 + 1))
        pipe.hset(f"h:{n % 50}", f"f{n}", n)
        pipe.rpush(f"l:{n % 50}", f"item {n}")
        pipe.sadd(f"set:{n % 50}", n if n % 2 else f"m{n}")
        pipe.zadd(f"z:{n % 50}", {f"m{n}": n / 3})
        if n % 7 == 0:
            pipe.expire(f"s:{n}", 10_000)
    pipe.set("blob", b"\x00\xff" * 100_000)
    pipe.set("number", 12345)
    pipe.execute()


class Writer(threading.Thread):
    """Writes of every kind until it is told to stop."""

    def __init__(self, process):
        super().__init__()
        self.client = process.client()
        self.stopping = threading.Event()
        self.failure = None

    def run(self):
        number = 0
        try:
            while not self.stopping.is_set():
                pipe = self.client.pipeline(transaction=False)
                for _ in range(20):
                    number += 1
                    pipe.incr("counter")
                    pipe.rpush("queue", number)
                    pipe.lpop("queue") if number % 2 else None
                    pipe.sadd("pool", number)
                    pipe.spop("pool") if number % 3 == 0 else None
                    pipe.zincrby("board", 1.5, f"p{number % 20}")
                    pipe.hset("state", f"f{number % 100}", number)
                    pipe.set(f"short:{number % 50}", number, px=500)
                    pipe.mset({f"a:{number % 9}": number, f"b:{number % 9}": number})
                pipe.execute()
        except redis.RedisError as error:
            self.failure = error

    def finish(self):
        self.stopping.set()
        self.join()
        assert self.failure is None, self.failure


@pytest.fixture
def pair(start_node):
    options = ("--enable-debug-command", "yes")
    return start_node(*options), start_node(*options)


def test_a_full_synchronisation_under_writes_brings_everything(pair):
    master, replica = pair
    fill(master)
    replica.call("SET", "stale", "must go")
    writer = Writer(master)
    writer.start()
    follow(replica, master)
    writer.finish()
    same_data(master, replica)
    assert replica.call("GET", "stale") is None
    assert master.info("stats")["sync_full"] == 1
    assert replica.call("TTL", "s:7") > 0


def threads(process):
    names = set()
    for task in pathlib.Path(f"/proc/{process.pid}/task").glob("*/comm"):
        # It may end at this moment.
        with contextlib.suppress(OSError):
            names.add(task.read_text().strip())
    return names


def test_a_synchronisation_that_is_given_up_leaves_nothing_behind(pair):
    master, replica = pair
    fill(master)
    replica.call("SET", "own", "stays")
    master.call("CONFIG", "SET", "rdb-key-save-delay", 10_000)
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: "bulk" in threads(master) and "load" in threads(replica), "the data set to be sent")
    replica.call("REPLICAOF", "NO", "ONE")
    assert replica.call("GET", "own") == "stays"
    eventually(lambda: not {"snapshot", "bulk"} & threads(master), "the master to stop")
    eventually(lambda: "load" not in threads(replica), "the replica to stop")
    master.call("CONFIG", "SET", "rdb-key-save-delay", 0)
    follow(replica, master)
    same_data(master, replica)


def test_a_master_that_falls_silent_while_it_sends_its_data_is_left(start_node):
    replica = start_node("--repl-timeout", "1")
    with socket.create_server((HOST, 0)) as listener:
        replica.call("REPLICAOF", HOST, listener.getsockname()[1])
        for _ in range(2):
            link, _ = listener.accept()
            with link, link.makefile("rb") as received:
                while (word := received.readline()) != b"PSYNC\r\n":
                    assert word, "the replica ended the handshake"
                    if word in (b"PING\r\n", b"REPLCONF\r\n"):
                        link.sendall(b"+OK\r\n")
                link.sendall(b"+FULLRESYNC %b 0\r\n$EOF:%b\r\nREDIS0010" % (b"a" * 40, b"m" * 40))
                # It says that it is there, until it has waited for long enough.
                received.read()


def test_a_replica_that_was_away_resumes(pair):
    master, replica = pair
    fill(master, 200)
    follow(replica, master)
    writer = Writer(master)
    writer.start()
    for _ in range(5):
        # The link breaks; the replica comes back by itself.
        eventually(lambda: master.call("CLIENT", "KILL", "TYPE", "replica") == 1, "a link to break")
        eventually(lambda: linked(replica), "the link to come back")
        # It may take a moment until the end of the last one is seen.
        eventually(lambda: replica.call("CLIENT", "KILL", "TYPE", "master") == 1, "a link to break")
        eventually(lambda: linked(replica), "the link to come back")
    writer.finish()
    same_data(master, replica)
    stats = master.info("stats")
    assert stats["sync_full"] == 1 and stats["sync_partial_ok"] >= 1, stats


def test_a_replica_that_is_behind_catches_up_in_order(start_node):
    """What has piled up is applied by several threads."""
    options = ["--enable-debug-command", "yes"]
    master, replica = start_node(*options), start_node(*options)
    follow(replica, master)
    replica.signal(signal.SIGSTOP)
    try:
        # Each key's value tells the order in which its commands came.
        connection = Connection(master.port)
        for start in range(0, 60_000, 1000):
            batch = [encode(["APPEND", f"text:{n % 997}", f"{n}."]) + encode(["RPUSH", f"list:{n % 97}", n])
                     for n in range(start, start + 1000)]
            batch.append(encode(["MSET", "one", start, "two", start]) + encode(["SELECT", start // 1000 % 2]))
            connection.send(b"".join(batch))
            for _ in range(2 * len(batch)):
                connection.read()
    finally:
        replica.signal(signal.SIGCONT)
    same_data(master, replica)
    assert master.info("stats")["sync_full"] == 1


def test_what_a_client_sends_at_once_travels_in_its_order(start_node):
    master = start_node()
    recorder, waiting, client = Recorder(master.port), Connection(master.port), Connection(master.port)
    eventually(lambda: master.info("replication")["connected_slaves"] == 1, "the recorder to follow")
    waiting.send(encode(["BLPOP", "queue", "0"]))
    eventually(lambda: master.info("clients")["blocked_clients"] == 1, "the client to wait")
    recorder.mark()
    sent = [
        "SET a 1", "GET a", "INCR a", "SET b 2 PX 100000", "SET a 3", "HSET h f v", "GET b", "MSET a 4 b 5", "SET b 6",
        "RPUSH queue job", "SET a 7", "SET b " + "x" * 3000, "SET a 8", "SELECT 1", "SET a 9", "SELECT 0", "SET b 10",
        "MULTI", "SET a 11", "SET b 12", "EXEC", "SET c 13", "DEL a", "SADD s m", "SORT s ALPHA STORE c", "INCR b"]
    client.send(b"".join(encode(command.split()) for command in sent))
    replies = [client.read() for _ in sent]
    assert replies[2] == 2 and replies[-1] == 13
    assert waiting.read() == [b"queue", b"job"]
    end = master.info("replication")["master_repl_offset"]
    eventually(lambda: recorder.next > end, "the recorder to have it all")
    told = [b" ".join(words[:2]).decode() for _, words in recorder.commands() if words[0] != b"PING"]
    assert told == [
        "SELECT 0", "SET a", "INCR a", "SET b", "SET a", "HSET h", "MSET a", "SET b", "RPUSH queue", "LPOP queue",
        "SET a", "SET b", "SET a", "SELECT 1", "SET a", "SELECT 0", "SET b", "MULTI", "SET a", "SET b", "EXEC", "SET c",
        "DEL a", "SADD s", "SORT s", "INCR b"]


def test_wait_role_and_read_only(pair):
    master, replica = pair
    assert master.call("ROLE")[0] == "master"
    assert master.call("WAIT", 1, 1) == 0
    follow(replica, master)
    eventually(lambda: master.info("replication")["connected_slaves"] == 1, "the replica to be listed")
    writer = master.client(single_connection_client=True)
    assert writer.set("a", "1") and writer.wait(1, 30_000) == 1
    assert replica.call("GET", "a") == "1"
    role = replica.call("ROLE")
    assert role[0] == "slave" and role[1] == HOST and int(role[2]) == master.port
    with pytest.raises(redis.ReadOnlyError):
        replica.call("SET", "a", "2")
    entry = master.info("replication")["slave0"]
    assert entry["port"] == replica.port and entry["state"] == "online"
    replica.call("REPLICAOF", "NO", "ONE")
    assert replica.call("ROLE")[0] == "master"
    assert replica.call("SET", "a", "3")


def test_a_transaction_may_change_the_master(pair):
    master, replica = pair
    master.call("SET", "key", "value")
    pipe = replica.client().pipeline()
    pipe.replicaof(HOST, master.port)
    pipe.info("replication")
    assert pipe.execute()[1]["master_link_status"] == "down"
    eventually(lambda: linked(replica) and replica.call("GET", "key") == "value", "the data to come")
    pipe.replicaof("NO", "ONE")
    pipe.get("key")
    assert pipe.execute() == ["OK", "value"]
    assert replica.call("ROLE")[0] == "master" and replica.call("SET", "key", "own")


def test_keys_of_a_writable_replicas_clients_end(pair):
    master, replica = pair
    follow(replica, master)
    replica.call("CONFIG", "SET", "replica-read-only", "no")
    replica.client().mset({"own": 1, "stays": 1})
    replica.call("PEXPIRE", "own", 100)
    eventually(lambda: replica.call("DBSIZE") == 1, "the key to go")
    # What its master has let end is no more, even before that is told.
    master.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    master.call("SET", "counter", 5, "PX", 1)
    eventually(lambda: replica.call("DBSIZE") == 2 and not replica.call("EXISTS", "counter"), "the key to run out")
    assert (replica.call("INCR", "counter"), replica.call("TTL", "counter")) == (1, -1)


def test_expiry_reaches_the_replica_as_a_deletion(pair):
    master, replica = pair
    follow(replica, master)
    master.call("SET", "brief", "1", "PX", "100")
    master.call("SET", "hash{1}", "x", "EX", "1000")
    eventually(lambda: replica.call("EXISTS", "brief") == 0, "the key to go on the replica")
    eventually(lambda: master.call("DBSIZE") == replica.call("DBSIZE") == 1, "the key to go on both")
    same_data(master, replica)


def test_a_pause_that_ends_in_the_middle_of_a_batch(pair):
    """Who writes in the place of a key that a pause has only hidden must not leave that key to the replicas."""
    master, replica = pair
    follow(replica, master)
    client = master.client()
    client.mset({"{t}a": "x" * 3000, "{t}b": "y" * 3000})
    names = [f"key{number}" for number in range(8)]
    for attempt in range(3):
        pipe = client.pipeline(transaction=False)
        for name in names:
            pipe.delete(name)
            pipe.set(name, "a string", px=20)
        pipe.execute()
        client.client_pause(60, all=False)
        # The batch begins in the pause, and its reads take until after the end.
        for _ in range(12):
            pipe.execute_command("LCS", "{t}a", "{t}b", "LEN")
        for name in names:
            pipe.hset(name, "field", attempt)
        pipe.execute()
    same_data(master, replica)


def test_a_replica_of_a_replica(start_node):
    options = ("--enable-debug-command", "yes")
    first, second, third = (start_node(*options) for _ in range(3))
    fill(first, 300)
    follow(second, first)
    follow(third, second)
    writer = Writer(first)
    writer.start()
    eventually(lambda: int(first.call("GET", "counter") or 0) > 500, "some writes")
    writer.finish()
    same_data(first, second)
    same_data(first, third)


def test_a_replicas_replica_goes_on_when_masters_change(start_node):
    nodes = [start_node() for _ in range(3)]
    masters, last = nodes[:2], nodes[2]
    follow(masters[1], masters[0])
    follow(last, masters[0])
    copied = [node.info("stats")["sync_full"] for node in nodes]
    for number in range(1, 31):
        old, new = masters
        new.call("REPLICAOF", "NO", "ONE")
        # The old master's replica must not get this before it knows whose it is.
        new.call("SET", "number", number)
        old.call("REPLICAOF", HOST, new.port)
        eventually(lambda now=str(number): last.call("GET", "number") == now, "the write")
        masters.reverse()
    assert [node.info("stats")["sync_full"] for node in nodes] == copied


def test_flushall_and_databases_travel(pair):
    master, replica = pair
    follow(replica, master)
    master.client(db=3).set("three", "3")
    master.call("SET", "zero", "0")
    same_data(master, replica)
    assert replica.client(db=3).get("three") == "3"
    master.client(db=3).flushdb()
    same_data(master, replica)
    master.call("FLUSHALL")
    same_data(master, replica)
    assert replica.call("DBSIZE") == 0


def test_what_ends_between_two_exchanges_of_databases(pair):
    master, replica = pair
    follow(replica, master)
    client = master.client()
    client.execute_command("DEBUG", "SET-ACTIVE-EXPIRE", "0")
    client.set("key", "stays")
    master.client(db=1).set("key", "goes", px=1)
    client.execute_command("DEBUG", "SLEEP", "0.01")
    # SCAN removes the one that has ended, which lies in database 0 only for this moment.
    pipe = client.pipeline()
    pipe.execute_command("SWAPDB", 0, 1)
    pipe.scan(0)
    pipe.execute_command("SWAPDB", 0, 1)
    pipe.execute()
    same_data(master, replica)
    assert replica.client().get("key") == "stays"


def test_a_replica_loads_no_log_of_older_data(start_node):
    """After a full synchronisation the log begins anew, which takes a moment."""
    debug = ("--enable-debug-command", "yes")
    master, replica = start_node(*debug), start_node("--appendonly", "yes", *debug)
    fill(master)
    for attempt in range(5):
        replica.call("REPLICAOF", "NO", "ONE")
        replica.call("SET", "stray", attempt)
        follow(replica, master)
        replica.call("DEBUG", "LOADAOF")
        same_data(master, replica)


def test_authentication_on_the_link(start_node):
    master = start_node("--requirepass", "secret")
    replica = start_node("--masterauth", "secret")
    master.call("SET", "a", "1", password="secret")
    follow(replica, master)
    eventually(lambda: replica.call("GET", "a") == "1", "the key to arrive")


def test_a_real_redis_can_follow_us(start_node, start_redis):
    master, replica = start_node("--enable-debug-command", "yes"), start_redis()
    fill(master)
    writer = Writer(master)
    writer.start()
    follow(replica, master)
    writer.finish()
    same_content(master, replica)
    # And resume after a broken link.
    master.call("CLIENT", "KILL", "TYPE", "replica")
    master.call("SET", "after", "1")
    eventually(lambda: replica.call("GET", "after") == "1", "the write to arrive")
    same_content(master, replica)


def test_we_can_follow_a_real_redis(start_node, start_redis):
    master = start_redis("--repl-diskless-sync-delay", "0")
    replica = start_node("--enable-debug-command", "yes")
    fill(master)
    writer = Writer(master)
    writer.start()
    follow(replica, master)
    writer.finish()
    same_content(master, replica)


def handed_over(old, new):
    """Waits until the two have changed their roles, and looks at what they hold."""
    eventually(lambda: old.info("replication")["master_failover_state"] == "no-failover", "the handover to end")
    eventually(lambda: linked(old), "the old master to follow")
    assert new.info("replication")["role"] == "master"


def test_failover_loses_no_write(pair):
    master, replica = pair
    fill(master)
    follow(replica, master)
    master.wait_replicated(1)
    written = []

    def write():
        client = master.client()
        try:
            for number in range(1_000_000):
                client.set(f"written:{number}", number)
                written.append(number)
        except redis.ReadOnlyError:
            pass

    writer = threading.Thread(target=write)
    writer.start()
    eventually(lambda: len(written) > 100, "some writes")
    master.call("FAILOVER", "TO", HOST, replica.port, "TIMEOUT", 30000)
    writer.join()
    handed_over(master, replica)
    reader = replica.client()
    assert [number for number in written if not reader.exists(f"written:{number}")] == []
    assert replica.info("stats")["sync_partial_ok"] == 1
    same_data(replica, master)


def test_failover_with_conditions(pair):
    master, replica = pair
    with pytest.raises(redis.ResponseError, match="requires connected replicas"):
        master.call("FAILOVER")
    follow(replica, master)
    master.wait_replicated(1)
    for words, why in [
        (["TO", HOST, 1], "is not a replica"), (["ABORT"], "No failover in progress"), (["FORCE"], "requires both"),
        (["TO", HOST], "syntax"), (["TIMEOUT", 0], "greater than 0"),
    ]:
        with pytest.raises(redis.ResponseError, match=why):
            master.call("FAILOVER", *words)
    with pytest.raises(redis.ResponseError, match="is a replica"):
        replica.call("FAILOVER")
    replica.signal(signal.SIGSTOP)
    master.call("SET", "not", "there")
    master.call("FAILOVER", "TIMEOUT", 60000)
    assert master.info("replication")["master_failover_state"] == "waiting-for-sync"
    assert master.call("GET", "not") == "there"
    master.call("FAILOVER", "ABORT")
    master.call("SET", "still", "master")
    eventually(lambda: master.call("FAILOVER", "TO", HOST, replica.port, "TIMEOUT", 50, "FORCE"), "the abort to end")
    eventually(lambda: master.info("replication")["role"] == "slave", "the time to pass")
    assert master.info("replication")["master_failover_state"] == "failover-in-progress"
    os.kill(replica.pid, signal.SIGCONT)
    handed_over(master, replica)
    assert replica.call("GET", "still") == "master"


def test_a_real_redis_hands_over_to_us_and_back(start_node, start_redis):
    ours, theirs = start_node(), start_redis()
    fill(theirs, 500)
    follow(ours, theirs)
    eventually(lambda: same_offset(theirs, ours), "the replica to catch up")
    theirs.call("FAILOVER")
    handed_over(theirs, ours)
    ours.call("SET", "now", "ours")
    same_content(ours, theirs)
    ours.call("FAILOVER")
    handed_over(ours, theirs)
    same_content(theirs, ours)


def test_a_replica_loads_at_normal_priority(start_node):
    """At a low priority, a full sync on a busy host takes minutes."""
    master, replica = start_node(), start_node("--key-load-delay", 30_000_000)
    master.call("SET", "k", "v")
    replica.call("REPLICAOF", HOST, master.port)

    def loaders():
        threads = pathlib.Path(f"/proc/{replica.pid}/task").iterdir()
        found = [int(thread.name) for thread in threads if (thread / "comm").read_text() == "load\n"]
        return len(found) > 1 and found

    priorities = {os.getpriority(os.PRIO_PROCESS, thread) for thread in eventually(loaders, "the load")}
    assert priorities == {os.getpriority(os.PRIO_PROCESS, replica.pid)}
