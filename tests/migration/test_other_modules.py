"""What the search and Bloom modules of Valkey and Redis 8 store.

None can be installed, so this file writes their formats.
"""

import pathlib
import socket
import socketserver
import struct
import threading

import pytest

from support import harness
from support.command_table import DEBUG, Client
from support.harness import HOST, eventually
from support.resp import encode

ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
PUNCTUATION = ",.<>{}[]\"':;!@#$%^&*()-+=~/\\|?"


def length(number):
    return b"\x81" + struct.pack(">Q", number)


def string(text):
    text = text.encode() if isinstance(text, str) else text
    return length(len(text)) + text


def module_parts(name, version, parts):
    number = sum(ALPHABET.index(letter) << 6 * (8 - at) for at, letter in enumerate(name)) << 10 | version
    encoders = {int: lambda it: b"\2" + length(it), float: lambda it: b"\4" + struct.pack("<d", it),
                bytes: lambda it: b"\5" + string(it), str: lambda it: b"\5" + string(it + "\0")}
    return length(number) + b"".join(encoders[type(part)](part) for part in parts) + b"\0"


def snapshot(folder, *records):
    """With one hash, `doc:1`."""
    fields = {"title": "red apples", "shelf": "Novels;Poems", "year": "1999", "v": struct.pack("<2f", 1, 2)}
    pairs = b"".join(string(a) + string(b) for a, b in fields.items())
    document = b"\4" + string("doc:1") + length(len(fields)) + pairs
    path = pathlib.Path(folder) / "other.rdb"
    path.write_bytes(b"REDIS0011\xfe\0" + document + b"".join(records) + b"\xff" + bytes(8))
    return "--dir", folder, "--dbfilename", path.name


def refusal(options):
    status, out, error = harness.run_binary("server", "--port", harness.free_port(), *options)
    assert status != 0
    return out + error


def message(**fields):
    """Protocol Buffers. `f3=[a, b]` repeats field 3."""
    def varint(number):
        return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)

    def field(number, value):
        if isinstance(value, int):
            return varint(number << 3) + varint(value)
        value = value.encode() if isinstance(value, str) else value
        return varint(number << 3 | 2) + varint(len(value)) + value

    return b"".join(field(int(name[1:]), value) for name, values in fields.items()
                    for value in (values if isinstance(values, list) else [values]))


def valkey_index(**changes):
    kinds = {"title": message(f4=message(f2=1)), "shelf": message(f3=message(f1=";", f2=1)), "year": message(f2=b""),
             "v": message(f1=message(f1=2, f3=1, f4=1, f5=10240, f6=message(f1=8, f2=100, f3=20)))}
    fields = [message(f1=name, f2=name, f3=kind) for name, kind in kinds.items()]
    index = message(**{"f1": "books", "f2": "doc:", "f3": 1, "f6": fields, "f9": PUNCTUATION, "f10": 1,
                       "f11": "red", **changes})
    supplement = [b"header", bytes(5000), bytes(5000), b""]
    parts = [2, 0x010200, 2, message(f1=1, f2=2, f3=index), *supplement, *supplement, message(f1=2, f4=b"")]
    return b"\xf7" + module_parts("Vk-Search", 1, parts)


def assert_books_are_indexed(node):
    client = Client(node)
    for query in "@shelf:{Poems} @year:[1990 2000] apples", "*=>[KNN 1 @v $v]":
        search = ("FT.SEARCH", "books", query, "NOCONTENT", "PARAMS", 2, "v", bytes(8), "DIALECT", 2)
        eventually(lambda search=search: client.call(*search) == [1, b"doc:1"], query)
    assert client.call("FT.SEARCH", "books", "@shelf:{poems} | apple | red", "NOCONTENT") == [0]


def test_an_index_in_a_snapshot_of_valkey_is_rebuilt_or_refused_by_name(folder, start_node):
    assert "PUNCTUATION" in refusal(snapshot(folder, valkey_index(f9=".")))
    assert "MINSTEMSIZE" in refusal(snapshot(folder, valkey_index(f12=6)))
    assert "database other than 0" in refusal(snapshot(folder, valkey_index(f8=3)))
    assert_books_are_indexed(start_node(*snapshot(folder, valkey_index())))


