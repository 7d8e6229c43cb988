"""What active regions merge, and what they refuse."""

import itertools
import json
import time

import pytest

from support import harness
from support.active import active_regions, check_equal, settle
from support.command_table import DEBUG, Client, rows, scripts, split
from support.harness import eventually
from support.regions import disconnected
from support.resp import Error

REFUSAL = b" is not supported with active-active replication"
SOON, LATER = 33177117420, 43177117420
# The setup, the writes in east, the later ones in west, a read, and its result. K is the case's key.
CONFLICTS = {
    "the later string wins": ("", "SET K east", "SET K west", "GET K", b"west"),
    "increments add up": ("SET K 10", "INCRBY K 5; DECR K", "INCREX K BYINT 7", "GET K", b"21"),
    "INCREX is an increment": ("", "INCREX K BYINT 5", "INCREX K BYINT 7", "GET K", b"12"),
    "huge numbers do not wrap": ("", "INCRBYFLOAT K 9e20", "INCRBYFLOAT K 9e20", "GET K", b"9" + b"0" * 20),
    "so do fractions": ("", "INCRBYFLOAT K 0.1", "INCRBYFLOAT K 0.2", "GET K", b"0.3"),
    "and fields": ("HSET K n 1", "HINCRBY K n 2", "HINCRBYFLOAT K n 0.5", "HGET K n", b"3.5"),
    "and scores": ("ZADD K 1 m", "ZINCRBY K 2 m", "ZADD K INCR 4 m", "ZSCORE K m", b"7"),
    "a sum may exceed 64 bits": ("", f"INCRBY K {2 ** 62}", f"INCRBY K {2 ** 62}", "GET K", b"%d" % 2 ** 63),
    "SET resets what it saw": ("INCRBY K 10", "INCRBY K 5", "SET K 100", "GET K", b"105"),
    "so does DEL": ("INCRBY K 10", "INCRBY K 5", "DEL K", "GET K", b"5"),
    "text absorbs increments": ("SET K 1", "SET K text", "INCR K", "GET K", b"text"),
    "a deletion is final": ("SADD K a b", "DEL K", "SREM K a", "EXISTS K", 0),
    "a new field survives DEL": ("HSET K a 1", "HSET K b 2", "DEL K", "HKEYS K", [b"b"]),
    "with its TTL": (f"HSET K a 1; EXPIREAT K {SOON}", "HSET K b 2", "DEL K", "EXPIRETIME K", SOON),
    "adding again beats a removal": ("SADD K a", "SADD K a", "SREM K a", "SMEMBERS K", [b"a"]),
    "two removals empty a key": ("ZADD K 1 a 2 b", "ZPOPMIN K", "ZPOPMAX K", "EXISTS K", 0),
    "GT keeps the higher score": ("", "ZADD K GT 9 m", "ZADD K GT 3 m", "ZSCORE K m", b"9"),
    "LT keeps the lower one": ("", "ZADD K LT 3 m", "ZADD K LT 9 m", "ZSCORE K m", b"3"),
    "the longer TTL wins": ("SET K v", f"EXPIREAT K {LATER}", f"EXPIREAT K {SOON}", "EXPIRETIME K", LATER),
    "PERSIST is the longest": (f"SET K v EXAT {SOON}", "PERSIST K", f"EXPIREAT K {LATER}", "TTL K", -1),
    "expired data does not return": ("", "HSET K a 1; PEXPIRE K 1", "SET K live", "GET K", b"live"),
    "nor take later data with it": ("", "HSET K a 1; PEXPIRE K 1", "HSET K b 2", "HKEYS K", [b"b"]),
    "nor count in a new window": ("", "INCRBY K 100; PEXPIRE K 1", f"INCR K; EXPIREAT K {SOON}", "GET K", b"1"),
    "a hash beats a string": ("", "HSET K a 1", "SET K v", "HKEYS K", [b"a"]),
    "RENAME moves what it saw": ("SADD K a", "SADD K b", "RENAME K K2", "SDIFF K2 K", [b"a"]),
    "transactions and scripts": ("", "MULTI; INCR K; INCR K; EXEC", "EVAL \"redis.call('INCR','K')\" 0", "GET K", b"3"),
}


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    with active_regions(tmp_path_factory.mktemp("active"), (0, 0), replicas=1) as pair:
        yield pair


