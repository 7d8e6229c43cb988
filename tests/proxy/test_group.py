"""The proxy ports of a master with replicas, and their listeners."""

import signal

import pytest
import redis

from support import harness
from support.certificates import Authority
from support.harness import HOST, eventually, free_port
from support.proxy import address, fails, primary, reader, running
from support.resp import Connection
from support.shards import pair


@pytest.fixture(scope="module")
def group(tmp_path_factory):
    with running(harness.PlainGroup(tmp_path_factory.mktemp("proxy"))) as group:
        yield group


def test_a_replica_relays_everything_to_the_master(group):
    master, replica = pair(group)
    client, value = primary(replica), b"x" * 3_000_000
    assert client.pipeline([["MULTI"], ["MSETNX", "a", value, "b", 2], ["GET", "a"], ["EXEC"]])[-1] == [1, value]
    client.pipeline([["HELLO", 3], ["CLIENT", "TRACKING", "ON"], ["GET", "b"], ["SUBSCRIBE", "news"]])
    master.call("DEL", "b")
    assert client.read()[1] == [b"invalidate", [b"b"]]
    assert master.call("PUBLISH", "news", "x") == 1 and client.read()[1][0] == b"message"
    assert address(client) in [one["addr"] for one in master.client().client_list()]
    client.close()
    eventually(lambda: replica.info("stats")["proxy_links"] == master.call("PUBLISH", "news", "x") == 0, "the close")


def test_the_read_port_leads_to_a_replica(group):
    eventually(lambda: [reader(node).call("ROLE")[0] for node in group.nodes] == [b"slave"] * 3, "the first sync")


def test_the_read_port_redirects_no_invalidations(group):
    """Another connection's ID may be that of a stranger on this one's replica."""
    target, client = reader(group.nodes[0]), reader(group.nodes[0])
    assert fails(client.call("CLIENT", "TRACKING", "ON", "REDIRECT", target.call("CLIENT", "ID")), "Use RESP3")


# Soon after another failover, the successor may wait for a lease. A long one outlasts the proxy port's retries.
@pytest.mark.parametrize("fault", ["handover", pytest.param(signal.SIGKILL, marks=pytest.mark.real_timing),
                                   pytest.param(signal.SIGSTOP, marks=pytest.mark.real_timing)])
def test_connections_end_when_the_master_changes(group, fault):
    master = group.wait_settled()
    entries = [node for node in group.nodes if fault == "handover" or node is not master]
    clients = [primary(node) for node in entries]
    if fault == "handover":
        group.sentinels[0].call("SENTINEL", "FAILOVER", "mymaster")
    else:
        master.signal(fault)
        assert primary(entries[0]).check("INCR", "n"), "a new connection waits for the next master"
    assert [client.file.read() for client in clients] == [b""] * len(clients)
    assert all(primary(node).check("INCR", "n") for node in entries)
    if fault != "handover":
        master.kill()
        master.start()


def test_a_relayed_client_must_log_in(start_node):
    master, port = start_node("--requirepass", "pw"), free_port()
    start_node("--replicaof", HOST, master.port, "--masterauth", "pw", "--proxy-port", port)
    client = Connection(port)
    assert fails(client.call("GET", "a"), "NOAUTH")
    assert client.call("AUTH", "pw") and client.call("INCR", "a") == 1
    assert fails(client.call("SLOTWARD", "AS", "default", "x"), "already forwarded")


def test_a_master_without_support_is_named(start_node, start_redis):
    master, port = start_redis(), free_port()
    start_node("--replicaof", HOST, master.port, "--proxy-port", port)
    assert fails(Connection(port).call("PING"), f"{master.address} failed: its version does not support")


def test_a_wrong_password_is_reported_and_retried_slowly(start_node):
    master, port = start_node("--requirepass", "pw"), free_port()
    entry = start_node("--replicaof", HOST, master.port, "--masterauth", "pw", "--proxy-port", port)
    eventually(lambda: entry.info("replication")["master_link_status"] == "up", "the sync")
    entry.call("CONFIG", "SET", "masterauth", "wrong")
    assert fails(Connection(port).call("PING"), "WRONGPASS")
    assert entry.info("stats")["proxy_failed_requests"] == 1
    assert master.client(password="pw").info("stats")["acl_access_denied_auth"] < 20
    eventually(lambda: "a proxy port cannot reach the master" in entry.log, "the warning")


def test_a_replica_of_its_own_proxy_port_does_not_loop(start_node):
    node = start_node("--proxy-port", port := free_port())
    node.call("REPLICAOF", HOST, port)
    assert fails(Connection(port).call("PING"), f"replication link to {HOST}:{port} is down")
    assert node.info("stats")["total_connections_received"] < 50


def test_ports_change_at_run_time(start_node):
    node, port = start_node(), free_port()
    node.call("CONFIG", "SET", "proxy-read-port", port)
    for name in ("proxy-port", "proxy-read-port"):
        with pytest.raises(redis.ResponseError, match=f"'{name}'.*Unable to listen"):
            node.call("CONFIG", "SET", name, node.port)
    assert fails(Connection(port).call("SET", "a", 1), "READONLY")
    node.call("CONFIG", "SET", "proxy-read-port", 0)
    with pytest.raises(ConnectionRefusedError):
        Connection(port)


@pytest.mark.parametrize("is_cluster", [False, True])
def test_tls_and_the_user_of_a_certificate(start_node, tmp_path, is_cluster):
    authority, port, tls_ports = Authority(tmp_path), free_port(), [free_port(), free_port()]
    options = (*authority.server_options(), "--tls-replication", "yes", "--tls-cluster", "yes",
               "--tls-auth-clients-user", "CN", "--cluster-enabled", "yes" if is_cluster else "no")
    entry = start_node(*options, "--tls-port", tls_ports[0], "--proxy-port", port)
    owner = start_node(*options, "--tls-port", tls_ports[1])
    if is_cluster:
        owner.port, plain_port = tls_ports[1], owner.port
        owner.client_options = authority.client_options("admin")
        harness.join([entry, owner])
        owner.port, owner.client_options = plain_port, {}
    else:
        entry.call("REPLICAOF", HOST, tls_ports[1])
    for node in (entry, owner):
        node.call("ACL", "SETUSER", "app", "on", "~a", "+@all")
    client = redis.Redis(HOST, port, **authority.client_options("app"))
    assert client.set("a", value := b"x" * 5_000_000) and client.get("a") == value
    assert client.acl_whoami() == "app" and [client.dbsize(), client.dbsize()] == [1, 1]
    assert "app" in [one["user"] for one in owner.client().client_list()]
    if not is_cluster:
        owner.call("ACL", "SETUSER", "app", "off")
        assert redis.Redis(HOST, port, **authority.client_options("app")).acl_whoami() == "default"
