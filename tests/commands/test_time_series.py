"""Time series between processes: a client of other people's making, replicas, files, and a cluster's nodes."""

import random
import threading

import pytest
import redis

from cluster.test_reshard import other_master
from cluster.test_slot_moves import has_ended, move
from commands.test_vector import follow, same
from support import small
from support.harness import eventually
from support.resp import Connection

PAIRS = [(f"s{number}", f"s{number}:sum") for number in range(20)]


def create(process):
    """Series that fill others, most of them in other slots."""
    for number, (source, dest) in enumerate(PAIRS):
        process.call("TS.CREATE", source, "CHUNK_SIZE", 48, "RETENTION", 5000, "LABELS", "kind", "raw", "n", number)
        process.call("TS.CREATE", dest, "LABELS", "kind", "sum", "n", number)
        process.call("TS.CREATERULE", source, dest, "AGGREGATION", ["sum", "twa", "avg", "std.p"][number % 4], 100)


def fill(process, begin, seed):
    """New samples, late ones, removals; whatever a replica has to repeat."""
    numbers = random.Random(seed)
    pipe = process.client().pipeline(transaction=False)
    for time in range(begin, begin + 3000, 37):
        for source, _ in PAIRS:
            at, value = time + numbers.randrange(30), numbers.gauss(0, 5)
            pipe.execute_command("TS.ADD", source, at, value, "ON_DUPLICATE", "LAST")
        if numbers.random() < 0.3:
            late = max(0, time - numbers.randrange(1000))
            pipe.execute_command("TS.ADD", numbers.choice(PAIRS)[0], late, 1, "ON_DUPLICATE", "MAX")
        if numbers.random() < 0.1:
            pipe.execute_command("TS.DEL", numbers.choice(PAIRS)[0], time - 150, time - 50)
        if numbers.random() < 0.1:
            pipe.execute_command("MULTI")
            pipe.execute_command("TS.MADD", *[word for source, _ in PAIRS[:5] for word in (source, time + 36, 2)])
            pipe.execute_command("EXEC")
    pipe.execute(raise_on_error=False)


def ties(process):
    """What every series is tied to, which digests leave out."""
    found = {}
    for key in process.call("TS.QUERYINDEX", "kind=(raw,sum)"):
        info = process.call("TS.INFO", key)
        facts = dict(zip(info[::2], info[1::2]))
        found[key] = (facts["sourceKey"], facts["rules"], facts["labels"])
    return found


def test_replicas_and_files_have_the_same_series(start_node):
    options = ("--enable-debug-command", "yes", "--appendonly", "yes")
    master = start_node(*options)
    early, late = (start_node(*options) for _ in range(2))
    follow(early, master)
    create(master)
    fill(master, 1000, 1)
    follow(late, master)
    fill(master, 4000, 2)
    master.call("RENAME", "s1", "renamed")
    master.call("RENAME", "s2:sum", "renamed:sum")
    fill(master, 7000, 3)
    assert master.call("TS.GET", "renamed:sum")[0] > 7000, "a rule follows its series"
    wanted = ties(master)
    assert len(wanted) == 2 * len(PAIRS) and wanted["renamed:sum"][0] == "s2"
    for replica in (early, late):
        same(master, replica)
        assert ties(replica) == wanted
    before = master.call("DEBUG", "DIGEST")
    for command in ("RELOAD", "LOADAOF"):
        master.call("DEBUG", command)
        assert master.call("DEBUG", "DIGEST") == before and ties(master) == wanted, command
    # A log of commands alone has all of it, too.
    master.call("CONFIG", "SET", "aof-use-rdb-preamble", "no")
    master.call("BGREWRITEAOF")
    eventually(lambda: master.info("persistence")["aof_rewrite_in_progress"] == 0, "the log to be rewritten")
    master.call("DEBUG", "LOADAOF")
    assert master.call("DEBUG", "DIGEST") == before and ties(master) == wanted
    master.stop()
    master.start()
    assert master.call("DEBUG", "DIGEST") == before and ties(master) == wanted


