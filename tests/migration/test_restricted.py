"""`slotward migrate` from sources that forbid `PSYNC` and other commands, as managed services do."""

import concurrent.futures
import itertools
import threading

import pytest

from migration.test_clusters import COMMON
from support import harness
from support.command_table import Client
from support.harness import HOST, eventually, redis_cli
from support.resp import Error

APP = ("--user", "app", "on", ">pw", "~*", "&*", "+@all")
READ_ONLY = "-@all +@read +@connection"
# Neither tracking nor notifications report the last one.
WRITES = [*COMMON, "XGROUP CREATE {}x g% 0", "XREADGROUP GROUP g1 c COUNT 1 STREAMS {}x >"]
READS = [*COMMON.values(), "XPENDING {}x g1"]


def hidden(*names):
    """Options that disable these commands. The test itself uses them with the prefix `MY`."""
    return [word for name in ("PSYNC", "SYNC", "REPLCONF", "CONFIG", *names)
            for word in ("--rename-command", name, f"MY{name}")]


def set_app(nodes, rule):
    return "; ".join(f"redis-cli -p {node.port} ACL SETUSER app {rule}" for node in nodes)


def fenced(nodes, rule=READ_ONLY):
    return "--cutover", "--fence", set_app(nodes, rule), "--writer", f"redis://app:pw@{nodes[0].address}"


def write_until_refused(node, tag, stop):
    client = Client(node)
    client.check("AUTH", "app", "pw")
    for number in itertools.takewhile(lambda _: not stop.wait(0.05), itertools.count(1)):
        for line in WRITES:
            if isinstance(reply := client.call(*line.format(tag).replace("%", str(number)).split()), Error):
                assert reply.startswith(b"NOPERM"), reply
                return


def read_all(node, tag):
    replies = Client(node).pipeline([line.format(tag).split() for line in READS])
    assert not any(isinstance(reply, Error) for reply in replies), replies
    return [sorted(reply) if line.startswith(("HKEYS", "SMEMBERS")) else reply for line, reply in zip(READS, replies)]


@pytest.mark.parametrize(("masters", "options", "mechanism"), [
    (2, [*hidden("CLUSTER"), "--cluster-enabled", "yes"], "CLIENT TRACKING"),
    (1, [*hidden("CLUSTER", "CLIENT", "COMMAND"), "--notify-keyspace-events", "EAm"], "keyspace notifications"),
    (1, hidden("CLIENT", "PSUBSCRIBE", "MEMORY", "FUNCTION"), "reports no changes"),
], ids=["cluster", "standalone", "silent"])
def test_all_types_arrive_under_writes(masters, options, mechanism, start_peer, start_node, migration, cleanup):
    nodes, target = [start_peer(harness.newest_redis(), *APP, *options) for _ in range(masters)], start_node()
    if masters == 2:
        for node, first in zip(nodes, (0, 8192)):
            node.call("MYCLUSTER", "ADDSLOTSRANGE", first, first + 8191)
        nodes[0].call("MYCLUSTER", "MEET", HOST, nodes[1].port)
        eventually(lambda: all("state:ok" in node.text("MYCLUSTER", "INFO") for node in nodes), "the cluster")
    owners, stop = {"{b}": nodes[0], "{a}": nodes[-1]}, threading.Event()
    for tag, node in owners.items():
        node.call("RPUSH", f"{tag}l", *range(20_000))
        node.call("MSET", *(word for number in range(1500) for word in (f"{tag}{number}", number)))
    pool = cleanup.enter_context(concurrent.futures.ThreadPoolExecutor())
    cleanup.callback(stop.set)
    writers = [pool.submit(write_until_refused, node, tag, stop) for tag, node in owners.items()]
    running = migration(nodes[0], target).follow()
    eventually(lambda: mechanism in running.log, "the feeds")
    assert "Using SCAN instead of PSYNC" in running.log and "Expected pause" in running.log

    # The deletion falls into the gap.
    kill = ["CLIENT" if masters == 2 else "MYCLIENT", "KILL", "USER", "default"]
    assert Client(nodes[0]).pipeline([["MULTI"], kill, ["DEL", "{b}7"], ["EXEC"]])[-1][0] >= 2
    eventually(lambda: not target.call("EXISTS", "{b}7"), "the comparison")
    if masters == 1:
        nodes[0].call("SET", "other", "database", db=5)
    assert "the target has every write" in running.run(*fenced(nodes), "--max-pause-ms", 120_000)
    for writer in writers:
        writer.result(30)
    for tag, node in owners.items():
        assert read_all(target, tag) == read_all(node, tag)
    assert target.call("DBSIZE") == sum(node.call("DBSIZE") for node in nodes)
    assert masters == 2 or target.call("GET", "other", db=5) == "database"
    assert target.call("SET", "new", 1, username="app", password="pw")
    assert running.process.wait(30) == 0 and "has been cut over" in running.run("--replace", status=1)


