"""Members of sets and sorted sets that expire. The context and route matrices cover each command."""

import time

import pytest

from support.command_table import DEBUG, Client, rows, split
from support.harness import HOST, eventually
from support.proxy import fails
from support.values import VOLATILE, answers


def run(node, lines):
    return Client(node).pipeline([split(line) for line in lines.split("; ")])[-1]


@pytest.mark.parametrize("extra", [3, 200])
def test_a_replica_hides_expired_members_from_every_read(start_node, extra):
    master = start_node(*DEBUG)
    replica, client, reads = start_node("--replicaof", HOST, master.port, *DEBUG), Client(master), []
    client.check("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    for number, row in enumerate(rows().values()):
        if "readonly" in row.flags and row.name.startswith(("s", "z", "geo")):
            script = [command.with_keys(lambda key: b"%d:%s" % (number, key)) for command in row.script]
            client.pipeline([command.words for command in script[:len(row.example)]])
            reads += [command for command in script if command.row is row and not row.name.startswith(VOLATILE)]
    keys = client.call("KEYS", "*")
    for key in keys:
        names = [f"{'abcd'[number % 4]}-expired-{number}" for number in range(extra)]
        if isinstance(scored := client.call("ZRANGE", key, 0, -1, "WITHSCORES"), list):
            # A lookup would delete expired members, so this is the last command on the key.
            pairs = [word for pair in zip(scored[1::2] * extra, names) for word in pair]
            client.check("ZADDEX", key, "PX", 1, "MEMBERS", extra, *pairs)
        else:
            client.call("SADDEX", key, "PX", 1, "MEMBERS", extra, *names)
    master.wait_replicated(1)
    time.sleep(0.01)
    assert replica.info("keyspace")["db0"]["subexpiry"] > 30
    samples = [[kind + name, key, count] for key in keys for kind in "SZ"
               for name, count in [("SCAN", 0), ("RANDMEMBER", -9), ("RANDMEMBER", 2)]]
    assert "expired" not in repr(Client(replica).pipeline(samples))
    hidden = list(answers(replica, reads, ()))
    for command, one, other in zip(reads, hidden, answers(master, reads, ())):
        assert one == other, command
    eventually(lambda: master.call("DEBUG", "DIGEST") == replica.call("DEBUG", "DIGEST"), "equal digests")


def test_sampling_takes_linear_time_when_most_members_are_hidden(start_node):
    node, names = start_node(*DEBUG), [f"m{number}" for number in range(30_000)]
    client = Client(node)
    client.check("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    pairs = [word for number, name in enumerate(names) for word in (number, name)]
    for kind, create in [("S", ["SADD", "S", *names]), ("Z", ["ZADD", "Z", *pairs]),
                         ("H", ["HSET", "H", *reversed(pairs)])]:
        client.check(*create)
        expired = [name for number, name in enumerate(names) if number % 100]
        client.check(kind + "PEXPIRE", kind, 1, "FIELDS" if kind == "H" else "MEMBERS", len(expired), *expired)
    # During a pause, expired members are only hidden.
    client.check("CLIENT", "PAUSE", 300_000, "WRITE")
    time.sleep(0.01)
    for command in ("SRANDMEMBER", "ZRANDMEMBER", "HRANDFIELD"):
        for count in (-30_000, 300):
            assert {name.decode() for name in client.call(command, command[0], count)} == set(names[::100])


def test_members_that_were_added_on_a_replica_expire(start_node):
    replica = start_node("--replicaof", HOST, start_node().port, "--replica-read-only", "no")
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link")
    assert run(replica, "SADDEX s PX 500 MEMBERS 1 a; HSETEX h PX 500 FIELDS 1 a b") == 1
    eventually(lambda: replica.call("DBSIZE") == 0, "both keys to be deleted")


@pytest.mark.parametrize("kind, member", [("s", "a"), ("z", "1 a")])
def test_members_expire_without_being_accessed(start_node, kind, member):
    node = start_node("--notify-keyspace-events", "KA", "--appendonly", "yes")
    subscriber = Client(node)
    subscriber.call("SUBSCRIBE", "__keyspace@0__:k")
    run(node, f"{kind}addex k PX 20 MEMBERS 1 {member}")
    assert [subscriber.read()[2].decode() for _ in range(4)] == [f"{kind}add", f"{kind}expire", f"{kind}expired", "del"]
    assert node.info("stats")["expired_subkeys_active"] == 1


@pytest.mark.parametrize("lines, ttls", [
    ("SUNIONSTORE d s1 s2", [200, -1]), ("SINTERSTORE d s1 s2", [100, 100]), ("SDIFFSTORE d s1", [100, 100]),
    ("ZUNIONSTORE d 2 z1 z2", [200, -1]), ("ZINTERSTORE d 2 z1 z2", [100, 100]), ("ZRANGESTORE d z2 0 -1", [200, -1]),
    ("SMOVE s2 d a", [200, -2]), ("ZMOVE z2 z1 MIN COUNT 2; RENAME z1 d", [200, -1]),
    ("SREM s1 a; SADD s1 a b; COPY s1 d", [-1, 100]), ("ZPOPMIN z1; ZADD z1 5 a 6 b; COPY z1 d", [-1, 100]),
    ("ZREMRANGEBYSCORE z1 2 2; ZADD z1 2 b; RENAME z1 d", [100, -1]),
])
def test_ttls_move_with_their_members(shared_node, lines, ttls):
    base = 33177117000
    run(shared_node, f"FLUSHALL; SADDEX s1 EXAT {base + 100} MEMBERS 2 a b; SADDEX s2 EXAT {base + 200} MEMBERS 1 a; "
                     f"ZADDEX z1 EXAT {base + 100} MEMBERS 2 1 a 2 b; ZADDEX z2 EXAT {base + 200} MEMBERS 1 1 a")
    assert fails(run(shared_node, "SADD s2 b; ZADD z2 2 b; ZUNION 1 s1"), "member TTLs")
    times = run(shared_node, f"{lines}; {lines[0]}EXPIRETIME d MEMBERS 2 a b")
    assert times == [ttl if ttl < 0 else base + ttl for ttl in ttls]


@pytest.mark.parametrize("body", [
    b"\x22" + bytes(8) + b"\x19\x19\0\0\0\4\0\x81a\2\xf4\0\0\0\0\0\2\0\0\x09\x81b\2\0\1\xff",
    b"\x23" + (2**41).to_bytes(8, "little") + b"\2\1\1a\0\1b"], ids=["listpack", "table"])
def test_sets_of_redis_8_12_are_read(shared_node, body):
    Client(shared_node).check("RESTORE", "k", 0, body + b"\x11" + bytes(9), "REPLACE")
    assert run(shared_node, "SPEXPIRETIME k MEMBERS 2 a b") == [2**41, -1]
