"""Commands on offloaded values give the replies that they give on values in memory."""

import contextlib
import dataclasses
import itertools
import re

import pytest

from support import harness, tier
from support.command_table import DEBUG, Client, scripts
from support.harness import eventually, run_binary
from support.modules import probe
from support.resp import Error
from support.tier import OFFLOAD_ALL, tier_info, tiered, value
from support.values import VOLATILE_FIELDS, answers, fill

# Their replies depend on time, chance or the layout in memory.
VOLATILE = re.compile(r"ttl|expiretime|idletime|freq|debug|rand|spop|scan|throttle|^x|^ts\.|^topk\.|^v")
LONG = "x" * 300


def on_disk(node, client, *replicas):
    """Pushes all earlier values out of the write buffers, on these replicas too."""
    def is_offloaded():
        client.check("SET", "filler", "x" * 200_000)
        if client.call("MEMORY", "USAGE", "filler") >= 100:
            return False
        if replicas:
            node.wait_replicated(len(replicas))
        return all(replica.call("MEMORY", "USAGE", "filler") < 100 for replica in replicas)
    eventually(is_offloaded, "room in the buffers")
    client.check("DEL", "filler")
    eventually(lambda: not tier_info(node)["queued_bytes"], "the writes")


def with_long_ttl(command, position):
    """A short TTL could end between the calls to two nodes, and GT or LT compare equal ones by the clock."""
    words = list(command.words)
    for at in range(2, len(words)):
        is_ttl = words[at - 1] in (b"EX", b"PX") or (at == 2 and command.row.name.endswith(("expire", "setex")))
        if is_ttl and re.fullmatch(rb"[1-9]\d{0,5}", words[at]):
            words[at] = b"%d" % ((position + 1) * 1_000_000)
    return dataclasses.replace(command, words=words)


def test_each_commands_example_gives_the_same_replies(start_node):
    nodes = [start_node(*DEBUG), start_node(*DEBUG, *OFFLOAD_ALL)]
    clients = [Client(node) for node in nodes]
    differences = []
    for script in scripts(b"%d:"):
        for command in map(with_long_ttl, script, itertools.count()):
            expected, reply = (client.run(command) for client in clients)
            if reply != expected and not VOLATILE.search(command.row.name):
                differences.append((command, expected, reply))
    assert differences == []
    info = tier_info(nodes[1])
    assert info["keys"] > 100 and info["load_waits"] > 300


def test_values_of_every_type_and_encoding_answer_as_before(start_node):
    node = start_node(*DEBUG, *OFFLOAD_ALL, "--tier-value-min", "1gb")
    client = Client(node)
    reads = fill(client)
    client.check("SADD", "mixed", 1, "a")
    keys = client.call("KEYS", "*")
    # These store their result.
    client.pipeline([read.words for read in reads if read.row.name == "pfcount"])

    def state():
        encodings = client.pipeline([["OBJECT", "ENCODING", key] for key in keys])
        return [*zip(reads, answers(node, reads, VOLATILE_FIELDS)), *zip(keys, encodings), tier.digest(node)]
    before = state()
    # Under these limits, a value that is built anew would get another encoding.
    client.check("CONFIG", "SET", "tier-value-min", 0, "set-max-intset-entries", 1, "zset-max-listpack-entries", 1)
    touches = [["TOUCH", key] for key in keys]
    eventually(lambda: client.pipeline(touches) and tier_info(node)["keys"] > 150, "offloading")
    on_disk(node, client)
    assert [old[0] for old, new in zip(before, state()) if old != new] == []


def test_no_read_blocks_a_worker_and_metadata_needs_no_read(start_node):
    node = start_node(*DEBUG, *OFFLOAD_ALL)
    client = Client(node)
    on_disk(node, client)
    get = "return redis.call('GET', %s)"
    for commands, reads in [
        ([["GET", "a"]], 1),
        ([["MGET", "a", "b", "a"]], 2),
        ([["SET", "a", 1, "IFEQ", "other"], ["APPEND", "b", "x"]], 2),
        ([["MULTI"], ["GET", "a"], ["SELECT", 0], ["GET", "b"], ["EXEC"]], 2),
        ([["EVAL", get % "KEYS[1]", 1, "a"]], 1),
        ([["EVAL", get % "'a'", 0]], 1),
        ([["EXISTS", "a"], ["TYPE", "a"], ["EXPIRE", "a", 999], ["TTL", "a"], ["PERSIST", "a"], ["TOUCH", "a"],
          ["OBJECT", "ENCODING", "a"], ["MEMORY", "USAGE", "a"], ["SCAN", 0, "TYPE", "string"], ["KEYS", "*"],
          ["RANDOMKEY"], ["WATCH", "a"], ["UNWATCH"], ["SETNX", "a", 1], ["SET", "a", 1, "XX"], ["DEL", "b"]], 0),
    ]:
        client.check("MSET", "a", LONG, "b", LONG)
        on_disk(node, client)
        before = tier_info(node)
        assert not any(isinstance(reply, Error) for reply in client.pipeline(commands))
        after = tier_info(node)
        assert [after[name] - before[name] for name in ("reads", "blocking_reads")] == [reads, 0], commands


