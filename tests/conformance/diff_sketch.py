"""Random commands on filters, counts, top-k lists and digests, for comparisons with Redis Stack.

Left out is what depends on chance there: a top-k sketch wears down counts by chance unless its decay is 1. And
what depends on who has read a digest, which merges its numbers there: with a high compression it does not for long.
"""

from support.resp import Error, Tagged

ITEMS = ["a", "b", "c", "10", "", "\xff\n",
         "a long item, which has more than sixty-four bytes so that it takes several rounds of the hash"]
CAPACITIES = ["1", "4", "10", "100", "1000"]
BAD_NUMBERS = ["x", "", "-1", "0", "1.5", "99999999999999999999"]
NUMBERS = ["0", "1", "2", "2", "3", "5", "-7", "0.5", "-0.25", "100", "1e3", "1e-3", "12345.678"]
SHARES = ["0", "1", "0.5", "0.25", "0.9", "0.99", "0.01", "0.333"]


def _item(w):
    return w.one(ITEMS) if w.chance(0.5) else f"i{w.random.randrange(300)}"


def _items(w, most=6):
    return [_item(w) for _ in range(w.random.randint(1, most))]


def _capacity(w):
    return w.one(BAD_NUMBERS) if w.chance(0.05) else w.one(CAPACITIES)


def _key(w, family):
    # Now and then a key of another family, or of none.
    family = w.one(["bf", "cf", "cms", "topk", "td", "string"]) if w.chance(0.02) else family
    return f"{family}{w.random.randrange(3)}"


def _options(w, *options):
    return [word for option in options if w.chance(0.25) for word in option]


def _generic(w, key):
    return w.one([
        lambda: ["TYPE", key],
        lambda: ["OBJECT", "ENCODING", key],
        lambda: ["DEL", key],
        lambda: ["EXISTS", key],
        lambda: ["RENAME", key, key[:-1] + "0"],
        lambda: ["SET", "string0", "x"],
        lambda: ["PERSIST", key],
    ])()


def bloom(w):
    key = _key(w, "bf")
    error = w.one(["0.01", "0.1", "0.001", "0.3"]) if w.chance(0.95) else w.one(["0", "1", "x", "2", "-1"])
    growth = w.one(["1", "2", "4"]) if w.chance(0.95) else w.one(["0", "x", "-1"])
    return w.one([
        lambda: ["BF.RESERVE", key, error, _capacity(w), *_options(w, ["EXPANSION", growth], ["NONSCALING"])],
        lambda: ["BF.ADD", key, _item(w)],
        lambda: ["BF.MADD", key, *_items(w)],
        lambda: ["BF.MADD", key, *_items(w, 40)],
        lambda: ["BF.INSERT", key, *_options(w, ["CAPACITY", _capacity(w)], ["ERROR", error],
                                            w.one([["EXPANSION", growth], ["NONSCALING"]]), ["NOCREATE"], ["FOO"]),
                 "ITEMS", *_items(w)],
        lambda: ["BF.EXISTS", key, _item(w)],
        lambda: ["BF.MEXISTS", key, *_items(w)],
        lambda: ["BF.CARD", key],
        lambda: ["BF.INFO", key, *w.one([[], [w.one(["CAPACITY", "size", "FILTERS", "ITEMS", "EXPANSION", "x"])]])],
        lambda: ["BF.DEBUG", key],
        lambda: ["BF.SCANDUMP", key, w.one(["0", "1", "9", "x", "-1", "100000"])],
        lambda: ["BF.LOADCHUNK", key, w.one(["1", "2", "9", "0", "x"]), w.one(["x", "", "12345678"])],
        lambda: _generic(w, key),
    ])()