def test_no_cutover_without_a_fence_that_holds(start_peer, start_node, migration, cleanup):
    source = start_peer(harness.newest_redis(), *APP)
    source.call("ACL", "SETUSER", "default", "-psync")
    running = migration(source, start_node()).follow()
    undo = ("--unfence", set_app([source], "on +@all clearselectors"), "--fence-timeout-s", 0)
    assert "needs --fence" in running.run("--cutover", status=1)
    assert "--fence has failed" in running.run("--cutover", "--fence", "false", *undo, status=1)
    assert "has not run" in running.run(*fenced([source]), "--max-pause-ms", 10, status=1)
    assert "still accepts writes" in running.run(*fenced([source], "on"), *undo, status=1)
    assert "such as HSET" in running.run(*fenced([source], "-@write +@hash"), *undo, status=1)
    assert "on other keys" in running.run(*fenced([source], "-@write '(~jobs:* +@list)'"), *undo, status=1)
    assert "was killed" in running.run(*fenced([source], "on; sleep 600"), *undo, "--max-pause-ms", 4000, status=1)
    source.call("CONFIG", "SET", "timeout", 1)
    assert "already open" in running.run(*fenced([source], "off; sleep 2.5"), *undo, status=1)
    source.call("CONFIG", "SET", "timeout", 0)
    assert source.call("DBSIZE") == 0

    other = harness.Process(["redis-cli", "-p", source.port, "-r", -1, "-i", 0.05, "INCR", "n"], None,
                            source.folder / "writer")
    cleanup.callback(other.kill)
    other.start(wait=False)
    assert "has not stopped changing" in running.run(*fenced([source]), *undo, status=1)
    assert "OK" in redis_cli("-u", f"redis://app:pw@{source.address}", "SET", "k", 1)
    output = running.run("--cutover", "--fence", f"kill {other.pid}", "--unverified-fence")
    assert "without a verified fence" in output and "every write" not in output


def test_a_failed_cutover_leaves_the_writers_running(start_peer, start_node, migration):
    source, target = start_peer(harness.newest_redis(), *APP), start_node()
    shared = migration(f"redis://app:pw@{source.address}", target, "--method", "scan")
    for options, cause in [(("--fence", set_app([source], READ_ONLY)), "would take INFO"),
                           (("--fence", "true"), "add --unfence"),
                           (("--fence", "true", "--unfence", "./none"), "cannot be run"),
                           (("--fence", "true", "--unfence", "echo 'a"), "not a valid command")]:
        assert cause in shared.run("--cutover", *options, status=1)
        assert source.call("ACL", "DRYRUN", "app", "SET", "k", 1) == "OK"

    users = source.call("ACL", "LIST")
    own = migration(source, target, "--method", "scan")
    assert "were restored" in own.run(*fenced([source], f"{READ_ONLY} +hset"), "--fence-timeout-s", 0, status=1)
    assert source.call("ACL", "LIST") == users


