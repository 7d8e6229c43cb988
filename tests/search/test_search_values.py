"""What search shows of documents and computes with them, and the commands of older clients."""

import json
import struct
from collections.abc import Callable
from typing import Any

import pytest
import redis

from commands.test_vector import follow
from support import small
from support.harness import Cluster, Process, eventually
from support.resp import Connection

ITEMS = ["ON", "JSON", "SCHEMA", "$.n", "AS", "n", "NUMERIC", "$.tags", "AS", "tags", "TAG", "INDEXEMPTY",
         "$.texts", "AS", "texts", "TEXT"]


@pytest.fixture
def node(shared_node: Process) -> Process:
    shared_node.call("FLUSHALL")
    return shared_node


def fill_items(client: Any) -> None:
    client.execute_command("JSON.SET", "item:1", "$", '{"n":10,"tags":["a","B"],"texts":["red","sea"]}')
    client.execute_command("JSON.SET", "item:2", "$", '{"n":9,"tags":"a"}')


def rows(process: Process, *words: str | bytes) -> list[Any]:
    return process.call("FT.AGGREGATE", "items", *words)[1:]


def keys(process: Process, *words: str | bytes) -> list[str]:
    return process.call("FT.SEARCH", "items", *words, "NOCONTENT", "DIALECT", "2")[1:]


def check_steps_over_paths(process: Process) -> None:
    steps = ["LOAD", "2", "@n", "@tags", "APPLY", "@n * 2", "AS", "twice", "SORTBY", "1", "@n"]
    assert rows(process, "*", *steps) == [["n", "9", "tags", "a", "twice", "18"],
                                          ["n", "10", "tags", '["a","B"]', "twice", "20"]]
    assert rows(process, "*", *steps, "DIALECT", "3") == [["n", "[9]", "tags", '["a"]', "twice", "18"],
                                                          ["n", "[10]", "tags", '[["a","B"]]', "twice", "20"]]
    [group] = rows(process, "*", "GROUPBY", "1", "@tags", "REDUCE", "SUM", "1", "@n", "AS", "sum", "DIALECT", "3")
    assert group[2:] == ["sum", "19"]


def test_steps_work_with_the_first_value_of_a_path_and_show_all(node: Process) -> None:
    node.call("FT.CREATE", "items", *ITEMS)
    fill_items(node.client())
    check_steps_over_paths(node)


def check_expanded(process: Process) -> None:
    client = redis.Redis("127.0.0.1", process.port, protocol=3, decode_responses=True)
    client.response_callbacks.clear()

    def values(*words: str) -> list[Any]:
        reply = client.execute_command(words[0], "items", "*", "FORMAT", "EXPAND", *words[1:])
        assert reply["format"] == "EXPAND"
        return [result["extra_attributes"] for result in reply["results"]]

    assert values("FT.SEARCH", "SORTBY", "n", "LIMIT", "0", "1") == [{"n": [9], "$": [{"n": 9, "tags": "a"}]}]
    assert values("FT.SEARCH", "SORTBY", "n", "RETURN", "2", "tags", "__key") == [
        {"tags": ["a"], "__key": "item:2"}, {"tags": [["a", "B"]], "__key": "item:1"}]
    assert values("FT.AGGREGATE", "LOAD", "*", "APPLY", "@n / 2", "AS", "half", "SORTBY", "1", "@n", "MAX", "1") == [
        {"n": [9], "half": 4.5, "$": [{"n": 9, "tags": "a"}]}]
    with pytest.raises(redis.ResponseError, match="dialect 3"):
        values("FT.SEARCH", "DIALECT", "2")
    refusal = Connection(process.port).call("FT.SEARCH", "items", "*", "FORMAT", "EXPAND")
    assert "only supported with RESP3" in repr(refusal)


def test_expanded_values_have_the_types_of_resp3(node: Process) -> None:
    node.call("FT.CREATE", "items", *ITEMS)
    fill_items(node.client())
    check_expanded(node)


