"""Large strings share their buffers with requests and replies, which no client may notice."""

import threading

import pytest
import redis

from memory.usage import MIB, peak_bytes, used
from support import seeds
from support.harness import eventually
from support.resp import Connection, encode


@pytest.mark.parametrize("io_uring", ["auto", "no"])
def test_pipelines_survive_any_split_and_a_restart(start_node, io_uring):
    node, draw = start_node("--io-uring", io_uring, "--appendonly", "yes"), seeds.generator(1)
    commands, wanted, stored = [], [], {}
    for size in [32_700, 32_768, 40_000, 65_500, 65_536, 100_000, 1_000_000, MIB, 3_000_000] * 3:
        value = draw.randbytes(size)
        stored[size] = b"!" + value[1:]
        commands += [("SET", size, value, *draw.choice([(), ("EX", 1000)])), ("MGET", size, "none", size),
                     ("EVAL", "return redis.call('GET', KEYS[1])", 1, size), ("MULTI",), ("GET", size),
                     ("SETRANGE", size, 0, "!"), ("EXEC",), ("CLIENT", "REPLY", "SKIP"), ("GET", size), ("ECHO", value)]
        wanted += [None, [value, None, value], value, None, None, None, [value, size], value]
    client, raw = Connection(node.port), b"".join(map(encode, commands))

    def send():
        cuts = sorted(draw.sample(range(len(raw)), 300))
        for start, end in zip([0, *cuts], [*cuts, len(raw)], strict=True):
            client.send(raw[start:end])

    threading.Thread(target=send, daemon=True).start()
    assert [n for n, want in enumerate(wanted) if want not in (client.read(), None)] == []
    node.stop()
    node.start()
    client = Connection(node.port)
    eventually(lambda: all(client.call("GET", size) == value for size, value in stored.items()), "the AOF")


@pytest.mark.parametrize("command", ["SET", "RPUSH"])
def test_a_snapshot_copies_few_large_values_at_a_time(start_node, command):
    node = start_node("--rdbcompression", "no")
    for key in range(60):
        node.call(command, key, bytes(MIB))
    peak = peak_bytes(node)
    node.call("SAVE")
    assert peak_bytes(node) < peak + 40 * MIB


def test_unread_replies_are_not_copies(start_node):
    node, value = start_node(), seeds.generator(1).randbytes(1_000_000)
    client = Connection(node.port)
    client.call("SET", "key", value)
    before = used(node)
    client.send_all([*[("GET", "key")] * 60, ("DEL", "key")])
    eventually(lambda: node.call("DBSIZE") == 0, "the pipeline to run")
    assert used(node) < before + 2 * MIB
    assert all(client.read() == value for _ in range(60))


def test_one_indexed_document_does_not_evict_the_cache(start_node):
    node = start_node("--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru")
    node.call("FT.CREATE", "i", "PREFIX", 1, "doc:", "SCHEMA", "text", "TEXT")
    node.call("MSET", "a", 1, "b", 2)
    node.call("HSET", "doc:distinct", "text", " ".join(f"word{number}" for number in range(300_000)))
    node.call("HSET", "doc:repeated", "text", "word1 " * 100_000)
    with pytest.raises(redis.ResponseError, match="incomplete: indexing 'doc:distinct'"):
        node.call("FT.SEARCH", "i", "word1", "NOCONTENT")
    assert "that 'maxmemory' allows" in str(node.call("FT.INFO", "i")).replace("\\", "")
    assert node.call("DBSIZE") == 4
    node.call("RENAME", "doc:distinct", "outside")
    assert node.call("FT.SEARCH", "i", "word1", "NOCONTENT") == [1, "doc:repeated"]
