"""TLS on every port, with other people's clients and servers: what rustls and OpenSSL make of each other."""

import os
import socket
import ssl
import subprocess

import pytest
import redis

from support import harness, seeds
from support.certificates import Authority
from support.harness import BINARY, HOST, eventually, free_port, node, real_redis, redis_cli, resident_bytes


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture
def start(folder, authority):
    """Starts servers that speak TLS only; kills them at the end."""
    started = []

    def start(make, *options, name="server", show="client", wait=True, **how):
        port = free_port()
        server = make(folder, "--port", 0, "--tls-port", port, "--save", "", *authority.server_options(name, **how),
                      *options, port=port)
        server.client_options = authority.client_options(show)
        started.append(server)
        return server.start(wait)

    yield start
    for process in started:
        process.kill()
    harness.assert_no_panic(started)


def refused(client):
    try:
        client.ping()
    except redis.ConnectionError:
        return True
    finally:
        client.close()
    return False


def test_clients_show_certificates_as_the_settings_want_it(start, authority):
    server = start(node)
    without = authority.client_options()
    stranger = Authority(authority.folder / "stranger")
    foreign = {**stranger.client_options("client"), "ssl_ca_certs": str(authority.trusted)}
    for wanted, refuses_none, refuses_foreign in [("yes", True, True), ("no", False, False),
                                                  ("optional", False, True)]:
        server.client().config_set("tls-auth-clients", wanted)
        assert refused(redis.Redis(HOST, server.port, **without)) == refuses_none, wanted
        assert refused(redis.Redis(HOST, server.port, **foreign)) == refuses_foreign, wanted
    arguments = ["-p", server.port, "--tls", "--cacert", authority.trusted]
    assert redis_cli(*arguments, "ECHO", "hello") == "hello\n"
    # As Redis's own script for certificates makes them: of version 1.
    server.client().config_set("tls-auth-clients", "yes")
    for version, key in [("old", "ec"), ("old-rsa", "rsa:2048")]:
        old = authority.client_options(version, extensions=None, key=key)
        for protocol in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            assert redis.Redis(HOST, server.port, ssl_min_version=protocol, **old).ping()
    foreign = {**stranger.client_options("old", extensions=None), "ssl_ca_certs": str(authority.trusted)}
    assert refused(redis.Redis(HOST, server.port, **foreign))


def test_a_certificate_names_its_user(start, authority):
    server = start(node, "--tls-auth-clients-user", "CN")
    assert server.call("ACL", "WHOAMI") == "default", "there is no user of that name"
    server.client().acl_setuser("client", enabled=True, nopass=True, categories=["+@read", "+@connection"], keys=["*"],
                                commands=["+acl|whoami"])
    named = redis.Redis(HOST, server.port, decode_responses=True, **authority.client_options("client"))
    assert named.acl_whoami() == "client"
    with pytest.raises(redis.exceptions.NoPermissionError):
        named.set("a", 1)


def test_whatever_is_sent_arrives(start):
    """Large values in both directions, deep pipelines, replies that wait for a slow reader."""
    server = start(node)
    client = server.client(decode_responses=False)
    large = os.urandom(30 << 20)
    client.set("large", large)
    assert client.get("large") == large
    pipeline = client.pipeline(transaction=False)
    for number in range(20_000):
        pipeline.set(f"key-{number % 100}", number)
    pipeline.mget([f"key-{number}" for number in range(100)])
    assert pipeline.execute()[-1] == [b"%d" % (19_900 + number) for number in range(100)]
    subscriber = server.client(decode_responses=False).pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=30)["type"] == "subscribe"
    messages = [os.urandom(200_000) for _ in range(50)]
    for message in messages:
        client.publish("news", message)
    assert [subscriber.get_message(timeout=30)["data"] for _ in messages] == messages


def shown_certificate(server, authority):
    context = ssl.create_default_context(cafile=authority.trusted)
    context.check_hostname = False
    with socket.create_connection((HOST, server.port)) as plain, context.wrap_socket(plain) as secured:
        return dict(part[0] for part in secured.getpeercert()["subject"])["commonName"]


