"""What programs read of a node (INFO, COMMAND, ACL CAT, MEMORY STATS…) is what they read of Redis, and true."""

import re

import pytest
import redis

from support import harness, small
from support.harness import Process, eventually, free_port, peers
from support.resp import Connection, Error, Status

# Fields of Redis that a node does not have, each with its reason.
UNTOLD = {
    # Sizes would have to be counted with every write.
    "Keysizes": {"*"},
    # Their lines are what was called, and what came of it.
    "Commandstats": {"*"}, "Latencystats": {"*"}, "Errorstats": {"*"},
}
# Flags of commands that differ, each with its reason.
OTHER_FLAGS = {
    # Answered while data are loaded, as in Valkey.
    "loading": {"cluster|count-failure-reports", "cluster|info", "cluster|keyslot", "cluster|links", "cluster|myid",
                "cluster|myshardid", "cluster|nodes", "cluster|replicas", "cluster|slaves"},
    # As in Redis 8.8.
    "denyoom": {"subscribe", "psubscribe", "ssubscribe"},
}
# Vector sets are no module here: COMMAND tells their real arity, flags and categories.
OF_MODULES = re.compile("^v(add|card|dim|emb|getattr|info|ismember|links|randmember|rem|setattr|sim)$")


@pytest.fixture(scope="module")
def oracle(tmp_path_factory):
    """Redis 8.2 and a replica of it."""
    binary = peers().get("redis-8.2")
    assert binary, "Redis 8.2 is missing: run `make test-tools`, which installs it"
    processes = []
    for role in ("master", "replica"):
        port, folder = free_port(), tmp_path_factory.mktemp(role)
        command = [binary, "--port", port, "--dir", folder, "--bind", "127.0.0.1", "--save", "",
                   "--repl-diskless-sync-delay", "0"]
        processes.append(Process(command, port, folder).start())
    follow(*processes)
    yield processes
    for process in processes:
        process.kill()


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    """A node and a replica of it, for tests that only read."""
    processes = [harness.node(tmp_path_factory.mktemp(role), "--save", "").start() for role in ("master", "replica")]
    follow(*processes)
    yield processes
    for process in processes:
        process.kill()
    harness.assert_no_panic(processes)


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    """Three masters with a replica each. One sentinel is enough, because nothing fails."""
    with small.running(small.cluster(tmp_path_factory.mktemp("cluster"), replicas=1)) as cluster:
        yield cluster


def follow(master, replica):
    replica.call("REPLICAOF", "127.0.0.1", master.port)
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link")
    use(master)
    eventually(lambda: replica.call("GET", "last") == "1", "the copy")


def use(node):
    """Something of every kind, so that sections have their lines."""
    client = node.client()
    client.response_callbacks.clear()
    for line in ["SET string 1", "SET ends 1 EX 9000", "HSET hash f 1 g 1", "HEXPIRE hash 9000 FIELDS 1 f", "GET no",
                 "RPUSH list 1", "SADD set a", "ZADD zset 1 a", "XADD stream * f v", "EVAL return(1) 0", "SET last 1"]:
        client.execute_command(*line.split(" "))
    with pytest.raises(redis.ResponseError):
        client.execute_command("INCR", "hash")


def ask(node, *words):
    """The reply as it is on the wire."""
    connection = Connection(node.port)
    reply = connection.call(*words)
    connection.close()
    return reply


def sections(node, *asked):
    """{section: {field: value}} of INFO; a field that comes twice is a mistake."""
    found, now = {}, None
    for line in ask(node, "INFO", *asked).decode().splitlines():
        if line.startswith("# "):
            now = found.setdefault(line[2:], {})
        elif line:
            name, _, value = line.partition(":")
            assert name not in now or name == "module", f"{name} comes twice"
            now[name] = value
    return found


def commands(node):
    """{name: entry} of COMMAND, subcommands included; notes on keys are for people."""
    found = {}

    def add(entry):
        text = [word.decode() if isinstance(word, bytes) else word for word in entry[:6]]
        flags, categories, tips = ({word.decode() for word in entry[at]} for at in (2, 6, 7))
        keys = [dict(zip(spec[::2], spec[1::2], strict=True)) for spec in entry[8]]
        found[text[0].lower()] = {"arity": text[1], "flags": flags, "range": text[3:6], "categories": categories,
                                  "tips": tips,
                                  "keys": [{name: spec[name] for name in spec if name != b"notes"} for spec in keys]}
        for subcommand in entry[9]:
            add(subcommand)

    for entry in ask(node, "COMMAND"):
        add(entry)
    return found