def test_the_keys_of_sort_patterns_and_modules_block_no_worker(start_node):
    node = start_node(*DEBUG, *OFFLOAD_ALL, "--loadmodule", probe())
    client = Client(node)
    on_disk(node, client)
    for command, expected in [
        (["SORT", "ids", "BY", "weight:*", "LIMIT", 0, 2, "GET", "item:*->name"], [b"name 29", b"name 28"]),
        (["SORT_RO", "ids", "BY", "nothing", "DESC", "LIMIT", 1, 1, "GET", "item:*->name"], [b"name 28"]),
        (["P.INCR", "weight:1", "weight:2", "weight:3"], -2),
        (["P.CALL", "v", "HGET", "item:7", "name"], [0, 6, b"name 7"]),
    ]:
        script = ["EVAL", "return redis.call(unpack(ARGV))", 0, *command]
        transaction = [["MULTI"], command, ["EXEC"]]
        for commands, reply in ([command], expected), ([script], expected), (transaction, [expected]):
            client.check("DEL", "ids")
            for n in range(30):
                client.pipeline([["RPUSH", "ids", n], ["SET", f"weight:{n}", f"-{n}.5"],
                                 ["HSET", f"item:{n}", "name", f"name {n}"]])
            on_disk(node, client)
            before = tier_info(node)
            assert client.pipeline(commands)[-1] == reply
            after = tier_info(node)
            assert after["reads"] > before["reads"] and after["blocking_reads"] == 0, commands


def test_a_stored_sort_blocks_neither_the_master_nor_its_replica(start_node):
    master = start_node(*DEBUG, *OFFLOAD_ALL)
    replica = start_node(*DEBUG, *OFFLOAD_ALL, "--replicaof", harness.HOST, master.port)
    client = Client(master)
    tier.wait_same(master, replica)
    for options in (["BY", "weight:*", "LIMIT", 0, 5], ["BY", "nosort", "DESC", "LIMIT", 3, 5]):
        for n in range(30):
            client.pipeline([["SADD", "ids", n], ["SET", f"weight:{n}", f"-{n}.5"], ["SET", f"item:{n}", value(n)]])
        on_disk(master, client, replica)
        master.wait_replicated(1)
        eventually(lambda: not tier_info(replica)["queued_bytes"], "the replica's writes")
        before = [tier_info(node) for node in (master, replica)]
        assert client.call("SORT", "ids", *options, "GET", "item:*", "STORE", "sorted") == 5
        master.wait_replicated(1)
        for node, earlier in zip((master, replica), before):
            now = tier_info(node)
            assert now["reads"] > earlier["reads"] and now["blocking_reads"] == earlier["blocking_reads"], options
    tier.wait_same(master, replica)


def test_moving_a_value_disturbs_no_watch_subscriber_or_scan(start_node):
    node = start_node(*DEBUG, *OFFLOAD_ALL, "--notify-keyspace-events", "AKE")
    client, listener = Client(node), Client(node)
    on_disk(node, client)
    fields = {b"field%d" % n for n in range(2000)}
    client.check("HSET", "hash", *(word for field in fields for word in (field, 1)))
    listener.check("PSUBSCRIBE", "*")
    client.check("WATCH", "hash")
    changes = node.info("persistence")["rdb_changes_since_last_save"]
    found, cursor = set(), None
    while cursor != b"0":
        cursor, names = client.check("HSCAN", "hash", cursor or 0, "COUNT", 100, "NOVALUES")
        found |= set(names)
        eventually(lambda: tier_info(node)["keys"] == 1, "offloading")
    assert found == fields
    assert client.pipeline([["MULTI"], ["HLEN", "hash"], ["EXEC"]])[-1] == [2000]
    assert listener.call("PING") == [b"pong", b""]
    assert node.info("persistence")["rdb_changes_since_last_save"] == changes


def test_a_value_that_is_read_often_returns_to_memory(start_node):
    node = start_node(*tiered())
    client = tier.fill(node, 12_000)
    hot = tier.offloaded(node, range(12_000))[:300]

    def are_back():
        tier.check(client, hot)
        return len(tier.offloaded(node, hot)) < 30
    eventually(are_back, "the promotion")
    assert node.info("memory")["used_memory"] < 25 * tier.MIB


