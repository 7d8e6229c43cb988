"""Random commands on JSON documents, for comparisons with Redis Stack.

Left out is what ends that server or leaves it with half a change: several arrays that lie in one another for the
commands that move elements, and one place that a path names twice.
"""

import json

from support.resp import Error, Tagged

DOCUMENTS = [
    '{"a":1,"b":[1,2,3],"s":"foo","t":true,"n":null,"o":{"a":2.5,"b":[4,"x"],"s":"bar"}}',
    '{"a":{"a":{"y":1},"s":""},"b":[{"a":1,"s":"x"},{"a":2},{"b":[]}],"f":1.5}',
    '[{"a":3,"t":false},{"a":-4.25,"s":"é"},[1,[2]],7,"text",null]',
    '{}', '[]', '[1,2,3,4,5,6]', '5', '"x"', 'null', 'true', '{"a b":1,"a-b":{"0":[0]},"\\"":2}',
]
VALUES = ['1', '-7', '2.5', '"v"', '"a longer text with \\"quotes\\" and \\u00e9"', 'null', 'true', 'false', '[]', '{}',
          '[1,2]', '{"a":5}', '{"x":{"y":null}}', '{"s":null,"q":1}', '1e3', ' [ 1 , "a" ] ', '18446744073709551615']
BAD_VALUES = ['', '{bad', '[1,]', 'x', '"a', '{"a" 1}', "'a'", 'NaN', '[' * 130]
# Each leads to one place at most, so that the order of members does not matter.
SINGLE = ["$", ".", "$.a", "a", ".b", "$.b", "$.o.b", "o.s", "$.s", "s", "$.b[0]", "b[-1]", "$[1]", "[2]", "$.b[1:2]",
          "$.t", "$.f", "$.nope", "nope", "$.o.nope", "$.x.y", "$.b[9]", "b[9]", "$['a b']", '["a-b"]', "$[0].a", "a.a"]
SEVERAL = ["$.*", "$..a", "$..s", "$.o.*", "$..*", "$.b[*]", "$['a','s']", "$.b[0,1]", "$[0:2]", "$..[0]"]
# Only for reading: that server changes nothing where a filter leads to a member of an object.
FILTERS = ["$[?(@.a>1)]", "$.b[?(@.a)].a", "$..[?(@==1)]", "$.b[?(@>1 && @<3)]", "$[?(@.s=='foo')]"]
# Siblings: none of them lies in another.
SIBLINGS = ["$.*", "$.o.*", "$['a','b']", "$.b[*]"]
BAD_PATHS = ["$.", "$[", "$.b[", "$...a", "a b", "$.b[1,]", "$[?(]"]


def _key(w):
    return "string" if w.chance(0.01) else w.one(["j0", "j1", "j2", "absent"]) if w.chance(0.1) else w.one(["j0", "j1"])


def _path(w, pool=SINGLE):
    return w.one(BAD_PATHS) if w.chance(0.01) else w.one(pool)


def _any(w):
    return _path(w, SEVERAL if w.chance(0.4) else SINGLE)


def _some(w):
    return _path(w, SIBLINGS if w.chance(0.3) else SINGLE)


def _read(w):
    return w.one(FILTERS) if w.chance(0.2) else _any(w)


def _value(w):
    return w.one(BAD_VALUES) if w.chance(0.02) else w.one(VALUES)


def _values(w):
    return [_value(w) for _ in range(w.random.randint(1, 3))]


def _small(w):
    return w.one(["x", "", "1.5"]) if w.chance(0.02) else str(w.random.randint(-4, 6))


def _format(w):
    return [word for option in (["INDENT", "  "], ["NEWLINE", "\n"], ["SPACE", " "], ["NOESCAPE"]) if w.chance(0.2)
            for word in option]


