"""What a stop, a file or another server's stream must not lose or change in silence."""

import concurrent.futures
import contextlib
import pathlib
import signal
import socket
import threading
import time

import pytest
import redis

from support import harness
from support.harness import HOST, PlainGroup, Process, eventually, free_port, peers, run_binary
from support.resp import Connection, encode

MODULE_KEY = (b"\x07\x01m\x81~\x8a\r4\xd3M\x00\x00\x02\x05\x00")  # Of the type fooNNNNNA.
DATA = b"REDIS0010\xfe\x00\x00\x04kept\x05value%b\xff" + bytes(8)
EMPTY = b"REDIS0010\xff" + bytes(8)


def linked(replica):
    return replica.info("replication")["master_link_status"] == "up"


def follow(replica, master):
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: linked(replica), "the replica to be linked")


@contextlib.contextmanager
def standing_still(process):
    process.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.signal(signal.SIGCONT)


def write_much(port, count=3000):
    """So many answered writes, more than the sockets between two nodes take."""
    connection = Connection(port)
    connection.send(b"".join(encode(["SET", f"key{number}", "x" * 5000]) for number in range(count)))
    assert all(bytes(connection.read()) == b"OK" for _ in range(count))
    connection.close()
    return count


# --- the end of a master

def is_refused(writer):
    with pytest.raises(redis.RedisError):
        writer.set("a", 1)


@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_master_that_is_stopped_waits_for_a_lagging_replica(start_node):
    master, replica = start_node(), start_node()
    follow(replica, master)
    writer = master.client(socket_timeout=None)
    with standing_still(replica):
        count = write_much(master.port)
        master.signal(signal.SIGTERM)
        eventually(lambda: master.info("server").get("shutdown_in_milliseconds", 0) > 0,
                   "the master to wait")
        assert master.call("GET", "key0"), "reads are served"
        held = threading.Thread(target=is_refused, args=(writer,))
        held.start()
    assert master.process.wait(harness.DEADLINE_S) == 0
    held.join()
    assert "1 of 1 replicas are in sync when shutting down" in master.log
    eventually(lambda: replica.call("DBSIZE") == count, "the replica to have all that was answered")


def test_a_shutdown_waits_no_longer_than_it_is_told_and_can_be_taken_back(start_node):
    master, replica = start_node("--shutdown-timeout", "100"), start_node()
    follow(replica, master)
    with standing_still(replica):
        write_much(master.port)
        asking = Connection(master.port)
        asking.send(encode(["SHUTDOWN"]))
        eventually(lambda: master.info("server").get("shutdown_in_milliseconds", 0) > 0,
                   "the master to wait")
        # A supervisor that repeats itself does not cost the data.
        master.signal(signal.SIGTERM)
        eventually(lambda: "Received SIGTERM again" in master.log, "the signal to be seen")
        assert master.call("SHUTDOWN", "ABORT")
        assert b"Errors trying to SHUTDOWN" in bytes(asking.read())
        assert master.call("SET", "a", 1), "writes go on"
        assert "shutdown_in_milliseconds" not in master.info("server")
        master.call("CONFIG", "SET", "shutdown-timeout", 1)
        with pytest.raises(redis.ConnectionError):
            master.call("SHUTDOWN")
        assert master.process.wait(harness.DEADLINE_S) == 0
    assert "Lagging replica" in master.log
    assert "0 of 1 replicas are in sync when shutting down" in master.log


def test_a_stopped_master_of_a_group_waits_for_a_successor(folder):
    group = PlainGroup(folder, nodes=2)
    try:
        group.start()
        master = group.wait_settled()
        (replica,) = (node for node in group.nodes if node is not master)
        with standing_still(replica):
            count = write_much(master.port)
            master.signal(signal.SIGTERM)
            eventually(lambda: master.info("server").get("shutdown_in_milliseconds", 0) > 0,
                       "the master to wait")
        assert master.process.wait(harness.DEADLINE_S) == 0
        eventually(lambda: replica.info("replication")["role"] == "master", "a new master")
        assert replica.call("DBSIZE") >= count
    finally:
        group.kill()
        harness.assert_no_panic(group.nodes + group.sentinels)


# --- files

def data_file(folder, content, name="dump.rdb"):
    path = pathlib.Path(folder) / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


@pytest.mark.parametrize("why, content, words", [
    ("a module's key", DATA % MODULE_KEY, 'the key "m" holds a value of the module type fooNNNNNA'),
    ("a module's other data", DATA % b"\xf7\x81~\x8a\r4\xd3M\x00\x00\x02\x01\x02\x07\x00",
     "found data of the module type fooNNNNNA"),
    ("a younger type", b"REDIS0017\x40\x03key" + bytes(8), "unknown RDB version 17"),
    ("functions that do not load", DATA % b"\xf5\x09#!lua x=y", "a function library"),
])
def test_a_file_that_cannot_be_kept_whole_ends_the_start(folder, why, content, words):
    base = "appendonlydir/appendonly.aof.1.base.rdb"
    for name, options in [("dump.rdb", ()), (base, ("--appendonly", "yes"))]:
        place = pathlib.Path(folder) / f"node-{len(options)}"
        path = data_file(place, content, name)
        if options:
            data_file(place, b"file appendonly.aof.1.base.rdb seq 1 type b\n",
                      "appendonlydir/appendonly.aof.manifest")
        status, out, err = run_binary("server", "--port", free_port(), "--dir", place, *options)
        assert status != 0 and words in out + err, f"{why}: {out}{err}"
        assert path.read_bytes() == content, why
    status, out, err = run_binary("check", "rdb", path)
    assert status != 0 or "function" in words, f"{why}: {out}{err}"


