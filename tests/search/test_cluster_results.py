"""Three shards answer as one node does: pages, ties, cursors and schema changes."""

import itertools
import time

import pytest
import redis

from support import small
from support.harness import eventually

SIZE, PAGE = 120, 17


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    """With replicas, but with one sentinel: nothing fails over here."""
    with small.running(small.cluster(tmp_path_factory.mktemp("cluster"), replicas=1)) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def both(shared_node, shared_cluster):
    """The single node and a master, with the same documents."""
    nodes = shared_node, shared_cluster.master_of("a")
    for node, client in zip(nodes, (shared_node.client(), shared_cluster.client()), strict=True):
        node.call("FT.CREATE", "i", "SCHEMA", "stars", "NUMERIC", "SORTABLE", "name", "TEXT", "tag", "TAG")
        for n in range(SIZE):
            client.hset(f"d{n}", mapping={"name": f"w{n % 3}", "tag": n % 40, "rank": n,
                                          **({"stars": n % 4} if n % 7 else {})})
    return nodes


def as_dict(row):
    return dict(zip(row[::2], row[1::2], strict=True))


@pytest.mark.parametrize("order", ["ASC", "DESC"])
@pytest.mark.parametrize("field", ["stars", "name"])
def test_pages_over_ties_have_each_document_once(both, shared_cluster, field, order):
    def search(node, offset):
        return node.call("FT.SEARCH", "i", "*", "RETURN", 2, "rank", field, "SORTBY", field, order,
                         "LIMIT", offset, PAGE)[2::2]

    def aggregate(node, offset):
        return node.call("FT.AGGREGATE", "i", "*", "LOAD", 1, "@rank", "SORTBY", 2, f"@{field}", order,
                         "LIMIT", offset, PAGE)[1:]

    for page in (search, aggregate):
        one, many = ([as_dict(row) for at, node in zip(range(0, SIZE, PAGE), itertools.cycle(nodes))
                      for row in page(node, at)] for nodes in ([both[0]], shared_cluster.nodes))
        assert sorted(int(row["rank"]) for row in many) == list(range(SIZE))
        assert [row.get(field) for row in many] == [row.get(field) for row in one]


@pytest.mark.parametrize("steps", ["LOAD 1 @rank", "GROUPBY 1 @tag REDUCE COUNT 0 AS n SORTBY 2 @n DESC MAX 40"])
def test_cursors_and_pages_return_the_same_rows(both, shared_cluster, steps):
    query = ["FT.AGGREGATE", "i", "*", *steps.split()]
    want = sorted(both[0].call(*query)[1:])
    (_, *rows), cursor = both[1].call(*query, "WITHCURSOR", "COUNT", PAGE)
    while cursor:
        (_, *more), cursor = both[1].call("FT.CURSOR", "READ", "i", cursor)
        rows += more
    assert sorted(rows) == want
    pages = zip(range(0, SIZE, PAGE), itertools.cycle(shared_cluster.nodes))
    assert sorted(row for at, node in pages for row in node.call(*query, "LIMIT", at, PAGE)[1:]) == want


def test_schema_changes_take_effect_alike(both):
    for command in ["FT.ALTER i SCHEMA ADD rank NUMERIC", "FT.SYNUPDATE i g w0 zero", "FT.SYNUPDATE i g w1",
                    "FT.ALIASADD j i", "FT.DICTADD d x y", "FT.DICTADD d z x", "FT.DICTDUMP d", "FT.DICTDEL d y",
                    "FT.DICTDUMP d", "FT.SYNDUMP j"]:
        one, many = ((node.call(*command.split()), node.call("FT.SEARCH", "i", "zero|w2", "SORTBY", "rank", "DESC"))
                     for node in both)
        assert one == many, command
    for node in both:
        with pytest.raises(redis.ResponseError, match="limited to 10000 words"):
            node.call("FT.SYNUPDATE", "i", "g", *range(10_000))


def test_a_temporary_index_expires_when_no_node_uses_it(both, shared_cluster):
    both[1].call("FT.CREATE", "t", "TEMPORARY", 3, "SCHEMA", "tag", "TAG")
    until = time.monotonic() + 4.5
    while time.monotonic() < until:
        assert shared_cluster.nodes[-1].call("FT.SEARCH", "t", "*")[0] == SIZE
        time.sleep(0.1)
    eventually(lambda: all("t" not in node.call("FT._LIST") for node in shared_cluster.nodes), "the index to expire")


def test_mget_fails_for_keys_of_other_shards(both):
    with pytest.raises(redis.RedisError, match="this node's shard"):
        both[1].call("FT.MGET", "i", "a", "b")
