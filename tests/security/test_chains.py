"""Slotward accepts and refuses the same certificate chains as Redis, and sends the same intermediates."""

import contextlib
import functools
import socket
import ssl
import subprocess

import pytest

from security import chains
from support import harness
from support.harness import BINARY, DEADLINE_S, HOST, eventually, free_port

ROWS = chains.ACCEPTED + chains.REFUSED + chains.ONLY_OF_CLIENTS + chains.ONLY_OF_SERVERS + chains.ONLY_BY_SLOTWARD


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return chains.Files(tmp_path_factory.mktemp("chains"))


@pytest.fixture(params=["slotward", "redis"])
def start(request):
    """Starts a server of either kind."""
    return request.getfixturevalue("start_node" if request.param == "slotward" else "start_redis")


def options(files, presented="plain", trusted="root"):
    chain, key = files.identity(presented)
    return ["--tls-cert-file", chain, "--tls-key-file", key, "--tls-ca-cert-file", files.bundle(trusted)]


@functools.cache
def context(files, side, presented, trusted=None):
    """The TLS settings of a peer. It verifies the other end only if it is given CAs."""
    made = ssl.SSLContext(side)
    made.check_hostname = False
    made.verify_mode = ssl.CERT_REQUIRED if trusted else ssl.CERT_NONE
    # It would not load the weak certificates otherwise.
    made.set_ciphers("DEFAULT:@SECLEVEL=0")
    made.load_cert_chain(*files.identity(presented))
    if trusted:
        made.load_verify_locations(files.bundle(trusted))
    return made


def answers(port, client):
    with socket.create_connection((HOST, port), DEADLINE_S) as plain:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            with client.wrap_socket(plain) as secured:
                secured.sendall(b"PING\r\n")
                return secured.recv(64) == b"+PONG\r\n"
        except (ssl.SSLError, ConnectionError):
            return False


def sends_a_command(connecting, server):
    """Whether what `connecting(port)` starts talks to a server with these TLS settings."""
    with socket.create_server((HOST, free_port())) as listener, connecting(listener.getsockname()[1]):
        listener.settimeout(DEADLINE_S)
        with listener.accept()[0] as plain:
            plain.settimeout(DEADLINE_S)
            try:
                with server.wrap_socket(plain, server_side=True) as secured:
                    return secured.recv(1) != b""
            except (ssl.SSLError, ConnectionError):
                return False


def replica(client):
    @contextlib.contextmanager
    def connecting(port):
        client.replicaof(HOST, port)
        yield
        client.replicaof("NO", "ONE")
    return connecting


def tool(*words):
    @contextlib.contextmanager
    def connecting(port):
        command = [BINARY, "export", "--cluster", f"{HOST}:{port}", "--tls", *words]
        with subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL) as process:
            try:
                yield
            finally:
                process.kill()
    return connecting


def assert_verdicts(server, files, is_accepted, for_this_end):
    """Calls `is_accepted(presented)` for each row of the table, while the server has the CAs of that row."""
    accepted = set()
    with contextlib.closing(server.client()) as client:
        for trusted in sorted({row.split(": ")[1] for row in ROWS}):
            client.config_set("tls-ca-cert-file", str(files.bundle(trusted)))
            accepted |= {row for row in ROWS if row.endswith(f": {trusted}") and is_accepted(row.split(": ")[0])}
    lenient = [] if server.command[0] == "redis-server" else chains.ONLY_BY_SLOTWARD
    assert accepted == set(chains.ACCEPTED + for_this_end + lenient)


def test_servers_verify_clients(start, files):
    port = free_port()
    server = start("--tls-port", port, *options(files))
    assert_verdicts(server, files, lambda presented: answers(port, context(files, ssl.PROTOCOL_TLS_CLIENT, presented)),
                    chains.ONLY_OF_CLIENTS)


def test_replicas_verify_masters(start, files):
    """With TLS 1.2, which has its own check of the handshake's signature."""
    server = start("--tls-replication", "yes", "--tls-protocols", "TLSv1.2", *options(files))
    with contextlib.closing(server.client()) as client:
        def is_accepted(presented):
            return sends_a_command(replica(client), context(files, ssl.PROTOCOL_TLS_SERVER, presented))

        assert_verdicts(server, files, is_accepted, chains.ONLY_OF_SERVERS)


@pytest.mark.parametrize("presented", ["marked-as-ca", "v1-below middle", "inside name-ca", "expired", "for-clients",
                                       "other-domain name-ca", "under-twin twin-root"])
def test_tools_verify_servers(files, presented):
    is_accepted = sends_a_command(tool("--cacert", files.bundle("root")),
                                  context(files, ssl.PROTOCOL_TLS_SERVER, presented))
    assert is_accepted == (f"{presented}: root" in chains.ACCEPTED)