def clients(regions):
    return [Client(region.masters()[0]) for region in regions]


def is_refusal(reply):
    return isinstance(reply, Error) and REFUSAL in reply


def test_concurrent_writes_merge_as_documented(regions):
    east, west = clients(regions)

    def run(client, column):
        return {name: [client.check(*split(line.replace(" K", f" case{number}:").replace("'K'", f"'case{number}:'")))
                       for line in case[column].split(";") if line]
                for number, (name, case) in enumerate(CONFLICTS.items())}

    run(east, 0)
    settle(*regions)
    with disconnected(*regions):
        run(east, 1)
        time.sleep(0.01)
        run(west, 2)
        eventually(lambda: all(regions[0].infos("metadata_bytes")), "metadata on the master and its replica")
    settle(*regions)
    assert run(east, 3) == run(west, 3) == {name: [case[4]] for name, case in CONFLICTS.items()}
    status = json.loads(regions[0].run("regions", "--json"))
    assert sum(status[side]["masters"][0]["conflicts"] for side in ("local", "peer")) >= 4
    assert "region-conflicts" in "".join(region.tool("doctor", "--json")[1] for region in regions)
    assert "in region east" in regions[1].run("verify")


def test_each_command_is_refused_or_reaches_all_nodes(regions):
    east, west = clients(regions)
    nodes = [Client(node) for region in regions for node in region.nodes]
    refused = set()
    allowed = []
    for row, script in zip((row for row in rows().values() if row.script), scripts(b"%d:")):
        own = next(command for command in script if command.row is row)
        east.call("MULTI")
        reply = east.call(*own.words)
        east.call("DISCARD")
        if is_refusal(reply):
            assert reply == Error(b"ERR " + row.name.upper().replace("|", " ").encode() + REFUSAL)
            refused.add(row.name)
        elif "write" in row.flags:
            allowed.append(script)
    assert {"lpush", "xadd", "pfadd", "hexpire", "json.set", "ts.add", "bf.add"} <= refused and len(allowed) > 70

    # The nodes are compared after each step, because a later write could cover up for an earlier one.
    for step in itertools.zip_longest(*allowed):
        for command in filter(None, step):
            east.run(command)
        eventually(lambda: len({node.check("DEBUG", "DIGEST") for node in nodes}) == 1 or check_equal(*regions), step)
    settle(*regions)
    assert west.check("DBSIZE") > 50


def test_no_other_way_leads_to_data_that_cannot_merge(regions, folder):
    east, _ = clients(regions)
    plain = Client(harness.node(folder, *DEBUG).start())
    plain.pipeline([("RPUSH", "list", 1), ("HSETEX", "hash", "EX", 1000, "FIELDS", 1, "a", 1)])
    east.check("SADD", "numbers", 1)
    for command in [("FLUSHALL",), ("FLUSHDB",), ("SWAPDB", 0, 1), ("SORT", "numbers", "STORE", "refused"),
                    *(("RESTORE", "refused", 0, plain.check("DUMP", key)) for key in ("list", "hash")),
                    ("EVAL", "return redis.call('RPUSH', 'refused', 1)", 0), ("DEBUG", "POPULATE", 1),
                    ("MIGRATE", harness.HOST, plain.node.port, "numbers", 0, 1000),
                    ("FT.ADD", "index", "refused", 1, "FIELDS", "a", 1)]:
        assert is_refusal(east.call(*command)), command
    error = harness.run_binary("migrate", "--from", plain.node.address, "--to", east.node.address, "--replace",
                               cwd=folder)[2]
    assert "migrate is not supported" in " ".join(error.split())
    plain.node.kill()
    replies = east.pipeline([("MULTI",), ("SET", "refused", 1), ("RPUSH", "list", 1), ("EXEC",)])
    assert replies[-1].startswith(b"EXECABORT")
    assert east.pipeline([("EXISTS", "refused"), ("EXISTS", "numbers")]) == [0, 1]
    target = [f"{folder}/backup", "--cluster", east.node.address]
    assert harness.run_binary("backup", *target)[0] == 0
    assert "active-active" in harness.run_binary("drill", "--fault", "kill", *target[1:])[2]
    for options in ([], ["--replace"]):
        assert "cluster leave" in " ".join(harness.run_binary("restore", *target, *options)[2].split())
    for command in (["switch"], ["unfollow"], ["follow", "--source", regions[1].source]):
        assert "slotward cluster leave" in regions[0].refusal(*command)


