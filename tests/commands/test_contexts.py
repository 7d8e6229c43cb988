"""Every command in every context: master, replica and a node that loads the master's AOF end with the same data."""

import itertools
import shutil

import pytest

from support import harness
from support.command_table import DEBUG, Client, parse, rows, scripts, split
from support.harness import HOST, eventually, run_binary
from support.modules import probe
from support.resp import Connection, Error

SETUPS = {"one worker": ("--io-threads", 1), "many workers": ("--io-threads", harness.PRODUCTION_WORKERS),
          "cluster": ("--io-threads", harness.PRODUCTION_WORKERS, "--cluster-enabled", "yes")}
CONTEXTS = ["plain", "multi", "eval", "eval undeclared", "fcall", "fcall undeclared"]
LIBRARY = """#!lua name=matrix
redis.register_function('run', function(keys, words) return {redis.pcall(unpack(words))} end)"""

# What commands about the node work on. Without an entry here, their arguments come from the table.
FIXTURE = ["FT._CREATEIFNX idx PREFIX 1 {n} SCHEMA t TAG", "HSET {n}doc t x", "HSET {n}other t x",
           "TS.ADD series * 1 ON_DUPLICATE LAST LABELS a b"]
VALUES = {"key": "{n}doc", "key-or-empty": "{n}doc", "index": "idx", "query": "*", "slot": 3432, "cursor": 0,
          "host": HOST, "ip": HOST, "sentinel": "", "destination-db": 0, "filter": "a=b", "field": "t"}
LINES = {
    "debug": ["DEBUG DIGEST", "DEBUG OBJECT {n}doc", "DEBUG SLEEP 0"],
    "failover": ["FAILOVER ABORT"],
    "ft.add": ["FT.ADD idx {n}doc 1 REPLACE FIELDS t y"],
    "ft.aggregate": ["FT.AGGREGATE idx * LOAD *"],
    "ft.create": ["FT.CREATE second SCHEMA t TEXT", "FT.DROPINDEX second"],
    "migrate": ["MIGRATE HOST PORT {n}doc 0 5000 REPLACE", "MIGRATE HOST PORT '' 0 5000 COPY KEYS {n}doc {n}other",
                "MIGRATE HOST PORT '' 0 5000"],
    "replicaof": ["REPLICAOF NO ONE"],
    "shutdown": ["SHUTDOWN ABORT"],
    "slaveof": ["SLAVEOF NO ONE"],
}
# The connection becomes a replication link. Other contexts refuse these.
LINKS = {"sync", "psync"}


def wrap(context, command):
    """The request that runs a command from a script."""
    keys = [] if "undeclared" in context else command.keys
    if context.startswith("fcall"):
        return ["FCALL", "run", len(keys), *keys, *command.words]
    # Spelled out, so that the server can prove which keys the script touches.
    words = [f"KEYS[{command.key_indexes.index(at) + 1}]" if keys and at in command.key_indexes else f"ARGV[{at + 1}]"
             for at in range(1, len(command.words))]
    call = ", ".join([repr(command.words[0].decode()), *words])
    return ["EVAL", f"return {{redis.pcall({call})}}", len(keys), *keys, *command.words]


def run(client, context, script):
    """The reply to each command."""
    if context == "plain":
        return [client.run(command) for command in script]
    if context == "multi":
        _, *queued, replies = client.pipeline([["MULTI"], *(command.words for command in script), ["EXEC"]])
        if not isinstance(replies, Error):
            return replies
        accepted = [command for command, reply in zip(script, queued) if not isinstance(reply, Error)]
        assert len(accepted) < len(script), (script, replies)
        replies = iter(run(client, context, accepted))
        return [reply if isinstance(reply, Error) else next(replies) for reply in queued]
    replies = client.pipeline([wrap(context, command) for command in script])
    return [reply[0] if isinstance(reply, list) else reply for reply in replies]


class Shard:
    def __init__(self, start_node, options):
        self.options = (*DEBUG, "--appendonly", "yes", "--auto-aof-rewrite-percentage", 0, *options)
        self.is_cluster, self.start_node = "--cluster-enabled" in options, start_node
        self.master, self.replica = start_node(*self.options), start_node(*self.options)
        if self.is_cluster:
            assert run_binary("cluster", "create", "--masters", 1, self.master.address, self.replica.address)[0] == 0
        else:
            self.replica.call("REPLICAOF", HOST, self.master.port)
        eventually(lambda: self.replica.info("replication")["master_link_status"] == "up", "the replica")
        self.syncs = self.master.info("stats")["sync_full"]
        self.client = Client(self.master)
        self.client.check("FUNCTION", "LOAD", LIBRARY)

    def assert_same(self, other, when):
        def same():
            return other.call("DEBUG", "DIGEST") == self.master.call("DEBUG", "DIGEST")
        eventually(lambda: not other.alive() or same(), f"equal digests {when}")
        harness.assert_no_panic([other])
        assert other.alive()

    def check(self):
        self.assert_same(self.replica, "on the replica")
        assert self.master.info("stats")["sync_full"] <= self.syncs, "the replica had to start over"
        eventually(lambda: not self.master.info("persistence")["aof_rewrite_in_progress"], "the rewrite")
        self.client.check("SET", "last", 1)
        self.client.check("WAITAOF", 1, 0, 0)
        port = harness.free_port()
        shutil.copytree(self.master.folder / "appendonlydir", self.master.folder.parent / f"node-{port}/appendonlydir")
        self.assert_same(self.start_node(*self.options, port=port), "after loading the AOF")


