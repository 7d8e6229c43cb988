"""Patterns, filters and encoders take time in step with their input, or refuse it."""

import json

import pytest

from support.command_table import Client
from support.resp import Error


@pytest.fixture
def client(shared_node):
    shared_node.call("FLUSHALL")
    return Client(shared_node)


def test_long_glob_patterns_match_long_keys(client):
    key = b"a" * 1_000_000 + b"bc"
    client.check("SET", key, 1)
    part = b"a" * 500_000
    for pattern in (b"*" + part + b"b*", b"*" + part + b"??", b"*?" * 500_000):
        assert len(client.call("KEYS", pattern)) == 1, pattern[-5:]
    assert client.call("KEYS", b"*" + part + b"c*") == []


@pytest.mark.parametrize(
    "pattern", ["*" + "?" * 2000 + "*", "[" + "a" * 2000 + "]", "*" * 2000], ids=["part", "class", "stars"]
)
def test_complex_glob_patterns_are_refused(client, pattern):
    client.check("SADD", "set", "a")
    client.check("ARSET", "array", 0, "a")
    for command in (
        ["KEYS"],
        ["SCAN", 0, "MATCH"],
        ["SSCAN", "set", 0, "MATCH"],
        ["ARGREP", "array", 0, 1, "GLOB"],
        ["PUBSUB", "CHANNELS"],
        ["FUNCTION", "LIST", "LIBRARYNAME"],
        ["COMMAND", "LIST", "FILTERBY", "PATTERN"],
        ["FT.CONFIG", "GET"],
        ["PSUBSCRIBE"],
    ):
        reply = client.call(*command, pattern)
        assert isinstance(reply, Error) and b"too complex" in reply, command


def test_a_vector_filter_finds_distant_matches(client):
    client.pipeline([("VADD", "v", "VALUES", 2, 300 - n, n, n, "SETATTR", json.dumps({"n": n})) for n in range(300)])
    query = ("VSIM", "v", "VALUES", 2, 1, 0, "COUNT", 1, "FILTER", ".n == 299")
    assert client.call(*query) == [b"299"]
    assert client.call(*query, "FILTER-EF", 10) == []


def test_a_vector_filter_with_too_much_work_is_refused(client):
    client.check("VADD", "v", "VALUES", 2, 1, 0, "a", "SETATTR", json.dumps({"text": "x" * 100_000, "n": 1}))
    query = ("VSIM", "v", "ELE", "a", "FILTER")
    assert client.call(*query, "+".join([".n"] * 100)) == [b"a"]
    assert b"takes too long" in client.call(*query, "+".join([".n"] * 10_000))


@pytest.mark.parametrize("encode", ["cjson.encode", "cmsgpack.pack"])
def test_tables_that_are_shared_at_each_level_are_refused(client, encode):
    script = f"local t = true for _ = 1, ARGV[1] do t = {{t, t, t, t, t, t, t, t}} end return #{encode}(t)"
    assert client.call("EVAL", script, 0, 4) > 8**4
    assert b"too many values" in client.call("EVAL", script, 0, 8)
