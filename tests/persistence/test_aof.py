"""The append-only log: what was acknowledged is there after a kill, a full disk, a rewrite; Redis reads
ours, we read Redis's."""

import os
import resource
import shutil
import socket
import threading

import pytest
import redis

from support.harness import HOST, eventually, node, peers, real_redis, run_binary
from support.resp import encode
from replication.test_replication import content, digest, follow, linked

pytestmark = pytest.mark.usefixtures("production_workers")

# How often a writer is killed; `KILLS=200` for the long run.
KILLS = int(os.environ.get("KILLS", "5"))
LOG = ["--appendonly", "yes", "--save", "", "--enable-debug-command", "yes"]


def folder_of(process):
    return process.folder / "appendonlydir"


def manifest(process):
    return (folder_of(process) / "appendonly.aof.manifest").read_text().splitlines()


def rewrite(process):
    process.call("BGREWRITEAOF")
    rewritten(process)


def rewritten(process):
    def done():
        persistence = process.info("persistence")
        return not persistence["aof_rewrite_in_progress"] and not persistence["aof_rewrite_scheduled"]
    eventually(done, "the rewrite to end")
    assert process.info("persistence")["aof_last_bgrewrite_status"] == "ok"


def fill(process, count=200):
    client = process.client()
    with client.pipeline(transaction=False) as pipeline:
        for number in range(count):
            pipeline.set(f"string:{number}", number)
            pipeline.rpush(f"list:{number % 7}", number, f"element {number}")
            pipeline.sadd(f"set:{number % 5}", number)
            pipeline.hset(f"hash:{number % 3}", f"field {number}", number)
            pipeline.zadd(f"zset:{number % 4}", {f"member {number}": number / 3})
            pipeline.xadd("stream", {"number": number})
        pipeline.pexpire("string:1", 10_000_000)
        pipeline.execute()


class Writer(threading.Thread):
    """Counts up a key of its own, several requests at a time, until the server is gone."""

    def __init__(self, process, name):
        super().__init__(daemon=True)
        self.port, self.name_of_key, self.acknowledged = process.port, name, 0
        self.start()

    def run(self):
        request = f"INCR {self.name_of_key}\r\n".encode() * 4
        try:
            with socket.create_connection((HOST, self.port)) as wire, wire.makefile("rb") as replies:
                while True:
                    wire.sendall(request)
                    for _ in range(4):
                        line = replies.readline()
                        if not line.startswith(b":") or not line.endswith(b"\n"):
                            return
                        self.acknowledged = int(line[1:])
        except OSError:
            pass


def test_always_means_always(tmp_path):
    """kill -9 at any moment, also during a rewrite: no acknowledged write is missing."""
    server = node(tmp_path, *LOG, "--appendfsync", "always").start()
    held = {}
    for kill in range(KILLS):
        writers = [Writer(server, f"counter:{number}") for number in range(8)]
        reached = 200 + 37 * (kill % 11)
        eventually(lambda: min(writer.acknowledged - held.get(writer.name_of_key, 0)
                               for writer in writers) > reached, "the writers to write")
        if kill % 2:
            server.call("BGREWRITEAOF")
        server.kill()
        for writer in writers:
            writer.join()
        server.start()
        for writer in writers:
            value = int(server.call("GET", writer.name_of_key))
            # At most the four that were under way have no answer.
            assert writer.acknowledged <= value <= writer.acknowledged + 4, f"kill {kill}"
            held[writer.name_of_key] = value


@pytest.mark.parametrize("peer", ["redis-7.0", "redis-8.2", "valkey-9.1"])
def test_others_read_ours_and_we_read_theirs(tmp_path, peer):
    binary = peers().get(peer)
    assert binary, f"{peer} is missing"
    for preamble in ["yes", "no"]:
        ours = node(tmp_path / preamble, *LOG, "--aof-use-rdb-preamble", preamble).start()
        fill(ours)
        rewrite(ours)
        fill(ours, 20)
        want, before = content(ours), digest(ours)
        ours.stop()
        theirs = real_redis(tmp_path / preamble, "--appendonly", "yes")
        theirs.command[0] = str(binary)
        shutil.copytree(folder_of(ours), folder_of(theirs))
        theirs.start()
        assert content(theirs) == want
        theirs.call("SET", "written by", "redis")
        theirs.stop()
        shutil.rmtree(folder_of(ours))
        shutil.copytree(folder_of(theirs), folder_of(ours))
        ours.start()
        assert ours.call("GETDEL", "written by") == "redis"
        assert digest(ours) == before
        ours.kill()


