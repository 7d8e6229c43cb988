"""In a cluster, contention for a lock never ends a script halfway, whatever slots it needs."""

import contextlib

import pytest

from support.command_table import Client
from support.harness import eventually
from support.resp import Connection
from workers.test_parallel_scripts import stat

# The second command is not known in advance.
BODY = "redis.call('HINCRBY', {keys}[1], 'n', 1) redis.call(unpack({args})) return 1"
SCRIPT = BODY.format(keys="KEYS", args="ARGV")
FUNCTION = "function(keys, args) " + BODY.format(keys="keys", args="args") + " end"
LIBRARY = f"""#!lua name=lib
redis.register_function('own', {FUNCTION})
redis.register_function{{function_name='any', callback={FUNCTION}, flags={{'allow-cross-slot-keys'}}}}"""


@pytest.fixture
def node(start):
    node = start("--cluster-enabled", "yes")
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    eventually(lambda: node.call("SET", "ready", 1), "writes")
    node.call("FUNCTION", "LOAD", LIBRARY)
    return node


@contextlib.contextmanager
def multi_slot_lock_held(node):
    """A script holds it while it waits for a slot, which another holds while it is stopped in the debugger."""
    debugged, holder = Connection(node.port), Connection(node.port)
    debugged.call("SCRIPT", "DEBUG", "SYNC")
    debugged.call("EVAL", "return 1", 1, "held")
    before = node.info("stats")["exclusive_commands"]
    holder.send_all([("EVAL", "return redis.call('GET', 'held')", 1, "ready")])
    eventually(lambda: node.info("stats")["exclusive_commands"] > before, "the script to take the lock")
    yield
    debugged.call("continue")
    assert holder.read() is None


def test_a_script_gets_the_lock_before_a_write_that_cannot_be_undone(node):
    client = Client(node)
    calls = [
        [("EVAL", SCRIPT, 1, "a", "INCR", "other")],
        [("FCALL", "any", 1, "b", "INCR", "other")],
        [("FCALL", "own", 1, "c", "KEYS", "x*")],
        [("MULTI",), ("EVAL", SCRIPT, 1, "d", "INCR", "other"), ("EXEC",)],
    ]
    for key in "abcd":
        client.check("HSET", key, "n", 0, "large", "x" * 10_000)
    with contextlib.ExitStack() as stack:
        callers = [stack.enter_context(contextlib.closing(Connection(node.port))) for _ in calls]
        with multi_slot_lock_held(node):
            for caller, commands in zip(callers, calls, strict=True):
                caller.send_all(commands)
            eventually(lambda: stat(client, "script_restarts") == len(calls), "the scripts to step back", 5)
            assert [client.call("HGET", key, "n") for key in "abcd"] == [b"0"] * 4
        replies = [[caller.read() for _ in commands][-1] for caller, commands in zip(callers, calls, strict=True)]
    assert replies == [1, 1, 1, [1]]
    assert [client.call("HGET", key, "n") for key in "abcd"] == [b"1"] * 4
    assert client.call("GET", "other") == b"3"

    # The lock does not allow what the function's flags forbid.
    assert b"same slot" in client.call("FCALL", "own", 1, "c", "INCR", "other")