@pytest.mark.parametrize(("version", "vector"), [
    (24, [2, 1, 1024, 0, 2, 0, 0, 1024, 8, 100, 20]), (25, [0, 0, 2, 0, 0]),
    (26, [2, 3, 0, 0, 2, 0, 0, 8, 32, 200, 0, 0, 0.0]), (27, [2, 1, 1024, 0, 2, 0, 0, 8, 100, 20, 0.01, 1]),
], ids=["8.0 HNSW", "8.2 FLAT", "8.6 SVS-VAMANA", "8.10 HNSW"])
def test_an_index_in_a_snapshot_of_redis_8_is_rebuilt(version, vector, folder, start_node):
    none = 2**64 - 1
    fields = ["title", 0, 1, 2, none, 0, 1.0, "shelf", 0, 8, 0, none, 1, b";", "year", 0, 2, 0, none,
              "v", 0, 16, 0, none, 8, *vector]
    index = ["books", 0x5b, 4, *fields, "HASH", 1, "doc:", 0, 0, 0, 0, 1.0, 0, 1, 1, "red", none, 1, "alias"]
    suggestions = b"\7" + string("words") + module_parts("trietype0", 2, [1, "hello", 1.0, "", 0])
    too_long = module_parts("ft_index0", version, [1, 1, *index, 7])
    assert "unknown format" in refusal(snapshot(folder, b"\xf7" + too_long))
    node = start_node(*snapshot(folder, b"\xf7" + module_parts("ft_index0", version, [1, 1, *index]), suggestions))
    assert_books_are_indexed(node)
    replies = Client(node).pipeline([("FT.SEARCH", "alias", "*", "LIMIT", 0, 0), ("FT.SUGGET", "words", "he")])
    assert replies == [[1], [b"hello"]]


def test_the_logs_of_redis_8_and_valkey_are_replayed(folder, start_node):
    seed = bytes(range(32))
    commands = [("_FT._CREATEIFNX", "i", "INDEXALL", "ENABLE", "SCHEMA", "t", "TEXT"), ("_FT._ALIASADDIFNX", "a", "i"),
                ("_ft.synupdate", "i", "g", "car", "auto"), ("HSET", "k", "t", "car"),
                ("BF.INSERT", "f", "CAPACITY", 2, "ERROR", 0.01, "TIGHTENING", 0.3, "SEED", seed, "EXPANSION", 2),
                ("BF.MADD", "f", *range(5))]
    (pathlib.Path(folder) / "appendonly.aof").write_bytes(b"".join(map(encode, commands)))
    client = Client(start_node("--dir", folder, "--appendonly", "yes"))
    eventually(lambda: client.call("FT.SEARCH", "a", "auto", "NOCONTENT") == [1, b"k"], "the index")
    assert seed in client.call("DUMP", "f") and client.call("BF.CARD", "f") == 5
    assert b"unknown command" in client.call("_FT._DROPINDEXIFX", "i")


# Written by `bloomfilter` 3.0.1, the library of Valkey's module: two layers, with the items `item0` to `item6`.
BITMAPS = [bytes.fromhex("01040000000000000004000000") + bytes(range(32)) + bytes.fromhex("787bcd09"),
           bytes.fromhex("01110000000000000006000000") + bytes(range(32))
           + bytes.fromhex("0088880000901010010000000000101000")]