def test_certificates_change_while_it_runs(start, authority):
    server = start(node, "--tls-auth-clients", "no", "--tls-auto-reload-interval", 0)
    client = server.client()
    client.ping()
    for bad in ("/nowhere", authority.folder / "ca.key"):
        with pytest.raises(redis.ResponseError, match="Unable to update TLS"):
            client.config_set("tls-cert-file", str(bad))
    assert client.config_get("tls-cert-file")["tls-cert-file"].endswith("server.crt")
    with pytest.raises(redis.ResponseError, match="does not match the certificate"):
        client.config_set("tls-cert-file", str(authority.issue("other")[0]))
    assert shown_certificate(server, authority) == "server"
    # Renewed in its place, and read again because it is set again.
    for old, new in zip(authority.issue("server"), authority.issue("renewed")):
        os.replace(new, old)
    assert shown_certificate(server, authority) == "server"
    client.config_set("tls-cert-file", str(authority.folder / "server.crt"))
    assert shown_certificate(server, authority) == "renewed"
    assert client.ping(), "connections go on"
    client.config_set("tls-auto-reload-interval", 1)
    for old, new in zip(authority.issue("server"), authority.issue("later")):
        os.replace(new, old)
    eventually(lambda: shown_certificate(server, authority) == "later", "it looks by itself")
    certificate, key = authority.issue("locked", key="rsa:2048")
    locked = authority.encrypt(key, "1234")
    files = {"tls-cert-file": str(certificate), "tls-key-file": str(locked)}
    with pytest.raises(redis.ResponseError, match="encrypted"):
        client.execute_command("CONFIG SET", *sum(files.items(), ()))
    client.execute_command("CONFIG SET", *sum(files.items(), ()), "tls-key-file-pass", "1234")
    assert shown_certificate(server, authority) == "locked"


def test_the_port_changes_while_it_runs(start_node, authority):
    server = start_node(*authority.server_options(), "--tls-auth-clients", "no")
    first, second = free_port(), free_port()
    options = authority.client_options()
    for port, closed in [(first, None), (second, first), (0, second)]:
        server.client().config_set("tls-port", port)
        assert port == 0 or redis.Redis(HOST, port, **options).ping()
        assert closed is None or refused(redis.Redis(HOST, closed, **options))
    with socket.socket() as other:
        other.bind((HOST, 0))
        other.listen()
        with pytest.raises(redis.ResponseError, match="Unable to listen"):
            server.client().config_set("tls-port", other.getsockname()[1])
    assert server.client().config_get("tls-port") == {"tls-port": "0"}


@pytest.mark.parametrize("master, replica", [(node, node), (real_redis, node), (node, real_redis)],
                         ids=["ours", "of-redis", "for-redis"])
def test_replication_over_tls(start, master, replica):
    master = start(master, "--tls-replication", "yes")
    client = master.client()
    client.execute_command("SET", "large", "x" * 5_000_000)
    replica = start(replica, "--tls-replication", "yes", "--replicaof", HOST, master.port,
                    name="replica", extensions=None)
    eventually(lambda: replica.client().info("replication")["master_link_status"] == "up", "the link")
    for number in range(1000):
        client.incr("counter")
    eventually(lambda: replica.client().get("counter") == "1000", "the last write")
    assert replica.client().strlen("large") == 5_000_000
    assert client.info("replication")["slave0"]["port"] == replica.port
    assert client.wait(1, 10_000) == 1


def test_who_does_not_speak_tls_costs_little_and_is_closed(start, authority):
    server = start(node, "--tls-auth-clients", "no")
    client = server.client()
    before = resident_bytes(server.pid)
    hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"
    for words in (b"PING\r\n", b"*1\r\n$4\r\nPING\r\n", seeds.generator(1).randbytes(100_000), hello + b"\xff" * 600,
                  b"\x16\x03\x01\x40\x00\x01\xff\xff\xff" + b"\x00" * 200_000, b"\x15\x03\x01\x00\x02\x02\x28"):
        with socket.create_connection((HOST, server.port), timeout=30) as stranger:
            try:
                stranger.sendall(words)
                while stranger.recv(4096):
                    pass
            except ConnectionError:
                pass
    # Half a handshake: it waits for the rest, and others are served meanwhile.
    waiting = [socket.create_connection((HOST, server.port)) for _ in range(300)]
    for stranger in waiting:
        stranger.sendall(hello)
    assert redis.Redis(HOST, server.port, **authority.client_options()).ping()
    waiting[0].settimeout(30)
    assert waiting[0].recv(4096) == b"", "closed after its time"
    for stranger in waiting:
        stranger.close()
    # Broken after hands were shaken, where rustls must not be asked again.
    context = ssl.create_default_context(cafile=authority.trusted)
    context.check_hostname = False
    for words in (b"\x17\x03\x03\x00\x40" + b"\x01" * 64, b"\x16\x03\x03\x00\x04abcd", b"nonsense" * 9):
        raw = socket.create_connection((HOST, server.port), timeout=30)
        secured = context.wrap_socket(raw)
        secured.sendall(b"PING\r\n")
        assert secured.recv(100) == b"+PONG\r\n"
        with socket.socket(fileno=os.dup(secured.fileno())) as below:
            below.settimeout(30)
            below.sendall(words)
            try:
                while below.recv(4096):
                    pass
            except ConnectionError:
                pass
        secured.close()
    assert client.ping()
    assert resident_bytes(server.pid) - before < 100 << 20
    assert server.log.count("Error accepting a client connection") <= 3


