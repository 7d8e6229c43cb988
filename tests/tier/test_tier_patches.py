"""A small change of a large value does not write all of it again."""

import random

import pytest

from support import tier
from support.command_table import DEBUG, Client
from support.harness import eventually
from support.tier import tier_info, tiered, value

KEYS, ELEMENTS = 200, 500
MEMBERS = [value(n, 200) for n in range(ELEMENTS)]
# {name: (the command that creates a value, a small change of it)}
CASES = {
    "list": (["RPUSH", *MEMBERS], lambda n: ["LPUSH" if n % 2 else "RPUSH", value(-n, 200)]),
    "hash": (["HSET", *(word for pair in enumerate(MEMBERS) for word in pair)],
             lambda n: ["HSET", n % (2 * ELEMENTS), value(-n, 200)]),
    "set": (["SADD", *MEMBERS], lambda n: ["SADD", value(-n, 200)]),
    "sorted set": (["ZADD", *(word for pair in enumerate(MEMBERS) for word in pair)],
                   lambda n: ["ZADD", n % ELEMENTS, value(-n, 200)]),
    "string": (["SET", b"".join(MEMBERS)], lambda n: ["APPEND", value(n, 200)] if n % 2 else ["SETBIT", n * 401, 1]),
    "document": (["JSON.SET", "$", b'["%s"]' % b'","'.join(MEMBERS)],
                 lambda n: ["JSON.ARRAPPEND", "$", b'"%s"' % value(-n, 200)]),
}


@pytest.mark.parametrize("kind", CASES)
def test_small_changes_write_little_and_survive_a_restart(start_node, kind):
    (create, *contents), change = CASES[kind]
    node, plain = start_node(*tiered(12, "--rdbcompression", "no")), start_node(*DEBUG)
    clients, choices = [Client(node), Client(plain)], random.Random(1)

    def run(*command):
        assert clients[0].check(*command) == clients[1].check(*command)

    def change_some(numbers):
        for name, *arguments in map(change, numbers):
            run(name, choices.randrange(KEYS), *arguments)
        return tier_info(node)["written_bytes"]

    for key in range(KEYS):
        run(create, key, *contents)
    # Each value is written whole when it first leaves memory.
    written = change_some(range(1, 500))
    assert (change_some(range(500, 800)) - written) / 300 < 10_000
    assert tier_info(node)["patch_bytes"] > 0
    node.call("SAVE")
    node.kill()
    assert tier.digest(node.start()) == tier.digest(plain)


@pytest.mark.parametrize("change", [["APPEND", "!"], ["SETRANGE", 5, "!"], ["BITFIELD", "INCRBY", "u8", 0, 1]])
def test_a_write_that_reads_its_string_first_keeps_the_base(start_node, change):
    node = start_node(*tiered(24))
    client = tier.fill(node, 1000, 40_000)
    numbers = [n for n in tier.offloaded(node, range(1000)) if n % 10][:100]
    # With room to spare, the first look at a value brings it back.
    node.call("CONFIG", "SET", "maxmemory", "100mb")
    for n in numbers:
        client.check(change[0], f"key:{n}", *change[1:])
    node.call("CONFIG", "SET", "tier-offload-all", "yes")
    eventually(lambda: tier_info(node)["patch_bytes"], "a patch")


def test_a_flush_frees_the_bases_and_the_reads_of_an_index(start_node):
    node = start_node(*tiered(16, "--tier-size", "64mb"))
    client = Client(node)
    client.pipeline([["HSET", f"doc:{n}", "tag", "x", "body", value(n, 8000)] for n in range(4000)])
    client.pipeline([["HSET", f"doc:{n}", "tag", "y"] for n in range(1400)])
    client.check("FT.CREATE", "index", "SCHEMA", "tag", "TAG")
    client.check("FLUSHALL")
    # Three spare segments of 2 MiB stay, and the two that are being filled.
    eventually(lambda: tier_info(node)["disk_bytes"] <= 10 * tier.MIB, "the space to be released")
