"""What a master accepts loads again from its AOF, from its snapshot and on a replica, also with other settings."""

import pytest

from support import harness
from support.command_table import DEBUG, Client, split
from support.harness import HOST, eventually
from support.resp import Connection

pytestmark = pytest.mark.usefixtures("production_workers")

AOF = (*DEBUG, "--appendonly", "yes")
OTHER_SETTINGS = ("--bf-expansion-factor", "0", "--cf-bucket-size", "8", "--stream-node-max-entries", "2",
                  "--zset-max-listpack-entries", "0")
FOUR = "XADD s 1 a b; XADD s 2 a b; XADD s 3 a b; XADD s 4 a b"
READ = "XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >"
ALTER = ("FT.CREATE i SCHEMA t TEXT; FT.ALTER i SCHEMA ADD weight TAG; FT.ALTER i SCHEMA ADD separator GEOSHAPE;"
         "FT.ALTER i SCHEMA ADD flat NUMERIC; FT.ALTER i SCHEMA ADD sortable AS s TEXT")
MIXED = "ZADD z " + " ".join(f"{n} {chr(97 + n * 7 % 26)}{n}" for n in range(100))
CASES = {
    "fields named like options": ALTER,
    "highest delivery count": f"{FOUR}; {READ}; XNACK s g FATAL IDS 1 1; XAUTOCLAIM s g d 0 0",
    "highest entry count": f"XADD s 0-1 a b; XSETID s 0-1 ENTRIESADDED {2 ** 63 - 1}; {FOUR}; {READ}",
    "distant ids": f"XADD s 1 a b; XADD s {2 ** 63 + 1} a b",
    "trim of acknowledged entries": f"{FOUR}; {READ}; XACK s g 3 4; XTRIM s MAXLEN 3 ACKED",
    "bloom filter": "BF.MADD b " + " ".join(map(str, range(300))),
    "cuckoo filter": "CF.INSERT c CAPACITY 4 ITEMS a; CONFIG SET cf-initial-size 4 cf-bucket-size 4; CF.ADD d a",
    "lexical range of mixed scores": f"{MIXED}; ZRANGESTORE y z [c [p BYLEX; ZREMRANGEBYLEX z [c [p",
    "altered empty series": "TS.CREATE t; TS.ALTER t CHUNK_SIZE 48",
}


@pytest.mark.parametrize("case", CASES)
def test_the_same_data_load_again(start_node, case):
    master = start_node(*AOF)
    replica = start_node(*DEBUG, *OTHER_SETTINGS, "--replicaof", f"{HOST} {master.port}")
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the replica")
    for line in CASES[case].split(";"):
        Client(master).check(*split(line))

    def state(node):
        return Client(node).pipeline([["DEBUG", "DIGEST"], ["FT._LIST"]])

    before = state(master)
    eventually(lambda: state(replica) == before, "the same data on the replica")
    assert master.info("stats")["sync_full"] == 1 and master.stop() == 0
    master.command += OTHER_SETTINGS
    assert state(master.start()) == before
    master.call("DEBUG", "RELOAD")
    assert state(master) == before


def test_a_cluster_adds_fields_that_are_named_like_options(start_node):
    nodes = [start_node("--cluster-enabled", "yes") for _ in range(2)]
    harness.join(nodes)
    for line in ALTER.split(";"):
        Client(nodes[0]).check(*split(line))
    eventually(lambda: "b'sortable'" in str(Client(nodes[1]).check("FT.INFO", "i")), "the last field")


def test_a_log_with_more_databases_is_not_cut(start_node):
    node = start_node(*AOF, "--aof-load-corrupt-tail-max-size", 1000, "--databases", 32)
    node.call("SET", "k", "v", db=20)
    node.stop()
    node.command[-1] = "16"
    assert node.start(wait=False).process.wait(harness.DEADLINE_S) == 1 and "raise `databases`" in node.log
    node.command[-1] = "32"
    assert node.start().call("GET", "k", db=20) == "v"


@pytest.fixture
def loading(start_node):
    """A node that takes a few seconds to load the base of its AOF. A message and a write follow."""
    node = start_node(*AOF)
    node.call("DEBUG", "POPULATE", 1000)
    node.call("BGREWRITEAOF")
    eventually(lambda: not node.info("persistence")["aof_rewrite_in_progress"], "the rewrite")
    Client(node).pipeline([["PUBLISH", "news", "old"], ["SET", "after", 1]])
    assert node.stop() == 0
    node.command += ["--key-load-delay", "2000"]
    node.start(wait=False)
    eventually(lambda: node.info("persistence"), "the port")
    return node


def test_messages_are_not_delivered_again_while_the_aof_loads(loading):
    subscriber = Connection(loading.port)
    subscriber.call("SUBSCRIBE", "news")
    eventually(lambda: loading.call("GET", "after"), "the load")
    loading.call("PUBLISH", "news", "new")
    assert subscriber.read() == [b"message", b"news", b"new"]


def test_administration_leaves_an_aof_alone_while_it_loads(loading):
    loading.call("CONFIG", "SET", "slowlog-max-len", 10)
    Client(loading).call("DEBUG", "LOADAOF")
    eventually(lambda: not loading.alive() or loading.call("GET", "after"), "the load")
    assert loading.alive() and loading.call("DBSIZE") == 1001
    assert loading.info("persistence")["aof_rewrites"] == 0
