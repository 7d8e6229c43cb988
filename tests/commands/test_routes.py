"""Every value by every route: each read command returns afterwards what it returned before."""


import pytest

from support import harness
from support.command_table import DEBUG, Client
from support.harness import HOST, eventually
from support.values import SLOT, TAG, VOLATILE_FIELDS, answers, fill

pytestmark = pytest.mark.usefixtures("production_workers")

# Lower than the largest value.
OPTIONS = (*DEBUG, "--proto-max-bulk-len", "1mb")
# DUMP and COPY leave out compaction rules, as in Redis.
DETACHING = ("dump", "copy")


def restart(source, _):
    assert source.stop() == 0
    return source.start()


def snapshot(source, other):
    source.call("SAVE")
    return restart(source, other)


def rewrite(source, other):
    source.call("BGREWRITEAOF")
    eventually(lambda: not source.info("persistence")["aof_rewrite_in_progress"], "the rewrite")
    assert source.info("persistence")["aof_last_bgrewrite_status"] == "ok"
    return restart(source, other)


def full_sync(source, other):
    other.call("REPLICAOF", HOST, source.port)
    eventually(lambda: other.info("replication")["master_link_status"] == "up", "the replica")
    return other


def dump(source, other):
    reader, writer = Client(source), Client(other)
    for key in reader.call("KEYS", "*"):
        writer.check("RESTORE", key, max(reader.call("PEXPIRETIME", key), 0), reader.call("DUMP", key), "ABSTTL")
    return other


def copy(source, _):
    client = Client(source)
    client.check("SWAPDB", 0, 9)
    client.check("SELECT", 9)
    for key in client.call("KEYS", "*"):
        client.check("COPY", key, key, "DB", 0)
    return source


def migrate(source, other):
    client = Client(source)
    for key in client.call("KEYS", "*"):
        client.check("MIGRATE", HOST, other.port, key, 0, 30000)
    return other


def export(source, other):
    path = source.folder / "keys.jsonl"
    for command, node in [("export", source), ("import", other)]:
        status, _, error = harness.run_binary(command, path, "--cluster", node.address)
        assert status == 0, error
    return other


def slot_move(source, other):
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", other.call("CLUSTER", "MYID"))
    eventually(lambda: other.call("EXISTS", TAG + b"large:raw"), "the move")
    return other


AOF = ("--appendonly", "yes")
ROUTES = {
    "snapshot": (snapshot, ()), "aof": (restart, AOF), "aof with preamble": (rewrite, AOF),
    "aof without preamble": (rewrite, (*AOF, "--aof-use-rdb-preamble", "no")), "full sync": (full_sync, ()),
    "dump": (dump, ()), "copy": (copy, ()), "migrate": (migrate, ()), "export": (export, ()),
    "slot move": (slot_move, ("--cluster-enabled", "yes")),
}


@pytest.mark.parametrize("name", ROUTES)
def test_reads_return_the_same(start_node, name):
    route, options = ROUTES[name]
    source, other = start_node(*OPTIONS, *options), start_node(*OPTIONS, *options)
    if route is slot_move:
        harness.join([source, other])
        eventually(lambda: source.call("SET", TAG, 1), "writes")
    reads, fields = fill(Client(source)), VOLATILE_FIELDS
    if name in DETACHING:
        reads, fields = [read for read in reads if b"LATEST" not in read.words], fields | {b"rules", b"sourceKey"}
    if route is export:
        # Compaction rules are recreated without their unfinished bucket.
        reads = [read for read in reads if b"LATEST" not in read.words]
    if route is migrate:
        # It sends the time that is left, as Redis does.
        reads = [read for read in reads if read.row.name not in ("expiretime", "pexpiretime")]
    # PFCOUNT caches its result in the value.
    Client(source).pipeline([read.words for read in reads if read.row.name == "pfcount"])
    before = list(answers(source, reads, fields))
    after = answers(route(source, other), reads, fields)
    differences = [f"{read}\n{old!r:.600}\n{new!r:.600}" for read, old, new in zip(reads, before, after) if old != new]
    assert len(reads) > 1000 and not differences, "\n".join(differences[:10])
