"""Large documents and RFC 9535 paths, on replicas and after a restart."""

import json

import pytest
import redis

from commands.test_vector import follow, same
from support import seeds

OPTIONS = ("--enable-debug-command", "yes", "--appendonly", "yes")
WRITES = ["SET X 5", "MSET X 5", "MERGE X {}", "DEL X", "CLEAR X", "NUMINCRBY X.n 2", "NUMPOWBY X.n 2", "TOGGLE X.b",
          'STRAPPEND X.s "x"', "ARRAPPEND X.a 1", "ARRINSERT X.a 0 1", "ARRPOP X.a", "ARRPOP X.a 0", "ARRTRIM X.a 1 1"]


@pytest.mark.parametrize("padding", [0, 20_000])
def test_writes_replay_with_the_same_result(start_node, padding):
    master, replica = start_node(*OPTIONS), start_node(*OPTIONS)
    follow(replica, master)
    item = {"n": 3, "b": True, "s": "", "a": [1, 2]}
    document = {"l": [item, item], "é": item, '"\\\n': item, "padding": "x" * padding}
    for path in ["$.l[-5,1]", "$.l[?(@.a[*])]", "$.l[::-2]", "$.é", r"""$['"\\\n']""", "$.l[?length(@.a)==2]"]:
        for write in WRITES:
            key, (name, *arguments) = path + write, write.replace("X", path).split()
            master.call("JSON.SET", key, "$", json.dumps(document))
            offset = master.info("replication")["master_repl_offset"]
            master.call(f"JSON.{name}", key, *arguments)
            assert master.info("replication")["master_repl_offset"] < offset + 1000 or name in ("MSET", "NUMPOWBY")
            assert json.loads(master.call("JSON.GET", key)) != document or name == "MERGE", key
    assert master.call("JSON.ARRAPPEND", key, "$.l[0,-2].a", 1) == [2, 3]
    assert master.call("JSON.ARRPOP", key, "$.l[0,-2].a") == ["1", None]
    same(master, replica)
    digest = master.call("DEBUG", "DIGEST")
    master.call("DEBUG", "LOADAOF")
    assert master.call("DEBUG", "DIGEST") == digest


def test_a_large_document_matches_a_model(start_node):
    node, rng = start_node(*OPTIONS), seeds.generator(1)
    call = node.client().execute_command
    members, items = {f"m{n}": n for n in range(3000)}, list(range(5000))
    model = {"o": members, "a": items}
    call("JSON.SET", "d", "$", json.dumps(model))
    for _ in range(300):
        value = rng.choice([1, "x" * rng.randrange(3000), list(range(rng.randrange(1500)))])
        name, removed, at = f"m{rng.randrange(4000)}", f"m{rng.randrange(4000)}", rng.randrange(len(items))
        call("JSON.MSET", "d", f"$.o.{name}", json.dumps(value), "d", f"$.a[{at}]", 0)
        members[name], items[at] = value, 0
        call("JSON.ARRINSERT", "d", "$.a", at, json.dumps(value))
        items.insert(at, value)
        assert json.loads(call("JSON.ARRPOP", "d", "a", at // 2)) == items.pop(at // 2)
        assert call("JSON.DEL", "d", f"$.o.{removed}") == (members.pop(removed, None) is not None)
    for path, text in [("$.a[99999]", "1"), ("$.o.deep", "[" * 127 + "]" * 127), ("$.o.bad", "{")]:
        with pytest.raises(redis.ResponseError):
            call("JSON.MSET", "d", "$.o.new", 1, "d", path, text)
    for _ in range(2):
        assert call("JSON.GET", "d") == json.dumps(model, separators=(",", ":"))
        call("DEBUG", "RELOAD")
    call("JSON.DEL", "d", "$.o.*")
    call("JSON.ARRTRIM", "d", "$.a", 1, 0)
    assert call("MEMORY", "USAGE", "d") < 200


def test_filter_conditions_count_against_the_work_limit(start_node):
    node = start_node()
    node.call("JSON.SET", "k", "$", json.dumps([1] * 5000))
    assert node.call("JSON.DEL", "k", "$[?@==2" + "||@==2" * 1000 + "]") == 0
    with pytest.raises(redis.ResponseError, match="too long"):
        node.call("JSON.DEL", "k", "$[?@==2" + "||!@" * 30_000 + "]")