@pytest.mark.parametrize("algorithm", ["FLAT 6", "HNSW 8 EF_RUNTIME 600"])
def test_a_document_with_several_vectors_is_as_near_as_the_nearest(node: Process, algorithm: str) -> None:
    def near(query: str, at: float) -> list[tuple[str, float]]:
        reply = node.call("FT.SEARCH", "items", query, "PARAMS", "2", "q", struct.pack("2f", at, 0), "SORTBY", "far",
                          "RETURN", "1", "far", "DIALECT", "2")
        return [(key, float(fields[1])) for key, fields in zip(reply[1::2], reply[2::2], strict=True)]

    def put(number: int, places: list[float]) -> None:
        chunks = [{"v": [place, 0]} for place in places]
        node.call("JSON.SET", f"item:{number}", "$", json.dumps({"n": number, "chunks": chunks}))

    node.call("FT.CREATE", "items", "ON", "JSON", "SCHEMA", "$.n", "AS", "n", "NUMERIC", "$.chunks[*].v", "AS", "v",
              "VECTOR", *algorithm.split(), "TYPE", "FLOAT32", "DIM", "2", "DISTANCE_METRIC", "L2")
    for number in range(20):
        put(number, [number * 100 + step for step in range(30)])
    wanted = [("item:1", 0), ("item:0", 76 ** 2), ("item:2", 95 ** 2)]
    assert near("*=>[KNN 3 @v $q AS far]", 105) == wanted
    assert near("@v:[VECTOR_RANGE 9100 $q]=>{$yield_distance_as: far}", 105) == wanted
    assert near("@n:[2 9]=>[KNN 1 @v $q AS far]", 105) == wanted[2:]
    query = ["*=>[KNN 3 @v $q AS far]", "PARAMS", "2", "q", struct.pack("2f", 105, 0), "DIALECT", "2"]
    assert [float(row[1]) for row in rows(node, *query)] == [far for _, far in wanted], "rows begin with the nearest"
    put(1, [1950])
    node.call("DEL", "item:0")
    assert near("*=>[KNN 1 @v $q AS far]", 105) == wanted[2:]
    assert near("*=>[KNN 1 @v $q AS far]", 1951) == [("item:1", 1)]


def test_tags_and_texts_of_odd_kinds_are_found(node: Process) -> None:
    node.call("FT.CREATE", "items", *ITEMS, "$.other", "AS", "other", "TAG")
    fill_items(node.client())
    node.call("JSON.SET", "item:3", "$", '{"tags":""}')
    node.call("JSON.SET", "item:4", "$", json.dumps({"tags": r"C:\temp"}))
    assert keys(node, '@tags:{""}') == ["item:3"]
    assert keys(node, "@tags:{$p} | @other:{$p}", "PARAMS", "2", "p", "") == ["item:3"]
    assert keys(node, r'@tags:{"C:\temp"}') == keys(node, r"@tags:{C\:\\temp}") == ["item:4"]
    assert (keys(node, "red sea", "SLOP", "98"), keys(node, "red sea", "SLOP", "99")) == ([], ["item:1"])


@pytest.mark.parametrize(("query", "expression", "value"), [
    ("red sea|lake", "matched_terms()", ["red", "sea"]),
    ("re* seas", "matched_terms(1)", ["red"]),
    ("*", "matched_terms()", None),
    ("*", "case(@n > 5, 'many', @absent)", "many"),
    ("*", "@n < +inf", "1"),
    ("@n:[0..10]", "upper(@n)", None),
])
def test_expressions(node: Process, query: str, expression: str, value: Any) -> None:
    node.call("FT.CREATE", "items", "SCHEMA", "title", "TEXT", "n", "NUMERIC", "absent", "TAG")
    node.call("HSET", "item:1", "title", "red sea", "n", "10")
    [row] = rows(node, query, "APPLY", expression, "AS", "made")
    assert row[-2:] == ["made", value] and set(row[::2]) <= {"n", "made"}