@pytest.fixture(params=SETUPS)
def shard(request, start_node):
    return Shard(start_node, SETUPS[request.param])


def test_commands_on_data(shard):
    differences = []
    for layout in [b"{%d}"] if shard.is_cluster else [b"{%d}", b"%d:"]:
        fails = {}
        for context in CONTEXTS:
            client = Client(shard.master)
            for number, script in enumerate(scripts(layout + context.encode())):
                for at, (command, reply) in enumerate(zip(script, run(client, context, script))):
                    failed = isinstance(reply, Error)
                    is_refused = failed and b"from script" in reply and {"noscript", "blocking"} & {*command.row.flags}
                    if fails.setdefault((number, at), failed) != failed and not is_refused:
                        differences.append((context, command, reply))
    shard.check()
    assert differences == [], "a command fails in one context and not in another"


def failures(replies):
    return [isinstance(reply, Error) for reply in replies]


def scripts_without(flags, prefix):
    return [script for script in scripts(prefix) if not any(flags & {*command.row.flags} for command in script)]


def test_commands_from_a_module(start_node):
    shard = Shard(start_node, ("--loadmodule", probe()))
    omitted = {"blocking", "noscript"}
    for plain, script in zip(scripts_without(omitted, b"%d:plain"), scripts_without(omitted, b"%d:module")):
        replies = shard.client.pipeline([["P.CALL", "!Ev", *command.words] for command in script])
        # The probe puts each reply's type and length before it.
        replies = [reply[-1] if isinstance(reply, list) else reply for reply in replies]
        assert failures(replies) == failures(run(shard.client, "plain", plain)), (script, replies)
    shard.check()


def test_commands_that_wait_for_their_slot(start_node):
    shard = Shard(start_node, ())
    parked = scripts_without({"blocking"}, b"{slot}%d:")
    clients = [Connection(shard.master.port) for _ in parked]
    replies = [[] for _ in parked]
    for step in itertools.zip_longest(*parked):
        shard.client.send_all([["EVAL", "for _ = 1, 3e6 do end return redis.call('EXISTS', KEYS[1])", 1, "{slot}"]])
        sent = [at for at, command in enumerate(step) if command]
        for at in sent:
            clients[at].send_all([step[at].words])
        for at in sent:
            replies[at].append(clients[at].read())
        assert shard.client.read() == 0
    assert shard.master.info("all")["commands_set_aside"] > 0
    for plain, got in zip(scripts_without({"blocking"}, b"{plain}%d:"), replies):
        assert failures(got) == failures(run(shard.client, "plain", plain)), (plain, got)
    shard.check()


def test_commands_about_the_node(shard, start_node):
    target = start_node()
    # FUNCTION FLUSH removes the library that the other commands are called through.
    for row in sorted((row for row in rows().values() if not row.script), key=lambda row: row.name[:8] == "function"):
        lines = [line.replace("HOST PORT", f"{HOST} {target.port}") for line in LINES.get(row.name, [])]
        changes_cluster = shard.is_cluster and row.name.startswith(("cluster|", "slotward|")) and "admin" in row.flags
        for words in [split(line) for line in lines] or row.variants({**VALUES, "port": target.port}):
            command = parse(shard.client, rows(), words)
            for context in [] if changes_cluster else CONTEXTS[row.name in LINKS:]:
                shard.client.pipeline([split(line) for line in FIXTURE])
                if row.name.startswith("function"):
                    shard.client.call("FUNCTION", "LOAD", LIBRARY)
                request = {"plain": [words], "multi": [["MULTI"], ["HLEN", "{n}doc"], words, ["EXEC"]]}
                connection = Connection(shard.master.port)
                connection.send_all([*request.get(context, [wrap(context, command)]), ["QUIT"]])
                replies = connection.file.read()
                connection.close()
                assert shard.client.call("ECHO", "alive") == b"alive", (context, command)
                if context not in request and not replies.startswith(b"-") and b"Wrong number" not in replies:
                    assert (b"not allowed from script" in replies) == ("noscript" in row.flags), (command, replies)
                if "write" in row.flags and context in ("plain", "multi", "eval"):
                    shard.assert_same(shard.replica, f"after {command} ({context})")
    shard.check()


def test_scripts_and_transactions_refuse_what_redis_refuses(folder):
    peer = harness.real_redis(folder)
    peer.command[0] = str(harness.peers()[harness.newest_redis()])
    table = Connection(peer.start().port).call("COMMAND")
    peer.kill()
    theirs = {info[0].decode(): {flag.decode() for flag in info[2]} for one in table for info in one[9] or [one]}
    differences = {name: (theirs[name] ^ {*rows()[name].flags}) & {"noscript", "no_multi"}
                   for name in theirs.keys() & rows().keys()}
    assert len(differences) > 300 and not any(differences.values())


def test_writes_to_a_writable_replica_stay_out_of_its_log(start_node):
    shard, target = Shard(start_node, ("--replica-read-only", "no", "--repl-ping-replica-period", 3600)), start_node()
    client = Client(shard.replica)
    for row in (row for row in rows().values() if "write" in row.flags and not row.script):
        lines = [line.replace("HOST PORT", f"{HOST} {target.port}") for line in LINES.get(row.name, [])]
        for words in [split(line) for line in lines] or row.variants(VALUES):
            for request in ([words], [["MULTI"], words, ["EXEC"]]):
                client.pipeline([*map(split, FIXTURE), *request])
    shard.client.check("SET", "last", 1)
    eventually(lambda: shard.replica.call("GET", "last"), "the master's write")
    assert len({node.info("replication")["master_repl_offset"] for node in (shard.master, shard.replica)}) == 1
