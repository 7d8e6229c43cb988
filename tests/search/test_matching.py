"""What terms, text in other scripts and unusual vectors match."""

import json
import math
import struct

import pytest
import redis

from support import seeds


@pytest.fixture
def node(shared_node):
    shared_node.call("FLUSHALL")
    return shared_node.client()


def vector(*numbers):
    return struct.pack(f"<{len(numbers)}f", *numbers)


def create(node, *schema, algorithm="HNSW", metric="L2"):
    node.execute_command("FT.CREATE", "i", "SCHEMA", *schema, "v", "VECTOR", algorithm, 6, "TYPE", "FLOAT32", "DIM", 2,
                         "DISTANCE_METRIC", metric)


def search(node, query, *options, near=(1, 0)):
    return node.execute_command("FT.SEARCH", "i", query, *options, "LIMIT", 0, 10_000, "TIMEOUT", 0,
                                "PARAMS", 2, "q", vector(*near), "DIALECT", 2)


def found(node, query, **options):
    return set(search(node, query, "NOCONTENT", **options)[1:])


def test_a_filter_matches_the_same_documents_inside_any_operator(node):
    rng = seeds.generator(1)
    words = ["shoe", "shoes", "boot", "running", "run", "Müller", "muller", "red", "sea"]
    create(node, "t", "TEXT", "p", "TEXT", "PHONETIC", "dm:en", "n", "NUMERIC", "g", "TAG")
    node.execute_command("FT.SYNUPDATE", "i", "g", "boot", "shoe")
    for n in range(200):
        node.hset(n, mapping={"t": " ".join(["every", *rng.sample(words, 3)]), "p": rng.choice(words), "n": n,
                              "g": rng.choice(words), "v": vector(n, 1)})

    def clause(depth):
        if depth == 0:
            return rng.choice(["A", "@t:A", "@p:A", '"A B"', "A*", "%A%", "@g:{A|B}", "@n:[50 150]",
                               "(A B)=>{$slop:0}", "(A B)=>{$inorder:true}", "(A|B)=>{$phonetic:false}",
                               "@v:[vector_range 900 $q]"]
                              ).replace("A", rng.choice(words)).replace("B", rng.choice(words))
        return rng.choice(["({}) ({})", "({})|({})", "(-({})) ({})"]).format(clause(depth - 1), clause(depth - 1))

    everything = found(node, "*")
    for _ in range(100):
        query, other = clause(rng.randrange(3)), clause(0)
        want = found(node, query)
        for form in ["(X)=>[KNN 200 @v $q]", "-(-(X))", "(X) every", "(X)|absent", "(X)=>{$weight:2}", "(X) ~red"]:
            assert found(node, form.replace("X", query)) == want, (form, query)
        assert found(node, f"-({query})") == everything - want, query
        assert found(node, f"({query}) ({other})") == want & found(node, other), (query, other)
        assert found(node, f"({query})|({other})") == want | found(node, other), (query, other)


@pytest.mark.parametrize("scorer", ["BM25STD", "BM25", "TFIDF", "DISMAX"])
def test_a_weight_multiplies_the_score(node, scorer):
    create(node, "t", "TEXT", "g", "TAG")
    node.execute_command("FT.SYNUPDATE", "i", "g", "houses", "homes")
    node.hset("d", mapping={"t": "red houses", "g": "a"})
    for query in ["houses", "house", "homes", "hou*", "%housez%", '"red houses"', "red|blue", "@g:{a}", "~house",
                  "*"]:
        plain, weighted = (float(search(node, text, "SCORER", scorer, "WITHSCORES")[2])
                           for text in (query, f"({query})=>{{$weight:3}}"))
        assert plain > 0 and weighted == pytest.approx(3 * plain), query


def test_chinese_words_and_patterns(node):
    node.execute_command("FT.CREATE", "i", "LANGUAGE", "chinese", "SCHEMA", "t", "TEXT")
    node.hset("d", "t", "这是一个分布式的内存数据网格redis")
    for query in ["内存网格", "分布式网格", "分布*", "*网格", "*数据*", "网格red*", "w'分*式'", "redis内存数据"]:
        assert found(node, query) == {"d"}, query
    for query in ["内存网络", "存内*", "w'式*分'", "-内存网格"]:
        assert not found(node, query), query
    for words, want in [(1, "内存数... "), (4, "布式的内存数据网... ")]:
        assert search(node, "内存", "SUMMARIZE", "LEN", words)[2][1] == want


