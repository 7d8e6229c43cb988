"""Random documents and queries, for comparisons with Redis Stack.

Every document has a number of its own, by which answers are sorted. Left out is

- what depends on the statistics of a server: scores, and the order that follows from them;
- what is not to be found (`-word`), where that server loses the document that was written last;
- a phrase with the same word twice, which fits one there;
- `FT.TAGVALS`, which has tags there that no document has any more.
"""

import json
from typing import Any

from support.resp import Error, Tagged

WORDS = ["red", "reds", "green", "greener", "blue", "sea", "seas", "sun", "moon", "running", "runs", "the", "and"]
TAGS = ["a", "b", "c d", "E"]
HASHES, DOCUMENTS = "hashes", "documents"
FIELDS = ["title", "body", "tag", "n", "u"]
NUMBERS = 60


def _text(w):
    return " ".join(w.one(WORDS) for _ in range(w.random.randint(1, 8)))


def _tags(w):
    return w.random.sample(TAGS, w.random.randint(1, 3))

# That server looks through old keys in the background, so its answers would depend on the moment.
CREATE = [
    ["FT.CREATE", HASHES, "SKIPINITIALSCAN", "PREFIX", "1", "h:", "SCHEMA", "title", "TEXT", "SORTABLE",
     "body", "TEXT", "tag", "TAG", "SORTABLE", "n", "NUMERIC", "u", "NUMERIC", "SORTABLE", "place", "GEO",
     "area", "GEOSHAPE", "FLAT"],
    ["FT.CREATE", DOCUMENTS, "SKIPINITIALSCAN", "ON", "JSON", "PREFIX", "1", "j:", "SCHEMA", "$.title", "AS",
     "title", "TEXT", "$.body", "AS", "body", "TEXT", "$.tag[*]", "AS", "tag", "TAG", "$.n", "AS", "n",
     "NUMERIC", "$.u", "AS", "u", "NUMERIC", "SORTABLE", "$.place", "AS", "place", "GEO"],
]


def _place(w):
    return f"{w.random.randint(-20, 20)},{w.random.randint(-20, 20)}"


def _polygon(w: Any) -> str:
    """A box or a triangle, on so few lines that borders often touch."""
    (left, right), (low, high) = (sorted(w.random.sample(range(7), 2)) for _ in range(2))
    corners = [f"{left} {low}", f"{left} {high}", f"{right} {high}", f"{right} {low}"]
    if w.chance(0.5):
        corners.remove(w.one(corners))
    return f"POLYGON(({', '.join([*corners, corners[0]])}))"


def _shapes(w: Any) -> list[str]:
    if w.chance(0.5):
        number = w.random.randrange(NUMBERS)
        shape = _polygon(w) if w.chance(0.7) else f"POINT({w.random.randrange(7)} {w.random.randrange(7)})"
        return ["HSET", f"h:{number}", "u", str(number), "area", shape]
    relation = w.one(["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"])
    return ["FT.SEARCH", HASHES, f"@area:[{relation} $s]", "PARAMS", "2", "s", _polygon(w), "DIALECT", "2",
            "NOCONTENT", "LIMIT", "0", "1000"]


def _suggestions(w: Any) -> list[str]:
    word = w.one(WORDS)
    return w.one([["FT.SUGADD", "typed", word, w.one(["1", "2.5", "x"]), *w.one([[], ["INCR"], ["PAYLOAD", "p"]])],
                  ["FT.SUGDEL", "typed", word], ["FT.SUGLEN", "typed"],
                  ["FT.SUGGET", "typed", word[:2], "MAX", "20"]])


def _write(w):
    number = w.random.randrange(NUMBERS)
    place = _place(w)
    if w.chance(0.5):
        pairs = [["title", _text(w)], ["body", _text(w)], ["tag", ",".join(_tags(w))],
                 ["n", str(w.random.randint(-9, 9))], ["place", place]]
        chosen = w.random.sample(pairs, w.random.randint(1, len(pairs)))
        return ["HSET", f"h:{number}", "u", str(number), *[word for pair in chosen for word in pair]]
    document = {"u": number, "title": _text(w), "body": _text(w), "tag": _tags(w), "n": w.random.randint(-9, 9),
                "place": place}
    return ["JSON.SET", f"j:{number}", "$", json.dumps(document)]


def _part(w, depth=0):
    """A part of a query."""
    word = w.one(WORDS[:-2])
    other = w.one([one for one in WORDS[:-2] if one != word])
    simple = [
        lambda: word,
        lambda: f"@title:{word}",
        lambda: f"@title|body:({word} {other})",
        lambda: f'"{word} {other}"',
        lambda: f"{word[:3]}*",
        lambda: f"%{word}%",
        lambda: f"@tag:{{{w.one(['a', 'b', 'e', 'a|b', 'c d'])}}}",
        lambda: "@n:[{} {}]".format(*sorted([w.random.randint(-9, 9), w.random.randint(-9, 9)])),
        lambda: f"@n:[({w.random.randint(-9, 9)} +inf]",
        lambda: f"@place:[0 0 {w.one([500, 1500])} km]",
    ]
    if depth == 2 or w.chance(0.5):
        return w.one(simple)()
    left, right = _part(w, depth + 1), _part(w, depth + 1)
    return w.one([f"({left}) ({right})", f"({left})|({right})", f"({left}) ~({right})"])


