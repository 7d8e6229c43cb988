"""What Redis 8.8 and Valkey 9.1 store, replicate and accept."""

import shutil

import pytest

from support import harness
from support.command_table import DEBUG, Client, split
from support.harness import HOST, eventually
from support.proxy import fails

RETRIES = ["XADD s IDMP p 1 * f v", "XADD s IDMPAUTO p * b 2 a 1"]


def replies(node, lines):
    return Client(node).pipeline([split(line) for line in lines])


@pytest.mark.parametrize("route", ["snapshot", "stream"])
@pytest.mark.parametrize("ends", [("redis-8.8", None), (None, "redis-8.8"), (None, None)], ids=str)
def test_a_retry_is_recognized_on_a_replica_and_after_a_reload(start_peer, start_node, ends, route):
    master, replica = (start_peer(name) if name else start_node(*DEBUG) for name in ends)

    def attach():
        replica.call("REPLICAOF", HOST, master.port)
        eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the sync")

    if route == "stream":
        attach()
    ids = replies(master, ["XADD s * f v", "XCFGSET s IDMP-DURATION 3600", *RETRIES, *RETRIES, "ARSET a 0 20.0"])[2:4]
    attach()
    eventually(lambda: replica.call("ARGET", "a", 0) == "20.0", "the last write")
    assert replies(replica, ["REPLICAOF NO ONE", "DEBUG RELOAD", *RETRIES, "XLEN s"])[2:] == [*ids, 3]
    assert replica.client().xinfo_stream("s")["idmp-duration"] == 3600


def test_loading_the_log_revives_no_expired_idempotent_id(start_node):
    node = start_node("--appendonly", "yes", "--stream-idmp-duration", 2)
    replies(node, RETRIES)
    eventually(lambda: node.client().xinfo_stream("s")["iids-tracked"] == 0, "the IDs to expire")
    node.stop()
    assert replies(node.start(), [*RETRIES, "XLEN s"])[-1] == 4


@pytest.mark.parametrize("name", ["redis-8.8", "valkey-9.1"])
def test_logs_load_after_a_slot_move(start_peer, start_node, folder, name):
    source, target = nodes = [start_peer(name, "--cluster-enabled", "yes", "--appendonly", "yes") for _ in range(2)]
    harness.join(nodes)
    replies(source, ["SET b 1", "SET c 1"])
    if name == "redis-8.8":
        target.call("CLUSTER", "MIGRATION", "IMPORT", 3300, 3300)
    else:
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 3300, 3300, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: target.call("GET", "b") and source.info("keyspace")["db0"]["keys"] == 1, "the move")
    for node, key in zip(nodes, "cb"):
        node.stop()
        shutil.copytree(node.folder / "appendonlydir", f"{folder}/{key}/appendonlydir")
        ours = start_node("--appendonly", "yes", "--dir", f"{folder}/{key}")
        assert eventually(lambda: ours.call("KEYS", "*"), "the log to load") == [key]
        assert fails(Client(ours).call("TRIMSLOTS", "RANGES", 1, 0, 16383), "only from a master")


def test_options_and_field_notifications_match_redis(start_peer, start_node):
    def observe(node):
        subscriber = Client(node)
        subscriber.call("PSUBSCRIBE", "*")
        results = replies(node, [
            "CONFIG SET notify-keyspace-events hSTIV", "HSET h a 1 bb 2", "HINCRBY h a 1", "HDEL h bb none",
            "HEXPIRE h 99 FIELDS 1 a NX", "HGETEX h FIELDS 1 a PERSIST", "HSETEX h FIELDS 1 c 3 EX 99",
            "HGETDEL h FIELDS 1 c", "ZINCRBY z 0x1.8p1 m", "XADD s 1 f v", "XADD s 2 f v", "XADD s 3 f v",
            "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >", "XACK s g 1", "XTRIM s MAXLEN ~ 1 ACKED",
            "XNACK s g FAIL RETRYCOUNT 3 IDS 1 2", "XTRIM s MINID ~ 3 DELREF", "PUBLISH end end"])
        claimed = replies(node, ["XREADGROUP GROUP g d BLOCK 20000 CLAIM 200 STREAMS s >"])[0][0][1][0][0]
        return results, claimed, list(iter(subscriber.read, [b"pmessage", b"*", b"end", b"end"]))

    assert observe(start_node()) == observe(start_peer("redis-8.8"))


def test_their_settings_and_large_commands_are_accepted(start_node):
    node = start_node("--databases", 2000, "--dbfilename", "", "--save", "", "--notify-keyspace-events", "Ka",
                      "--repl-diskless-load", "flushdb", "--cluster-slot-stats-enabled", "cpu net",
                      "--shutdown-on-sigterm", "safe failover", "--tls-auth-clients-user", "URI")
    assert Client(node).pipeline([["SELECT", 1999], ["RPUSH", "l", *[b"1"] * 2**20]])[1] == 2**20
    assert fails(replies(node, ["CONFIG SET maxmemory 1", "SUBSCRIBE news"])[1], "OOM")


@pytest.mark.parametrize("name, write, read", [
    ("valkey-9.1", "HSETEX h EX 100 FIELDS 1 a 1; HEXPIRE h 999999999999 XX GT FIELDS 1 a",
     "HPEXPIRETIME h FIELDS 1 a"),
    ("valkey-9.1", "HSETEX h KEEPTTL KEEPTTL FIELDS 2 a 1 b 2; HGETDEL h FIELD 1 a", "HGETALL h"),
    ("redis-8.8", "ZADD z 1 a 2 b; ZREMRANGEBYSCORE z 2 1.79769313486232E+308", "ZRANGE z 0 -1"),
    ("redis-8.8", "ARMSET a 007 x +8 y -0 z", "ARSCAN a 0 9"),
    ("redis-8.8", "SADD s 1 2 3; SORT s BY nosort DESC STORE d", "LRANGE d 0 -1"),
])
def test_a_replica_accepts_the_syntax_of_its_master(start_peer, start_node, name, write, read):
    master = start_peer(name)
    replica = start_node("--replicaof", HOST, master.port)
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the sync")
    assert replies(master, [*write.split("; "), "WAIT 1 20000"])[-1] == 1
    assert replies(replica, [read]) == replies(master, [read]) and master.info("stats")["sync_full"] == 1


def test_a_log_that_valkey_rewrote_during_an_import_loads(start_peer, start_node, folder):
    source, target = nodes = [start_peer("valkey-9.1", "--cluster-enabled", "yes", "--appendonly", "yes")
                              for _ in range(2)]
    harness.join(nodes)
    replies(source, ["SET b 1", "CONFIG SET rdb-key-save-delay 2000000"])
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 3300, 3300, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: Client(target).call("CLUSTER", "GETSLOTMIGRATIONS"), "the import")
    target.call("BGREWRITEAOF")
    eventually(lambda: target.call("GET", "b"), "the move")
    target.stop()
    shutil.copytree(target.folder / "appendonlydir", f"{folder}/copy/appendonlydir")
    ours = start_node("--appendonly", "yes", "--dir", f"{folder}/copy")
    assert eventually(lambda: ours.call("KEYS", "*"), "the log to load") == ["b"]
