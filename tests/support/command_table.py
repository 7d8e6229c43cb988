"""The command table of a running node, as input for generated tests.

Set TABLE_BINARY to read it from another build than the one under test.
"""

import codecs
import dataclasses
import functools
import os
import random
import re
import select
import tempfile

from docs.test_docs import fields, plain
from support import grammar, harness
from support.resp import Connection, Error

DEBUG = ("--enable-debug-command", "yes", "--save", "")
WORD = re.compile(r""""((?:\\.|[^"])*)"|'([^']*)'|(\S+)""")
VALUES = {"pattern": "w*", "unix-time": "33177117420", "path": "$"}


@dataclasses.dataclass
class Command:
    row: "Row"
    words: list
    key_indexes: list

    @property
    def keys(self):
        return [self.words[index] for index in self.key_indexes]

    def with_keys(self, rename):
        """The same command on other keys, including those that the patterns of SORT name."""
        words = list(self.words)
        for index, word in enumerate(words):
            if index in self.key_indexes or (b"*" in word and words[index - 1] in (b"BY", b"GET")):
                words[index] = rename(word)
        return Command(self.row, words, self.key_indexes)

    def __repr__(self):
        return repr(b" ".join(self.words)[:200])


@dataclasses.dataclass
class Row:
    name: str
    flags: list
    tips: list
    arguments: list
    # Its example, and then each of its options. Empty for commands about the node.
    script: list = dataclasses.field(default_factory=list)
    example: list = dataclasses.field(default_factory=list)

    @functools.cached_property
    def grammar(self):
        return grammar.tree(self.arguments)

    @functools.cached_property
    def options(self):
        return grammar.options(self.grammar)

    @functools.cached_property
    def keys(self):
        """Those of its example, and one that the example does not create."""
        return sorted({b"unused", *(key for command in self.example for key in command.keys)})

    def draw(self, random, option=None, rename=lambda key: key):
        """A random form of the command, with this option if one is given."""
        model = random.choice([command for command in self.example if command.row is self])
        name = self.name.upper().encode().split(b"|")
        strings = [word for word in model.words[len(name):] if word not in (*self.keys, *self.options, b"*")]
        keys = [rename(key) for key in model.keys * 3 + self.keys]
        return [*name, *grammar.Draw(random, keys, strings, option).sequence(self.grammar)]

    def variants(self, values):
        """The shortest form of the command, one form for each option, and one with all options."""
        forms = [*_forms(self.arguments, values), [word for one in self.arguments for word in _ways(one, values)[0]]]
        forms = dict.fromkeys(tuple(self.name.upper().split("|") + form) for form in forms)
        return [[word if isinstance(word, bytes) else str(word).encode() for word in form] for form in forms]


def _ways(argument, values):
    about = fields(argument)
    kind, token = about["type"], [about["token"]] if about.get("token") else []
    if kind == "oneof":
        ways = [way for member in about["arguments"] for way in _ways(member, values)]
    elif kind == "block":
        ways = _forms(about["arguments"], values)
    else:
        known = {**VALUES, **values}
        ways = [[] if kind == "pure-token" else [known.get(about["name"], known.get(kind, "1"))]]
    return [token + way for way in ways]


def _forms(arguments, values):
    ways = [_ways(one, values) for one in arguments]
    least = [[] if "optional" in fields(one).get("flags", []) else way[0] for one, way in zip(arguments, ways)]
    forms = [least] + [[*least[:at], way, *least[at + 1:]] for at, own in enumerate(ways) for way in own]
    return [[word for part in form for word in part] for form in forms]


def split(line):
    """The words of a line, as redis-cli reads them."""
    return [codecs.escape_decode(quoted.encode())[0] + (literal + bare).encode()
            for quoted, literal, bare in WORD.findall(line)]


def parse(connection, table, words):
    name = b"|".join(words[:2]).decode(errors="replace").lower()
    row = table.get(name) or table.get(name.partition("|")[0])
    keys, indexes = connection.call("COMMAND", "GETKEYS", *words), []
    for key in keys if isinstance(keys, list) else []:
        indexes.append(next(at for at, word in enumerate(words) if at and word == key and at not in indexes))
    return Command(row, words, indexes)


def accepted_options(client, row, script):
    """Runs the script. Returns the options of those of the row's commands that succeed."""
    succeeded = [command for command in script if not isinstance(client.run(command), Error) and command.row is row]
    return row.options & {word.upper() for command in succeeded for word in command.words}


def _complete(client, table, row):
    """Extends the row's script until each option has been accepted, not only refused."""
    client.call("FLUSHALL")
    missing, draws = row.options - accepted_options(client, row, row.script), random.Random(row.name)
    deletes = [parse(client, table, [b"DEL", key]) for key in row.keys]
    for _ in range(3000):
        if not missing:
            return
        command = parse(client, table, row.draw(draws, draws.choice(sorted(missing))))
        attempt = [*deletes, *row.example[:draws.randint(0, len(row.example))], command]
        if found := missing & accepted_options(client, row, attempt):
            missing -= found
            row.script += attempt


@functools.cache
def rows():
    """All commands and subcommands, by name."""
    with tempfile.TemporaryDirectory() as folder:
        node = harness.node(folder, *DEBUG)
        node.command[0] = os.environ.get("TABLE_BINARY", node.command[0])
        connection, table = Client(node.start()), {}
        for command in plain(connection.call("COMMAND")):
            for info in command[9] or [command]:
                docs = fields(plain(connection.call("COMMAND", "DOCS", info[0]))[1])
                table[info[0]] = Row(info[0], info[2], info[7], docs.get("arguments", []))
        for name, text in fields(plain(connection.call("DEBUG", "EXAMPLES"))).items():
            script = [parse(connection, table, split(line[2:])) for line in text.splitlines() if line[:2] == "> "]
            keys = [key for command in script if command.row is table.get(name) for key in command.keys]
            if keys:
                table[name].example = [command for command in script if command.row]
                script += [parse(connection, table, words) for words in table[name].variants({"key": keys[0]})]
                table[name].script = [command for command in script if command.row]
                _complete(connection, table, table[name])
        node.kill()
        return table


def scripts(prefix):
    """The script of each row, on keys of its own: `prefix` has a %d for the row's number."""
    return [[command.with_keys(lambda key: prefix % number + key) for command in row.script]
            for number, row in enumerate(rows().values()) if row.script]


class Client(Connection):
    """A connection whose blocking commands time out at once."""

    def __init__(self, node):
        super().__init__(node.port)
        self.node, self.id = node, self.call("CLIENT", "ID")

    def run(self, command):
        self.send_all([command.words])
        while "blocking" in command.row.flags and not select.select([self.socket], [], [], 0.005)[0]:
            self.node.call("CLIENT", "UNBLOCK", self.id)
        return self.read()

    def pipeline(self, commands):
        replies = []
        for start in range(0, len(commands), 100):
            self.send_all(commands[start:start + 100])
            replies += [self.read() for _ in commands[start:start + 100]]
        return replies

    def check(self, *words):
        reply = self.call(*words)
        assert not isinstance(reply, Error), (words[:3], reply)
        return reply
