"""Dictionaries, sorted sets and timers behave as in Redis."""

import concurrent.futures
import random

import pytest

from modules.test_module_commands import is_error
from replication.test_replication import follow, same_data
from support.command_table import DEBUG, Client
from support.harness import eventually
from support.modules import containers

WORDS = ["", "a", "aa", "ab", "b", "ba", "c", "d"]
OPERATORS = [">", ">=", "<", "<=", "=="]


@pytest.fixture
def start(start_node, production_workers):
    return lambda *options: start_node("--loadmodule", containers(), *options, *DEBUG)


def dictionary_command(draw):
    if draw.random() < 0.5:
        return "C.DICT", draw.choice(["set", "replace", "get", "del"]), draw.choice(WORDS), draw.randrange(9)
    # Redis's iterator loses its place if it turns around, so each walk keeps to one direction.
    steps = "".join(draw.choices(draw.choice(["nnncs", "pppcs"]), k=8))
    first = draw.choice([*OPERATORS, "^", "$"])
    return "C.WALK", first, draw.choice(WORDS), steps, draw.choice(OPERATORS), draw.choice(WORDS)


def sorted_set_command(draw):
    key = draw.choice(["scores", "scores", "scores", "words", "text"])
    if draw.random() < 0.5:
        score = 0 if key == "words" else draw.choice([0, 1, 2, 0.1, "inf", "-inf", "nan"])
        action = draw.choice(["add", "incr", "rem", "score"])
        return "C.ZSET", key, action, draw.choice(WORDS), score, draw.choice([0, 0, 1, 2, 32, 64, 33])
    if key == "words":
        bounds = [draw.choice(["-", "+", "?", *(bracket + word for bracket in "[(" for word in WORDS)]) for _ in "ab"]
    else:
        bounds = [draw.choice(["", sign]) + draw.choice(["0", "1", "2.1", "inf"]) for sign in "><"]
    return "C.RANGE", key, draw.choice(["first", "last"]), *bounds, "".join(draw.choices("nnp", k=6))


@pytest.mark.parametrize("generate", [dictionary_command, sorted_set_command])
def test_replies_are_those_of_redis(start, start_reference, generate):
    draw = random.Random(1)
    # These members stay, because Redis keeps an empty sorted set after a skipped update.
    commands = [("SET", "text", 1), ("ZADD", "scores", 1, "z"), ("ZADD", "words", 0, "z"), ("C.CANCEL", 60_000),
                *(generate(draw) for _ in range(3000))]
    nodes = start(), start_reference("--loadmodule", containers())
    ours, theirs = (Client(node).pipeline(commands) for node in nodes)
    assert not [(command, a, b) for command, a, b in zip(commands, ours, theirs) if a != b][:3]


def test_changes_of_sorted_sets_and_by_timers_reach_replicas(start):
    master, replica = start(), start()
    follow(replica, master)
    client, draw = Client(master), random.Random(2)
    client.pipeline([sorted_set_command(draw) for _ in range(300)])
    client.pipeline([("C.DICT", "set", "a", 0), ("C.DICT", "set", "b", 0), ("SELECT", 3), ("C.START", 5, 20)])
    eventually(lambda: client.call("MGET", "a", "b") == [b"20", b"20"], "twenty sweeps")
    Client(replica).pipeline([("C.DICT", "set", "local", 0), ("C.START", 0, 0)])
    eventually(lambda: "READONLY" in replica.log, "the replica's own timer to be refused")
    same_data(master, replica)


def test_a_timer_from_loading_runs_and_waits_for_a_pause(start):
    node = start("first", "--enable-module-command", "yes")
    client = Client(node)
    eventually(lambda: client.call("GET", "first") == b"1", "the timer")
    client.pipeline([("C.START", 300, 0), ("CLIENT", "PAUSE", 600_000, "WRITE"), ("DEBUG", "SLEEP", 0.4)])
    assert is_error(client.call("MODULE", "UNLOAD", "containers"), "timer")
    before = client.call("GET", "first")
    client.check("CLIENT", "UNPAUSE")
    eventually(lambda: client.call("GET", "first") == b"2", "the delayed timer")
    assert before == b"1" and "failed" not in node.log
    client.check("MODULE", "UNLOAD", "containers")


def test_no_command_runs_while_a_timer_waits_for_a_slot(start):
    """The module aborts if one does."""
    node = start("--cluster-enabled", "yes", "--io-threads", 4)
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    eventually(lambda: node.call("SET", "up", 1), "writes")
    keys = list("abcdef")
    Client(node).pipeline([*(("C.DICT", "set", key, 0) for key in keys), ("C.START", 0, 100)])

    def work(key):
        client = Client(node)
        while client.call("GET", "f") != b"100":
            client.pipeline([("EVAL", "for i = 1, 100000 do end", 1, key), ("C.DICT", "get", key + "x", 0),
                             ("MULTI",), ("C.DICT", "get", key + "x", 0), ("EXEC",)])

    with concurrent.futures.ThreadPoolExecutor(len(keys)) as pool:
        list(pool.map(work, keys))
    assert [Client(node).call("GET", key) for key in keys] == [b"100"] * len(keys)