def test_the_labels_follow_what_becomes_of_series(start_node):
    node = start_node("--enable-debug-command", "yes")
    found = lambda: node.call("TS.QUERYINDEX", "l=v")  # noqa: E731
    for key in ("a", "b", "c", "d"):
        node.call("TS.CREATE", key, "LABELS", "l", "v")
    node.call("RENAME", "a", "e")
    node.call("DEL", "b")
    node.call("SET", "c", "a string")
    node.call("TS.ALTER", "d", "LABELS", "l", "w")
    assert found() == ["e"]
    dump = node.client(decode_responses=False).dump("e")
    node.client().restore("f", 0, dump)
    node.call("PEXPIRE", "e", 1)
    eventually(lambda: found() == ["f"], "the series to end")
    node.call("COPY", "f", "g")
    node.call("MOVE", "g", 1)
    assert found() == ["f"]
    node.call("SWAPDB", 0, 1)
    assert found() == ["g"]
    node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-random", "maxmemory", 1)
    eventually(lambda: node.client().ping() and found() == [], "the series to be evicted")
    node.call("CONFIG", "SET", "maxmemory", 0)
    node.call("TS.CREATE", "h", "LABELS", "l", "v")
    node.call("DEBUG", "RELOAD")
    assert found() == ["h"]
    node.call("FLUSHALL")
    assert found() == []


def test_users_see_only_what_they_may_read(start_node):
    node = start_node()
    for key in ("a1", "b1"):
        node.call("TS.CREATE", key, "LABELS", "l", "v", "of", key)
    node.call("ACL", "SETUSER", "ann", "on", "nopass", "~a*", "+@timeseries")
    ann = node.client(username="ann", password="x")
    assert ann.execute_command("TS.QUERYINDEX", "of=a1") == ["a1"]
    for command in (["TS.QUERYINDEX", "l=v"], ["TS.MGET", "FILTER", "l=v"], ["TS.MRANGE", "-", "+", "FILTER", "l=v"]):
        with pytest.raises(redis.exceptions.NoPermissionError):
            ann.execute_command(*command)
    assert ann.execute_command("TS.QUERYLABELS", "VALUES", "of") == ["a1"]


def test_a_reader_waits_for_enough_samples_and_takes_fewer_in_the_end(start_node):
    node = start_node()
    node.call("TS.ADD", "t", 1, 1)
    reader = Connection(node.port)

    def wait_for(*words):
        reader.send_all([["TS.READ", "t", *words]])
        eventually(lambda: node.info("clients")["blocked_clients"] == 1, "the reader to wait")

    def samples():
        return [(time, float(value)) for time, value in reader.read()]

    wait_for("$", "BLOCK", 0, 2)
    node.call("TS.ADD", "t", 2, 20)
    node.call("TS.ADD", "t", 3, 30)
    assert samples() == [(2, 20), (3, 30)]
    wait_for("+", "BLOCK", 0, 5)
    node.call("TS.ADD", "t", 4, 40)
    (waiting,) = [client["id"] for client in node.client().client_list() if "b" in client["flags"]]
    node.call("CLIENT", "UNBLOCK", waiting, "TIMEOUT")
    assert samples() == [(3, 30), (4, 40)]
    assert node.call("TS.READ", "t", 4, "BLOCK", 1, 2) == [[4, "40"]]
    wait_for("$", "BLOCK", 0, 1)
    node.call("DEL", "t")
    assert samples() == []
    assert reader.call("TS.READ", "absent", 0, "BLOCK", 1, 1) == []


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_knows_our_series(start_node, protocol):
    client = start_node().client(protocol=protocol)
    series = client.ts()
    assert series.create("a", retention_msecs=0, labels={"room": "x"}) and series.create("b")
    assert series.createrule("a", "b", "sum", 10)
    assert series.madd([("a", 1, 1), ("a", 2, 2), ("a", 12, 4)]) == [1, 2, 12]
    assert [tuple(map(float, sample)) for sample in series.range("b", "-", "+")] == [(0, 3)]
    info = series.info("a")
    assert (info["totalSamples"] if protocol == 3 else info.total_samples) == 3
    assert series.queryindex(["room=x"]) == ["a"]
    answer = series.mrange("-", "+", ["room=x"], with_labels=True, aggregation_type="max", bucket_size_msec=10)
    (first,) = answer.items() if protocol == 3 else answer[0].items()
    assert first[0] == "a" and dict(first[1][0]) == {"room": "x"}
    assert [tuple(map(float, sample)) for sample in first[1][-1]] == [(0, 2), (10, 4)]
    assert {module["name"] for module in client.module_list()} >= {"timeseries"}


