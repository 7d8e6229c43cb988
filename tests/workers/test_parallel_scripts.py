"""Scripts and functions run in parallel outside a cluster, and stay atomic whatever keys they use."""

import concurrent.futures
import contextlib
import itertools
import random
import time

import pytest

from support.command_table import Client, scripts
from support.harness import HOST, eventually
from support.resp import Connection, Error

LIBRARY = """#!lua name=lib
redis.register_function('add', function(keys, args) return redis.call('ZADD', keys[1], 1, args[1]) end)"""
OPAQUE_LIBRARY = """#!lua name=opaque
local function run(...) return redis.call(...) end
redis.register_function('run', function(keys, args) return run(args[1], keys[1]) end)"""
PROVEN = "return redis.call('ZADD', KEYS[1], 1, 'x')"
UNPROVEN = "return redis.call(ARGV[1], KEYS[1])"
# PUBLISH cannot be undone, so it needs the multi-slot lock.
THEN_PUBLISH = "local reply = redis.pcall(unpack(ARGV)) redis.call('PUBLISH', 'done', 1) return reply -- %d"


def stat(client, name):
    return int(client.call("INFO", "stats").partition(name.encode() + b":")[2].split()[0])


@contextlib.contextmanager
def multi_slot_lock_held(node):
    """A script holds it while it waits for a slot, which another holds while it is stopped in the debugger."""
    debugged, holder = Connection(node.port), Connection(node.port)
    debugged.call("SCRIPT", "DEBUG", "SYNC")
    debugged.call("EVAL", "return 1", 1, "held")
    holder.send_all([("EVAL", "return redis.call('GET', 'held')", 0)])
    eventually(lambda: node.info("stats")["commands_set_aside"] == 1, "the script to wait for the slot")
    yield
    debugged.call("continue")
    assert holder.read() is None


def test_scripts_that_keep_to_their_keys_need_no_global_lock(start):
    node = start()
    client = Client(node)
    client.check("ZADD", "large", *itertools.chain(*((n, n) for n in range(2000))))
    client.check("FUNCTION", "LOAD", LIBRARY)
    client.check("FUNCTION", "LOAD", OPAQUE_LIBRARY)
    digest = client.check("SCRIPT", "LOAD", PROVEN)
    calls = [("FCALL", "add", 1, "large", "x"), ("EVALSHA", digest, 1, "large"),
             ("FCALL", "run", 1, "a", "INCR"), ("EVAL", UNPROVEN, 1, "b", "INCR"),
             ("EVAL", UNPROVEN, 1, "large", "ZCARD"), ("EVAL", "return redis.call('INCR', 'undeclared')", 0)]
    with multi_slot_lock_held(node):
        for call in calls:
            assert isinstance(client.call(*call), int), call
            replies = client.pipeline([("MULTI",), ("INCR", "c"), call, ("MGET", "a", "b"), ("EXEC",)])
            assert isinstance(replies[-1][1], int), (call, replies)
        assert client.call("MGET", "a", "b", "c", "undeclared") == [b"2", b"2", b"6", b"2"]
    assert (stat(client, "exclusive_commands"), stat(client, "script_restarts")) == (1, 0)


