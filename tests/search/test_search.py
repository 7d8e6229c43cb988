"""Search indexes between processes: they follow every way by which keys change, files, and replicas."""

import contextlib
import random
import signal
import struct
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis

from cluster.test_reshard import other_master
from cluster.test_slot_moves import has_ended, move
from commands.test_vector import follow
from support import small
from support.harness import Cluster, Process, eventually

SCHEMA = ["SCHEMA", "title", "TEXT", "SORTABLE", "tag", "TAG", "price", "NUMERIC", "SORTABLE"]


def found(process, *query, index="books"):
    """The keys that fit, in order."""
    return sorted(process.call("FT.SEARCH", index, *query, "NOCONTENT", "LIMIT", "0", "1000")[1:])


def create(process):
    process.call("FT.CREATE", "books", "PREFIX", "1", "book:", *SCHEMA)
    process.call("FT.CREATE", "stock", "ON", "JSON", "PREFIX", "1", "item:", "SCHEMA",
                 "$.name", "AS", "name", "TEXT", "$.sizes[*]", "AS", "size", "TAG", "$.left", "AS", "left", "NUMERIC")
    process.call("FT.ALIASADD", "library", "books")


def fill(process, count=300, seed=1):
    numbers = random.Random(seed)
    pipe = process.client().pipeline(transaction=False)
    for number in range(count):
        words = numbers.sample(["red", "green", "blue", "sea", "sun", "moon"], 3)
        pipe.hset(f"book:{number}", mapping={"title": " ".join(words), "tag": numbers.choice("abc"),
                                             "price": numbers.randrange(100)})
    for number in range(count // 10):
        pipe.execute_command("JSON.SET", f"item:{number}", "$",
                             f'{{"name":"shirt {number}","sizes":["S","L"],"left":{number}}}')
    pipe.execute()


QUESTIONS = [
    ["FT.SEARCH", "library", "red -sun", "SORTBY", "price", "LIMIT", "0", "20", "RETURN", "1", "price"],
    ["FT.SEARCH", "books", "@tag:{a|b} @price:[10 50]", "SORTBY", "title", "DESC", "LIMIT", "5", "20",
     "RETURN", "1", "title"],
    ["FT.SEARCH", "stock", "@size:{l} @left:[5 +inf]", "SORTBY", "left", "RETURN", "2", "name", "$.sizes"],
    ["FT.AGGREGATE", "books", "*", "GROUPBY", "1", "@tag", "REDUCE", "COUNT", "0", "AS", "n", "REDUCE", "AVG", "1",
     "@price", "AS", "p", "SORTBY", "2", "@tag", "ASC"],
    ["FT.TAGVALS", "stock", "size"],
]


def answers(process):
    """What some queries find, without the keys: documents that are sorted alike come in any order."""
    replies = [process.call(*question) for question in QUESTIONS]
    return [[reply[0], *reply[2::2]] if question[0] == "FT.SEARCH" else reply
            for question, reply in zip(QUESTIONS, replies)]


@pytest.fixture
def node(shared_node):
    shared_node.call("FLUSHALL")
    return shared_node


def test_a_query_sees_every_change_that_was_made_before(node):
    create(node)
    node.call("HSET", "book:1", "title", "The red sea", "tag", "a", "price", "3")
    assert found(node, "red") == ["book:1"]
    node.call("HSET", "book:1", "title", "blue")
    assert (found(node, "red"), found(node, "blue")) == ([], ["book:1"])
    node.call("RENAME", "book:1", "elsewhere")
    assert found(node, "blue") == []
    node.call("COPY", "elsewhere", "book:2")
    node.call("RESTORE", "book:3", "0", node.client().dump("elsewhere"))
    assert found(node, "@price:[3 3]") == ["book:2", "book:3"]
    node.call("HDEL", "book:2", "title")
    node.call("SET", "book:3", "blue")
    assert (found(node, "blue"), found(node, "*")) == ([], ["book:2"])
    node.call("EVAL", "return redis.call('HSET', KEYS[1], 'title', 'moon')", "1", "book:4")
    pipe = node.client().pipeline(transaction=True)
    pipe.hset("book:5", "title", "moon")
    pipe.execute_command("FT.SEARCH", "books", "moon", "NOCONTENT", "SORTBY", "price")
    assert sorted(pipe.execute()[1][1:]) == ["book:4", "book:5"], "a transaction sees its own writes"
    node.call("PEXPIRE", "book:4", "1")
    eventually(lambda: found(node, "moon") == ["book:5"], "the key to end")
    node.call("JSON.SET", "item:1", "$", '{"name":"a shirt","sizes":["S"],"left":1}')
    node.call("JSON.ARRAPPEND", "item:1", "$.sizes", '"XL"')
    assert found(node, "@size:{xl}", index="stock") == ["item:1"]
    node.call("JSON.DEL", "item:1", "$.name")
    assert found(node, "shirt", index="stock") == []


def test_a_filter_chooses_documents(node):
    node.call("FT.CREATE", "books", "PREFIX", "1", "book:", "FILTER", "@price >= 10 && @shelf != 'lent'", *SCHEMA)
    for number, price, shelf in [(1, 5, "a"), (2, 10, "a"), (3, 20, "lent"), (4, 30, "b")]:
        node.call("HSET", f"book:{number}", "price", price, "shelf", shelf)
    assert found(node, "*") == ["book:2", "book:4"]
    node.call("HSET", "book:3", "shelf", "b")
    node.call("HSET", "book:4", "price", "9")
    assert found(node, "*") == ["book:2", "book:3"]
    with pytest.raises(redis.ResponseError):
        node.call("FT.CREATE", "bad", "FILTER", "@price >", *SCHEMA)


def test_documents_that_do_not_fit_are_told(node):
    create(node)
    node.call("HSET", "book:1", "title", "red", "price", "cheap")
    facts = node.call("FT.INFO", "books")
    facts = dict(zip(facts[::2], facts[1::2]))
    errors = dict(zip(facts["Index Errors"][::2], facts["Index Errors"][1::2]))
    assert (facts["num_docs"], errors["indexing failures"], errors["last indexing error key"]) == (0, 1, "book:1")
    for command, text in [
        (["FT.SEARCH", "nowhere", "x"], "no such index"),
        (["FT.INFO", "nowhere"], "Unknown index name"),
        (["FT.SEARCH", "books", "(red"], "Syntax error at offset"),
        (["FT.CREATE", "books", *SCHEMA], "Index already exists"),
        (["FT.ALIASADD", "library", "books"], "Alias already exists"),
        (["FT.CREATE", "bad", "ON", "JSON", "SCHEMA", "$.[", "AS", "a", "TEXT"], "Invalid JSONPath"),
    ]:
        with pytest.raises(redis.ResponseError, match=text):
            node.call(*command)


def test_an_index_needs_the_rights_for_all_its_keys(node):
    create(node)
    fill(node, 10)
    node.call("ACL", "SETUSER", "reader", "on", ">pw", "+@search", "%R~book:*")
    reader = node.client(username="reader", password="pw")
    assert reader.execute_command("FT.SEARCH", "books", "*", "LIMIT", "0", "0") == [10]
    for refused in (["FT.SEARCH", "stock", "*"], ["FT.AGGREGATE", "stock", "*"], ["HGETALL", "book:1"]):
        with pytest.raises(redis.exceptions.NoPermissionError):
            reader.execute_command(*refused)
    node.call("ACL", "DELUSER", "reader")


def test_a_cursor_gives_all_rows_once(node):
    create(node)
    fill(node)
    rows, number = node.call("FT.AGGREGATE", "books", "*", "LOAD", "1", "@__key", "WITHCURSOR", "COUNT", "70")
    keys = rows[1:]
    while number:
        rows, number = node.call("FT.CURSOR", "READ", "books", number)
        keys += rows[1:]
    assert sorted(key for _, key in keys) == found(node, "*") and len(keys) == 300


def test_a_cursor_works_as_it_is_read(node: Process) -> None:
    """Its answer is never in memory as a whole, and it shows the documents of its first moment."""
    create(node)
    fill(node, 3000)
    before = node.info("memory")["used_memory"]
    long_rows = ["LOAD", "1", "@__key", "APPLY", f"format('%s{'x' * 5000}', @__key)", "AS", "long"]
    rows, number = node.call("FT.AGGREGATE", "books", "*", *long_rows, "WITHCURSOR", "COUNT", "100")
    assert node.info("memory")["used_memory"] - before < 3000 * 5000 / 2
    keys = [row[1] for row in rows[1:]]
    while number:
        node.call("HSET", f"book:{len(keys) * 7 % 3000}", "title", f"changed {len(keys)}")
        node.call("HSET", f"book:new{len(keys)}", "title", "late")
        rows, number = node.call("FT.CURSOR", "READ", "books", number)
        keys += [row[1] for row in rows[1:]]
    assert sorted(keys) == sorted(f"book:{number}" for number in range(3000))


def test_the_first_number_of_an_aggregation_counts_all_pages(node: Process) -> None:
    create(node)
    fill(node)
    assert node.call("FT.AGGREGATE", "books", "*", "GROUPBY", "1", "@tag", "LIMIT", "0", "1")[0] == 3
    assert node.call("FT.AGGREGATE", "books", "*", "SORTBY", "1", "@price", "LIMIT", "0", "5")[0] == 300


def test_commands_of_older_clients(node: Process) -> None:
    for option, left in [(["KEEPDOCS"], 1), ([""], 0), ([], 0)]:
        node.call("FT.CREATE", "books", "PREFIX", "1", "book:", *SCHEMA)
        node.call("HSET", "book:1", "title", "red")
        assert node.call("FT.GET", "books", "book:1") == ["title", "red"]
        assert node.call("FT.GET", "books", "book:2") is None
        node.call("FT.DROP", "books", *option)
        assert (node.call("FT._LIST"), node.call("DBSIZE")) == ([], left)


def test_definitions_are_in_files_and_on_replicas(start_node):
    options = ("--enable-debug-command", "yes", "--appendonly", "yes")
    master, early, late = (start_node(*options) for _ in range(3))
    follow(early, master)
    create(master)
    fill(master)
    master.call("FT.CREATE", "gone", "PREFIX", "1", "item:", "ON", "JSON", "SCHEMA", "$.left", "AS", "l", "NUMERIC")
    master.call("FT.DICTADD", "words", "sky")
    follow(late, master)
    master.call("FT.DROPINDEX", "gone")
    master.call("FT.ALTER", "books", "SCHEMA", "ADD", "shelf", "TAG")
    master.call("HSET", "book:7", "shelf", "top")
    wanted = answers(master)
    assert wanted[0][0] > 0 and found(master, "@shelf:{top}") == ["book:7"]

    def same(process):
        return answers(process) == wanted and sorted(process.call("FT._LIST")) == ["books", "stock"] \
            and found(process, "@shelf:{top}") == ["book:7"] and process.call("FT.DICTDUMP", "words") == ["sky"]

    for replica in (early, late):
        eventually(lambda replica=replica: same(replica), "the replica to answer alike")
    for command in ("RELOAD", "LOADAOF"):
        master.call("DEBUG", command)
        eventually(lambda: same(master), f"the same answers after {command}")
    master.call("CONFIG", "SET", "aof-use-rdb-preamble", "no")
    master.call("BGREWRITEAOF")
    eventually(lambda: master.info("persistence")["aof_rewrite_in_progress"] == 0, "the log to be rewritten")
    master.stop()
    master.start()
    eventually(lambda: same(master), "the same answers after a restart")
    master.call("FT.DROPINDEX", "books", "DD")
    assert master.call("DBSIZE") == 30, "its documents have gone with it"
    eventually(lambda: early.call("DBSIZE") == 30 and early.call("FT._LIST") == ["stock"], "the replica to follow")
    master.call("FLUSHALL")
    assert master.call("FT._LIST") == []


@pytest.fixture
def replicated(folder):
    with small.running(small.cluster(folder, replicas=1)) as cluster:
        yield cluster


def test_every_node_answers_for_the_cluster(replicated):
    """Definitions are the same everywhere, and each slot counts once, also while it moves."""
    source = replicated.master_of("{a}")
    target = other_master(replicated, source)
    source.call("FT.CREATE", "books", "PREFIX", "1", "book:", *SCHEMA)
    client = replicated.client()
    for number in range(200):
        client.hset(f"book:{number}", mapping={"title": f"red {number}", "tag": "ab"[number % 2], "price": number})
    keys = sorted(f"book:{number}" for number in range(200))
    groups = [2, ["tag", "a", "n", "100", "p", "99"], ["tag", "b", "n", "100", "p", "100"]]
    for node in replicated.nodes:
        # Replicas, too.
        assert found(node, "red") == keys
        page = node.call("FT.SEARCH", "books", "*", "SORTBY", "price", "DESC", "LIMIT", "50", "3",
                         "RETURN", "1", "price")
        assert page == [200, *[word for price in (149, 148, 147)
                               for word in (f"book:{price}", ["price", str(price)])]]
        assert node.call("FT.AGGREGATE", "books", "*", "GROUPBY", "1", "@tag", "REDUCE", "COUNT", "0", "AS", "n",
                         "REDUCE", "AVG", "1", "@price", "AS", "p", "SORTBY", "2", "@tag", "ASC") == groups
    target.call("FT.ALIASADD", "library", "books")
    with pytest.raises(redis.ResponseError, match="Index already exists"):
        target.call("FT.CREATE", "books", *SCHEMA)
    wrong, is_over = [], threading.Event()

    def watch(node):
        while not is_over.is_set():
            seen = found(node, "red", "TIMEOUT", "0", index="library")
            if seen != keys:
                wrong.append(sorted(set(seen) ^ set(keys)) or len(seen))

    with ThreadPoolExecutor() as pool:
        watchers = [pool.submit(watch, node) for node in (source, target)]
        try:
            for giver, taker in [(source, target), (target, source)]:
                move(giver, taker, 13_000, 16_000)
                has_ended(giver)
                eventually(lambda taker=taker: replicated.master_of("{a}") is taker, "everybody to know")
        finally:
            is_over.set()
    for watcher in watchers:
        watcher.result()
    assert wrong == []
    source.call("FLUSHALL")
    assert source.call("FT._LIST") == ["books"], "the definitions are the cluster's"
    target.call("FT.DROPINDEX", "library", "DD")
    assert [node.call("FT._LIST") for node in replicated.nodes] == [[]] * 6
    eventually(lambda: sum(node.call("DBSIZE") for node in replicated.nodes) == 0,
               "the documents to go from the replicas")


def test_an_index_or_a_function_is_on_all_nodes_when_the_reply_comes(cluster: Cluster) -> None:
    master = cluster.master_of("{a}")
    clients = [node.client() for node in cluster.nodes]
    for number in range(40):
        master.call("FT.CREATE", f"index{number}", *SCHEMA)
        assert [len(client.execute_command("FT._LIST")) for client in clients] == [number + 1] * 6
        master.call("FUNCTION", "LOAD", f"#!lua name=l{number}\nredis.register_function('f{number}', function() end)")
        assert [len(client.function_list()) for client in clients] == [number + 1] * 6
        clients.reverse()
    # A node that does not answer keeps nobody from a change, and gets it afterwards.
    frozen = next(node for node in cluster.nodes if node.call("ROLE")[0] != "master")
    frozen.signal(signal.SIGSTOP)
    try:
        master.call("FT.DROPINDEX", "index0")
    finally:
        frozen.signal(signal.SIGCONT)
    eventually(lambda: len(frozen.call("FT._LIST")) == 39, "the node to catch up")


def test_masters_group_their_own_documents(small_cluster: Cluster) -> None:
    """Only groups travel, and an error of one master is the answer."""
    asked = small_cluster.master_of("{a}")
    asked.call("FT.CREATE", "books", "SKIPINITIALSCAN", "PREFIX", "1", "book:", *SCHEMA)
    pipe = small_cluster.client().pipeline()
    for number in range(3000):
        pipe.hset(f"book:{number}", mapping={"tag": "ab"[number % 2] * 100, "price": number})
    pipe.execute()
    asked.call("FT.ALTER", "books", "SCHEMA", "ADD", "shelf", "TAG")
    groups = ["FT.AGGREGATE", "books", "*", "GROUPBY", "1", "@tag", "REDUCE", "COUNT", "0", "AS", "n",
              "SORTBY", "1", "@tag"]
    wanted = [2, ["tag", "a" * 100, "n", "1500"], ["tag", "b" * 100, "n", "1500"]]
    eventually(lambda: asked.call(*groups) == wanted, "all documents to be indexed again")
    other = other_master(small_cluster, asked)

    def sent() -> int:
        return other.info("stats")["total_net_output_bytes"]

    before = sent()
    assert asked.call(*groups) == wanted
    assert sent() - before < 30_000, "a thousand rows have 100,000 bytes"
    page = asked.call("FT.AGGREGATE", "books", "*", "LOAD", "*", "SORTBY", "2", "@price", "DESC", "LIMIT", "1", "2")
    assert [page[0], *(row[row.index("price") + 1] for row in page[1:])] == [3000, "2998", "2997"]
    key = next(key for key in (f"book:{number}" for number in range(50)) if small_cluster.master_of(key) is other)
    other.call("HSET", key, "shelf", "top")
    with pytest.raises(redis.ResponseError, match=r"numer|number"):
        asked.call("FT.AGGREGATE", "books", "@shelf:{top}", "APPLY", "@shelf + 1", "AS", "x")


def test_acknowledged_documents_are_found_once_while_slots_move_and_a_master_dies(cluster: Cluster) -> None:
    victim = cluster.master_of("{a}")
    survivor = other_master(cluster, victim)
    survivor.call("FT.CREATE", "books", "PREFIX", "1", "book:", *SCHEMA)
    for node in cluster.nodes:
        node.call("CONFIG", "SET", "write-acks", "insync")
    acknowledged: list[str] = []
    queries, faults, is_over = [0], [], threading.Event()

    def write() -> None:
        client, number = cluster.client(), 0
        while not is_over.is_set():
            number += 1
            with contextlib.suppress(redis.RedisError, redis.exceptions.RedisClusterException):
                client.hset(f"book:{number}", mapping={"title": "red", "price": number})
                acknowledged.append(f"book:{number}")

    def ask() -> None:
        while not is_over.is_set():
            wanted = set(acknowledged[:])
            try:
                seen = survivor.call("FT.SEARCH", "books", "red", "NOCONTENT", "LIMIT", "0", "1000000", "TIMEOUT", "0")
            except redis.RedisError as error:
                faults.append(error)
                return
            if not wanted <= set(seen[1:]) or not seen[0] == len(seen) - 1 == len(set(seen[1:])):
                faults.append((seen[0], len(seen) - 1, sorted(wanted - set(seen[1:]))[:5]))
            queries[0] += 1

    def go_on() -> None:
        written, asked = len(acknowledged) + 100, queries[0] + 3
        eventually(lambda: faults or (len(acknowledged) > written and queries[0] > asked), "writes and queries")

    threads = [threading.Thread(target=work) for work in (write, ask)]
    for thread in threads:
        thread.start()
    try:
        go_on()
        move(victim, survivor, 13_000, 14_000)
        has_ended(victim)
        go_on()
        eventually(cluster.promotable, "a successor")
        victim.kill()
        go_on()
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
    assert faults == []


# --- suggestions

# `Hello` with the score 2.5 and the payload `p`, and `help` with the score 1, as Redis Stack dumps them.
SUGGESTIONS = bytes.fromhex(
    "0781b6b89eb72a5ed0010202050648656c6c6f0004000000000000044005027065050568656c7000"
    "04000000000000f03f050100000c005bc19c033b3f0900")


def test_suggestions_are_a_value_like_others(start_node: Callable[..., Process]) -> None:
    master, replica = (start_node("--enable-debug-command", "yes", "--appendonly", "yes") for _ in range(2))
    follow(replica, master)
    master.call("RESTORE", "words", "0", SUGGESTIONS)
    assert master.call("FT.SUGGET", "words", "he", "WITHSCORES", "WITHPAYLOADS", "MAX", "1") == ["Hello", "1.25", "p"]
    small = master.call("MEMORY", "USAGE", "words")
    master.call("COPY", "words", "copy")
    assert master.call("FT.SUGADD", "words", "helm", "9", "PAYLOAD", "x" * 5000) == 3
    assert master.call("MEMORY", "USAGE", "words") > small + 5000
    assert master.call("FT.SUGLEN", "copy") == 2
    before = master.call("DEBUG", "DIGEST")
    master.call("FT.SUGADD", "copy", "help", "0.1", "INCR")
    digest = master.call("DEBUG", "DIGEST")
    assert digest != before
    eventually(lambda: replica.call("DEBUG", "DIGEST") == digest, "the replica to have the same")
    master.call("DEBUG", "RELOAD")
    assert master.call("DEBUG", "DIGEST") == digest
    master.call("CONFIG", "SET", "aof-use-rdb-preamble", "no")
    master.call("BGREWRITEAOF")
    eventually(lambda: master.info("persistence")["aof_rewrite_in_progress"] == 0, "the log to be rewritten")
    master.call("DEBUG", "LOADAOF")
    assert master.call("DEBUG", "DIGEST") == digest


# --- shapes


def test_shapes_are_found_by_how_they_lie(node: Process) -> None:
    def lying(field: str, relation: str, shape: str) -> list[str]:
        return found(node, f"@{field}:[{relation} $s]", "PARAMS", "2", "s", shape, "DIALECT", "2", index="map")

    node.call("FT.CREATE", "map", "SCHEMA", "plan", "GEOSHAPE", "FLAT", "globe", "GEOSHAPE")
    shapes = {"park": "POLYGON((-175 0, -175 9, -160 9, -160 0, -175 0))", "well": "POINT(-174 2)",
              "tower": "POINT(0 2)", "blot": "POLYGON((0 0, 1 1))"}
    for key, shape in shapes.items():
        node.call("HSET", key, "plan", shape, "globe", shape)
    band = "POLYGON((170 -5, 170 5, -170 5, -170 -5, 170 -5))"
    for _ in ("as it was made", "as it was loaded"):
        assert (lying("plan", "WITHIN", band), lying("globe", "WITHIN", band)) == (["tower"], ["well"])
        assert lying("globe", "INTERSECTS", band) == ["park", "well"]
        assert lying("globe", "DISJOINT", band) == ["tower"]
        assert lying("plan", "CONTAINS", "POINT(-165 3)") == ["park"]
        assert "too few points" in str(node.call("FT.INFO", "map"))
        node.call("DEBUG", "RELOAD")
        eventually(lambda: found(node, "*", index="map") == ["park", "tower", "well"], "the index to be built")
    node.call("HSET", "tower", "globe", "POINT(180 0)")
    assert lying("globe", "WITHIN", band) == ["tower", "well"]
    with pytest.raises(redis.ResponseError, match="Error querying geoshape index"):
        lying("plan", "WITHIN", "POINT(1")


# --- hybrid queries and scores


def vector(*numbers: float) -> bytes:
    return struct.pack(f"{len(numbers)}f", *numbers)


def hybrid(process: Process, *words: str) -> list[dict[str, Any]]:
    reply = process.call("FT.HYBRID", "shop", *words, "PARAMS", "2", "q", vector(0, 0), protocol=3)
    assert reply["warnings"] == []
    return reply["results"]


def fill_shop(master: Process, client: Any) -> None:
    """The higher its number, the better an item fits `red`, and the further away its vector is."""
    master.call("FT.CREATE", "shop", "SCHEMA", "title", "TEXT", "kind", "TAG", "price", "NUMERIC",
                "v", "VECTOR", "HNSW", "6", "TYPE", "FLOAT32", "DIM", "2", "DISTANCE_METRIC", "L2")
    for number in range(30):
        client.hset(f"item:{number}", mapping={"title": "red " * (number + 1), "kind": "ab"[number % 2],
                                               "price": number, "v": vector(number, 0)})


def check_hybrid(process: Process) -> None:
    # `DISMAX` needs no statistics, so a cluster scores as one node does.
    both = ["SEARCH", "red @price:[0 3]", "SCORER", "DISMAX", "VSIM", "@v", "$q"]
    rows = hybrid(process, *both, "KNN", "2", "K", "2")
    assert [row["__key"] for row in rows] == ["item:0", "item:1", "item:3", "item:2"]
    assert float(rows[0]["__score"]) == pytest.approx(1 / 64 + 1 / 61)
    assert hybrid(process, "SEARCH", "red", "SCORER", "DISMAX", "YIELD_SCORE_AS", "words",
                  "VSIM", "@v", "$q", "RANGE", "2", "RADIUS", "9", "FILTER", "@kind:{b}", "YIELD_SCORE_AS", "near",
                  "COMBINE", "LINEAR", "8", "ALPHA", "1", "BETA", "100", "WINDOW", "2", "YIELD_SCORE_AS", "all",
                  "LOAD", "1", "@price") == [
        {"near": "0.5", "all": "50", "price": "1"}, {"words": "30", "all": "30", "price": "29"},
        {"words": "29", "all": "29", "price": "28"}, {"near": "0.1", "all": "10", "price": "3"}]
    assert hybrid(process, *both, "KNN", "2", "K", "12", "GROUPBY", "1", "@kind", "REDUCE", "MAX", "1", "@price",
                  "AS", "most", "SORTBY", "2", "@most", "DESC") == [{"kind": "b", "most": "11"},
                                                                    {"kind": "a", "most": "10"}]
    assert len(hybrid(process, *both, "KNN", "2", "K", "12")) == 10


def test_words_and_a_vector_give_one_order(node: Process) -> None:
    fill_shop(node, node.client())
    check_hybrid(node)
    cursors = node.call("FT.HYBRID", "shop", "SEARCH", "red", "VSIM", "@v", vector(0, 0), "WITHCURSOR", "COUNT", "1")
    assert node.call("FT.CURSOR", "READ", "shop", cursors[3])[0] == [1, ["__key", "item:0", "__score", "1"]]


def test_every_node_answers_a_hybrid_query_for_the_cluster(replicated: Cluster) -> None:
    fill_shop(replicated.master_of("{a}"), replicated.client())
    for node in replicated.nodes:
        check_hybrid(node)
        assert node.call("FT.SEARCH", "shop", "red", "SCORER", "DISMAX", "WITHSCORES", "EXPLAINSCORE", "NOCONTENT",
                         "VERBATIM", "LIMIT", "0", "1")[2] == ["30", "DISMAX 30.00 = Weight 1.00 * Frequency 30"]


def test_a_score_is_explained(node: Process) -> None:
    node.call("FT.CREATE", "books", *SCHEMA)
    node.call("HSET", "book:1", "title", "red big sea red")
    node.call("HSET", "book:2", "title", "other")
    # As Redis Stack says it.
    assert node.call("FT.SEARCH", "books", "red sea", "SCORER", "TFIDF", "WITHSCORES", "EXPLAINSCORE", "NOCONTENT") == [
        1, "book:1", ["3", ["Final TFIDF : words TFIDF 6.00 * document score 1.00 / norm 2 / slop 1", [
            ["(Weight 1.00 * total children TFIDF 6.00)", ["(TFIDF 4.00 = Weight 1.00 * TF 2 * IDF 2.00)",
                                                           "(TFIDF 2.00 = Weight 1.00 * TF 1 * IDF 2.00)"]]]]]]


# --- what clients expect of Redis 8.2


def test_settings_have_two_names(start_node: Callable[..., Process]) -> None:
    def score(query: str, *options: str) -> float:
        return float(node.call("FT.SEARCH", "books", query, "WITHSCORES", *options)[2])

    node = start_node("--search-timeout", "9000")
    assert node.call("FT.CONFIG", "GET", "TIMEOUT") == [["TIMEOUT", "9000"]]
    node.call("FT.CREATE", "books", *SCHEMA)
    node.call("HSET", "book:1", "title", "red sea")
    assert score("red") == score("red", "SCORER", "BM25STD") == score("red=>{$weight: 2}") / 2
    node.call("FT.CONFIG", "SET", "DEFAULT_SCORER", "TFIDF")
    assert node.client().config_get("search-default-scorer") == {"search-default-scorer": "TFIDF"}
    assert score("red") == score("red", "SCORER", "TFIDF") != score("red", "SCORER", "BM25STD")
    with pytest.raises(redis.ResponseError, match="search-default-dialect"):
        node.call("FT.CONFIG", "SET", "DEFAULT_DIALECT", "5")


def test_clients_find_search_where_they_look(node: Process) -> None:
    create(node)
    assert "search" in [module["name"] for module in node.client().module_list()]
    assert node.info("modules")["search_number_of_indexes"] == node.info("search")["search_number_of_indexes"] == 2
    assert node.call("FT.ALIASLIST", "books") == ["library"]
    profile = node.call("FT.PROFILE", "books", "SEARCH", "QUERY", "*", protocol=3)
    assert profile["Results"]["total_results"] == 0
    assert profile["Profile"]["Shards"][0]["Iterators profile"]["Type"] == "WILDCARD"
    told = node.info("server")["redis_version"]
    number = sum(int(part) << shift for part, shift in zip(told.split("."), (16, 8, 0)))
    assert node.call("EVAL", "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", "0") == [told, number]


def test_vectors_of_redis_8(node: Process) -> None:
    node.call("FT.CREATE", "bytes", "SCHEMA", "v", "VECTOR", "SVS-VAMANA", "10", "TYPE", "INT8", "DIM", "2",
              "DISTANCE_METRIC", "L2", "GRAPH_MAX_DEGREE", "40", "COMPRESSION", "LVQ8")
    for key, value in [("below", b"\xff\xfe"), ("above", b"\x05\x05")]:
        node.call("HSET", key, "v", value)
    assert node.call("FT.SEARCH", "bytes", "*=>[KNN 1 @v $q AS far]", "PARAMS", "2", "q", b"\0\0", "DIALECT", "2",
                     "RETURN", "1", "far") == [1, "below", ["far", "5"]]


def test_of_vectors_equally_far_the_oldest_are_found(node: Process) -> None:
    node.call("FT.CREATE", "books", "SCHEMA", "v", "VECTOR", "FLAT", "6", "TYPE", "FLOAT32", "DIM", "1",
              "DISTANCE_METRIC", "L2")
    for number in range(9):
        node.call("HSET", f"book:{number}", "v", vector(number % 2))
    assert found(node, "*=>[KNN 2 @v $q]", "PARAMS", "2", "q", vector(1), "DIALECT", "2") == ["book:1", "book:3"]


def test_a_field_that_is_named_twice_is_returned_once(node: Process) -> None:
    create(node)
    node.call("HSET", "book:1", "title", "red", "price", "3")
    assert node.call("FT.SEARCH", "books", "*", "RETURN", "3", "title", "price", "title")[2] == [
        "title", "red", "price", "3"]


def test_the_empty_text_is_found_where_the_field_keeps_it(node: Process) -> None:
    node.call("FT.CREATE", "books", "SCHEMA", "title", "TEXT", "note", "TEXT", "INDEXEMPTY", "tag", "TAG", "INDEXEMPTY")
    node.call("HSET", "book:1", "title", "", "note", "", "tag", "")
    node.call("HSET", "book:2", "title", "a1", "note", "b1", "tag", "c1")
    options = ["PARAMS", "2", "none", "", "DIALECT", "2"]
    for query in ("@note:''", "@note:$none", "@tag:{''}", "@tag:{$none}"):
        assert found(node, query, *options) == ["book:1"], query
    with pytest.raises(redis.ResponseError, match="INDEXEMPTY"):
        found(node, "@title:''", *options)


@pytest.mark.parametrize(("query", "dialect"), [("(*)", "1"), ("red $word", "1"), ("@title:(@price:[0 9])", "2")])
def test_syntax_of_another_dialect_is_refused(node: Process, query: str, dialect: str) -> None:
    create(node)
    with pytest.raises(redis.ResponseError, match="Syntax error at offset"):
        found(node, query, "DIALECT", dialect)


def test_chinese_words_are_found_within_sentences(node: Process) -> None:
    node.call("FT.CREATE", "books", "LANGUAGE", "chinese", "SCHEMA", "title", "TEXT")
    node.call("HSET", "book:1", "title", "我喜欢编程")
    node.call("HSET", "book:2", "title", "程序和编辑")
    assert (found(node, "编程"), found(node, "编")) == (["book:1"], ["book:1", "book:2"])


def test_settings_say_how_far_patterns_go(start_node: Callable[..., Process]) -> None:
    node = start_node("--search-max-prefix-expansions", "2", "--search-min-prefix", "2")
    create(node)
    for word in ("rea", "reb", "rec"):
        node.call("HSET", f"book:{word}", "title", word)
    for query in ("re*", "a*"):
        with pytest.raises(redis.ResponseError, match="would be incomplete"):
            found(node, query)
    node.call("CONFIG", "SET", "search-partial-results", "yes")
    assert (found(node, "re*"), found(node, "r*")) == (["book:rea", "book:reb"], [])
    reply = node.call("FT.SEARCH", "books", "re*", protocol=3)
    assert reply["warning"] == ["Max prefix expansions limit was reached"]
    node.call("CONFIG", "SET", "search-partial-results", "no")
    node.call("CONFIG", "SET", "search-max-prefix-expansions", "3", "search-min-prefix", "1")
    assert len(found(node, "r*")) == 3


def test_values_are_loaded_as_they_were_written(node: Process) -> None:
    create(node)
    node.call("HSET", "book:1", "title", "Red Sea")
    node.call("JSON.SET", "item:1", "$", '{"sizes":["S","L"]}')
    assert node.call("FT.AGGREGATE", "books", "*", "LOAD", "1", "@title") == [1, ["title", "Red Sea"]]
    assert node.call("FT.AGGREGATE", "stock", "*", "LOAD", "1", "@size", "DIALECT", "3") == [1, ["size", '["S","L"]']]


def test_a_payload_is_no_field_of_the_reply(node: Process) -> None:
    node.call("FT.CREATE", "books", "PAYLOAD_FIELD", "secret", "SCHEMA", "price", "NUMERIC", "SORTABLE", "UNF")
    node.call("HSET", "book:1", "price", "3", "secret", "x")
    assert node.call("FT.SEARCH", "books", "*", "WITHPAYLOADS") == [1, "book:1", "x", ["price", "3"]]


@pytest.mark.parametrize("query", ["@price:[-$three +$three]", "@title:$escaped", '@tag:{"ab:"*}', '@tag:{*":c"}',
                                   "(@tag:{ab:c} @price:[-9 0])=>{$inorder: true}"])
def test_less_common_ways_to_ask(node: Process, query: str) -> None:
    create(node)
    node.call("HSET", "book:1", "title", r"red\-sea", "tag", "ab:c", "price", "-3")
    node.call("HSET", "book:2", "title", "red sea", "tag", "abc", "price", "-4")
    assert found(node, query, "PARAMS", "4", "three", "3", "escaped", r"red\-sea", "DIALECT", "2") == ["book:1"]


def test_a_document_that_does_not_fit_counts_once_while_its_index_is_built(node):
    pipe = node.client().pipeline(transaction=False)
    for number in range(5000):
        pipe.hset(f"book:{number}", "price", number)
    pipe.execute_command("FT.CREATE", "books", "PREFIX", "1", "book:", *SCHEMA)
    for number in range(300):
        pipe.hset(f"book:unfit:{number}", "price", "much")
    pipe.execute()
    index = node.client().ft("books")
    eventually(lambda: int(index.info()["indexing"]) == 0, "the index")
    info = index.info()
    assert (int(info["num_docs"]), int(info["hash_indexing_failures"])) == (5000, 300)


def test_many_vectors_are_linked_while_others_change(node):
    numbers = random.Random(5)
    shape = ["6", "TYPE", "FLOAT32", "DIM", "4", "DISTANCE_METRIC", "L2"]
    def vector():
        return struct.pack("4f", *(numbers.random() for _ in range(4)))
    pipe = node.client().pipeline(transaction=False)
    for number in range(3000):
        pipe.hset(f"v:{number}", "v", vector())
    pipe.execute_command("FT.CREATE", "graph", "SCHEMA", "v", "VECTOR", "HNSW", *shape)
    pipe.execute_command("FT.CREATE", "flat", "SCHEMA", "v", "VECTOR", "FLAT", *shape)
    pipe.execute()
    client = node.client()
    for number in range(300):
        client.delete(f"v:{numbers.randrange(3000)}")
        client.hset(f"v:{number}", "v", vector())
        query = ["*=>[KNN 5 @v $q]", "PARAMS", "2", "q", vector(), "DIALECT", "2"]
        if number % 10 == 0 and int(client.ft("flat").info()["indexing"]) == 0:
            assert len(set(found(node, *query, index="graph")) & set(found(node, *query, index="flat"))) >= 4


def test_info_sums_up_all_indexes(node):
    create(node)
    fill(node)
    node.call("FT.AGGREGATE", "books", "*", "WITHCURSOR", "COUNT", "1", "DIALECT", "2")
    info = node.info("modules")
    assert info["search_fields_text"] == {"Text": 2, "Sortable": 1}
    assert info["search_fields_numeric"] == {"Numeric": 2, "Sortable": 1}
    assert "search_fields_vector" not in info
    sizes = [float(node.client().ft(name).info()["total_index_memory_sz_mb"]) for name in ("books", "stock")]
    assert info["search_used_memory_indexes"] == pytest.approx(sum(sizes) * 2**20)
    assert [info[f"search_dialect_{number}"] for number in (1, 2, 3, 4)] == [0, 1, 0, 0]
    assert info["search_global_total"] == 1
    assert info["search_query_timeout_ms"] == int(node.client().config_get("search-timeout")["search-timeout"])


@pytest.mark.parametrize(("steps", "rows"), [
    ("SORTBY 1 @price MAX 1 LIMIT 0 2", 2),
    ("LIMIT 0 2 SORTBY 1 @price MAX 1", 1),
    ("LIMIT 0 1 SORTBY 1 @price MAX 0", 10),
    ("LIMIT 0 0 SORTBY 1 @price MAX 1", 0),
    ("LIMIT 0 12 SORTBY 1 @price", 12),
])
def test_the_later_of_max_and_limit_counts(node, steps, rows):
    create(node)
    fill(node, 20)
    assert len(node.call("FT.AGGREGATE", "books", "*", *steps.split())[1:]) == rows


def test_a_path_needs_no_dot_behind_its_dollar(node):
    node.call("JSON.SET", "one", "$", '{"t":"plain","$t":"odd","o":{"a":[1,2]}}')
    node.call("FT.CREATE", "docs", "ON", "JSON", "SCHEMA", "$t", "AS", "t", "TAG", "$o.a[1]", "AS", "n", "NUMERIC")
    assert found(node, "@t:{plain} @n:[2 2]", index="docs") == found(node, "*", index="docs") != []
    assert found(node, "@t:{odd}", index="docs") == []


def test_the_scan_counts_an_unfit_document_once_wherever_it_begins(node):
    """It begins where the last one has ended. So some index begins at a slot with such a document."""
    pipe = node.client().pipeline(transaction=False)
    for number in range(40_000):
        pipe.hset(f"book:{number}", "price", "much" if number % 2 else number)
    pipe.execute()
    for name in "abcdef":
        node.call("FT.CREATE", name, *SCHEMA)
        index = node.client().ft(name)
        eventually(lambda index=index: int(index.info()["indexing"]) == 0, "the index")
        assert (int(index.info()["num_docs"]), int(index.info()["hash_indexing_failures"])) == (20_000, 20_000)


def test_queries_of_a_pipeline_are_answered_together(node: Process) -> None:
    create(node)
    fill(node, 10)
    client = node.client()
    pipe = client.pipeline(transaction=False)
    for number in range(200):
        pipe.execute_command("SCAN", 0, "MATCH", f"book:{number}", "COUNT", 1)
        pipe.execute_command("FT.TAGVALS", "books", "tag")
    before = client.info("stats")["total_writes_processed"]
    assert all(sorted(tags) == ["a", "b", "c"] for tags in pipe.execute()[1::2])
    assert client.info("stats")["total_writes_processed"] - before < 200


def test_a_write_is_acknowledged_before_the_query_behind_it_runs(node: Process) -> None:
    create(node)
    client = node.client()
    pipe = client.pipeline(transaction=False)
    for number in range(50):
        pipe.hset(f"book:{number}", "tag", "a")
        pipe.execute_command("FT.TAGVALS", "books", "tag")
    before = client.info("stats")["total_writes_processed"]
    pipe.execute()
    assert client.info("stats")["total_writes_processed"] - before > 50


def test_synonyms_can_leave_older_documents_out(node: Process) -> None:
    create(node)
    # In one batch: the first document still waits to be indexed.
    pipe = node.client().pipeline(transaction=False)
    pipe.hset("book:1", "title", "baby")
    pipe.execute_command("FT.SYNUPDATE", "books", "young", "SKIPINITIALSCAN", "child", "baby")
    pipe.hset("book:2", "title", "baby")
    pipe.execute()
    assert found(node, "child") == ["book:2"]
    node.call("FT.SYNUPDATE", "books", "young", "kid")
    assert found(node, "child") == ["book:1", "book:2"]


def test_without_a_count_the_first_documents_will_do(node: Process) -> None:
    create(node)
    fill(node)
    everything = node.call("FT.SEARCH", "books", "@price:[0 49]", "NOCONTENT", "LIMIT", "0", "300")
    for words in (["WITHOUTCOUNT"], ["DIALECT", "4"]):
        page = node.call("FT.SEARCH", "books", "@price:[0 49]", "NOCONTENT", "LIMIT", "2", "3", *words)
        assert page == [5, *everything[3:6]]
    for query in (["red"], ["*", "SORTBY", "price"], ["*", "WITHSCORES"], ["*", "LIMIT", "0", "0"], ["*", "WITHCOUNT"]):
        counted = node.call("FT.SEARCH", "books", *query, "DIALECT", "3")
        assert node.call("FT.SEARCH", "books", *query, "DIALECT", "4") == counted