def test_reading_more_than_memory_in_one_command_stays_within_bounds(start_node):
    node = start_node(*tiered())
    client = tier.fill(node, 2500, size=40_000)
    script = "local n = 0 for i = 1, 2499 do n = n + (i % 10 > 0 and #redis.call('GET', 'key:' .. i) or 0) end return n"
    assert client.call("EVAL", script, 0) == 2250 * 40_000
    keys = [f"key:{n}" for n in range(2500)]
    assert b"maxmemory" in client.call("MGET", *keys)
    assert client.pipeline([["MULTI"], ["MGET", *keys], ["EXEC"], ["PING"]])[2].startswith(b"EXECABORT")
    assert node.info("memory")["used_memory_peak"] < 40 * tier.MIB


def test_an_index_brings_its_documents_back_and_keeps_them(start_node):
    node = start_node(*tiered())
    client = Client(node)
    client.pipeline([["HSET", f"doc:{n}", "tag", n % 2, "text", value(n, 1000)] for n in range(500)])
    tier.write(client, range(12_000))
    assert client.call("MEMORY", "USAGE", "doc:1") < 100 or client.call("MEMORY", "USAGE", "doc:2") < 100
    client.check("FT.CREATE", "index", "PREFIX", 1, "doc:", "SCHEMA", "tag", "TAG")
    eventually(lambda: client.call("FT.SEARCH", "index", "@tag:{1}", "LIMIT", 0, 0) == [250], "the index")
    tier.write(client, range(12_000))
    assert len(client.check("FT.SEARCH", "index", "*", "LIMIT", 0, 500)) == 1001
    assert tier_info(node)["blocking_reads"] == 0


def test_an_index_of_more_than_memory_blocks_no_worker(start_node):
    node = start_node(*tiered())
    client = Client(node)
    client.pipeline([["HSET", f"doc:{n}", "number", n, "text", value(n, 30_000)] for n in range(1200)])
    client.check("FT.CREATE", "index", "SCHEMA", "number", "NUMERIC")
    eventually(lambda: client.call("FT.SEARCH", "index", "*", "LIMIT", 0, 0) == [1200], "the index")
    assert len(client.check("FT.SEARCH", "index", "*", "LIMIT", 0, 1200, "RETURN", 1, "number")) == 2401
    assert len(client.check("FT.AGGREGATE", "index", "*", "LOAD", 1, "@text", "GROUPBY", 1, "@number")) == 1201
    assert len(client.check("FT.AGGREGATE", "index", "*", "LOAD", "*", "LIMIT", 0, 100)) == 101
    client.pipeline([["EXPIRE", f"doc:{n}", 999] for n in range(100)])
    assert all(client.check("FT.MGET", "index", *(f"doc:{n}" for n in range(100))))
    assert tier_info(node)["keys"] > 300 and tier_info(node)["blocking_reads"] == 0


def test_lowering_maxmemory_offloads_and_keeps_the_tiers_size(start_node):
    node = start_node(*tiered(100))
    client = tier.fill(node, 8000)
    client.check("CONFIG", "SET", "maxmemory", "20mb")
    eventually(lambda: tier_info(node)["keys"] > 4000, "offloading")
    assert tier_info(node)["size_bytes"] == 2000 * tier.MIB


def test_the_file_shows_no_data_and_goes_with_its_node(start_node):
    node = start_node(*DEBUG, *OFFLOAD_ALL)
    client = Client(node)
    client.check("SET", "secret-key", "secret-value" * 100)
    on_disk(node, client)
    (file,) = (node.folder / "tier").iterdir()
    assert b"secret" not in file.read_bytes() and file.stat().st_mode & 0o077 == 0
    (other := file.with_name("other")).write_text("stays")
    node.kill()
    assert node.start().call("DBSIZE") == 0 and file.stat().st_size <= 4096
    assert node.stop() == 0 and list(file.parent.iterdir()) == [other]


@pytest.mark.parametrize(("options", "message"), [
    (("--tier-dir", "tier"), "tier-dir needs a maxmemory"),
    (("--tier-dir", "/dev/null/tier", "--maxmemory", "1gb"), "cannot use the tier-dir '/dev/null/tier'"),
    (("--tier-size", "1mb"), "at least 32mb"),
])
def test_wrong_settings_are_refused_by_name(folder, options, message):
    status, out, err = run_binary("server", "--port", harness.free_port(), "--dir", folder, *options)
    assert status != 0 and message in out + err


def test_maxmemory_cannot_be_removed(start_node):
    with contextlib.closing(Client(start_node(*tiered()))) as client:
        assert b"tier-dir needs a maxmemory" in client.call("CONFIG", "SET", "maxmemory", 0)
