"""MIGRATE: keys that move between servers, one of which may be a real Redis."""

import concurrent.futures
import socket
import threading

import pytest
import redis

from support.harness import HOST, eventually, free_port
from replication.test_replication import content, fill


@pytest.mark.parametrize("ours_first", [True, False])
def test_every_type_moves(start_node, start_redis, ours_first):
    source, target = (start_node(), start_redis()) if ours_first else (start_redis(), start_node())
    fill(source, 300)
    source.call("PEXPIRE", source.call("RANDOMKEY"), 1_000_000)
    before, keys = content(source), source.client().keys()
    assert source.call("MIGRATE", HOST, target.port, "", 0, 30000, "KEYS", "absent", *keys) == "OK"
    assert content(target) == before
    assert source.call("DBSIZE") == 0
    assert any(target.call("TTL", key) > 0 for key in keys)


def test_what_changes_meanwhile_is_moved_as_it_is_then(start_node):
    source, target = start_node(), start_node()
    counted, stopping = [], threading.Event()

    def count():
        client = source.client()
        while not stopping.is_set():
            client.incr("counter")
            counted.append(1)

    pool = concurrent.futures.ThreadPoolExecutor()
    counter = pool.submit(count)
    try:
        eventually(lambda: counted, "the first increment")
        moved = 0
        for _ in range(50):
            # The target adds up what arrives.
            if source.call("MIGRATE", HOST, target.port, "counter", 0, 30000, "REPLACE") == "OK":
                moved += int(target.call("GETDEL", "counter"))
    finally:
        stopping.set()
        pool.shutdown()
        counter.result()
    assert moved > 0
    assert moved + int(source.call("GET", "counter") or 0) == len(counted)


def test_a_target_that_never_ends_its_reply(start_node):
    source, listener, cut_off = start_node(), socket.create_server((HOST, 0)), threading.Event()

    def talk():
        connection, _ = listener.accept()
        with connection:
            try:
                connection.sendall(b"+" + b"x" * (64 << 20))
            except OSError:
                cut_off.set()

    talker = threading.Thread(target=talk)
    talker.start()
    source.call("SET", "a", 1)
    with pytest.raises(redis.RedisError, match="error or timeout"):
        source.call("MIGRATE", HOST, listener.getsockname()[1], "a", 0, 60000)
    talker.join()
    assert cut_off.is_set(), "it was read to its end"
    listener.close()
    assert source.call("GET", "a") == "1"


def test_refusals(start_node):
    source, target = start_node(), start_node("--requirepass", "secret")
    login = ["AUTH", "secret"]
    assert source.call("MIGRATE", HOST, target.port, "absent", 0, 1000) == "NOKEY"
    source.client().mset({"a": 1, "b": 2})
    target.client(password="secret").set("a", "there")
    for words, why in [
        ([target.port, "a", 0, 9000], "NOAUTH"),
        ([target.port, "a", 0, 9000, *login], "BUSYKEY"),
        ([target.port, "a", 0, 9000, *login, "KEYS", "b"], "empty string"),
        ([target.port, "a", 99, 9000, *login], "out of range"),
        ([target.port, "a", 0, 9000, "WHAT"], "syntax"),
        ([free_port(), "a", 0, 9000], "error or timeout"),
    ]:
        with pytest.raises(redis.RedisError, match=why):
            source.call("MIGRATE", HOST, *words)
    # Those that the target takes are gone here; those that it does not are not.
    with pytest.raises(redis.ResponseError, match="BUSYKEY"):
        source.call("MIGRATE", HOST, target.port, "", 0, 9000, *login, "KEYS", "a", "b")
    assert source.client().keys() == ["a"]
    assert source.call("MIGRATE", HOST, target.port, "a", 0, 9000, "COPY", "REPLACE", "AUTH2", "default", "secret") == "OK"
    assert source.call("GET", "a") == target.client(password="secret").get("a") == "1"