def commands(w):
    key = _key(w)
    return w.one([
        lambda: ["JSON.SET", key, w.one(["$", "."]), w.one(DOCUMENTS)],
        lambda: ["JSON.SET", key, w.one(["$", "."]), w.one(DOCUMENTS)],
        lambda: ["JSON.SET", key, _some(w), _value(w), *w.flags("NX", "XX", "y")],
        lambda: ["JSON.GET", key, *_format(w), *[_read(w) for _ in range(w.random.randrange(3))]],
        lambda: ["JSON.GET", key, *_format(w), _read(w)],
        lambda: ["JSON.MGET", key, "j2", _read(w)],
        # A key comes once: that server looks for all places before it changes any, and may end.
        lambda: ["JSON.MSET", *[word for name in w.random.sample(["j0", "j1", "j2", "absent"], w.random.randint(1, 3))
                                for word in (name, w.one(["$", ".", _path(w)]), _value(w))]],
        lambda: ["JSON.MERGE", key, _some(w), _value(w)],
        lambda: ["JSON.MERGE", "absent", _some(w), _value(w)],
        lambda: ["DEL", "absent"],
        # That server may leave a member of several that it is to remove.
        lambda: [w.one(["JSON.DEL", "JSON.FORGET"]), key, *([_path(w)] if w.chance(0.95) else [])],
        lambda: ["JSON.CLEAR", key, _any(w)],
        lambda: [w.one(["JSON.TYPE", "JSON.STRLEN", "JSON.ARRLEN", "JSON.OBJLEN", "JSON.OBJKEYS", "JSON.RESP"]), key,
                 *([_read(w)] if w.chance(0.9) else [])],
        lambda: ["JSON.ARRINDEX", key, _read(w), _value(w), *w.one([[], [_small(w)], [_small(w), _small(w)]])],
        lambda: ["JSON.ARRAPPEND", key, _any(w), *_values(w)],
        lambda: ["JSON.ARRINSERT", key, _path(w), _small(w), *_values(w)],
        lambda: ["JSON.ARRINSERT", key, _path(w, SIBLINGS), "0", *_values(w)],
        lambda: ["JSON.ARRPOP", key, _some(w), *w.one([[], [_small(w)]])],
        lambda: ["JSON.ARRTRIM", key, _some(w), _small(w), _small(w)],
        lambda: ["JSON.NUMINCRBY", key, _any(w), w.one(["1", "-2", "0.5", "100", "x", "null"])],
        lambda: ["JSON.NUMMULTBY", key, _any(w), w.one(["1", "-2", "0.5", "0", '"x"'])],
        lambda: ["JSON.NUMPOWBY", key, _path(w), w.one(["1", "2", "0", "0.5"])],
        lambda: ["JSON.STRAPPEND", key, *([_any(w)] if w.chance(0.9) else []), w.one(['"x"', '"é"', '""', "1", "x"])],
        lambda: ["JSON.TOGGLE", key, _any(w)],
        lambda: ["TYPE", key],
        lambda: ["OBJECT", "ENCODING", key],
        lambda: ["COPY", key, "j2", "REPLACE"],
        lambda: ["RENAME", key, "j0"],
        lambda: ["SET", "string", "x"],
        lambda: ["GET", key],
        lambda: ["DEL", key] if w.chance(0.1) else ["EXISTS", key],
    ])()


COMMANDS = {"json": commands}


def _members(pairs):
    """An object: its members in no order, because that server changes it when one is removed."""
    return ("object", sorted(pairs, key=repr))


def _plain(reply):
    """The reply with all objects in one order, also those in texts."""
    if isinstance(reply, Tagged):
        return _members([(name, _plain(value)) for name, value in reply[1]]) if reply[0] == "map" else reply
    if isinstance(reply, list):
        if reply and reply[0] == b"{":
            return _members([(name, _plain(value)) for name, value in zip(reply[1::2], reply[2::2])])
        return [_plain(item) for item in reply]
    if type(reply) is bytes:
        try:
            # Numbers as they are written: 1 is not 1.0.
            return json.loads(reply, parse_int=str, parse_float=str, object_pairs_hook=_members)
        except ValueError:
            return reply
    return reply


def _unordered(matches, depth):
    """What a path with several matches leads to has no order either: of lists in so many others."""
    if depth and isinstance(matches, tuple) and matches[0] == "object":
        return [(name, _unordered(found, depth)) for name, found in matches[1]]
    if not depth or not isinstance(matches, list):
        return matches
    return sorted((_unordered(match, depth - 1) for match in matches), key=repr)


def comparable(command, reply):
    """The reply without what may differ."""
    if isinstance(reply, Error):
        return reply
    name, words = command[0], command[2:]
    depth = 0
    if name == "JSON.OBJKEYS" or any(word.startswith("$") for word in words):
        depth = 2 if name in ("JSON.OBJKEYS", "JSON.TYPE", "JSON.MGET") else 1
    # What stands between the values is compared by its length.
    is_spaced = type(reply) is bytes and {"INDENT", "NEWLINE", "SPACE"} & set(words)
    return _unordered(_plain(reply), depth), len(reply) if is_spaced else None


def exchange(connections):
    """Carries every document over to the other server by DUMP and RESTORE. A difference, or None."""
    for source, target in [(0, 1), (1, 0)]:
        for key in ("j0", "j1", "j2"):
            payload = connections[source].call("DUMP", key)
            if connections[source].call("TYPE", key) != b"ReJSON-RL" or not isinstance(payload, bytes):
                continue
            restored = connections[target].call("RESTORE", "carried", "0", payload, "REPLACE")
            if isinstance(restored, Error):
                return ["RESTORE", key, payload], source, restored
            asked = ((source, key), (target, "carried"))
            texts = [_plain(connections[at].call("JSON.GET", name)) for at, name in asked]
            if texts[0] != texts[1]:
                return ["JSON.GET", key], *texts
    return None
