"""Users and what they may do: in files, while connections last, and as the real servers say it."""

import os

import pytest
import redis

from support import harness, seeds
from support import resp
from support.harness import eventually

# More random calls of each command: `ACL_ROUNDS=1000 pytest tests/security/test_acl.py`.
ROUNDS = int(os.environ.get("ACL_ROUNDS", 10))

# One database of rules after the other: keys by what is done to them, then commands by category.
USERS = {
    "keys": ["+@all", "%R~r*", "%W~w*", "~rw*", "&c*", "(+get ~x*)"],
    "commands": ["~*", "&*", "+@all", "-@slow", "+client|id", "+select|0", "-config|set", "+hgetall"],
    "selectors": ["(+@write ~w*)", "(+@read ~r*)", "(+publish +subscribe &c1)"],
}
WORDS = ["r1", "w1", "x1", "rw1", "c1", "0", "1", "2", "GET", "SET", "STORE", "STOREDIST", "BY", "LIMIT",
         "STREAMS", "REPLACE", "*", "u8", "-1", ""]


def refused(client, *command):
    with pytest.raises(redis.RedisError) as caught:
        client.execute_command(*command)
    return str(caught.value)


def connect(server, user):
    """A connection whose replies are read when the test wants them."""
    connection = redis.Connection(host=harness.HOST, port=server.port, username=user, password="x",
                                  decode_responses=True)
    connection.connect()
    return connection


def ask(connection, *command):
    connection.send_command(*command)
    try:
        return connection.read_response()
    except redis.RedisError as error:
        return error


def test_users_live_in_their_file(folder, start_node):
    path = os.path.join(folder, "users.acl")

    def write(text):
        with open(path, "w") as file:
            file.write(text)

    write("user bob on >pw ~b* resetchannels -@all +get +set\n")
    server = start_node("--aclfile", path, "--requirepass", "secret")
    assert "uthentication" in refused(server.client(), "GET", "k")
    admin = server.client(password="secret")
    admin.execute_command("ACL SETUSER", "eve", "on", "nopass", "(%R~b* +get)", "db=0,3")
    admin.execute_command("ACL SAVE")
    before = admin.execute_command("ACL LIST")
    server.kill()
    server.start()
    admin = server.client(password="secret")
    assert admin.execute_command("ACL LIST") == before and len(before) == 3
    bob, eve = (server.client(username=name, password="pw") for name in ("bob", "eve"))
    assert bob.set("b1", "x") and "key" in refused(bob, "GET", "a")
    assert eve.get("b1") == "x" and "'set'" in refused(eve, "SET", "b1", "y")
    write("user bob on\nuser bob off\n")
    assert "Duplicate user 'bob'" in refused(admin, "ACL LOAD")
    write("user bob on >pw ~* +get\n")
    admin.execute_command("ACL LOAD")
    assert "'set'" in refused(bob, "SET", "b1", "y")
    eventually(lambda: all(client["user"] != "eve" for client in admin.client_list()), "she is gone")


def test_rights_are_those_of_the_moment(start_node):
    server = start_node()
    admin = server.client()
    admin.execute_command("ACL SETUSER", "bob", "on", "nopass", "~*", "&*", "+@all")
    queues, waits, listens = (connect(server, "bob") for _ in range(3))
    assert ask(queues, "MULTI") == "OK"
    assert ask(queues, "SET", "a", "1") == ask(queues, "GET", "a") == "QUEUED"
    waits.send_command("BLPOP", "l", "0")
    ask(listens, "PSUBSCRIBE", "news*")
    eventually(lambda: admin.info("clients")["blocked_clients"] == 1, "one waits")
    admin.execute_command("ACL SETUSER", "bob", "-set", "resetkeys", "~a", "resetchannels", "&news")
    eventually(lambda: all(client["psub"] == "0" for client in admin.client_list()), "who may not listen is gone")
    denied, value = ask(queues, "EXEC")
    assert "no longer allowed" in str(denied) and value is None
    admin.rpush("l", "x")
    with pytest.raises(redis.RedisError, match="No permissions to access a key"):
        waits.read_response()
    assert admin.llen("l") == 1, "nobody took it"
    assert "ACL failure in script" in str(ask(queues, "EVAL", "return redis.call('get', 'b')", 0))
    assert ask(queues, "EVAL", "return redis.acl_check_cmd('set', 'a', 1)", 0) is None
    assert ask(queues, "EVAL", "return redis.acl_check_cmd('get', 'a')", 0) == 1
    contexts = {entry["context"] for entry in admin.acl_log()}
    assert contexts == {"multi", "toplevel", "lua"}
    assert admin.execute_command("ACL DELUSER", "bob") == 1
    with pytest.raises(redis.ConnectionError):
        queues.send_command("PING")
        queues.read_response()


def test_users_are_rewritten_with_the_settings(folder, start_node):
    path = os.path.join(folder, "node.conf")
    with open(path, "w") as file:
        file.write('user default on nopass ~* &* +@all -flushall\nuser bob on ">a b" ~k +get\n')
    port = harness.free_port()
    server = harness.Process([harness.BINARY, "server", path, "--port", port, "--dir", folder], port, folder).start()
    admin = server.client()
    assert "flushall" in refused(admin, "FLUSHALL")
    admin.execute_command("ACL SETUSER", "bob", "+select|1", "(~\"q +set)")
    admin.execute_command("ACL SETUSER", "eve")
    before = admin.execute_command("ACL LIST")
    admin.config_rewrite()
    server.stop()
    server.start()
    assert server.client().execute_command("ACL LIST") == before
    assert server.client(username="bob", password="a b").get("k") is None