def test_a_log_is_begun_and_ended_while_the_server_runs(tmp_path):
    server = node(tmp_path, "--save", "", "--enable-debug-command", "yes").start()
    fill(server)
    server.call("CONFIG", "SET", "appendonly", "yes")
    rewritten(server)
    server.call("SET", "after", "the base")
    before = digest(server)
    server.call("CONFIG", "SET", "appendonly", "no")
    server.call("SET", "not", "logged")
    server.stop()
    server.command += ["--appendonly", "yes"]
    server.start()
    assert digest(server) == before
    rewrite(server)
    assert manifest(server) == ["file appendonly.aof.2.base.rdb seq 2 type b",
                                "file appendonly.aof.2.incr.aof seq 2 type i"]


def test_a_snapshot_is_not_forgotten_when_the_log_is_turned_on(tmp_path):
    """Redis starts empty then."""
    server = node(tmp_path, "--enable-debug-command", "yes").start()
    fill(server)
    server.call("SAVE")
    before = digest(server)
    server.kill()
    # The first base takes a second: nobody may write before it is there.
    server.command += ["--appendonly", "yes", "--rdb-key-save-delay", "5000"]
    server.start(wait=False)
    eventually(lambda: server.call("SET", "first", "write"), "writes to be taken")
    assert "AOF rewrite finished successfully" in server.log
    client = server.client()
    client.delete("first")
    # It waits for what its own connection wrote.
    client.execute_command("WAITAOF", 1, 0, 0)
    server.kill()
    server.start()
    assert digest(server) == before


def test_a_full_disk_refuses_writes_and_the_log_recovers(tmp_path):
    for policy in ["always", "everysec"]:
        server = node(tmp_path / policy, *LOG, "--appendfsync", policy).start()
        client = server.client()
        client.set("before", "x")
        eventually(lambda: server.info("persistence")["aof_buffer_length"] == 0, "it to be written")
        size = server.info("persistence")["aof_current_size"]
        _, hard = resource.prlimit(server.pid, resource.RLIMIT_FSIZE)
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (size + 1000, hard))

        def refused():
            try:
                server.call("SET", "big", "x" * 5000)
            except redis.ConnectionError:
                # It may or may not be on disk: there is no true answer.
                assert policy == "always"
            except redis.ResponseError as error:
                return str(error).startswith("MISCONF Errors writing to the AOF file: File too large")
            return False
        eventually(refused, "writes to be refused")
        assert server.call("GET", "before") == "x"
        assert server.info("persistence")["aof_last_write_status"] == "err"
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (hard, hard))
        client = server.client()
        eventually(lambda: client.set("after", "x"), "writes to be taken again")
        client.execute_command("WAITAOF", 1, 0, 0)
        before = digest(server)
        server.kill()
        server.start()
        assert digest(server) == before
        server.kill()


def test_a_write_of_more_log_blocks_than_one_system_call_takes_is_whole(start_node):
    """`writev` takes 1,024 buffers, and a block of the replication log has 64 KiB."""
    server = start_node(*LOG, "--appendfsync", "always", "--auto-aof-rewrite-percentage", 0)
    server.call("MSET", "large", os.urandom(70 << 20), "after", "x")
    before = digest(server)
    server.kill()
    server.start()
    assert digest(server) == before and server.call("STRLEN", "large") == 70 << 20


def test_the_log_is_complete_once_it_is_turned_off(start_node):
    server = start_node(*LOG)
    server.call("DEBUG", "AOF-FLUSH-SLEEP", 100_000)
    server.call("SET", "last", "x")
    server.call("CONFIG", "SET", "appendonly", "no")
    assert b"last" in b"".join(path.read_bytes() for path in folder_of(server).glob("*.incr.aof"))


def test_reloading_the_log_waits_for_a_rewrite(start_node):
    server = start_node(*LOG, "--rdb-key-save-delay", 20_000)
    server.call("MSET", *range(40))
    server.call("BGREWRITEAOF")
    server.call("DEBUG", "LOADAOF")
    assert not server.info("persistence")["aof_rewrite_in_progress"] and server.call("DBSIZE") == 20


