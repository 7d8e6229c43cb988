"""Queries that take long: they leave their workers, end at their time, and show the documents of one moment."""

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from support.harness import Process, eventually

DOCUMENTS = 40_000
# Each document takes some time in these.
SLOWLY = ["APPLY", 'strlen(format("%s %s", @n, @n))', "AS", "length"]
SUMS = ["FT.AGGREGATE", "all", "*", *SLOWLY, "GROUPBY", "0", "REDUCE", "COUNT", "0", "AS", "count",
        "REDUCE", "SUM", "1", "@n", "AS", "sum"]
WHOLE = [1, ["count", str(DOCUMENTS), "sum", str(sum(range(DOCUMENTS)))]]


def filled(node: Process) -> Process:
    node.call("FT.CREATE", "all", "SCHEMA", "n", "NUMERIC", "t", "TEXT")
    fill = "for n = 0, ARGV[1] - 1 do redis.call('HSET', 'doc:' .. n, 'n', n, 't', 'red sea', 'outside', n + 1) end"
    # Indexing is slow on a busy machine.
    node.call("EVAL", fill, "0", str(DOCUMENTS), socket_timeout=200)
    # In a transaction, so that it starts no query thread, which would stay for a minute.
    transaction, query = node.client(socket_timeout=200).pipeline(), ("FT.SEARCH", "all", "@n:[0 0]", "NOCONTENT")
    eventually(lambda: transaction.execute_command(*query).execute() == [[1, "doc:0"]], "the index", 200)
    return node


@pytest.fixture
def own_node(start_node: Callable[..., Process]) -> Process:
    return filled(start_node("--enable-debug-command", "yes"))


@pytest.fixture(scope="module")
def node(shared_node: Process) -> Process:
    """For tests that leave the documents and the settings as they were."""
    return filled(shared_node)


def query_threads(node: Process) -> int:
    names = Path(f"/proc/{node.pid}/task").glob("*/comm")
    return sum(name.read_text() == "query\n" for name in names)


@pytest.mark.skipif(len(os.sched_getaffinity(0)) == 1, reason="one processor has no query threads")
def test_only_long_queries_outside_transactions_leave_their_worker(own_node: Process) -> None:
    node = own_node
    assert query_threads(node) == 0
    transaction = node.client().pipeline()
    assert transaction.execute_command(*SUMS, "TIMEOUT", "0").execute() == [WHOLE]
    assert query_threads(node) == 0
    assert node.call(*SUMS, "TIMEOUT", "0") == WHOLE
    assert query_threads(node) == 1


def test_long_queries_see_each_document_once_while_it_changes(own_node: Process) -> None:
    node = own_node

    def ask(_: int) -> list[object]:
        client = node.client()
        phrase = client.execute_command("FT.SEARCH", "all", '"red sea"', "LIMIT", "0", "0", "TIMEOUT", "0")
        return [phrase, client.execute_command(*SUMS, "TIMEOUT", "0")]

    with ThreadPoolExecutor(6) as pool:
        answers = [pool.submit(ask, number) for number in range(12)]
        changes = 0
        while not all(answer.done() for answer in answers):
            changes += 1
            node.call("HSET", f"doc:{changes * 7919 % DOCUMENTS}", "t", f"red sea {changes}")
    assert [answer.result() for answer in answers] == [[[DOCUMENTS], WHOLE]] * 12


def test_a_query_ends_at_its_time(node: Process) -> None:
    def counted(timeout_ms: int) -> int:
        rows = node.call(*SUMS, "TIMEOUT", str(timeout_ms))[1:]
        return int(rows[0][1]) if rows else 0

    with pytest.raises(redis.ResponseError, match="Timeout limit was reached"):
        node.call(*SUMS, "TIMEOUT", "1")
    node.call("CONFIG", "SET", "search-on-timeout", "return")
    try:
        # On a slow machine the shortest timeouts can end before the first document.
        counts = (counted(2**power) for power in range(12))
        assert 0 < next(filter(None, counts), 0) < DOCUMENTS
    finally:
        node.call("CONFIG", "SET", "search-on-timeout", "fail")


def test_a_cursor_loses_no_row_when_its_time_runs_out(node: Process) -> None:
    rare = [*SLOWLY, "FILTER", "@n % 5000 == 4999"]
    page, cursor = node.call("FT.AGGREGATE", "all", "*", *rare, "WITHCURSOR", "TIMEOUT", "1")
    pages = [page[1:]]
    while cursor:
        page, cursor = node.call("FT.CURSOR", "READ", "all", str(cursor))
        pages.append(page[1:])
    assert len(pages) > 1
    assert sorted(int(row[1]) for page in pages for row in page) == list(range(4999, DOCUMENTS, 5000))


def test_an_error_late_in_a_query_reaches_its_client(node: Process) -> None:
    node.call("HSET", "doc:last", "t", "no number")
    try:
        with pytest.raises(redis.ResponseError, match="has no value"):
            node.call("FT.AGGREGATE", "all", "*", "APPLY", "@n + 1", "AS", "more", "GROUPBY", "0", "TIMEOUT", "0")
    finally:
        node.call("DEL", "doc:last")


LOADED = ["FT.AGGREGATE", "all", "*", "LOAD", "2", "@n", "@outside", "FILTER", "@outside == @n + 1", "GROUPBY", "0",
          "REDUCE", "COUNT", "0", "AS", "count", "TIMEOUT", "0"]


def test_rows_keep_their_values_when_documents_between_them_are_gone(own_node: Process) -> None:
    node = own_node
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", "0")
    node.call("EVAL", "for n = 0, ARGV[1] - 1, 10 do redis.call('PEXPIRE', 'doc:' .. n, 300) end", "0", str(DOCUMENTS))
    # The index has them while they live. Only a look at the documents shows later that they are gone.
    node.call("FT.INFO", "all")
    node.call("SET", "clock", "1", "PX", "300")
    eventually(lambda: not node.call("EXISTS", "clock"), "the end of the documents")
    assert node.call(*LOADED) == [1, ["count", str(DOCUMENTS - DOCUMENTS // 10)]]


def test_a_long_query_waits_for_documents_that_a_script_holds(node: Process) -> None:
    """It never sees what the script writes in between."""
    script = """
        for _, key in ipairs(KEYS) do redis.call('HINCRBY', key, 'outside', 1) end
        for _ = 1, 20000 do redis.call('TIME') end
        for _, key in ipairs(KEYS) do redis.call('HINCRBY', key, 'outside', -1) end
    """
    keys = [f"doc:{number}" for number in range(5000, DOCUMENTS, 5000)]
    with ThreadPoolExecutor(1) as pool:
        client = node.client()
        answers = [pool.submit(client.execute_command, *LOADED) for _ in range(5)]
        while not answers[-1].done():
            node.call("EVAL", script, str(len(keys)), *keys)
    assert [answer.result() for answer in answers] == [[1, ["count", str(DOCUMENTS)]]] * 5