def test_an_abandoned_attempt_of_any_command_leaves_no_trace(start):
    node = start("--busy-reply-threshold", 0, "--notify-keyspace-events", "KEA", "--appendonly", "yes")
    client, numbers = Client(node), itertools.count()
    client.check("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    subscriber = Connection(node.port)
    subscriber.call("PSUBSCRIBE", "__keyspace*")

    def state(command):
        subscriber.send_all([("PING",)])
        messages = list(iter(subscriber.read, [b"pong", b""]))
        offset = client.call("INFO", "replication").partition(b"master_repl_offset:")[2].split()[0]
        reads = [("DEBUG", "DIGEST-VALUE", *command.keys), ("DBSIZE",)]
        reads += [("OBJECT", "ENCODING", key) for key in command.keys]
        return client.pipeline(reads), offset, messages

    def attempt(command):
        """Returns whether the script has run. One that shares its history with an earlier one waits at once."""
        restarts, parked = stat(client, "script_restarts"), stat(client, "commands_set_aside")
        with contextlib.closing(Connection(node.port)) as caller:
            caller.send_all([("EVAL", THEN_PUBLISH % next(numbers), 0, *command.words)])
            eventually(lambda: stat(client, "commands_set_aside") > parked, "the script to wait")
        return stat(client, "script_restarts") > restarts

    tried = set()
    with multi_slot_lock_held(node):
        for script in scripts(b"%d:"):
            # These would wait for the lock themselves.
            if any(command.row.name.startswith(("sort", "ts.")) or not command.keys for command in script):
                continue
            for command in script:
                is_new = "write" in command.row.flags and command.row.name not in tried
                if is_new and client.call("EXISTS", *command.keys):
                    tried.add(command.row.name)
                    state(command)
                    before = state(command)
                    while not attempt(command):
                        pass
                    assert state(command) == before, command
                client.run(command)
    assert len(tried) > 100, sorted(tried)


def test_a_restarted_transaction_takes_effect_once(start):
    node = start("--notify-keyspace-events", "K$x", "--appendonly", "yes")
    client, caller, subscriber = Client(node), Client(node), Connection(node.port)
    client.check("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    client.check("SET", "expired", 40, "PX", 1)
    expired_at = time.monotonic() + 0.005
    eventually(lambda: time.monotonic() > expired_at, "the key to expire")
    subscriber.call("PSUBSCRIBE", "__keyspace*")
    queued = [("INCR", "a"), ("GET", "expired"), ("SELECT", 1), ("EVAL", THEN_PUBLISH % 0, 0, "INCR", "b")]
    with multi_slot_lock_held(node):
        caller.pipeline([("MULTI",), *queued])
        caller.send_all([("EXEC",)])
        eventually(lambda: stat(client, "script_restarts") == 1, "the restart")
        assert client.call("GET", "a") is None
    assert caller.read()[::3] == [1, 1]
    events = [subscriber.read()[2:] for _ in range(3)]
    assert events == [[b"__keyspace@0__:a", b"incrby"], [b"__keyspace@0__:expired", b"expired"],
                      [b"__keyspace@1__:b", b"incrby"]]
    assert subscriber.call("PING") == [b"pong", b""]
    assert client.call("INCR", "expired") == 1
    digest = client.call("DEBUG", "DIGEST")
    client.check("DEBUG", "LOADAOF")
    assert client.call("DEBUG", "DIGEST") == digest


TRANSFER = """redis.call('DECRBY', KEYS[1], ARGV[2]) redis.call('RPUSH', KEYS[1] .. ':log', 1)
for i = 1, ARGV[3] do end
return redis.call('INCRBY', ARGV[1], ARGV[2]) -- %d"""


def test_transfers_between_undeclared_keys_are_atomic(start):
    master = start()
    replica = start("--replicaof", HOST, master.port)
    accounts, rounds, clients = [f"account:{n}" for n in range(4)], 60, 12

    def transfer(seed):
        client, draw = Client(master), random.Random(seed)
        for _ in range(rounds):
            source, target = draw.sample(accounts, 2)
            call = ("EVAL", TRANSFER % draw.randrange(50), 1, source, target, 7, draw.choice([0, 30_000]))
            replies = client.pipeline([call, ("MULTI",), ("INCR", "count"), call, ("EXEC",), ("MGET", *accounts)])
            assert not any(isinstance(reply, Error) for reply in [*replies, *replies[4]]), replies
            assert sum(int(balance or 0) for balance in replies[5]) == 0

    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        list(pool.map(transfer, range(clients)))
    client = Client(master)
    assert int(client.call("GET", "count")) == rounds * clients
    assert sum(client.call("LLEN", f"{account}:log") for account in accounts) == 2 * rounds * clients
    assert stat(client, "script_restarts") > 0
    master.wait_replicated(1)
    assert replica.call("DEBUG", "DIGEST") == master.call("DEBUG", "DIGEST")


def test_a_killed_script_stays_killed_when_its_transaction_restarts(start):
    node = start("--busy-reply-threshold", 0)
    client, caller = Client(node), Client(node)
    client.check("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('spin', function() while true do end end)")
    with multi_slot_lock_held(node):
        caller.pipeline([("MULTI",), ("FCALL", "spin", 0), ("EVAL", THEN_PUBLISH % 0, 0, "INCR", "a")])
        caller.send_all([("EXEC",)])
        eventually(lambda: not isinstance(client.call("FUNCTION", "KILL"), Error), "the function to run")
        eventually(lambda: stat(client, "script_restarts") == 1, "the restart")
    killed, count = caller.read()
    assert b"killed" in killed and count == 1


@pytest.mark.parametrize("form", ["alone", "with new text", "in a transaction"])
def test_overlapping_slow_scripts_do_not_starve_a_snapshot(start, form):
    node, is_saved, numbers = start(), False, itertools.count()
    loop = "for i = 1, ARGV[1] do end return redis.call('INCR', KEYS[1])"

    def repeat(key):
        client = Client(node)
        while not is_saved:
            text = f"{loop} -- {next(numbers)}" if form == "with new text" else loop
            slow, fast = (("EVAL", text, 1, key, steps) for steps in (3_000_000, 1))
            client.pipeline([("MULTI",), slow, fast, ("EXEC",)] if form == "in a transaction" else [slow, fast])

    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        running = [pool.submit(repeat, key) for key in range(6)]
        try:
            eventually(lambda: node.call("EXISTS", *range(6)) == 6, "the scripts to run")
            assert node.call("SAVE")
        finally:
            is_saved = True
    for client in running:
        client.result()