def _query(w):
    return "*" if w.chance(0.1) else _part(w)


def _search(w):
    index = w.one([HASHES, DOCUMENTS])
    words = ["FT.SEARCH", index, _query(w), "DIALECT", "2"]
    if w.chance(0.4):
        return [*words, "NOCONTENT", "LIMIT", "0", "1000"]
    words += ["SORTBY", "u", *w.one([[], ["ASC"], ["DESC"]]), "LIMIT", w.one(["0", "3"]), w.one(["0", "5", "100"])]
    shown = w.random.sample(FIELDS, 2)
    return words + w.one([[], ["RETURN", "2", *shown], ["WITHSORTKEYS"], ["VERBATIM"], ["INFIELDS", "1", "title"]])


def _aggregate(w):
    words = ["FT.AGGREGATE", w.one([HASHES, DOCUMENTS]), _query(w), "DIALECT", "2"]
    reducer = w.one([["COUNT", "0"], ["SUM", "1", "@n"], ["MIN", "1", "@n"], ["MAX", "1", "@u"], ["AVG", "1", "@u"],
                     ["COUNT_DISTINCT", "1", "@n"], ["STDDEV", "1", "@u"]])
    return words + w.one([
        ["GROUPBY", "1", w.one(["@n", "@tag"]), "REDUCE", *reducer, "AS", "r"],
        ["GROUPBY", "0", "REDUCE", *reducer, "AS", "r"],
        ["LOAD", "2", "@u", "@n", "APPLY", w.one(["@u*2+1", "@u%7", "floor(@u/4)", "upper('x')"]), "AS", "x",
         "SORTBY", "2", "@u", "DESC", "MAX", "10"],
        ["LOAD", "1", "@u", "FILTER", w.one(["@u>30", "@u==7||@u<3"]), "SORTBY", "1", "@u", "LIMIT", "0", "50"],
    ])


def commands(w):
    """Documents, and questions about them."""
    return w.one([
        lambda: w.one(CREATE) if w.chance(0.1) else _write(w),
        lambda: _write(w),
        lambda: _search(w),
        lambda: _search(w),
        lambda: _aggregate(w),
        lambda: _shapes(w),
        lambda: _suggestions(w),
        lambda: ["DEL", w.one(["h:", "j:"]) + str(w.random.randrange(NUMBERS))],
        lambda: ["HDEL", f"h:{w.random.randrange(NUMBERS)}", w.one(FIELDS[:4])],
        lambda: ["FT.EXPLAIN", w.one([HASHES, DOCUMENTS]), _query(w), "DIALECT", "2"],
    ])()


COMMANDS = {"search": commands}


def _fields(pairs):
    """Fields in an order of their own: that of a hash is anybody's."""
    return sorted(((bytes(pairs[at]), pairs[at + 1]) for at in range(0, len(pairs), 2)), key=repr)


def _row(row):
    if isinstance(row, Tagged):
        return sorted(((bytes(name), _row(value)) for name, value in row[1]), key=repr) if row[0] == "map" else row
    return _fields(row) if isinstance(row, list) and len(row) % 2 == 0 else row


def comparable(command, reply):
    """The reply without what may differ: texts of errors, and an order that nobody has asked for."""
    if isinstance(reply, Error):
        return "an error"
    name, is_sorted = command[0], "SORTBY" in command
    if name == "FT.SUGGET":
        # That server has nil for a key that is not there.
        return sorted(map(repr, reply)) if isinstance(reply, list) else []
    if name == "FT.EXPLAIN" and "~" in command[2]:
        # Redis Stack does not expand optional terms.
        return [word for word in reply.split() if not word.endswith((b"UNION", b"{", b"}", b"(expanded)"))]
    if name not in ("FT.SEARCH", "FT.AGGREGATE"):
        return reply
    if isinstance(reply, Tagged):
        facts = {bytes(key): value for key, value in reply[1]}
        total, rows = facts[b"total_results"], [_row(row) for row in facts[b"results"]]
    else:
        total, rows = reply[0], [_row(row) for row in reply[1:]]
    # The first number of an aggregation is no total there.
    return total if name == "FT.SEARCH" else None, rows if is_sorted else sorted(rows, key=repr)


def exchange(connections: list[Any]) -> Any:
    """Carries suggestions over to the other server by DUMP and RESTORE. A difference, or None."""
    for source, target in [(0, 1), (1, 0)]:
        if connections[source].call("FT.SUGLEN", "typed") == 0:
            continue
        payload = connections[source].call("DUMP", "typed")
        restored = connections[target].call("RESTORE", "carried", "0", payload, "REPLACE")
        if isinstance(restored, Error):
            return ["RESTORE", "typed", payload], source, restored
        replies = [connections[at].call("FT.SUGGET", key, "", "MAX", "20", "WITHPAYLOADS")
                   for at, key in ((source, "typed"), (target, "carried"))]
        if _fields(replies[0]) != _fields(replies[1]):
            return ["FT.SUGGET", "typed", ""], *replies
    return None