def table_of(connection):
    """Every command, a subcommand in the place of its container, with its arity."""
    found = {}
    for row in connection.call("COMMAND"):
        subcommands = row[9] if len(row) > 9 else []
        found.update({sub[0]: sub[1] for sub in subcommands} or {row[0]: row[1]})
    return found


def is_error(reply):
    return isinstance(reply, resp.Error)


def random_call(rng, name, arity):
    """Arguments as many as the command takes, or some more."""
    argv = name.split(b"|")
    count = abs(arity) + (rng.choice([0, 0, 1, 2, 3, 5]) if arity < 0 else 0)
    return argv + [rng.choice(WORDS) for _ in range(count - len(argv))]


def test_the_same_is_allowed_as_in_redis(start_node, start_redis):
    """Every command that both servers know, with random arguments, for users of several kinds."""
    rng = seeds.generator(os.environ.get("ACL_SEED", 1))
    both = [resp.Connection(server.port) for server in (start_node(), start_redis())]
    ours, theirs = map(table_of, both)
    common = sorted(name for name in ours if ours[name] == theirs.get(name))
    assert len(common) > 300
    for user, rules in USERS.items():
        assert {bytes(one.call("ACL", "SETUSER", user, *rules)) for one in both} == {b"OK"}
    wrong = {}
    for name in common:
        for user in USERS:
            for _ in range(ROUNDS):
                argv = random_call(rng, name, ours[name])
                got, wanted = (one.call("ACL", "DRYRUN", user, *argv) for one in both)
                # Newer versions name the user.
                wanted = wanted.replace(b"This user", f"User {user}".encode())
                if bytes(got) == bytes(wanted):
                    continue
                # Arguments that do not name keys as they should: Redis looks at none of them, we look at those
                # that there are, for not every such command fails (`PFMERGE target`).
                if not any(is_error(one.call("COMMAND", "GETKEYS", *argv)) for one in both):
                    wrong.setdefault(name, (user, argv, got, wanted))
    assert not wrong, "\n".join(map(str, wrong.items()))


def test_nothing_is_done_for_who_may_not(start_node):
    """Every command there is, from a client that has not said who it is and from a user without rights."""
    rng = seeds.generator(1)
    server = start_node("--requirepass", "secret")
    admin = resp.Connection(server.port)
    admin.call("AUTH", "secret")
    admin.call("ACL", "SETUSER", "nobody", "on", "nopass")
    admin.call("MSET", *[word for key in WORDS if key for word in (key, "value")])
    before = [admin.call(*question) for question in (("DEBUG", "DIGEST"), ("CONFIG", "GET", "*"), ("ACL", "LIST"))]
    stranger, nobody = resp.Connection(server.port), resp.Connection(server.port)
    assert nobody.call("AUTH", "nobody", "x") == resp.Status(b"OK")
    everyones = {b"auth", b"hello", b"quit", b"reset", b"slotward|identify", b"slotward|member",
                 b"slotward|signed-recall"}
    table = table_of(admin)
    assert everyones < set(table) and len(table) > 350
    for name in sorted(set(table) - everyones):
        for _ in range(ROUNDS):
            # A stranger may not even send more than ten arguments.
            argv = random_call(rng, name, table[name])[:10]
            for connection, wanted in ((stranger, b"NOAUTH "), (nobody, b"NOPERM ")):
                reply = connection.call(*argv)
                assert is_error(reply) and reply.startswith(wanted), (argv, reply)
    after = [admin.call(*question) for question in (("DEBUG", "DIGEST"), ("CONFIG", "GET", "*"), ("ACL", "LIST"))]
    assert after == before


def test_users_are_the_same_on_all_nodes(plain_group):
    first, *others = plain_group.nodes
    admin = first.client()
    admin.execute_command("ACL SETUSER", "bob", "on", ">pw", "~*", "+@all", "-flushall")
    admin.execute_command("ACL SETUSER", "default", "-debug")
    users = admin.execute_command("ACL LIST")
    for node in others:
        eventually(lambda: node.client().execute_command("ACL LIST") == users, "it has the same users")
    others[0].kill()
    admin.execute_command("ACL SETUSER", "eve", "on", "nopass")
    others[0].start()
    assert others[0].client(username="bob", password="pw").ping(), "it knew him without the sentinels"
    eventually(lambda: "eve" in others[0].client().execute_command("ACL USERS"), "it hears of her")
    eventually(lambda: "eve" in others[1].client().execute_command("ACL USERS"), "the other hears of her")
    connection = connect(others[1], "eve")
    assert first.call("ACL", "DELUSER", "eve") == 1
    eventually(lambda: others[1].client().execute_command("ACL USERS") == ["bob", "default"], "she is gone")
    with pytest.raises(redis.ConnectionError):
        connection.send_command("PING")
        connection.read_response()


def test_renamed_commands_keep_their_names_in_the_log(start_node):
    master = start_node("--rename-command", "set", "put", "--rename-command", "flushall", "")
    replica = start_node("--replicaof", harness.HOST, master.port)
    client = master.client()
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "it follows")
    assert client.execute_command("PUT", "k", "v") == "OK"
    for gone in ("SET", "FLUSHALL"):
        assert "unknown command" in refused(client, gone, "k", "v")
    eventually(lambda: replica.client().get("k") == "v", "the replica knows no PUT")