@pytest.mark.parametrize("role", [0, 1], ids=["master", "replica"])
def test_info_has_the_fields_of_redis(oracle, pair, role):
    ours, theirs = sections(pair[role], "everything"), sections(oracle[role], "everything")
    missing = {f"{section}: {field}" for section in theirs for field in theirs[section]
               if "*" not in UNTOLD.get(section, ()) and field not in ours.get(section, ())}
    assert not missing
    assert set(sections(oracle[role])) - {"Keysizes"} <= set(sections(pair[role]))


def test_values_of_keyspace_have_the_parts_of_redis(oracle, pair):
    ours, theirs = (sections(node, "keyspace")["Keyspace"]["db0"] for node in (pair[0], oracle[0]))
    names = [[part.partition("=")[0] for part in line.split(",")] for line in (ours, theirs)]
    assert names[0] == [*names[1], "keys_with_volatile_items"]
    parts = dict(part.split("=") for part in ours.split(","))
    assert parts["expires"] == "1" and parts["subexpiry"] == "1"
    assert 4_500_000 < int(parts["avg_ttl"]) <= 9_000_000, ours


def test_memory_and_clients_have_the_fields_of_redis(oracle, pair):
    def memory(node):
        figures = ask(node, "MEMORY", "STATS")
        pairs = list(zip(figures[::2], figures[1::2], strict=True))
        return set(figures[::2]) | {(name, inner) for name, value in pairs if isinstance(value, list)
                                    for inner in value[::2]}

    def client(node):
        return set(re.findall(r"(\S+)=", ask(node, "CLIENT", "INFO").decode()))

    assert memory(oracle[0]) <= memory(pair[0])
    assert client(oracle[0]) <= client(pair[0])


def test_commands_are_described_as_in_redis(oracle, pair):
    ours, theirs = commands(pair[0]), commands(oracle[0])
    differences = []
    for name in sorted(set(theirs) - {name for name in theirs if OF_MODULES.match(name)}):
        entry = ours.get(name)
        if entry is None:
            differences.append(f"{name} is missing")
            continue
        allowed = {flag for flag, names in OTHER_FLAGS.items() if name in names}
        entry["flags"] -= allowed - theirs[name]["flags"]
        differences += [f"{name}: {part} {entry[part]}, in Redis {theirs[name][part]}" for part in entry
                        if entry[part] != theirs[name][part]]
    assert not differences, "\n".join(differences)


def test_categories_hold_what_they_hold_in_redis(oracle, pair):
    known = set(commands(pair[0])) & set(commands(oracle[0]))
    for category in oracle[0].call("ACL", "CAT"):
        ours, theirs = (set(node.call("ACL", "CAT", category)) & known for node in (pair[0], oracle[0]))
        of_modules = {name for name in ours if OF_MODULES.match(name)}
        assert ours - of_modules == theirs - of_modules, category


def test_replication_is_measured(start_node):
    master, replica = pair = [start_node("--save", "") for _ in range(2)]
    follow(master, replica)
    client = master.client()
    for number in range(200):
        client.set(f"key:{number}", "x" * 1000)
    eventually(lambda: replica.call("GET", "key:199"), "the copy")
    written, read = (sections(node, "stats")["Stats"] for node in pair)
    assert int(written["total_net_repl_output_bytes"]) > 200_000
    assert int(read["total_net_repl_input_bytes"]) > 200_000
    assert int(read["total_net_input_bytes"]) > int(read["total_net_repl_input_bytes"])
    sets = replica.info("commandstats")["cmdstat_set"]
    assert sets["calls"] >= 200 and sets["usec"] > 0
    assert "latency_percentiles_usec_set" in sections(replica, "latencystats")["Latencystats"]


def test_every_kind_of_expiry_is_counted(start_node):
    node = start_node("--save", "", "--enable-debug-command", "yes")
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    node.call("SET", "met", 1, "PX", 1)
    node.call("HSET", "hash", "a", 1, "b", 2, "stays", 3)
    node.call("HPEXPIRE", "hash", 1, "FIELDS", 2, "a", "b")
    eventually(lambda: node.call("GET", "met") is None, "the end of a key")
    assert sections(node, "stats")["Stats"]["expired_keys"] == "1"
    node.call("SET", "looked for", 1, "PX", 1)
    node.call("DEBUG", "SET-ACTIVE-EXPIRE", 1)
    eventually(lambda: node.call("DBSIZE") == 1, "the end of another")
    eventually(lambda: node.call("HLEN", "hash") == 1, "the end of fields")
    stats = sections(node, "stats")["Stats"]
    assert (stats["expired_keys"], stats["expired_subkeys"]) == ("2", "2")
    assert int(sections(node, "memory")["Memory"]["used_memory_peak_time"]) > 1_600_000_000