def names(node, matcher="kind=raw"):
    return node.call("TS.QUERYINDEX", matcher)


@pytest.fixture
def replicated(folder):
    with small.running(small.cluster(folder, replicas=1)) as cluster:
        yield cluster


@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_every_node_answers_for_the_cluster(replicated):
    client = replicated.client()
    keys = sorted(f"s{number}" for number in range(200))
    for number, key in enumerate(keys):
        client.execute_command("TS.ADD", key, number, number, "LABELS", "kind", "raw", "half", number % 2)
    for node in replicated.nodes:
        # Replicas, too.
        assert names(node) == keys
        newest = node.call("TS.MGET", "FILTER", "kind=raw")
        assert [(key, int(time), float(value)) for key, _, (time, value) in newest] == [
            (key, number, number) for number, key in enumerate(keys)]
        (odd,) = node.call("TS.MRANGE", "-", "+", "FILTER", "half=1", "GROUPBY", "half", "REDUCE", "count")
        assert odd[0] == "half=1" and len(odd[2]) == 100
        assert node.call("TS.QUERYLABELS", "LABELS") == ["half", "kind"]
        assert node.call("TS.QUERYLABELS", "VALUES", "half", "FILTER", "kind=raw") == ["0", "1"]
        early = node.call("TS.MRANGE", 0, 3, "AGGREGATION", "max,count", 10, "EXCLUDEEMPTY", "FILTER", "half=1")
        assert early == [[keys[number], [], [[0, str(number), "1"]]] for number in (1, 3)]
    with pytest.raises(redis.ResponseError, match="cluster-wide"):
        replicated.nodes[0].call("EVAL", "return redis.call('TS.QUERYINDEX', 'kind=raw')", 0)
    # While slots move, nothing is told twice and nothing is missed.
    source = replicated.master_of("{a}")
    target = other_master(replicated, source)
    wrong, is_over = [], threading.Event()

    def watch(node):
        while not is_over.is_set():
            found = names(node)
            if found != keys:
                wrong.append(sorted(set(found) ^ set(keys)) or len(found))

    watchers = [threading.Thread(target=watch, args=[node]) for node in (source, target)]
    for watcher in watchers:
        watcher.start()
    for giver, taker in [(source, target), (target, source)]:
        move(giver, taker, 13_000, 16_000)
        has_ended(giver)
        eventually(lambda: replicated.master_of("{a}") is taker, "everybody to know")
    is_over.set()
    for watcher in watchers:
        watcher.join()
    assert wrong == []


def test_rules_move_with_their_slot(cluster):
    source = cluster.master_of("{a}")
    target = other_master(cluster, source)
    client = cluster.client()
    client.execute_command("TS.CREATE", "{a}", "LABELS", "kind", "raw")
    client.execute_command("TS.CREATE", "{a}:sum")
    client.execute_command("TS.CREATERULE", "{a}", "{a}:sum", "AGGREGATION", "sum", 10)
    client.execute_command("TS.MADD", "{a}", 1, 1, "{a}", 2, 2)
    with pytest.raises(redis.ResponseError, match="same slot"):
        source.call("TS.CREATERULE", "{a}", "{b}", "AGGREGATION", "sum", 10)
    slot = client.keyslot("{a}")
    move(source, target, slot, slot)
    has_ended(source)
    eventually(lambda: cluster.master_of("{a}") is target, "everybody to know")
    client.execute_command("TS.ADD", "{a}", 15, 5)
    assert client.execute_command("TS.GET", "{a}:sum") == [0, 3]
    assert names(source) == ["{a}"]
    target.kill()
    eventually(lambda: cluster.master_of("{a}") is not target, "a successor")
    assert names(source) == ["{a}"]