def cuckoo(w):
    key = _key(w, "cf")

    def option(name, *good):
        return [name, w.one(good) if w.chance(0.95) else w.one(["x", "-1", "99999"])]

    return w.one([
        lambda: ["CF.RESERVE", key, _capacity(w), *_options(
            w, option("BUCKETSIZE", "1", "2", "4"), option("MAXITERATIONS", "1", "20"),
            option("EXPANSION", "0", "1", "3"))],
        lambda: [w.one(["CF.ADD", "CF.ADDNX"]), key, _item(w)],
        lambda: [w.one(["CF.INSERT", "CF.INSERTNX"]), key, *_options(w, ["CAPACITY", _capacity(w)], ["NOCREATE"]),
                 "ITEMS", *_items(w, 20)],
        lambda: [w.one(["CF.EXISTS", "CF.COUNT"]), key, _item(w)],
        lambda: ["CF.MEXISTS", key, *_items(w)],
        lambda: ["CF.DEL", key, _item(w)],
        lambda: ["CF.DEL", key, _item(w)],
        lambda: ["CF.COMPACT", key],
        lambda: [w.one(["CF.INFO", "CF.DEBUG"]), key],
        lambda: ["CF.SCANDUMP", key, w.one(["0", "1", "x", "-1"])],
        lambda: ["CF.LOADCHUNK", key, w.one(["1", "3", "0", "x", "100000"]), w.one(["x", "ab"])],
        lambda: _generic(w, key),
    ])()


def count_min(w):
    key = _key(w, "cms")
    size = [w.one(["2", "10", "50"]), w.one(["1", "3"])] if w.chance(0.95) else [w.one(BAD_NUMBERS), "2"]
    times = w.one(["0", "1", "5", "1000", "4294967295", "4294967296"]) if w.chance(0.95) else w.one(["x", "-1"])
    sources = [_key(w, "cms") for _ in range(w.random.randint(1, 3))]
    weights = ["WEIGHTS", *[w.one(["1", "2", "-1", "100000"]) for _ in sources]] if w.chance(0.5) else []
    return w.one([
        lambda: ["CMS.INITBYDIM", key, *size],
        lambda: ["CMS.INITBYPROB", key, w.one(["0.1", "0.01", "0.5", "0", "x"]), w.one(["0.1", "0.01", "0.9", "1"])],
        lambda: ["CMS.INCRBY", key, _item(w), times],
        lambda: ["CMS.INCRBY", key, _item(w), "1", _item(w), "2", _item(w), "3"],
        lambda: ["CMS.QUERY", key, *_items(w)],
        lambda: ["CMS.MERGE", key, str(len(sources)), *sources, *weights],
        lambda: ["CMS.INFO", key],
        lambda: _generic(w, key),
    ])()


def top_k(w):
    key = _key(w, "topk")

    def item():
        # Not the empty one: a server that got it with a payload ends when it is to list it.
        return _item(w) or "x"

    return w.one([
        lambda: ["TOPK.RESERVE", key, w.one(["1", "3", "10", "0", "x"]), w.one(["3", "20", "500"]), w.one(["1", "4"]),
                 "1" if w.chance(0.97) else w.one(["0", "2", "x"])],
        lambda: ["TOPK.ADD", key, *[item() for _ in range(w.random.randint(1, 6))]],
        lambda: ["TOPK.INCRBY", key, item(), w.one(["0", "1", "7", "200"]), item(), "2"],
        lambda: [w.one(["TOPK.QUERY", "TOPK.COUNT"]), key, *_items(w)],
        lambda: ["TOPK.LIST", key, *w.one([[], ["WITHCOUNT"], ["with"], ["x"]])],
        lambda: ["TOPK.INFO", key],
        lambda: _generic(w, key),
    ])()