def test_a_replica_hears_first_how_it_is_synchronised(start_node):
    node = start_node("--repl-diskless-sync-delay", 1)
    connection = Connection(node.port)
    connection.send(b"PSYNC ? -1\r\n")
    line = connection.file.readline()
    connection.close()
    assert line.startswith(b"+FULLRESYNC "), line


def test_monitors_see_scripts_that_fail(shared_node):
    with shared_node.client().monitor() as monitor:
        tried = [("EVAL", "return (", "0"), ("EVALSHA", "f" * 40, "0"), ("EVAL", "return 1", "x"),
                 ("FCALL", "none", "0"), ("EVAL", "#!lua flags=no-such\nreturn 1", "0")]
        for command in tried:
            with pytest.raises(redis.RedisError):
                shared_node.call(*command)
        shared_node.call("ECHO", "end")
        seen = []
        while "ECHO end" not in seen:
            seen.append(monitor.next_command()["command"])
    scripts = [line for line in seen if line.startswith(("EVAL", "FCALL"))]
    assert [line.split(" ")[0] for line in scripts] == [command[0] for command in tried], seen


def test_numbers_and_nothing_are_told_as_such(shared_node):
    connection = Connection(shared_node.port)
    connection.call("XADD", "s", "1-1", "f", "v")
    connection.call("XADD", "s", "2-1", "f", "v")
    connection.call("XGROUP", "CREATE", "s", "g", "0")
    connection.call("XREADGROUP", "GROUP", "g", "ann", "COUNT", "1", "STREAMS", "s", ">")
    [[_, entries]] = connection.call("XREADGROUP", "GROUP", "g", "bob", "CLAIM", "0", "STREAMS", "s", ">")
    assert [[type(number) for number in entry[2:]] for entry in entries] == [[int, int]] * 2, entries
    assert connection.call("LMOVEM", "none", "other", "LEFT", "RIGHT") is None
    assert connection.call("LMOVEM", "none", "other", "LEFT", "RIGHT", "COUNT", "2", "BULK") is None
    connection.close()


def test_fields_may_get_an_end_when_memory_is_used_up(start_node):
    node = start_node("--save", "")
    node.call("HSET", "hash", "f", 1)
    node.call("CONFIG", "SET", "maxmemory", 1)
    assert isinstance(ask(node, "HSET", "hash", "g", "1"), Error)
    assert ask(node, "HEXPIRE", "hash", "100", "FIELDS", "1", "f") == [1]


def test_commands_for_all_masters_succeed_on_each(shared_cluster):
    masters = [shared_cluster.node_at(port) for port in shared_cluster.owners().values()]
    library = "#!lua name=everywhere\nredis.register_function('f', function() return 1 end)"
    assert {master.call("FUNCTION", "LOAD", library) for master in masters} == {"everywhere"}
    payload = ask(masters[0], "FUNCTION", "DUMP")
    for words in (("DELETE", "everywhere"), ("RESTORE", payload), ("DELETE", "everywhere")):
        assert [ask(master, "FUNCTION", *words) for master in masters] == [Status(b"OK")] * len(masters), words
    with pytest.raises(redis.ResponseError, match="Library not found"):
        masters[0].call("FUNCTION", "DELETE", "never there")


def test_any_node_may_raise_the_epoch(shared_cluster):
    for node in shared_cluster.nodes:
        answer = ask(node, "CLUSTER", "BUMPEPOCH")
        assert answer.startswith((b"BUMPED ", b"STILL ")), answer
    shared_cluster.wait_healthy()


def test_links_between_nodes_are_listed(shared_cluster):
    node, *others = shared_cluster.nodes
    node.call("PUBLISH", "channel", "text")
    links = eventually(lambda: len(found := ask(node, "CLUSTER", "LINKS")) == len(others) and found, "a link to each")
    fields = ["direction", "node", "create-time", "events", "send-buffer-allocated", "send-buffer-used"]
    assert [field.decode() for field in links[0][::2]] == fields
    assert {link[3] for link in links} == {ask(other, "CLUSTER", "MYID") for other in others}
    for other in others:
        eventually(lambda other=other: "messages_publish_received:1\r\n" in ask(other, "CLUSTER", "INFO").decode(),
                   "the message to be counted")


def test_a_command_in_a_script_is_not_charged_for_the_lua_code_before_it(start_node):
    node = start_node()
    script = "for _ = 1, 200 do for _ = 1, 5000 do end redis.call('GET', KEYS[1]) end"

    def share_of_get():
        node.call("CONFIG", "RESETSTAT")
        node.call("EVAL", script, 1, "key")
        stats = node.info("commandstats")
        return stats["cmdstat_get"]["usec"] / stats["cmdstat_eval"]["usec"]
    # The worker may be preempted inside a GET.
    assert min(share_of_get() for _ in range(5)) < 0.25
