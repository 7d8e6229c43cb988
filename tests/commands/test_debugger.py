"""`SCRIPT DEBUG`: the conversation that `redis-cli --ldb` has with a server, the same as with Redis's."""

import re
import subprocess
import time

import pytest
import redis
from support import harness
from support import resp
from support.harness import eventually

SCRIPT = """local total = 0
local function add(by, names)
  total = total + by
  return names
end
for index, name in ipairs(KEYS) do
  add(index, {first = name})
  redis.call('INCRBY', name, index)
end
redis.breakpoint()
local all = {1, 'two', {three = 3}, true}
redis.debug(total, all, 'a "text"\\n')
redis.call('SET', 'a key', string.rep('x', 300))
return {total, redis.call('GET', 'a key')}
"""
KEYS = ["{k}1", "{k}2"]
# Everything that a client can say, in places where it answers differently.
SAID = [
    ["step"], ["s"], ["print"], ["p", "total"], ["p", "KEYS"], ["p", "ARGV"], ["p", "nothing"],
    ["n"], ["s"], ["trace"], ["list"], ["l", "3", "1"], ["l", "1", "0"], ["whole"],
    ["b"], ["b", "3", "8"], ["b"], ["b", "-8", "-9", "0"], ["b", "99", "x"], ["b", "13"],
    ["eval", "return", "1", "+", "1"], ["e", "{1,", "2}"], ["e", "x = 1"], ["e", "this is nothing"],
    ["e", "error('no')"], ["e", "redis.call('GET', KEYS[1])"],
    ["redis", "GET", "{k}1"], ["r", "LRANGE", "{k}1", "0", "1"], ["r"],
    ["r", "MGET", *KEYS, *"abcdefghij"],
    ["c"], ["p"], ["s"], ["s"], ["s"], ["maxlen"], ["m", "70"], ["p", "all"], ["c"], ["s"], ["s"],
]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("debugger")
    ours, theirs = harness.node(folder).start(), harness.real_redis(folder).start()
    yield ours, theirs
    harness.assert_no_panic([ours])
    ours.kill()
    theirs.kill()


class Session:
    """A script that is debugged, and its client."""

    def __init__(self, server, mode, script, keys=(), *arguments):
        self.connection = resp.Connection(server.port)
        assert self.connection.call("SCRIPT", "DEBUG", mode) == resp.Status(b"OK")
        self.log = self.say("EVAL", script, len(keys), *keys, *arguments)

    def say(self, *words):
        return [re.sub(r"0x[0-9a-f]{6,}", "PLACE", line.decode()) for line in self.connection.call(*words)]

    def end(self):
        """The script's own reply, after which the connection is closed."""
        reply = self.connection.read()
        with pytest.raises(ConnectionError):
            self.connection.read()
        return reply


def dialogue(server, mode, said):
    """What a client hears, until the script is over."""
    for key in [*KEYS, "a key"]:
        server.call("DEL", key)
    session = Session(server, mode, SCRIPT, KEYS, "argument")
    heard = [("", session.log)]
    for words in said:
        heard.append((" ".join(words), session.say(*words)))
        if "<endsession>" in heard[-1][1]:
            heard.append(("the end", session.end()))
            break
    return heard, [server.call("GET", key) for key in [*KEYS, "a key"]]


@pytest.mark.parametrize("mode", ["YES", "SYNC"])
def test_the_same_conversation(servers, mode):
    for said in (SAID, [["c"], ["c"]], [["s"]] * 50, [["abort"]], [["b", "7"], ["c"], ["c"], ["abort"]]):
        (ours, data), (theirs, real) = [dialogue(server, mode, said) for server in servers]
        assert len(ours) == len(theirs)
        for mine, other in zip(ours, theirs, strict=True):
            assert mine == other
        assert data == real