@pytest.mark.parametrize("name", ["redis.corp.test", "other.corp.test"])
def test_tools_read_the_host_name_next_to_a_critical_policy(files, name):
    connecting = tool("--cacert", files.bundle("root"), "--verify-hostname", "yes", "--sni", name)
    assert sends_a_command(connecting, context(files, ssl.PROTOCOL_TLS_SERVER, "policy")) == (name == "redis.corp.test")


@pytest.mark.parametrize("place", ["file", "dir"])
def test_servers_send_the_intermediates_among_their_cas(start, files, place, tmp_path):
    # In a directory, Redis picks one of the cross-signed CAs by chance.
    trusted = f"old-middle twin-middle middle {'cross-middle' if place == 'file' else ''} lower root"
    settings = options(files, "deep", trusted)
    if place == "dir":
        for name in trusted.split():
            (tmp_path / f"{name}.crt").write_text(files.certificate(name).read_text())
        subprocess.run(["openssl", "rehash", tmp_path], check=True)
        settings[-2:] = ["--tls-ca-cert-dir", tmp_path]
    port = free_port()
    server = start("--tls-port", port, "--tls-replication", "yes", *settings)
    assert answers(port, context(files, ssl.PROTOCOL_TLS_CLIENT, "plain", "root"))
    assert sends_a_command(replica(server.client()), context(files, ssl.PROTOCOL_TLS_SERVER, "plain", "root"))


def test_concatenated_files_may_each_have_a_byte_order_mark(start_node, files, tmp_path):
    bundle = tmp_path / "ca.pem"
    bundle.write_text("".join("\ufeff" + files.certificate(name).read_text() for name in ("last-root", "root")))
    port = free_port()
    start_node("--tls-port", port, *options(files, "plain", "root")[:-1], bundle)
    assert answers(port, context(files, ssl.PROTOCOL_TLS_CLIENT, "plain", "root"))


@pytest.mark.parametrize("mark", ["-addreject", "-addtrust"])
def test_a_ca_may_be_rejected_for_clients(start, files, tmp_path, mark):
    bundle = tmp_path / "ca.pem"
    root = files.certificate("root")
    subprocess.run(["openssl", "x509", "-in", root, mark, "clientAuth", "-out", bundle], check=True)
    port = free_port()
    start("--tls-port", port, *options(files)[:-1], bundle)
    assert answers(port, context(files, ssl.PROTOCOL_TLS_CLIENT, "plain")) == (mark == "-addtrust")


@pytest.mark.parametrize("more", [[], ["--insecure"]], ids=["verifying", "insecure"])
def test_tools_send_the_intermediates_among_their_cas(files, more):
    chain, key = files.identity("deep lower")
    connecting = tool("--cacert", files.bundle("root middle"), "--cert", chain, "--key", key, *more)
    assert sends_a_command(connecting, context(files, ssl.PROTOCOL_TLS_SERVER, "plain", "root"))


def test_a_member_reports_that_its_certificate_is_refused(start_node, files):
    port = free_port()
    start_node("--tls-port", port, *options(files))
    replica = start_node("--tls-replication", "yes", "--replicaof", HOST, port, *options(files, "for-servers"))
    eventually(lambda: "certificate" in replica.info("stats")["slotward_refused_link0"]["error"], "the refusal")


def test_members_verify_each_other(files, folder):
    """Each intermediate is in the CA file of only the member that needs it."""
    (sentinel,) = harness.sentinels(folder, 1, *options(files, "v1-below", "middle root"))
    joining = ["--sentinels", sentinel.address]
    first = harness.node(folder, *joining, *options(files, "marked-as-ca"))
    other = harness.node(folder, *joining, *options(files, "with-policy", "policy-ca root"))
    members = [sentinel, first, other]
    chain, key = files.identity("inside name-ca")
    try:
        for member in members:
            member.command += ["--port", "0", "--tls-port", str(member.port), "--tls-cluster", "yes",
                               "--tls-replication", "yes"]
            member.client_options = {"ssl": True, "ssl_check_hostname": False, "ssl_ca_certs": files.bundle("root"),
                                     "ssl_certfile": chain, "ssl_keyfile": key}
            member.start()
        eventually(lambda: [it["num-slaves"] for it in sentinel.client().sentinel_masters().values()] == [1],
                   "the sentinel to know both nodes")
        eventually(lambda: {it.info("replication").get("master_link_status") for it in (first, other)} == {None, "up"},
                   "one node to replicate the other")
    finally:
        for member in members:
            member.kill()
        harness.assert_no_panic(members)