def secured_sentinels(folder, authority):
    group = harness.sentinels(folder, 3, "--tls-cluster", "yes", *authority.server_options())
    for sentinel in group:
        # The plain port is given first; the last one counts.
        sentinel.command += ["--port", "0", "--tls-port", str(sentinel.port)]
        sentinel.client_options = authority.client_options("client")
    return group


def test_a_cluster_that_speaks_nothing_else(folder, authority, start):
    """Nodes, sentinels, tools and a cluster's client; then a master dies."""
    group = secured_sentinels(folder, authority)
    try:
        for sentinel in group:
            sentinel.start(wait=False)
        nodes = [start(node, "--cluster-enabled", "yes", "--tls-cluster", "yes", "--tls-replication", "yes",
                       "--sentinels", harness.sentinel_list(group), wait=False) for _ in range(4)]
        for process in group + nodes:
            process.wait_ready()
        certificate, key = authority.issue("operator")
        tls = ["--tls", "--cacert", authority.trusted, "--cert", certificate, "--key", key]

        def slotward(*words):
            done = subprocess.run([BINARY, *map(str, words), *map(str, tls)], text=True,
                                  capture_output=True, timeout=120)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        slotward("cluster", "form", "--masters", 2, "--sentinels", group[0].address, *(node.address for node in nodes))
        assert nodes[0].address in slotward("cluster", "status", "--sentinels", group[0].address)
        client = redis.RedisCluster(HOST, nodes[0].port, decode_responses=True, **nodes[0].client_options)
        for number in range(200):
            client.set(f"key-{number}", number)
        assert [client.get(f"key-{number}") for number in range(200)] == [str(n) for n in range(200)]
        there = ["--cluster", nodes[0].address]
        slotward("backup", f"{folder}/store", *there)
        client.set("key-7", "changed")
        slotward("restore", f"{folder}/store", "--replace", *there)
        assert client.get("key-7") == "7"
        subscriber = nodes[1].client().pubsub()
        subscriber.subscribe("news")
        eventually(lambda: nodes[0].client().publish("news", "x") is not None and
                   (subscriber.get_message(timeout=1) or {}).get("type") == "message", "a message from elsewhere")
        masters = [node for node in nodes if node.info("replication")["role"] == "master"]

        def replicated():
            assert len(masters) == 2
            return all(master.info("replication")["connected_slaves"] == 1 for master in masters)

        eventually(replicated, "replicas")
        report = lambda: slotward("cluster", "status", "--json", "--sentinels", group[0].address)
        eventually(lambda: report().count('"promotable":true') >= 4 or
                   report().count('"promotable": true') >= 4, "all to be promotable")
        masters[0].kill()
        eventually(lambda: client.set("key-1", "new") and client.set("key-2", "new") and client.set("key-3", "new"),
                   "the successor to serve")
    finally:
        for sentinel in group:
            sentinel.kill()
        harness.assert_no_panic(group)


def test_ports_are_told_by_how_one_asks(start_node, authority):
    tls_port = free_port()
    server = start_node("--tls-port", tls_port, *authority.server_options(), "--tls-auth-clients", "no",
                        "--cluster-enabled", "yes")
    plain = server.client()
    plain.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    secured = redis.Redis(HOST, tls_port, decode_responses=True, protocol=2, **authority.client_options())
    for client, port in [(plain, server.port), (secured, tls_port)]:
        assert client.execute_command("CLUSTER", "SLOTS")[0][2][1] == port
        assert f"{HOST}:{port}@" in client.execute_command("CLUSTER", "NODES")
        assert "tls-port" in client.execute_command("CLUSTER", "SHARDS")[0][3][0]


def test_the_first_handshake_does_not_collect_cpu_jitter():
    """That takes seconds on a busy host, so .cargo/config.toml leaves the collector out."""
    has_collector = b"jent_entropy_collector" in BINARY.read_bytes()
    assert not has_collector