def test_others_are_served_meanwhile(servers):
    ours = servers[0]
    ours.call("SET", "key", "before")
    script = "redis.call('APPEND', KEYS[1], '!')\nreturn redis.call('GET', KEYS[1])"
    session = Session(ours, "YES", script, ["key"])
    assert ours.call("APPEND", "key", ", after") == 13
    assert session.say("s")[:2] == ["<redis> APPEND key !", "<reply> 14"], "it sees what is there when it looks"
    assert ours.call("APPEND", "key", ".") == 14
    assert session.say("r", "KEYS", "*")[1].startswith('<reply> "-ERR This command needs more')
    assert "<endsession>" in session.say("c")
    assert session.end() == b"before, after!"
    assert ours.call("GET", "key") == "before, after."

    # On the data themselves it keeps its keys to itself, and only them.
    ours.call("CONFIG", "SET", "busy-reply-threshold", 50, "busy-reply-scope", "held-up")
    session = Session(ours, "SYNC", script, ["key"])
    assert ours.call("SET", "another", "x")
    session.say("s")
    with pytest.raises(redis.ResponseError, match="BUSY"):
        ours.call("GET", "key")
    # A client that goes leaves the script to run to its end.
    session.connection.close()
    eventually(lambda: ours.call("GET", "key") == "before, after.!", "the script to end")
    ours.call("CONFIG", "SET", "busy-reply-threshold", 5000)


def test_what_takes_too_long_stops(servers):
    ours = servers[0]
    ours.call("CONFIG", "SET", "busy-reply-threshold", 100, "busy-reply-scope", "held-up")
    session = Session(ours, "YES", "local n = 0\nwhile true do n = n + 1 end", [])
    assert session.say("e", "while true do end") == ["<error> {[\"err\"]=\"ERR evaluation timed out\"}"]
    assert session.say("c")[0] == "* Stopped at 2, stop reason = timeout reached, infinite loop?"
    assert session.say("p", "n")[0] > "<value> 1000"
    session.say("c")
    session.connection.close()
    eventually(lambda: ours.call("INFO", "clients") and ours.info("clients")["connected_clients"] == 1,
               "the script to end without its client")
    ours.call("CONFIG", "SET", "busy-reply-threshold", 5000)


def test_redis_cli(servers, tmp_path):
    (tmp_path / "script.lua").write_text("local a = ARGV[1]\nreturn redis.call('SET', KEYS[1], a)\n")
    shown = []
    for server in servers:
        for mode in ("--ldb", "--ldb-sync-mode"):
            done = subprocess.run(
                ["redis-cli", "-p", str(server.port), mode, "--eval", tmp_path / "script.lua", "cli", ",", "1"],
                input="s\np a\nc\nquit\n", capture_output=True, text=True, timeout=60)
            shown.append((done.stdout, server.call("GET", "cli")))
    assert shown[:2] == shown[2:]
    assert "<value> \"1\"" in shown[0][0] and shown[1][1] == "1"


def test_who_cannot_be_debugged(servers):
    for server in servers:
        client = resp.Connection(server.port)
        assert client.call("SCRIPT", "DEBUG", "MAYBE") == resp.Error(b"ERR Use SCRIPT DEBUG YES/SYNC/NO")
        client.call("SCRIPT", "DEBUG", "YES")
        sha = server.call("SCRIPT", "LOAD", "return 1")
        assert client.call("EVALSHA", sha, 0) == resp.Error(
            b"ERR Please use EVAL instead of EVALSHA for debugging")
        client.call("SCRIPT", "DEBUG", "NO")
        assert client.call("EVAL", "return redis.breakpoint()", 0) is None
        # A script that does not compile ends the conversation at once.
        assert Session(server, "SYNC", "this is nothing").log == ["<endsession>"]


def test_without_memory_for_it(servers):
    ours = servers[0]
    ours.call("CONFIG", "SET", "script-memory-limit", 1)
    session = Session(ours, "YES", "return 1")
    ours.call("CONFIG", "SET", "script-memory-limit", "512mb")
    assert session.log == ["<endsession>"] and b"not enough memory" in session.end()
    assert Session(ours, "YES", "return 1").say("c") == ["<endsession>"]