def test_an_operator_may_leave_out_what_modules_kept(folder, start_node):
    port = free_port()
    content = DATA % MODULE_KEY
    data_file(pathlib.Path(folder) / f"node-{port}", content)
    node = start_node("--module-data", "skip", "--save", "3600 1", port=port)
    assert node.call("KEYS", "*") == ["kept"]
    node.call("SET", "more", 1)
    assert node.stop() == 0
    (kept,) = node.folder.glob("dump.rdb.with-modules-*")
    assert kept.read_bytes() == content != (node.folder / "dump.rdb").read_bytes()


def test_empty_module_data_do_not_prevent_a_load(folder, start_node):
    port = free_port()
    nothing = b"\xf7\x81~\x8a\r4\xd3M\x00\x00\x02\x01\x02\x00\x00"
    data_file(pathlib.Path(folder) / f"node-{port}", DATA % nothing)
    assert start_node(port=port).call("GET", "kept") == "value"


# --- another server's stream

class Master(threading.Thread):
    """A master of few words: gives everybody its data set, and then these commands."""

    def __init__(self, commands=(), data=EMPTY):
        super().__init__(daemon=True)
        self.listener = socket.create_server((HOST, 0))
        self.port = self.listener.getsockname()[1]
        self.commands = b"".join(encode(command.split(" ")) for command in commands)
        self.data = data
        self.asked = []
        self.start()

    def run(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, link):
        with contextlib.suppress(OSError, ValueError), link, link.makefile("rb") as received:
            while True:
                while (line := received.readline()) == b"\n":
                    pass  # It is there, and loads.
                count = int(line[1:])
                words = [received.read(int(received.readline()[1:]) + 2)[:-2] for _ in range(count)]
                if words[0] == b"PSYNC":
                    self.asked.append(words[1])
                    link.sendall(b"+FULLRESYNC %b 0\r\n$%d\r\n%b" % (b"a" * 40, len(self.data), self.data))
                    link.sendall(self.commands)
                elif words[:2] != [b"REPLCONF", b"ACK"]:
                    link.sendall(b"+OK\r\n")


@pytest.mark.parametrize("deletion", ["TRIMSLOTS RANGES 2 0 9 15490 15499", "CLUSTER FLUSHSLOT 15495"])
def test_a_replica_deletes_a_slot_that_its_clients_contend_for(start_node, deletion):
    replica = start_node("--io-threads", 4)
    master = Master(["SETRANGE a 1000000 x", "SET b 1", deletion] * 100 + ["SET end 1"])

    def read():
        # A deadlocked or starved deletion never ends, so both limits only precede the test's own timeout.
        reader, deadline = Connection(replica.port, timeout=60), time.monotonic() + 300
        while reader.call("EXISTS", "end") != 1:
            assert time.monotonic() < deadline, "the readers starve the replication stream"
            reader.send(encode(["BITCOUNT", "a"]) * 16)
            for _ in range(16):
                reader.read()

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        readers = [pool.submit(read) for _ in range(8)]
        replica.call("REPLICAOF", HOST, master.port)
        for reader in readers:
            reader.result()
    assert sorted(replica.call("KEYS", "*")) == ["b", "end"]


@pytest.mark.parametrize("why, commands, words", [
    ("unknown", ["SET a 1", "NEWWRITE s MEMBERS 1 x", "SET b 2"],
     "the command 'NEWWRITE' of the master cannot be applied: unknown command"),
    ("unknown in a transaction", ["SET a 1", "MULTI", "SET b 2", "NEWWRITE s MEMBERS 1 x", "EXEC"],
     "the command 'NEWWRITE' of the master"),
    ("failing", ["SET a 1", "LPUSH a x"], "the command 'lpush' of the master cannot be applied: WRONGTYPE"),
    ("too short", ["SET a 1", "SET b"], "the command 'set' of the master"),
])
def test_a_command_that_cannot_be_applied_stops_the_link(start_node, why, commands, words):
    replica, master = start_node(), Master(commands)
    replica.call("REPLICAOF", HOST, master.port)

    def refused():
        return replica.info("replication").get("slotward_master_link_refusal", "")
    assert eventually(refused, "the refusal to show").startswith(words), why
    assert words in replica.log
    info = replica.info("replication")
    assert info["master_link_status"] == "down", why
    assert replica.call("MGET", "a", "b") == ["1", None], "what came before it is there, and nothing of it"


