"""No limit on patterns or terms changes a result unnoticed: the query is answered in full, or fails."""

import pytest
import redis

DOCUMENTS = 1000


@pytest.fixture(scope="module")
def node(shared_node):
    shared_node.call("FT.CREATE", "i", "SCHEMA", "t", "TEXT", "NOSTEM", "u", "TEXT", "g", "TAG")
    pipe = shared_node.client().pipeline(transaction=False)
    for n in range(DOCUMENTS):
        pipe.hset(f"d{n}", mapping={"t": f"w{n:03}end red wz{n:03} sea", "u": f"k{n:03}", "g": f"t{n:03}end,all"})
    pipe.execute()
    return shared_node


def count(node, query, *options):
    return node.call("FT.SEARCH", "i", query, "LIMIT", 0, 0, "DIALECT", 2, *options)[0]


@pytest.mark.parametrize(
    "query", ["w*", "*end", "*en*", "w'w???end'", "%%%k000%%%", "@g:{t*}", "@g:{*end}", "@g:{*en*}", "@g:{w't*d'}"]
)
def test_a_pattern_matches_all_its_terms(node, query):
    assert count(node, query) == DOCUMENTS
    assert count(node, f"red -({query})") == 0
    assert count(node, f"({query}) @u:k999") == 1
    total = node.call("FT.AGGREGATE", "i", query, "GROUPBY", 0, "REDUCE", "COUNT", 0, "AS", "n", "DIALECT", 2)
    assert total == [1, ["n", str(DOCUMENTS)]]


def test_many_terms_keep_their_fields_positions_and_scores(node):
    assert (count(node, "@t:k*"), count(node, "@u:k*")) == (0, DOCUMENTS)
    # Only the second of a document's two terms is next to "sea".
    assert count(node, "w* sea", "SLOP", 0) == DOCUMENTS
    assert count(node, "*end sea", "SLOP", 0) == 0
    assert count(node, "*007* sea", "SLOP", 0) == 1

    def best(query):
        return node.call("FT.SEARCH", "i", f"{query} @u:k007", "NOCONTENT", "WITHSCORES", "DIALECT", 2)

    assert best("w*") == best("w007*")
    assert best("@g:{t*}") == best("@g:{t007*}")


def test_long_terms_and_tags_are_compared_in_full(start_node):
    node, start = start_node(), "x" * 5000
    node.call("FT.CREATE", "i", "SCHEMA", "t", "TEXT", "g", "TAG")
    for end in ("one", "two"):
        node.call("HSET", end, "t", start + end, "g", start + end)
    for form in ("%s", "@g:{%s}"):
        for term in (start + "one", start + "on*", "*xone"):
            assert node.call("FT.SEARCH", "i", form % term, "NOCONTENT") == [1, "one"]
        assert count(node, form % start) == 0
    for query in (f"%{start}%", f"w'*{start}'", f"@g:{{w'*{start}'}}"):
        with pytest.raises(redis.ResponseError, match="is limited to"):
            count(node, query)


def test_other_limits_fail_the_query(node):
    with pytest.raises(redis.ResponseError, match="limited to 1000 words"):
        node.call("FT.SPELLCHECK", "i", "red " * 1001)
    with pytest.raises(redis.ResponseError, match="limited to 64 patterns"):
        node.call("FT.SEARCH", "i", "|".join(f"w{n:03}*" for n in range(65)), "HIGHLIGHT")