def digest(w):
    key = _key(w, "td")

    def numbers(most=5):
        count = w.random.randint(1, most)
        return [w.one(NUMBERS) if w.chance(0.98) else w.one(["x", "nan", "inf"]) for _ in range(count)]

    def shares():
        return [w.one(SHARES) if w.chance(0.98) else w.one(["x", "2", "-1"]) for _ in range(w.random.randint(1, 4))]

    def compression():
        if w.chance(0.05):
            return w.one([["COMPRESSION"], ["x", "1"]])
        return ["COMPRESSION", "5000" if w.chance(0.97) else w.one(["0", "x", "-1"])]

    sources = [_key(w, "td") for _ in range(w.random.randint(1, 3))]
    return w.one([
        lambda: ["TDIGEST.CREATE", key, *compression()],
        lambda: ["TDIGEST.ADD", key, *numbers()],
        lambda: ["TDIGEST.ADD", key, *numbers(12)],
        lambda: ["TDIGEST.RESET", key],
        # Mostly into one that is no source, and anew: sums of sums would soon be too large to be exact.
        lambda: ["TDIGEST.MERGE", "td2", "2", "td0", "td1", "OVERRIDE", *_options(w, ["COMPRESSION", "6000"])],
        lambda: ["TDIGEST.MERGE", key, str(len(sources)), *sources,
                 *_options(w, ["COMPRESSION", "6000"], ["OVERRIDE"], ["x"])]
        if w.chance(0.1) else ["TDIGEST.RESET", key],
        lambda: [w.one(["TDIGEST.MIN", "TDIGEST.MAX"]), key],
        lambda: ["TDIGEST.QUANTILE", key, *shares()],
        lambda: [w.one(["TDIGEST.CDF", "TDIGEST.RANK", "TDIGEST.REVRANK"]), key, *numbers()],
        lambda: [w.one(["TDIGEST.BYRANK", "TDIGEST.BYREVRANK"]), key, w.one(["0", "1", "2", "5", "1000", "-1", "x"])],
        lambda: ["TDIGEST.TRIMMED_MEAN", key, w.one(SHARES), w.one(SHARES)],
        lambda: ["TDIGEST.INFO", key],
        lambda: _generic(w, key),
    ])()


COMMANDS = {"bloom": bloom, "cuckoo": cuckoo, "count-min": count_min, "top-k": top_k, "t-digest": digest}

# What tells about centroids: when they were merged depends on who read the digest.
OF_CENTROIDS = {b"Merged nodes", b"Unmerged nodes", b"Merged weight", b"Unmerged weight", b"Total compressions"}


def comparable(command, reply):
    """The reply without what may differ."""
    if command[0] == "TDIGEST.INFO" and not isinstance(reply, Error):
        flat = [word for pair in reply[1] for word in pair] if isinstance(reply, Tagged) else reply
        return [(bytes(name), value) for name, value in zip(flat[::2], flat[1::2]) if bytes(name) not in OF_CENTROIDS]
    return reply


# Questions about every kind, with what they are asked.
QUESTIONS = {
    b"MBbloom--": [["BF.MEXISTS", *ITEMS], ["BF.INFO"], ["BF.DEBUG"]],
    b"MBbloomCF": [["CF.MEXISTS", *ITEMS], ["CF.INFO"]],
    b"CMSk-TYPE": [["CMS.QUERY", *ITEMS], ["CMS.INFO"]],
    b"TopK-TYPE": [["TOPK.QUERY", *ITEMS], ["TOPK.LIST", "WITHCOUNT"]],
    b"TDIS-TYPE": [["TDIGEST.RANK", *NUMBERS], ["TDIGEST.MIN"], ["TDIGEST.MAX"]],
}


def _ranks_alike(name, one, other):
    """Whether these are ranks that hardly differ: a large digest may have been merged once more."""
    return name == "TDIGEST.RANK" and all(abs(a - b) <= 1 + b / 50 for a, b in zip(one, other))


def exchange(connections):
    """Carries every key over to the other server by DUMP and RESTORE, and asks both about it. A difference, or None."""
    ours = connections[0]
    for source, target in [(0, 1), (1, 0)]:
        for key in [f"{family}{number}" for family in ("bf", "cf", "cms", "topk", "td") for number in range(3)]:
            kind = ours.call("TYPE", key)
            payload = connections[source].call("DUMP", key)
            if bytes(kind) not in QUESTIONS or not isinstance(payload, bytes):
                continue
            if bytes(kind) == b"TDIS-TYPE" and ours.call("TDIGEST.MIN", key) == ours.call("TDIGEST.MAX", key):
                # A single number is lost there.
                continue
            restored = connections[target].call("RESTORE", "carried", "0", payload, "REPLACE")
            if isinstance(restored, Error):
                return ["RESTORE", key, payload], source, restored
            for question in QUESTIONS[bytes(kind)]:
                asked = [connections[at].call(question[0], name, *question[1:])
                         for at, name in ((source, key), (target, "carried"))]
                if asked[0] != asked[1] and not _ranks_alike(question[0], *asked):
                    return [question[0], key], *asked
    return None
