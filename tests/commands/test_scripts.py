"""Scripts as people write them, to us and to Debian's redis-server: the same replies, the same data.

And scripts that try to get out, or to leave something behind for the next one.
"""

import os
from concurrent import futures

import pytest
import redis

from support import harness, seeds
from commands import lua_cases
from support.harness import eventually

# More random expressions: `SCRIPT_ROUNDS=1000 pytest tests/commands/test_scripts.py`.
ROUNDS = int(os.environ.get("SCRIPT_ROUNDS", 10))

RELEASE_LOCK = """
if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end
return 0
"""
EXTEND_LOCK = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return redis.error_reply('NOTMINE the lock is lost') end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])
"""
TOKEN_BUCKET = """
local rate, capacity, now, wanted = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
local bucket = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens = tonumber(bucket[1]) or capacity
local passed = math.max(0, now - (tonumber(bucket[2]) or now))
tokens = math.min(capacity, tokens + passed * rate)
local allowed = tokens >= wanted
if allowed then tokens = tokens - wanted end
redis.call('HSET', KEYS[1], 'tokens', tokens, 'at', now)
redis.call('EXPIRE', KEYS[1], math.ceil(capacity / rate) * 1000)
return {allowed, tostring(tokens), tokens}
"""
SLIDING_WINDOW = """
local now, window, most = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now - window)
local count = redis.call('ZCARD', KEYS[1])
if count >= most then
  local first = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')
  return {0, first[2] + window - now}
end
redis.call('ZADD', KEYS[1], now, ARGV[4])
redis.call('PEXPIRE', KEYS[1], window * 1000)
return {1, most - count - 1}
"""
COUNTERS = """
local text = redis.call('GET', KEYS[1])
local counters = text and cjson.decode(text) or {total = 0, names = {}}
for i = 1, #ARGV, 2 do
  local name, by = ARGV[i], tonumber(ARGV[i + 1])
  counters.names[name] = (counters.names[name] or 0) + by
  counters.total = counters.total + by
end
text = cjson.encode(counters)
redis.call('SET', KEYS[1], text, 'KEEPTTL')
return text
"""
ENQUEUE = """
local id = redis.call('INCR', KEYS[1])
redis.call('HSET', KEYS[2], id, cmsgpack.pack({id = id, body = ARGV[2], tries = 0}))
redis.call('ZADD', KEYS[3], ARGV[1], string.format('%010d', id))
return id
"""
DEQUEUE = """
local first = redis.call('ZPOPMIN', KEYS[3])
if #first == 0 then return false end
local id = tonumber(first[1])
local job = cmsgpack.unpack(redis.call('HGET', KEYS[2], id))
job.tries = job.tries + 1
if job.tries == 3 then
  redis.call('HDEL', KEYS[2], id)
else
  redis.call('HSET', KEYS[2], id, cmsgpack.pack(job))
  redis.call('ZADD', KEYS[3], first[2] + 10, first[1])
end
return {job.id, job.body, job.tries, first[2]}
"""


def uses(seed):
    """Calls of the scripts above, and commands that get in their way: (script or None, keys, arguments)."""
    pick = seeds.generator(seed)
    queue = ["jobs:{q}:last", "jobs:{q}:data", "jobs:{q}:waiting"]
    # Numbers that are exact in binary: Redis 7.0 hands others to commands with 17 digits.
    now = 1_700_000_000
    while True:
        now += pick.choice([0, 0.125, 0.25, 1, 7])
        owner = pick.choice("ab")
        yield pick.choice([
            (None, [], ["SET", "lock", owner, "NX", "PX", "100000"]),
            (RELEASE_LOCK, ["lock"], [owner]),
            (EXTEND_LOCK, ["lock"], [owner, "200000"]),
            (TOKEN_BUCKET, ["bucket"], [pick.choice(["0.5", "3"]), "10", now, pick.choice([1, 1, 2.5, 11])]),
            (SLIDING_WINDOW, ["window"], [now, 5, 4, f"request-{pick.randrange(10 ** 9)}"]),
            (COUNTERS, ["counters"], [pick.choice(["a", "b/c", "d é"]), pick.choice([1, 0.1, -3, "1e15", "x"])]),
            (ENQUEUE, queue, [pick.randrange(5), pick.choice(["mail", "\x00\xff", ""])]),
            (DEQUEUE, queue, []),
            (DEQUEUE, queue, []),
            (None, [], pick.choice([
                ["DEL", "bucket"], ["SET", "counters", "[1"], ["DEL", "counters"], ["LPUSH", "window", "x"],
                ["DEL", "window"],
            ])),
        ])


def answer(client, script, keys, arguments):
    """The reply, or the error without the digest's place in it."""
    try:
        if script is None:
            return client.execute_command(*arguments)
        try:
            digest = client.script_load(script)
            return client.evalsha(digest, len(keys), *keys, *arguments)
        except redis.exceptions.NoScriptError:
            return client.eval(script, len(keys), *keys, *arguments)
    except redis.ResponseError as error:
        return str(error)


def data(client):
    read = {"string": ["GET"], "hash": ["HGETALL"], "zset": ["ZRANGE", 0, -1, "WITHSCORES"], "list": ["LRANGE", 0, -1]}
    found = {}
    for key in client.execute_command("KEYS", "*"):
        kind, *rest = read[client.type(key).decode()]
        found[key] = client.execute_command(kind, key, *rest), client.ttl(key) > 0
    return found


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    harness.need("redis-server")
    folder = tmp_path_factory.mktemp("scripts")
    ours, theirs = harness.node(folder).start(), harness.real_redis(folder).start()
    yield [process.client(decode_responses=False) for process in (ours, theirs)]
    harness.assert_no_panic([ours])
    for process in (ours, theirs):
        process.kill()