def test_a_bloom_filter_of_valkey_keeps_its_items_and_grows(folder, start_node):
    def filter_with(*parts):
        return b"\7" + string("seen") + module_parts("bloomfltr", 1, parts)

    assert '"seen"' in refusal(snapshot(folder, filter_with(2, 3, 0.05, 0.3, 1, BITMAPS[0], 5, BITMAPS[1], 15, 2)))
    master = start_node(*snapshot(folder, filter_with(2, 3, 0.05, 0.3, 1, 5, BITMAPS[0], 15, 2, BITMAPS[1])), *DEBUG)
    replica, client = start_node("--replicaof", HOST, master.port, *DEBUG), Client(master)
    items = [f"item{number}" for number in range(100)]
    assert client.pipeline([("BF.MEXISTS", "seen", *items[:7]), ("BF.CARD", "seen")]) == [[1] * 7, 7]
    eventually(lambda: replica.call("EXISTS", "seen"), "the full sync")
    client.pipeline([("BF.MADD", "seen", *items), ("BF.INSERT", "new", "SEED", bytes(32)), ("BF.ADD", "new", 1)])
    eventually(lambda: replica.call("DEBUG", "DIGEST") == master.call("DEBUG", "DIGEST"), "equal copies")
    client.check("DEBUG", "RELOAD")
    assert client.pipeline([("BF.MEXISTS", "seen", *items), ("BF.INFO", "seen", "FILTERS")]) == [[1] * 100, [4]]
    assert b"use DUMP" in client.call("BF.SCANDUMP", "seen", 0)


def field(name, *entries):
    return ["identifier", name, "attribute", name, "user_indexed_memory", 6, "type", *entries]


HNSW = {
    "1.1": ["algorithm", "HNSW", "data_type", "FLOAT32", "dim", 2, "distance_metric", "L2", "M", 8,
            "ef_construction", 100,
            "ef_runtime", 20, "capacity", 10240, "size", "1"],
    "1.2": ["index", ["capacity", 10240, "dimensions", 2, "distance_metric", "L2", "size", "1", "data_type", "FLOAT32",
                      "algorithm", ["name", "HNSW", "m", 8, "ef_construction", 100, "ef_runtime", 20]]],
}


def reply(value):
    if isinstance(value, list):
        return b"*%d\r\n" % len(value) + b"".join(map(reply, value))
    return b":%d\r\n" % value if isinstance(value, int) else b"+%s\r\n" % value.encode()


@pytest.mark.parametrize("version", HNSW)
def test_an_index_is_rebuilt_from_the_info_of_valkey(version, start_peer, start_node, migration, cleanup):
    source, target = start_peer("valkey-9.1"), start_node()
    source.call("HSET", "doc:1", "title", "red apples", "shelf", "Novels;Poems", "year", 1999,
                "v", struct.pack("<2f", 1, 2))
    fields = [field("year", "NUMERIC", "size", "1"),
              field("shelf", "TAG", "SEPARATOR", ";", "CASESENSITIVE", "1", "size", "1"),
              field("title", "TEXT", "WITH_SUFFIX_TRIE", "0", "NO_STEM", "1", "WEIGHT", "1"),
              field("v", "VECTOR", *HNSW[version])]
    info = ["index_name", "books", "index_definition", ["key_type", "HASH", "prefixes", ["doc:"], "default_score", "1"],
            "attributes", fields, "mutation_queue_size", "0", "punctuation", PUNCTUATION, "stop_words", ["red"],
            "with_offsets", "1", "min_stem_size", 4, "language", "english"]
    answers = {encode(["FT._LIST"]): reply(["books"]), encode(["FT.INFO", "books"]): reply(info)}

    class Relay(socketserver.BaseRequestHandler):
        """Answers for the module. The migration sends these two commands alone, and waits for each."""

        def handle(self):
            with socket.create_connection((HOST, source.port)) as server:
                threading.Thread(target=lambda: [*map(self.request.sendall, iter(lambda: server.recv(65536), b""))],
                                 daemon=True).start()
                for data in iter(lambda: self.request.recv(65536), b""):
                    self.request.sendall(answers[data]) if data in answers else server.sendall(data)

    relay = socketserver.ThreadingTCPServer((HOST, 0), Relay)
    relay.daemon_threads = True
    threading.Thread(target=relay.serve_forever, daemon=True).start()
    cleanup.callback(relay.shutdown)
    migration(f"{HOST}:{relay.server_address[1]}", target, "--method", "scan").follow()
    assert_books_are_indexed(target)
