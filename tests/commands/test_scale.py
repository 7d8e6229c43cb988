"""What has to stay right where there are thousands of a thing: scripts, libraries, watched and awaited keys."""

import threading

import redis

from support import harness


def memory_of_scripts(client: redis.Redis) -> int:
    return int(client.info("memory")["used_memory_vm_eval"])


def test_memory_that_a_script_needed_comes_back(start_node):
    client = start_node("--save", "").client()
    client.eval("return 1", 0)
    before = memory_of_scripts(client)
    client.setrange("big", 64 << 20, "x")
    assert client.eval("return #redis.call('get', KEYS[1])", 1, "big") == (64 << 20) + 1
    assert memory_of_scripts(client) < before + (8 << 20)


def test_the_newest_texts_stay_among_many_loaded_scripts(start_node):
    client = start_node("--save", "").client()
    pipeline = client.pipeline(transaction=False)
    for number in range(600):
        pipeline.script_load(f"return {number}")
        pipeline.eval(f"return -{number}", 0)
    shas = pipeline.execute()[::2]
    assert all(client.script_exists(*shas)), "what was loaded for good stays"
    assert client.info("memory")["number_of_cached_scripts"] == 600 + 500
    # One that came by EVAL and is loaded then stays for good, too.
    kept = client.script_load("return -599")
    for number in range(600, 1200):
        client.eval(f"return -{number}", 0)
    assert client.script_exists(kept) == [True]


def test_libraries_come_and_go_among_many(start_node):
    client = start_node("--save", "").client()

    def load(number: int, answer: int) -> None:
        client.function_load(f"#!lua name=l{number}\nredis.register_function('F{number}', "
                             f"function() return {answer} end)", replace=True)

    for number in range(100):
        load(number, number)
    assert client.fcall("f7", 0) == 7
    for answer in range(40):
        load(7, 1000 + answer)
        assert client.fcall("f7", 0) == 1000 + answer
    client.function_delete("l7")
    try:
        client.fcall("f7", 0)
        raise AssertionError("a function of a deleted library was called")
    except redis.ResponseError as error:
        assert "Function not found" in str(error)
    assert client.fcall("f99", 0) == 99
    assert client.info("memory")["number_of_libraries"] == 99


def test_a_client_waits_for_thousands_of_keys(start_node):
    node = start_node("--save", "")
    found = []
    keys = [f"list{number % 20000}" for number in range(20001)]
    waiter = threading.Thread(target=lambda: found.append(node.client().blpop(keys, 0)))
    waiter.start()
    client = node.client()
    harness.eventually(lambda: client.info("clients")["blocked_clients"] == 1, "the client to wait")
    assert client.info("clients")["total_blocking_keys"] == 20000
    client.rpush("list19999", "x")
    waiter.join(harness.DEADLINE_S)
    assert found == [("list19999", "x")]
    assert client.info("clients")["total_blocking_keys"] == 0


def test_one_of_thousands_of_watched_keys_changes(start_node):
    node = start_node("--save", "")
    watcher, other = node.client(), node.client()
    keys = [f"{{tag}}{number}" for number in range(20000)]
    with watcher.pipeline() as transaction:
        transaction.watch(*keys, keys[0])
        assert other.info("clients")["total_watched_keys"] == 20000
        other.set("{tag}19999", "changed")
        transaction.multi()
        transaction.set("result", 1)
        try:
            transaction.execute()
            raise AssertionError("a watched key has changed")
        except redis.WatchError:
            pass
    assert other.info("clients")["total_watched_keys"] == 0
    assert other.get("result") is None


def test_sort_returns_many_patterns_for_each_element(start_node):
    client = start_node("--save", "").client()
    client.rpush("l", 2, 1)
    client.mset({"w1": "one", "w2": "two"})
    patterns = ["#", "w*", "none*"] * 200
    assert client.sort("l", get=patterns) == ["1", "one", None] * 200 + ["2", "two", None] * 200
    assert client.sort("l", get=patterns, store="out") == 1200
    assert client.lrange("out", 0, 2) == ["1", "one", ""]


def test_a_pattern_for_one_slot_visits_no_other(start_node):
    client = start_node("--save", "").client(decode_responses=True)
    tagged = {f"user:{{7}}:{number}" for number in range(300)}
    client.mset(dict.fromkeys([*tagged, "{7}other", *map(str, range(20_000))], 1))
    for pattern, expected in ("user:{7}:*", tagged), ("1234", {"1234"}), ("{none}*", set()):
        assert set(client.keys(pattern)) == set(client.scan_iter(pattern, count=10)) == expected
        cursor, page = client.scan(0, pattern, count=1000)
        assert (cursor, set(page)) == (0, expected)
        code = "return redis.call('SCAN', 0, 'MATCH', ARGV[1], 'COUNT', 1000)[2]"
        assert set(client.eval(code, 0, pattern)) == expected
    assert set(client.keys("*{7}*")) == {*tagged, "{7}other"}


def test_memory_doctor_names_who_holds_memory(start_node):
    client = start_node("--save", "").client(decode_responses=True)

    def doctor() -> str:
        return client.execute_command("MEMORY", "DOCTOR")

    assert " * " not in doctor(), "there are no data"
    for first in range(0, 200_000, 1000):
        client.mset({f"small:{number}": "v" * 40 for number in range(first, first + 1000)})
    assert "Big key" not in doctor()
    client.rpush("large list", *("x" * 1000 for _ in range(20_000)))
    assert ' * Big key: "large list" in database 0 holds' in doctor()
    client.unlink("large list")
    assert "Big key" not in doctor()