def test_the_fence_is_lowered_after_a_hangup_and_the_result_is_checked(start_peer, start_node, migration):
    source = start_peer(harness.newest_redis(), *APP)
    running = migration(source, start_node(), "--method", "scan")
    fence, writer = set_app([source], f"{READ_ONLY} +hset"), fenced([source])[-2:]
    unfence = f"kill -INT $$; kill -PIPE $$; {set_app([source], '+@all')}"
    output = running.run("--cutover", "--fence", f"{fence}; kill -HUP $PPID", "--unfence", unfence, *writer, status=1)
    assert "--unfence has run" in output and source.call("ACL", "DRYRUN", "app", "SET", "k", 1) == "OK"

    options = "--fence", f"{set_app([source], READ_ONLY)}; false", "--unfence", "true", "--fence-timeout-s", 0
    assert "still refuses the applications' writes" in running.run("--cutover", *options, *writer, status=1)


def test_readers_of_hyperloglogs_do_not_keep_a_cutover_from_succeeding(start_peer, start_node, migration, cleanup):
    source, target = start_peer(harness.newest_redis(), *APP), start_node()
    Client(source).pipeline([("PFADD", page, "ann", page) for page in range(5000)])
    stop = threading.Event()

    def count():
        for page in itertools.takewhile(lambda _: not stop.wait(0.02), range(5000)):
            source.call("PFCOUNT", page)

    cleanup.enter_context(concurrent.futures.ThreadPoolExecutor()).submit(count)
    cleanup.callback(stop.set)
    assert "Comparing again" not in migration(source, target, "--method", "scan").run(*fenced([source]))
    assert target.call("PFCOUNT", 7) == 2


def test_a_run_does_not_ignore_what_happened_beside_it(start_peer, start_node, migration):
    source, target = start_peer(harness.newest_redis(), *APP), start_node()
    replica = start_peer(harness.newest_redis(), "--replicaof", HOST, source.port)
    eventually(lambda: "state=online" in redis_cli("-p", source.port, "INFO", "replication"), "the replica")
    running = migration(source, target, "--method", "scan").follow()
    promote = f"{READ_ONLY}; redis-cli -p {replica.port} REPLICAOF NO ONE"
    with concurrent.futures.ThreadPoolExecutor() as pool:
        cutover = pool.submit(running.run, *fenced([source], promote), status=1)
        eventually(lambda: "act as masters" in running.log, "the second master to be noticed")
        running.kill()
        cutover.result()
    target.call("FLUSHALL")
    assert "has been emptied" in running.run(status=1)
    target.kill()
    target.start()
    assert "Undo the fence" in running.run(status=1)


def test_indexes_are_rebuilt_from_their_info(start_node, migration):
    source, target = Client(start_node()), Client(start_node())
    for line in ["FT.CREATE h PREFIX 2 a: b: FILTER @n>0 LANGUAGE german SCORE 0.5 NOFREQS STOPWORDS 1 der SCHEMA "
                 "t AS title TEXT WEIGHT 2 NOSTEM SORTABLE UNF g TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY INDEXMISSING "
                 "n NUMERIC SORTABLE NOINDEX p GEO s GEOSHAPE FLAT v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 "
                 "DISTANCE_METRIC L2 M 8",
                 "FT.CREATE j ON JSON STOPWORDS 0 SCHEMA $.tags[*] AS tags TAG $.t TEXT WITHSUFFIXTRIE",
                 "FT.SYNUPDATE h cars auto wagen", "HSET a:1 t auto n 1", "ACL SETUSER default -slotward -psync"]:
        source.check(*line.split())
    status, _, error = harness.run_binary("migrate", "--from", source.node.address, "--to", target.node.address,
                                          "--dry-run")
    assert status == 1 and "--accept-index-defaults" in error, error
    assert "PHONETIC" in migration(source.node, target.node, "--accept-index-defaults").follow().log
    for name in "hj":
        assert target.check("FT.INFO", name)[:8] == source.check("FT.INFO", name)[:8]
    assert target.check("FT.SEARCH", "h", "der wagen", "NOCONTENT") == [1, b"a:1"]
