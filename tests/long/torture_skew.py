"""The `skewed` variant of `make torture`: one huge key of each type, one huge hash tag, thousands of databases."""

import functools
import json

from long.torture_words import SHORT_MS, Torture, endless
from long.torture_world import World, load

DATABASES = 2000
MEMBERS = 50_000
TEXT = "x" * 300


def _huge(w):
    """A write that grows or changes one of the huge values."""
    numbers = [str(w.random.randrange(MEMBERS)) for _ in range(100)]
    pairs = [word for number in numbers for word in (number, number)]
    ttl = ["PX", w.one([*SHORT_MS, "1000000", "1000000"])]
    return w.one([
        ["SETRANGE", "huge:string", numbers[0] + "00", TEXT],
        ["RPUSH", "huge:list", *numbers, TEXT * 40],
        ["LSET", "huge:list", numbers[0], TEXT],
        ["LTRIM", "huge:list", f"-{MEMBERS}", "-1"],
        ["HSET", "huge:hash", *pairs],
        ["HSETEX", "huge:hash", *ttl, "FIELDS", "100", *pairs],
        ["HDEL", "huge:hash", *numbers],
        ["HINCRBY", "huge:hash", numbers[0], "1"],
        ["SADD", "huge:set", *numbers],
        ["SADDEX", "huge:set", *ttl, "MEMBERS", "100", *numbers],
        ["SPOP", "huge:set", "20"],
        ["ZADD", "huge:zset", *pairs],
        ["ZADDEX", "huge:zset", *ttl, "MEMBERS", "100", *pairs],
        ["ZPOPMIN", "huge:zset", "20"],
        ["XADD", "huge:stream", "MAXLEN", "2000", "*", *pairs],
        ["ARSET", "huge:array", numbers[0], *numbers],
        ["JSON.SET", "huge:json", "$", "{}", "NX"],
        ["JSON.SET", "huge:json", f"$.m{numbers[0][:3]}", json.dumps(numbers)],
        ["BF.INSERT", "huge:bloom", "CAPACITY", "500000", "ITEMS", *numbers],
        ["CF.INSERT", "huge:cuckoo", "CAPACITY", "500000", "ITEMS", *numbers],
        ["PEXPIRE", w.one(["huge:string", "huge:list", "huge:stream", "huge:json"]), "1000000"],
        ["MSET", *(word for number in numbers for word in (f"{{tag}}:{number}", number))],
        ["DEL", *(f"{{tag}}:{number}" for number in numbers[:20])],
    ])


def skewed(seed):
    """The commands of `endless`, with skewed ones among them."""
    w = Torture(f"{seed} skew")
    for words in endless(seed):
        # A flush would keep the huge values from growing.
        if not words[0].upper().startswith("FLUSH") or w.chance(0.05):
            yield words
        if w.chance(0.05):
            yield ["SELECT", "0"]
            yield _huge(w)
        if w.chance(0.02):
            yield ["SELECT", str(w.random.randrange(DATABASES))]


class Skewed(World):
    OPTIONS = ("--databases", str(DATABASES))
    EVENTS = (*World.EVENTS, "save", "save", "save", "stray")
    LOAD = staticmethod(functools.partial(load, words=skewed))