@pytest.mark.parametrize("seed", range(4))
def test_well_known_scripts_do_the_same(servers, seed):
    for client in servers:
        client.flushall()
    drawn = uses(seed)
    for _ in range(300):
        use = next(drawn)
        ours, theirs = (answer(client, *use) for client in servers)
        assert ours == theirs, use
    ours, theirs = map(data, servers)
    assert ours == theirs


def test_libraries_do_the_same(servers):
    for seed in range(ROUNDS):
        cases = lua_cases.Cases(seeds.seed(seed))
        expressions = [cases.expression() for _ in range(100)]
        ours, theirs = (client.eval(lua_cases.script(expressions), 0) for client in servers)
        for expression, our, their in zip(expressions, ours, theirs, strict=True):
            assert our == their, (seed, expression)


# Each would change what other scripts find, or reach what no script may: (advisory or way, script).
ESCAPES = [
    ("CVE-2015-4335: bytecode", "return loadstring('\\27LuaQ\\0\\1\\4\\8\\4\\8\\0')()"),
    ("CVE-2015-4335: bytecode by pieces", "local n = 0 return load(function() n = n + 1 return n == 1 and '\\27' or nil end)()"),
    ("CVE-2022-0543: the loader of libraries", "return package.loadlib('libc.so.6', 'system')"),
    ("CVE-2022-24735: a global function", "function tonumber() return 1 end"),
    ("CVE-2022-24735: a function of a library", "cjson.encode = function() return 'mine' end"),
    ("CVE-2022-24735: past the metatable", "rawset(redis, 'call', function() return 'mine' end)"),
    ("CVE-2022-24735: the globals' metatable", "setmetatable(_G, {__index = function() return 'mine' end})"),
    ("CVE-2022-24735: the globals of all", "setfenv(0, {tonumber = function() return 1 end})"),
    ("CVE-2022-24736: what is no script", "return loadstring(('('):rep(100000))()"),
    ("CVE-2024-46981: code run by the collector", "getmetatable(newproxy(true)).__gc = function() end"),
    ("CVE-2025-46817: counts that overflow", "return {unpack({1, 2, 3}, -2, 2147483647)}"),
    ("CVE-2025-46818: metatables of values", "getmetatable('').__index = function() return 'mine' end"),
    ("CVE-2025-46818: the same, past itself", "rawset(getmetatable(''), '__add', function() return 1 end)"),
    ("CVE-2025-46819: long brackets", "return loadstring('return [' .. ('='):rep(1000000))()"),
    ("the debugger", "return debug.getregistry()"),
    ("files", "return io.open('/etc/passwd')"),
    ("files of code", "return dofile('/etc/passwd')"),
    ("programs", "return os.execute('true')"),
]
CANARY = """
local text = cjson.encode({tonumber('12') + 1, ('x'):rep(2), cmsgpack.unpack(cmsgpack.pack(5)), type(redis.call)})
return {text, redis.call('ECHO', 'hello'), pcall(loadstring('return unknown'))}
"""


@pytest.mark.parametrize("why, script", ESCAPES, ids=[why for why, _ in ESCAPES])
def test_known_escapes_fail(servers, why, script):
    ours, _ = servers
    healthy = ours.eval(CANARY, 0)
    assert healthy[:2] == [b'[13,"xx",5,"function"]', b"hello"]
    with pytest.raises(redis.ResponseError):
        ours.eval(script, 0)
    assert ours.eval(CANARY, 0) == healthy


def test_a_chunk_name_survives_the_collector(servers):
    """CVE-2025-49844: the compiler of Lua 5.1 uses a name that nothing keeps."""
    script = """
    local results = {}
    for round = 1, 50 do
      local first = true
      local code = load(function()
        collectgarbage() collectgarbage()
        for i = 1, 100 do local _ = ('='):rep(i) .. round end
        if first then first = false return 'return ...' end
      end, '=name' .. round .. ('x'):rep(round))
      results[round] = code(round)
    end
    return #results
    """
    ours, _ = servers
    assert ours.eval(script, 0) == 50


def test_a_search_without_end_is_killed(start_node):
    """No instruction of Lua runs meanwhile; in Redis, nothing but SHUTDOWN NOSAVE helps."""
    node = start_node()
    with futures.ThreadPoolExecutor() as pool:
        search = pool.submit(node.call, "EVAL", "return ('a'):rep(20000):find('.-.-.-b')", 0)
        eventually(lambda: node.call("SCRIPT", "KILL"), "a script to kill")
        with pytest.raises(redis.ResponseError, match="killed"):
            search.result(harness.DEADLINE_S)


def test_a_script_runs_although_another_worker_evicts_it(start_node):
    node = start_node("--save", "", "--io-threads", 4)

    def evaluate(number):
        client = node.client()
        for first in range(0, 8000, 100):
            texts = [f"{number}:{n}" for n in range(first, first + 100)]
            with client.pipeline(transaction=False) as pipeline:
                for text in texts:
                    pipeline.eval(f"return '{text}'", 0)
                assert pipeline.execute() == texts

    with futures.ThreadPoolExecutor() as pool:
        list(pool.map(evaluate, range(4)))
    assert node.info("stats")["evicted_scripts"] > 30_000