def test_text_is_cut_between_characters(node):
    create(node, "p", "TEXT", "PHONETIC", "dm:en", "g", "TAG", "CASESENSITIVE")
    node.hset("d", mapping={"p": "Søren Rene\u0301e Dvořák", "g": "日" * 2000, "s": "あ、い。"})
    assert found(node, "soren renee dvorak") == {"d"}
    assert node.execute_command("FT.TAGVALS", "i", "g") == ["日" * 2000]
    for expression, want in [("substr(@s,0,4)", "あ"), ("substr(@s,4,99)", "、い。"),
                             ("split(@s,'、','。')", ["あ", "い"])]:
        assert node.execute_command("FT.AGGREGATE", "i", "*", "LOAD", 1, "@s", "APPLY", expression)[1][-1] == want


def test_greek_sigma_has_two_lowercase_forms(node):
    create(node, "t", "TEXT", "g", "TAG")
    node.hset("d", mapping={"t": "ΚΟΣΜΟΣ", "g": "ΚΟΣΜΟΣ"})
    for query in ["κοσμος", "ΚΟΣ*", "ΚΟΣΜΟΣ*", "*ΜΟΣ", "w'ΚΟΣ?ΟΣ'", "@g:{ΚΟΣ*}"]:
        assert found(node, query) == {"d"}, query


def test_label_values_may_contain_operators(node):
    values = ["a", "a=b", "a!=b", "a!", "YQ=="]
    for value in values:
        node.execute_command("TS.CREATE", value, "LABELS", "l", value, "all", 1)
    for value in values:
        for form in (value, f"({value},x)"):
            assert node.execute_command("TS.QUERYINDEX", f"l={form}") == [value]
            assert set(node.execute_command("TS.QUERYINDEX", "all=1", f"l!={form}")) == set(values) - {value}


@pytest.mark.parametrize("metric", ["L2", "IP", "COSINE"])
@pytest.mark.parametrize("algorithm", ["FLAT", "HNSW"])
def test_a_vector_is_within_its_reported_distance_unless_it_has_none(node, algorithm, metric):
    rng = seeds.generator(1)
    create(node, algorithm=algorithm, metric=metric)
    for n, first in enumerate([math.nan, -math.nan, math.inf, *(rng.gauss(0, 2) for _ in range(30))]):
        node.hset(n, "v", vector(first, rng.random()))
    total, *hits = search(node, "*=>[KNN 99 @v $q AS d]", "RETURN", 1, "d")
    assert (total, len(found(node, "*"))) == (30, 33)
    for key, (_, distance) in zip(hits[::2], hits[1::2], strict=True):
        assert key in found(node, f"@v:[VECTOR_RANGE {distance} $q]")
    with pytest.raises(redis.ResponseError, match="NaN"):
        found(node, "*=>[KNN 1 @v $q]", near=(math.nan, 0))


def test_deleted_documents_that_a_cursor_retains_are_not_among_the_nearest(node):
    create(node)
    pipe = node.pipeline()
    for n in range(2000):
        pipe.hset(n, "v", vector(n, 0))
    pipe.execute()
    node.execute_command("FT.AGGREGATE", "i", "*", "WITHCURSOR", "COUNT", 1)
    node.delete(0, 1, 2)
    assert found(node, "*=>[KNN 2 @v $q EF_RUNTIME 200]") == {"3", "4"}


def test_a_path_that_fails_is_an_indexing_error(node):
    node.execute_command("FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$[?($==$)]", "AS", "n", "NUMERIC")
    node.execute_command("JSON.SET", "d", "$", json.dumps(["x" * 1000] * 300))
    info = node.execute_command("FT.INFO", "i")
    assert int(info[info.index("hash_indexing_failures") + 1]) == 1
    assert "takes too long" in str(info)
    with pytest.raises(redis.ResponseError, match="incomplete: indexing 'd'"):
        node.execute_command("FT.SEARCH", "i", "*")
    node.delete("d")
    assert node.execute_command("FT.SEARCH", "i", "*") == [0]


def test_redis_stacks_error_texts_are_a_setting(start_node):
    node = start_node()
    with pytest.raises(redis.ResponseError, match="search-error-style"):
        node.call("FT.DROPINDEX", "i")
    node.call("CONFIG", "SET", "search-error-style", "redis-stack")
    for command, text in [("FT.DROPINDEX i", "Unknown Index name"), ("FT.INFO i", "Unknown index name"),
                          ("FT.SEARCH i *", "i: no such index")]:
        with pytest.raises(redis.ResponseError, match=f"^{text}$"):
            node.call(*command.split())
    node.call("FT.CREATE", "i", "SCHEMA", "t", "TEXT")
    with pytest.raises(redis.ResponseError, match="Syntax error at offset 7 near the"):
        node.call("FT.SEARCH", "i", '"quick the fox"')
