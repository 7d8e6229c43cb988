"""Members work with the users that Redis documents for them, and report the links that are refused."""

import contextlib
import json

import pytest

from support import harness
from support.harness import HOST, eventually, free_port, run_binary
from support.proxy import fails
from support.resp import Connection

REPLICATION_USER = ("--user", "replication", "on", ">secret", "+psync", "+replconf", "+ping")
AS_REPLICATION_USER = ("--masteruser", "replication", "--masterauth", "secret")
SENTINEL_USER = ("--user", "watch", "on", ">theirs", "&__sentinel__:hello", "+multi", "+slaveof", "+ping", "+exec",
                 "+subscribe", "+config|rewrite", "+role", "+publish", "+info", "+client|setname", "+client|kill",
                 "+script|kill")


def connect(port, *login):
    connection = Connection(port)
    if login:
        assert not fails(connection.call("AUTH", *login), "")
    return connection


def refused_links(process):
    return [value for name, value in process.client().info().items()
            if name.startswith("slotward_refused_link") and name[-1].isdigit()]


def doctor(*arguments):
    status, out, err = run_binary("doctor", "--json", *arguments)
    assert status in (0, 1), out + err
    return [finding for finding in json.loads(out)["findings"] if finding["rule"] == "link-refused"]


@pytest.fixture
def open_pair(start_node):
    """A cluster without passwords, and a subscriber on its second node."""
    first, second = (start_node("--cluster-enabled", "yes", *REPLICATION_USER) for _ in range(2))
    harness.join([first, second])
    with contextlib.closing(connect(second.port)) as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        yield first, second, subscriber


def test_a_cluster_works_with_the_replication_user_of_redis(start_node):
    ports = [free_port(), free_port()]
    first, second = nodes = [start_node("--cluster-enabled", "yes", "--requirepass", "pw", "--proxy-port", port,
                                        *REPLICATION_USER, *AS_REPLICATION_USER) for port in ports]
    for node in nodes:
        node.client_options["password"] = "pw"
    harness.join(nodes)
    subscriber, proxy = connect(second.port, "pw"), connect(ports[0], "pw")
    subscriber.call("SUBSCRIBE", "news")
    eventually(lambda: not fails(proxy.call("SET", "a", 1), ""), "the cluster key")
    assert proxy.call("DBSIZE") == 1 and proxy.call("PUBSUB", "NUMSUB", "news") == [b"news", 1]
    proxy.call("PUBLISH", "news", "hello")
    assert subscriber.read() == [b"message", b"news", b"hello"]
    assert connect(ports[0], "pw").call("SUBSCRIBE", "__keyevent@0__:set")[0] == b"subscribe"
    second.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 15495, 15495, "NODE", first.call("CLUSTER", "MYID"))
    eventually(lambda: not fails(connect(first.port, "pw").call("GET", "a"), ""), "the slot to move")
    assert first.call("GET", "a") == "1"

    # The password alone gives nothing more than before.
    holder = connect(second.port, "replication", "secret")
    challenge = holder.call("SLOTWARD", "MEMBER")
    for words in (["MEMBER", "LINK", challenge], ["MEMBER", "JOIN", ""], ["PUBLISH", "news", 1], ["FEED"],
                  ["AS", "default", "x"], ["ASK", "keys", 0, "0-16383", "COUNT"]):
        assert fails(holder.call("SLOTWARD", *words), "NOPERM"), words
    assert fails(connect(second.port).call("SLOTWARD", "MEMBER"), "NOAUTH")


def test_a_link_that_loses_its_permissions_logs_in_again_without_losing_messages(open_pair):
    first, second, subscriber = open_pair
    for node in (first, second):
        node.call("CONFIG", "SET", "masteruser", "replication", "masterauth", "secret")
    first.call("PUBLISH", "news", 0)
    assert subscriber.read()[2] == b"0"
    first.call("ACL", "SETUSER", "default", "-slotward|publish")
    eventually(lambda: all('"enforced"' in node.call("SLOTWARD", "STATUS") for node in (first, second)), "the keys")
    for number in range(1, 6):
        first.call("PUBLISH", "news", number)
    assert [subscriber.read()[2] for _ in range(5)] == [b"1", b"2", b"3", b"4", b"5"]
    assert first.info("stats")["pubsub_link_messages_dropped"] == 0
    eventually(lambda: refused_links(first) == [], "the refusal to end")


def test_refused_links_are_reported_and_their_messages_counted(open_pair):
    first, second, subscriber = open_pair
    first.call("CONFIG", "SET", "masteruser", "replication", "masterauth", "wrong")
    for number in range(3):
        first.call("PUBLISH", "news", number)
    eventually(lambda: first.info("stats")["pubsub_link_messages_dropped"] == 3, "the messages to be counted")
    [link] = refused_links(first)
    assert link["link"] == "pubsub" and link["peer"] == second.address and link["error"].startswith("WRONGPASS")
    eventually(lambda: f"{second.address} refuses the pubsub link: WRONGPASS" in first.log, "the warning")
    [finding] = doctor("--cluster", second.address)
    assert finding["nodes"] == [first.address] and finding["level"] == "serious" and "masterauth" in finding["advice"]
    first.call("CONFIG", "SET", "masterauth", "secret")
    first.call("PUBLISH", "news", "again")
    assert subscriber.read()[2] == b"again" and refused_links(first) == []


def test_a_replica_names_the_permission_that_it_lacks(start_node):
    master = start_node(*REPLICATION_USER, "-psync")
    replica = start_node("--replicaof", HOST, master.port, *AS_REPLICATION_USER)
    [link] = eventually(lambda: refused_links(replica), "the refusal")
    assert link["link"] == "replication" and "'psync'" in link["error"]
    master.call("ACL", "SETUSER", "replication", "+psync")
    eventually(lambda: refused_links(replica) == [], "the link to work")


def test_a_sentinel_with_the_user_of_redis_fails_over_and_names_what_adoption_needs(tmp_path, start_node):
    options = (*SENTINEL_USER, "--repl-diskless-sync-delay", 0)
    master = start_node(*options)
    replica = start_node(*options, "--replicaof", HOST, master.port)
    master.wait_replicated(1)
    port, file = free_port(), tmp_path / "sentinel.conf"
    file.write_text(f"port {port}\nbind {HOST}\nsentinel monitor m {HOST} {master.port} 1\n"
                    "sentinel auth-user m watch\nsentinel auth-pass m theirs\n")
    sentinel = harness.Process([harness.BINARY, "sentinel", file], port, tmp_path).start()
    try:
        eventually(lambda: "to run the 'slotward|hello' command" in sentinel.log, "the warning")
        findings = doctor("--cluster", master.address, "--sentinels", sentinel.address)
        assert findings and all("+slotward|attend" in finding["advice"] for finding in findings)
        eventually(lambda: sentinel.call("SENTINEL", "FAILOVER", "m"), "the sentinel to know the replica")
        eventually(lambda: replica.info("replication")["role"] == "master", "the promotion")
        assert {link["link"] for link in refused_links(sentinel)} <= {"discovery", "adoption"}
    finally:
        sentinel.kill()