def test_a_row_with_an_empty_list_has_a_group(node: Process) -> None:
    node.call("FT.CREATE", "items", "SCHEMA", "title", "TEXT")
    node.call("HSET", "item:1", "title", "")
    steps = ["APPLY", "split(@title)", "AS", "part", "GROUPBY", "1", "@part", "REDUCE", "COUNT", "0", "AS", "n"]
    assert rows(node, "*", *steps) == [["part", None, "n", "1"]]


def test_settings_limit_answers(start_node: Callable[..., Process]) -> None:
    node = start_node("--search-max-aggregate-results", "12", "--search-max-search-results", "12")
    node.call("FT.CREATE", "items", "SCHEMA", "n", "NUMERIC")
    for number in range(20):
        node.call("HSET", f"item:{number}", "n", number)
    assert (len(rows(node, "*")), len(keys(node, "*", "LIMIT", "10", "2"))) == (12, 2)
    assert len(keys(node, "@n:[0 11]", "LIMIT", "10", "10")) == 2
    with pytest.raises(redis.ResponseError, match="LIMIT exceeds maximum of 12"):
        keys(node, "*", "LIMIT", "10", "10")
    with pytest.raises(redis.ResponseError, match="LIMIT exceeds maximum of 12"):
        rows(node, "*", "LIMIT", "0", "13")
    for name, value in [("MAXAGGREGATERESULTS", "-1"), ("FORK_GC_RUN_INTERVAL", "5")]:
        node.call("FT.CONFIG", "SET", name, value)
    assert node.call("FT.CONFIG", "GET", "MAXAGG*") == [["MAXAGGREGATERESULTS", "unlimited"]]
    assert len(rows(node, "*")) == 20


def test_info_has_its_entries_where_clients_count_them(node: Process) -> None:
    node.call("FT.CREATE", "items", *ITEMS)
    keys(node, "*")
    info = node.call("FT.INFO", "items")
    assert (info[20], info[58], info[62]) == ("total_inverted_index_blocks", "gc_stats", "dialect_stats")
    assert info[63] == ["dialect_1", 0, "dialect_2", 1, "dialect_3", 0, "dialect_4", 0]


def test_the_old_way_to_add_documents_writes_hashes(start_node: Callable[..., Process]) -> None:
    def add(*words: str) -> Any:
        return master.call("FT.ADD", "items", "item:1", *words)

    master, replica = start_node("--enable-debug-command", "yes"), start_node()
    follow(replica, master)
    master.call("FT.CREATE", "items", "SCHEMA", "title", "TEXT", "n", "NUMERIC")
    with pytest.raises(redis.ResponseError, match="Document does not exist"):
        add("1", "REPLACE", "NOCREATE", "FIELDS", "n", "1")
    add("1", "FIELDS", "title", "old", "other", "x")
    with pytest.raises(redis.ResponseError, match="Document already exists"):
        add("1", "FIELDS", "n", "1")
    assert add("1", "REPLACE", "IF", "@n > 0", "FIELDS", "n", "1") == "NOADD"
    # One that has ended is none. Its removal must reach the replica before the new one.
    master.call("DEBUG", "SET-ACTIVE-EXPIRE", "0")
    master.call("PEXPIRE", "item:1", "1")
    eventually(lambda: replica.call("EXISTS", "item:1") == 0, "the document to end")
    add("1", "FIELDS", "title", "old", "other", "x")
    add("1", "REPLACE", "IF", "@title == 'old'", "LANGUAGE", "german", "PAYLOAD", "p", "FIELDS", "title", "Häuser")
    add("0.5", "REPLACE", "PARTIAL", "FIELDS", "n", "1")
    master.wait_replicated(1)
    for process in (master, replica):
        assert process.call("FT.SEARCH", "items", "haus", "LANGUAGE", "german", "SCORER", "DOCSCORE", "WITHSCORES",
                            "WITHPAYLOADS") == [1, "item:1", "0.5", "p", ["title", "Häuser", "n", "1"]]


def warnings(process: Process, *command: str) -> list[str]:
    return process.call(*command, protocol=3)["warning"]


