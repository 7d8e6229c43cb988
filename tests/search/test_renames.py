"""A document that is renamed during a query is found exactly once."""

import itertools
import threading

import pytest

from support.command_table import DEBUG
from support.harness import PRODUCTION_WORKERS
from support.resp import Connection, Error

DOCUMENTS = 3000


def renames(old, new, is_direct):
    if is_direct:
        return [("RENAME", old, new)]
    return [("MULTI",), ("RENAME", old, "outside"), ("RENAME", "outside", new), ("EXEC",)]


@pytest.mark.parametrize("workers", [1, PRODUCTION_WORKERS])
def test_queries_follow_renamed_documents(start_node, workers):
    node, stop, errors = start_node(*DEBUG, "--io-threads", workers), threading.Event(), []
    node.call("FT.CREATE", "all", "PREFIX", 1, "doc:", "SCHEMA", "t", "TEXT")
    node.call("EVAL", "for n = 1, ARGV[1] do redis.call('HSET', 'doc:a' .. n, 't', 'sea', 'n', n) end", 0, DOCUMENTS)

    def rename():
        writer = Connection(node.port)
        for old, new in itertools.cycle(["ab", "bc", "ca"]):
            numbers = range(1, DOCUMENTS, 15)
            commands = [command for n in numbers for command in renames(f"doc:{old}{n}", f"doc:{new}{n}", n % 2)]
            writer.send_all(commands)
            errors.extend(reply for reply in (writer.read() for _ in commands) if isinstance(reply, Error))
            if stop.is_set():
                return

    client, renamer = Connection(node.port), threading.Thread(target=rename)
    renamer.start()
    try:
        for _ in range(4):
            for query in [("FT.SEARCH", "all", "sea", "RETURN", 1, "n", "LIMIT", 0, 10_000),
                          ("FT.AGGREGATE", "all", "sea", "LOAD", 1, "n"), ("FT.AGGREGATE", "all", "sea", "LOAD", "*")]:
                rows = [row for row in client.call(*query, "TIMEOUT", 0) if isinstance(row, list)]
                assert sorted(int(row[row.index(b"n") + 1]) for row in rows) == [*range(1, DOCUMENTS + 1)], query
    finally:
        stop.set()
        renamer.join()
    assert not errors
    keys = client.call("FT.SEARCH", "all", "sea", "NOCONTENT", "LIMIT", 0, 10_000, "TIMEOUT", 0)[1:]
    assert sorted(keys) == sorted(client.call("KEYS", "doc:*"))


def test_a_cursor_does_not_follow_a_document_out_of_its_index(start_node):
    client = Connection(start_node().port)
    client.call("FT.CREATE", "all", "PREFIX", 1, "doc:", "SCHEMA", "n", "NUMERIC", "SORTABLE")
    client.call("EVAL", "for n = 1, ARGV[1] do redis.call('HSET', 'doc:' .. n, 'n', n) end", 0, DOCUMENTS)
    _, cursor = client.call("FT.AGGREGATE", "all", "*", "LOAD", "*", "SORTBY", 2, "@n", "ASC", "MAX", DOCUMENTS,
                            "WITHCURSOR", "COUNT", 1)
    client.send_all([("RENAME", f"doc:{DOCUMENTS - 1}", "private"), ("RENAME", f"doc:{DOCUMENTS}", "doc:new"),
                     ("FT.CURSOR", "READ", "all", cursor, "COUNT", DOCUMENTS),
                     ("FT.SEARCH", "all", "*", "LIMIT", 0, 0)])
    _, _, (rows, _), count = [client.read() for _ in range(4)]
    assert [int(n) for _, n in rows[-2:]] == [DOCUMENTS - 2, DOCUMENTS]
    assert count == [DOCUMENTS - 1]
