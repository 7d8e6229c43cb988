"""Scripts that take long, and many at a time: who has to wait for them, who can end them, what others see."""

import threading

import pytest
import redis

from support.harness import HOST, eventually
from support.resp import Connection, Error, Status, encode

ENDLESS = "while true do end"
ENDLESS_IN_KEY = "local v = redis.call('GET', KEYS[1]) while true do pcall(function() while true do end end) end"


@pytest.fixture
def node(start_node):
    return start_node("--busy-reply-threshold", "50", "--busy-reply-scope", "held-up")


def begin(node, *command):
    """Sends a command whose reply is a long time coming."""
    connection = Connection(node.port)
    connection.send(encode(command))
    return connection


def running(client):
    """Whether a script has been running long enough to be seen."""
    try:
        client.execute_command("GET", "held")
        return False
    except redis.ResponseError as error:
        return str(error).startswith("BUSY")


def test_only_those_are_busy_whom_a_script_holds_up(node):
    client = node.client()
    script = begin(node, "EVAL", ENDLESS_IN_KEY, 1, "held")
    eventually(lambda: running(client), "the script holds its key")
    assert client.set("other", 1) and client.get("other") == "1"
    assert client.eval("return redis.call('INCR', KEYS[1])", 1, "other") == 2
    with pytest.raises(redis.ResponseError, match="^BUSY"):
        client.mset({"held": 1, "other": 1})
    transaction = client.pipeline().get("held").get("other")
    with pytest.raises(redis.ResponseError, match="BUSY"):
        transaction.execute()
    assert client.execute_command("SCRIPT KILL") in (True, "OK", b"OK")
    reply = script.read()
    assert isinstance(reply, Error) and "killed by user" in str(reply)
    assert client.get("held") is None
    with pytest.raises(redis.ResponseError, match="^NOTBUSY"):
        client.execute_command("SCRIPT KILL")


def test_all_are_refused_as_in_redis_where_the_time_was_set(start_node, start_redis):
    replies = []
    for process in (start_node(), start_redis()):
        client = Connection(process.port)
        assert client.call("CONFIG", "SET", "lua-time-limit", 10)
        script = begin(process, "EVAL", ENDLESS, 0)
        eventually(lambda: isinstance(client.call("PING"), Error), "the script to be noticed")
        replies.append([client.call(*words) for words in [("PING",), ("GET", "other"), ("SCRIPT", "KILL")]])
        assert "killed by user" in str(script.read())
        eventually(lambda: client.call("PING") == Status(b"PONG"), "the script to be over")
    assert replies[0] == replies[1]


def test_a_script_that_has_written_goes_on(node):
    client = node.client()
    # It runs until somebody subscribes.
    code = """redis.call('SET', KEYS[1], 1)
        repeat for i = 1, 1e5 do end until redis.call('PUBSUB', 'NUMSUB', 'end')[2] > 0
        return redis.call('GET', KEYS[1])"""
    script = begin(node, "EVAL", code, 1, "held")
    eventually(lambda: running(client), "the script holds its key")
    with pytest.raises(redis.ResponseError, match="^UNKILLABLE"):
        client.execute_command("SCRIPT KILL")
    subscriber = Connection(node.port)
    assert subscriber.call("SUBSCRIBE", "end") == [b"subscribe", b"end", 1]
    assert script.read() == b"1"
    assert client.get("held") == "1"


def test_functions_are_killed_as_functions(node):
    client = node.client()
    code = "#!lua name=lib\nredis.register_function('f', function(keys) redis.call('GET', keys[1]) while true do end end)"
    client.execute_command("FUNCTION", "LOAD", code)
    function = begin(node, "FCALL", "f", 1, "held")
    eventually(lambda: running(client), "the function holds its key")
    with pytest.raises(redis.ResponseError, match="^BUSY.*FUNCTION KILL"):
        client.execute_command("SCRIPT KILL")
    stats = client.execute_command("FUNCTION", "STATS")
    assert "f" in str(stats)
    client.execute_command("FUNCTION", "KILL")
    assert isinstance(function.read(), Error)


TRANSFER = """
local from, to, amount = KEYS[1], KEYS[2], tonumber(ARGV[1])
for i = 1, tonumber(ARGV[2]) do end
redis.call('DECRBY', from, amount)
for i = 1, tonumber(ARGV[2]) do end
return redis.call('INCRBY', to, amount)
"""
# The same through names that it does not declare.
ROAMING = """
for i = 1, tonumber(ARGV[4]) do end
redis.call('DECRBY', ARGV[1], ARGV[3])
for i = 1, tonumber(ARGV[4]) do end
return redis.call('INCRBY', ARGV[2], ARGV[3])
"""


def test_scripts_are_atomic_among_many(start_node):
    """Money goes around, by scripts that stand still half way; no sum is ever wrong, on the replica neither."""
    node = start_node("--io-threads", "2")
    replica = start_node("--replicaof", HOST, str(node.port))
    accounts = [f"account:{number}" for number in range(8)]
    node.client().mset({name: 1000 for name in accounts})
    total = 1000 * len(accounts)
    errors = []

    def work(seed):
        try:
            client = node.client(socket_timeout=60)
            for step in range(60):
                one, two = accounts[(seed + step) % 8], accounts[(seed * 3 + step * 5 + 1) % 8]
                amount, loops = (seed + step) % 7, (step % 5) * 40_000
                kind = (seed + step) % 4
                if kind == 0:
                    client.eval(TRANSFER, 2, one, two, amount, loops)
                elif kind == 1:
                    client.eval(ROAMING, 0, one, two, amount, loops)
                elif kind == 2:
                    pipe = client.pipeline()
                    pipe.eval(TRANSFER, 2, one, two, amount, loops)
                    pipe.mget(accounts)
                    assert sum(map(int, pipe.execute()[1])) == total
                else:
                    assert sum(map(int, client.mget(accounts))) == total
        except Exception as error:  # The thread cannot fail the test itself.
            errors.append(error)

    threads = [threading.Thread(target=work, args=(seed,)) for seed in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not errors, errors[0]
    balances = node.client().mget(accounts)
    assert sum(map(int, balances)) == total
    eventually(lambda: replica.client().mget(accounts) == balances, "the replica has the same")


def test_functions_reach_replicas(start_node):
    node = start_node()
    client = node.client()
    code = "#!lua name=%s\nredis.register_function('%s', function() return '%s' end)"
    client.execute_command("FUNCTION", "LOAD", code % ("one", "f", "f"))
    replica = start_node("--replicaof", HOST, str(node.port))
    copy = replica.client()

    def answers(function):
        try:
            return copy.execute_command("FCALL_RO", function, 0)
        except redis.ResponseError as error:
            return str(error)

    code_ro = "#!lua name=%s\nredis.register_function{function_name='%s', callback=function() return '%s' end, flags={'no-writes'}}"
    client.execute_command("FUNCTION", "LOAD", "REPLACE", code_ro % ("one", "f", "f"))
    client.execute_command("FUNCTION", "LOAD", code_ro % ("two", "g", "g"))
    eventually(lambda: answers("f") == "f", "the first library is there")
    eventually(lambda: answers("g") == "g", "the second library is there")
    payload = client.execute_command("FUNCTION", "DUMP", **{"NEVER_DECODE": True})
    client.execute_command("FUNCTION", "FLUSH")
    eventually(lambda: "not found" in answers("g"), "they are gone")
    client.execute_command("FUNCTION", "RESTORE", payload)
    eventually(lambda: answers("g") == "g", "they are back")