def fill_words(master: Process, client: Any) -> None:
    master.call("FT.CREATE", "words", "SCHEMA", "t", "TEXT", "n", "NUMERIC", "g", "TAG")
    pipe = client.pipeline(transaction=False)
    for number in range(900):
        pipe.hset(f"w:{number}", mapping={"t": f"word{number} {'red' if number % 3 else 'blue'}", "n": number,
                                          "g": f"g{number % 2}"})
    pipe.hset("w:rare", "t", "zebra")
    for number in range(10):
        pipe.hset(f"w:unfit:{number}", "n", "much")
    pipe.execute()


def check_a_pattern_is_not_cut(process: Process) -> None:
    assert process.call("FT.SEARCH", "words", "wo*", "LIMIT", "0", "0") == [900]
    for command in ("FT.SEARCH", "FT.AGGREGATE"):
        assert warnings(process, command, "words", "wo*") == []
        assert warnings(process, command, "words", "word1*") == []


def check_info_counts_all(process: Process) -> None:
    info = process.call("FT.INFO", "words", protocol=3)
    assert (info["num_docs"], info["indexing"], info["percent_indexed"]) == (901, 0, 1)
    assert info["hash_indexing_failures"] == info["field statistics"][1]["Index Errors"]["indexing failures"] == 10
    assert info["Index Errors"]["last indexing error key"].startswith("w:unfit:")


def check_spelling_knows_all_words(process: Process) -> None:
    found = process.call("FT.SPELLCHECK", "words", "zebra zebro blua", protocol=3)["results"]
    assert list(found.items()) == [("zebro", [{"zebra": 1 / 901}]), ("blua", [{"blue": 300 / 901}])]
    assert process.call("FT.SPELLCHECK", "words", "blua", "FULLSCOREINFO") == [901, ["TERM", "blua", [["300", "blue"]]]]


def check_profile_tells_each_part(process: Process, masters: int) -> None:
    def counts(part: dict[str, Any]) -> list[tuple[str, str | None, int]]:
        inner = part.get("Child iterators", []) + ([part["Child iterator"]] if "Child iterator" in part else [])
        return [(part["Type"], part.get("Term"), part["Counter"]), *(row for one in inner for row in counts(one))]

    query = ["QUERY", "blue @n:[0 599] -@g:{g1}", "DIALECT", "2"]
    for kind, steps, last in [("SEARCH", [], "Sorter"), ("AGGREGATE", ["LOAD", "1", "@t"], "Steps")]:
        shards = process.call("FT.PROFILE", "words", kind, *query, *steps, protocol=3)["Profile"]["Shards"]
        assert len(shards) == masters
        parts = zip(*(counts(shard["Iterators profile"]) for shard in shards))
        assert [(*same[0][:2], sum(one[2] for one in same)) for same in parts] == [
            ("INTERSECT", None, 100), ("TEXT", "blue", 300), ("NUMERIC", "0 - 599", 600), ("NOT", None, 451),
            ("TAG", "g1", 450)]
        stages = [shard["Result processors profile"] for shard in shards]
        assert all([stage["Type"] for stage in own] == ["Index", "Loader", last] for own in stages)
        assert sum(own[0]["Counter"] for own in stages) == 100


def check_rows_have_scores_and_sort_keys(process: Process) -> None:
    query = ["words", "@n:[4 5]", "WITHSCORES", "WITHSORTKEYS", "SCORER", "DOCSCORE", "SORTBY", "2", "@n", "DESC"]
    assert process.call("FT.AGGREGATE", *query) == [2, "1", "#5", ["n", "5"], "1", "#4", ["n", "4"]]
    first = process.call("FT.AGGREGATE", *query, protocol=3)["results"][0]
    assert (first["score"], first["sortkey"]) == (1, "#5")


def check_whole_answers(process: Process, masters: int) -> None:
    check_a_pattern_is_not_cut(process)
    check_info_counts_all(process)
    check_spelling_knows_all_words(process)
    check_profile_tells_each_part(process, masters)
    check_rows_have_scores_and_sort_keys(process)