def test_a_key_expires_only_if_no_region_has_extended_it(regions):
    east, west = clients(regions)
    keys = ("extended", "expired")
    east.check("MSETEX", 2, keys[0], 1, keys[1], 1, "PX", 3000)
    eventually(lambda: west.check("EXISTS", *keys) == 2, "the keys")
    with disconnected(*regions):
        assert east.check("PEXPIRE", "extended", 10 ** 6) == 1
        eventually(lambda: west.check("MGET", *keys) == [None, None], "the TTL to end")
    eventually(lambda: west.check("MGET", *keys) == [b"1", None], "the extension")
    eventually(lambda: west.check("DBSIZE") == len(west.check("KEYS", "*")), "the deletion")


def test_watches_and_client_caches_notice_a_hidden_expiry(regions):
    early, late, caching = (Client(regions[0].masters()[0]) for _ in range(3))
    transaction = [("MULTI",), ("ECHO", "done"), ("EXEC",)]
    caching.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON")])
    with disconnected(*regions):
        early.pipeline([("SET", "lock", 1, "PX", 1000), ("WATCH", "lock")])
        caching.check("GET", "lock")
        assert "invalidate" in str(caching.read())
        eventually(lambda: not late.check("EXISTS", "lock"), "the TTL to end")
        late.check("WATCH", "lock")
        assert early.pipeline(transaction)[-1] != [b"done"]
    eventually(lambda: late.check("DBSIZE") == len(late.check("KEYS", "*")), "the deletion")
    assert late.pipeline(transaction)[-1] == [b"done"]


def test_clients_and_indexes_see_merged_writes(regions):
    east, west = clients(regions)
    blocked = Client(west.node)
    blocked.send_all([("BZPOPMIN", "queue", 0)])
    west.check("FT.CREATE", "index", "PREFIX", 1, "document:", "SCHEMA", "title", "TEXT")
    west.check("WATCH", "document:1")
    east.pipeline([("ZADD", "queue", 1, "job"), ("HSET", "document:1", "title", "hello")])
    assert blocked.read() == [b"queue", b"job", b"1"]
    eventually(lambda: west.check("FT.SEARCH", "index", "hello", "NOCONTENT") == [1, b"document:1"], "the index")
    assert not isinstance(west.pipeline([("MULTI",), ("PING",), ("EXEC",)])[-1], list)
    west.check("FT.DROPINDEX", "index", "DD")
    eventually(lambda: east.check("EXISTS", "queue", "document:1") == 0, "the pop and the deletion")


def test_a_large_key_is_renamed_without_a_record_per_member(regions):
    east, west = clients(regions)
    east.check("EVAL", "for n = 1, 60000 do redis.call('HSET', KEYS[1], n, n) end", 1, "large")
    settle(*regions)
    with disconnected(*regions):
        east.check("RENAME", "large", "renamed")
        assert max(regions[0].infos("metadata_bytes")) < 100_000
        east.check("HINCRBY", "renamed", 7, 10)
        west.check("HINCRBY", "renamed", 7, 100)
    settle(*regions)
    assert west.pipeline([("HLEN", "renamed"), ("HGET", "renamed", 7), ("DEL", "renamed")]) == [60000, b"117", 1]


def test_a_region_rounds_its_own_increments_like_one_server(regions):
    east, west = clients(regions)
    score = 0
    for increment in [1e15, 0.1, -1e15, 0.1, 0.2, 1e-30, 0.3]:
        score += increment
        assert float(east.check("ZINCRBY", "rounded", repr(increment), "m")) == score
        eventually(lambda: float(west.check("ZSCORE", "rounded", "m") or 0) == score, "the same score")