def test_a_link_that_was_stopped_begins_anew_with_everything(start_node):
    replica, master = start_node(), Master(["NEWWRITE s MEMBERS 1 x"])
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: "NEWWRITE" in str(replica.info("replication")), "the refusal to show")
    master.commands = encode(["SET", "a", "1"])
    eventually(lambda: len(master.asked) == 2, "the next attempt")
    assert master.asked[1] == b"?"
    eventually(lambda: replica.call("GET", "a") == "1", "the link to go on")
    assert "slotward_master_link_refusal" not in replica.info("replication")


def test_a_data_set_that_cannot_be_kept_is_not_taken(start_node):
    replica, master = start_node(), Master(data=DATA % MODULE_KEY)
    replica.call("SET", "old", 1)
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: "fooNNNNNA" in str(replica.info("replication")), "the refusal to show")
    assert replica.call("GET", "old") == "1"
    assert len(master.asked) == 1


def test_old_and_young_servers_are_followed(start_node):
    """Scripts as Redis 4 sends them, hashes as Redis 8.10 does."""
    text = b"return redis.call('SET', KEYS[1], ARGV[1])"
    data = b"REDIS0008\xfa\x03lua" + bytes([len(text)]) + text + b"\xff" + bytes(8)
    sha = start_node().call("SCRIPT", "LOAD", text)
    master = Master([f"EVALSHA {sha} 1 script done", "HSETC hash a b 1 2"], data)
    replica = start_node()
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: replica.call("HGETALL", "hash") == {"a": "1", "b": "2"}, "the hash")
    assert replica.call("GET", "script") == "done"
    assert linked(replica)


def test_fields_that_end_come_from_valkey(folder, start_node):
    if "valkey-9.1" not in peers():
        pytest.skip("there is no Valkey 9.1 on this machine")
    port = free_port()
    master = Process([peers()["valkey-9.1"], "--port", port, "--save", "", "--bind", HOST], port,
                     pathlib.Path(folder) / "valkey").start()
    try:
        master.call("HSET", "hash", "a", 1, "b", 2)
        master.call("HPEXPIREAT", "hash", 4_000_000_000_000, "FIELDS", 1, "a")
        replica = start_node()
        follow(replica, master)
        times = ["HPEXPIRETIME", "hash", "FIELDS", 2, "a", "b"]
        assert replica.call(*times) == [4_000_000_000_000, -1]
        master.call("HPEXPIREAT", "hash", 4_000_000_000_001, "FIELDS", 1, "b")
        eventually(lambda: replica.call(*times)[1] == 4_000_000_000_001, "the change to arrive")
        assert linked(replica)
        # The other way round, too.
        other = start_node()
        other.call("HSET", "hash", "a", 1, "b", 2)
        other.call("HPEXPIREAT", "hash", 4_000_000_000_002, "FIELDS", 1, "a")
        master.call("REPLICAOF", HOST, other.port)
        eventually(lambda: master.call(*times) == [4_000_000_000_002, -1], "Valkey to follow")
        master.call("REPLICAOF", "NO", "ONE")
        master.call("HPEXPIREAT", "hash", 4_000_000_000_001, "FIELDS", 2, "a", "b")
        store = pathlib.Path(folder) / "store"
        status, out, err = run_binary("backup", store, "--cluster", master.address)
        assert status == 0, out + err
        target = start_node()
        status, out, err = run_binary("restore", store, "--cluster", target.address)
        assert status == 0, out + err
        assert target.call(*times) == [4_000_000_000_001, 4_000_000_000_001]
    finally:
        master.kill()


# --- tools that copy

def copied(port, *options):
    """What a tool gets that asks for no more than a data set, up to the end of the connection."""
    link = Connection(port, timeout=20)
    for words in [("rdb-only", "1"), *options]:
        assert bytes(link.call("REPLCONF", *words)) == b"OK", words
    link.send(encode(["PSYNC", "?", "-1"]))
    everything = link.file.read()
    link.close()
    return everything


def test_a_tool_gets_the_data_set_it_asks_for_and_then_the_end(start_node):
    node = start_node()
    node.call("SET", "some-key", 1)
    node.call("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() end)")
    for why, options, has_key, has_function in [
        ("all of it", [("capa", "eof")], True, True),
        ("through a file", [], True, True),
        ("functions", [("capa", "eof"), ("rdb-filter-only", "functions")], False, True),
        ("functions, in a file", [("rdb-filter-only", "functions")], False, True),
        ("nothing", [("capa", "eof"), ("rdb-filter-only", "")], False, False),
    ]:
        data = copied(node.port, *options)
        assert b"REDIS" in data, why
        assert (b"some-key" in data, b"name=lib" in data) == (has_key, has_function), why
    link = Connection(node.port)
    assert b"Unsupported rdb-filter-only option: keys" in bytes(
        link.call("REPLCONF", "rdb-filter-only", "keys"))
    link.close()
    assert node.stop() == 0, "nobody waits for who only copies"