def test_a_torn_end_is_cut_and_damage_stops_the_start(tmp_path):
    server = node(tmp_path, *LOG).start()
    for number in range(10):
        server.call("SET", f"key:{number}", number)
    server.stop()
    log = folder_of(server) / "appendonly.aof.1.incr.aof"
    whole = log.read_bytes()
    for tail in [b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nhe", b"*1\r\n$5\r\nMULTI\r\n*2\r\n$3\r\nDEL\r\n"
                 b"$5\r\nkey:1\r\n", b"\0" * 5000]:
        log.write_bytes(whole + tail)
        server.start()
        assert server.call("DBSIZE") == 10
        assert log.read_bytes() == whole
        server.stop()
    log.write_bytes(whole[:100] + b"!" + whole[100:])
    server.start(wait=False)
    assert server.process.wait(60) != 0
    last = server.log.splitlines()[-1]
    assert "Bad file format reading the append only file appendonly.aof.1.incr.aof" in last, last
    assert "at offset" in last
    status, output, _ = run_binary("check", "aof", server.folder)
    assert status == 1 and "damaged at offset" in output, output
    status, output, _ = run_binary("check", "aof", folder_of(server), "--fix")
    assert status == 0 and "The AOF is intact." in output, output
    assert len(list(folder_of(server).glob("*.from-*"))) == 4, "what was cut off is kept, each time"
    server.start()
    assert 0 < server.call("DBSIZE") < 10


def test_scripts_in_an_old_log_are_run(tmp_path):
    """Before version 7 Redis could write what was asked, not what was done."""
    server = node(tmp_path, *LOG, "--replica-read-only", "yes").start()
    server.call("SET", "key", 1)
    server.stop()
    script = "redis.call('incr', KEYS[1]); redis.call('rpush', 'list', ARGV[1]); return redis.call('fails')"
    with open(folder_of(server) / "appendonly.aof.1.incr.aof", "ab") as log:
        log.write(encode(["EVAL", script, 1, "key", "a"]) + encode(["INCR", "key"]))
        log.write(b"".join(map(encode, [["MULTI"], ["INCR", "key"], ["EVAL", script, 1, "key", "b"], ["EXEC"]])))
    server.start()
    assert server.call("GET", "key") == "5" and server.call("LRANGE", "list", 0, -1) == ["a", "b"]
    assert "a script in the log failed" in server.log


def test_copies_on_disk_are_counted(tmp_path):
    master = node(tmp_path, *LOG).start()
    replica = node(tmp_path, *LOG).start()
    follow(replica, master)
    rewritten(replica)
    client = master.client()
    client.incr("a")
    assert client.execute_command("WAITAOF", 1, 1, 0) == [1, 1]
    replica.call("CONFIG", "SET", "appendfsync", "no")
    master.call("CONFIG", "SET", "appendfsync", "always")
    client.incr("a")
    assert client.execute_command("WAITAOF", 1, 1, 10) == [1, 0]
    master.call("CONFIG", "SET", "appendonly", "no")
    with pytest.raises(redis.ResponseError, match="appendonly is disabled"):
        client.execute_command("WAITAOF", 1, 0, 0)


def test_a_full_sync_cancels_the_rewrite_of_the_data_that_it_replaces(tmp_path):
    master = node(tmp_path).start()
    master.call("SET", "new", "x")
    replica = node(tmp_path, *LOG, "--rollback-files", "no").start()
    fill(replica, 1000)
    replica.call("CONFIG", "SET", "rdb-key-save-delay", 200_000)
    replica.call("BGREWRITEAOF")
    replica.call("REPLICAOF", HOST, master.port)
    eventually(lambda: linked(replica), "the replica to follow")
    eventually(lambda: ".1.base.rdb" not in str(manifest(replica)), "a base with the master's data", 10)
    rewritten(replica)
    assert replica.call("KEYS", "*") == ["new"]


def test_a_replica_keeps_its_masters_log(tmp_path):
    master = node(tmp_path).start()
    fill(master)
    replica = node(tmp_path, *LOG, "--replicaof", HOST, master.port).start()
    eventually(lambda: linked(replica), "the replica to follow")
    rewritten(replica)
    fill(master, 50)
    master.client(db=3).set("elsewhere", "x")
    eventually(lambda: replica.client(db=3).get("elsewhere") == "x", "the last write to arrive")
    before = digest(replica)
    replica.stop()
    text = b"".join(path.read_bytes() for path in folder_of(replica).glob("*.incr.aof"))
    assert b"PING" not in text and b"GETACK" not in text
    master.call("SET", "meanwhile", "x")
    replica.start()
    eventually(lambda: replica.call("GET", "meanwhile") == "x", "the replica to catch up")
    assert master.info("stats")["sync_full"] == 1, "it goes on where it was"
    master.call("DEL", "meanwhile")
    eventually(lambda: digest(replica) == before, "the same data")