def test_warnings_figures_spelling_and_profiles(node: Process) -> None:
    fill_words(node, node.client())
    check_whole_answers(node, masters=1)


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    """With replicas, but with one sentinel: nothing fails over here."""
    with small.running(small.cluster(tmp_path_factory.mktemp("cluster"), replicas=1)) as cluster:
        yield cluster


def test_a_cluster_shows_values_as_one_node_does(shared_cluster: Cluster) -> None:
    first = shared_cluster.nodes[0]
    client = redis.RedisCluster("127.0.0.1", first.port)
    client.execute_command("FT.CREATE", "items", *ITEMS, target_nodes=client.get_primaries()[0])
    fill_items(client)
    check_steps_over_paths(first)
    check_expanded(first)


def test_every_node_of_a_cluster_tells_them_of_all_masters(shared_cluster: Cluster) -> None:
    fill_words(shared_cluster.nodes[0], shared_cluster.client())
    for process in shared_cluster.nodes:
        check_whole_answers(process, masters=3)


def test_a_cursor_stays_after_a_full_page(node: Process) -> None:
    fill_words(node, node.client())
    page, number = node.call("FT.AGGREGATE", "words", "@n:[1 2]", "WITHCURSOR", "COUNT", "2")
    assert len(page) == 3 and node.call("FT.CURSOR", "READ", "words", number) == [[0], 0]
    with pytest.raises(redis.ResponseError, match="Cursor does not exist"):
        node.call("FT.CURSOR", "DEL", "words", number)
    assert node.call("FT.CURSOR", "GC", "words", "0") == 0


@pytest.mark.parametrize(("query", "want"), [
    ("two<words", ["a"]), ("<two> words!=", ["a"]), ("@t:two >= words", ["a"]), ("@n >= 1", ["a"]),
    ("@n:[-inf + inf]", ["a"]), ('%""%', ["b"]), ("@at:[0 0 +inf km]", ["a"]), ("@at:[10 89 600 km]", ["a"]),
    ("@at:[10 89 400 km]", []),
])
def test_odd_queries_that_redis_answers(node: Process, query: str, want: list[str]) -> None:
    node.call("FT.CREATE", "odd", "SCHEMA", "t", "TEXT", "n", "NUMERIC", "at", "GEO")
    node.call("HSET", "a", "t", "two words", "n", "1", "at", "10,85")
    node.call("HSET", "b", "t", "x")
    assert node.call("FT.SEARCH", "odd", query, "NOCONTENT", "DIALECT", "2")[1:] == want


def test_chinese_words_have_synonyms_and_are_marked_whole(node: Process) -> None:
    node.call("FT.CREATE", "zh", "LANGUAGE", "chinese", "SCHEMA", "t", "TEXT")
    node.call("FT.SYNUPDATE", "zh", "car", "汽车", "轿车")
    node.call("HSET", "a", "t", "我的汽车很快")
    assert node.call("FT.SEARCH", "zh", "轿车", "HIGHLIGHT") == [1, "a", ["t", "我的<b>汽车</b>很快"]]
    assert node.call("FT.SEARCH", "zh", "轿车", "VERBATIM") == [0]


def test_a_sharp_s_is_sorted_as_two(node: Process) -> None:
    node.call("FT.CREATE", "de", "SCHEMA", "t", "TEXT", "SORTABLE")
    for word in ("Mast", "Maße", "Maske"):
        node.call("HSET", word, "t", word)
    assert node.call("FT.SEARCH", "de", "*", "SORTBY", "t", "NOCONTENT") == [3, "Maske", "Maße", "Mast"]


def test_an_unknown_expander_means_none(node: Process) -> None:
    node.call("FT.CREATE", "pets", "SCHEMA", "t", "TEXT")
    node.call("HSET", "pet", "t", "kitty")
    found = [node.call("FT.SEARCH", "pets", "kitties", "EXPANDER", name)[0] for name in ("SBSTEM", "noexpander")]
    assert found == [1, 0]
