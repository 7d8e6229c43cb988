"""Random commands from the arguments that the command table declares."""

import struct

from docs.test_docs import fields

IDS = ["0", "0-1", "1-0", "1-1", "2-0", "5-1"]
BOUNDS = ["-", "+", "0", "1", "-1", "(1", "[a", "(c", "100000"]
DIGESTS = ["0123456789abcdef"]
# TTLs are long and timeouts short, so that replies do not depend on the clock.
BY_NAME = {
    "seconds": ["100000"], "milliseconds": ["100000000"], "ttl": ["0"], "timeout": ["0.001"],
    "unix-time-seconds": ["33177117420"], "unix-time-milliseconds": ["33177117420000"],
    "min-idle-time": ["0", "100000000"], "idmp-duration": ["1000"],
    "ifdeq-digest": DIGESTS, "ifdne-digest": DIGESTS, "blob": [struct.pack("<ff", 1, 2)],
    "id": [*IDS, ">"], "lastid": IDS, "last-id": IDS, "max-deleted-id": IDS, "threshold": ["0", "1", "5"],
    "encoding": ["u8", "i5"], "bucket-timestamp": ["-", "+", "~"], "path": ["$", "$.*", "$..a", "."],
    "by-pattern": ["nosort", "w*", "w*->f"], "get-pattern": ["#", "w*", "w*->f"],
}
BY_TOKEN = {"BLOCK": ["1"], "CHUNK_SIZE": ["48", "128"], "CAPACITY": ["64", "1000"]}
BY_TYPE = {"integer": ["0", "1", "1", "2", "2", "3", "8", "-1"], "double": ["0", "0.5", "1", "2", "15", "-1"],
           "pattern": ["*", "a*", "?"], "string": ["a", "1", "2", "0"]}
# The number of repetitions of the next repeated argument.
COUNTS = {"numkeys", "numfields", "numids", "num", "num-vertices"}


def tree(arguments):
    """`COMMAND DOCS` arguments as dictionaries."""
    found = [fields(argument) for argument in arguments]
    return [{"flags": [], **one, "arguments": tree(one.get("arguments", []))} for one in found]


def options(arguments):
    """All tokens of a `tree`, in upper case."""
    own = {one["token"].upper().encode() for one in arguments if one.get("token")}
    return own.union(*(options(one["arguments"]) for one in arguments))


class Draw:
    """One command. Keys and most strings come from an example, so that they name things that exist."""

    def __init__(self, random, keys, strings, option=None):
        self.random, self.keys, self.strings, self.option = random, keys, strings, option
        self.repeats, self.eagerness = random.choice([1, 1, 2, 3]), random.choice([0, 0.2, 0.5])

    def sequence(self, arguments):
        for one in arguments:
            if "optional" in one["flags"] and not self.wants(one) and self.random.random() >= self.eagerness:
                continue
            for turn in range(self.repeats if "multiple" in one["flags"] else 1):
                if one.get("token") and (turn == 0 or "multiple_token" in one["flags"]):
                    yield one["token"].encode()
                yield from self.value(one)

    def wants(self, argument):
        return self.option is not None and self.option in options([argument])

    def value(self, one):
        if one["type"] == "oneof":
            return self.sequence([self.random.choice([*filter(self.wants, one["arguments"])] or one["arguments"])])
        if one["type"] in ("block", "pure-token"):
            return self.sequence(one["arguments"])
        word = self.random.choice(self.candidates(one))
        return [word if isinstance(word, bytes) else word.encode()]

    def candidates(self, one):
        if one["type"] == "key":
            return self.keys
        if one["name"] in COUNTS:
            return [str(self.repeats)]
        if known := BY_TOKEN.get(one.get("token")) or BY_NAME.get(one["name"]):
            return known
        if one["type"] == "string" and one["name"] in ("min", "max", "start", "stop", "end", "from", "to"):
            return BOUNDS
        if one["type"] == "string" and self.strings and self.random.random() < 0.8:
            return self.strings
        return BY_TYPE[one["type"]]
