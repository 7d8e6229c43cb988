"""Every socket that a node or a sentinel listens on requires authentication, and limits connections without it.

Methods and routes are read from where they are defined, so a new one is tested too.
"""

import base64
import contextlib
import http.client
import re
import socket
import ssl
import subprocess

import pytest

from support import harness, netns
from support.certificates import Authority
from support.harness import HOST, ROOT, eventually, free_port
from support.machines import Machines
from support.resp import Connection
from support.secured import Secured, grpc_answers, passwords

# The console's page and its login form hold no data.
PUBLIC = re.compile(r"/health(/ready|/master|/replica)?|/console/?")


def grpc_methods():
    for text in (path.read_text() for path in (ROOT / "proto").glob("*.proto")):
        package = re.search(r"^package (.*);", text, re.M)[1]
        for service, body in re.findall(r"^service (\w+) \{(.*?)^\}", text, re.M | re.S):
            yield from (f"/{package}.{service}/{name}" for name in re.findall(r"^\s*rpc (\w+)", body, re.M))


def request(port, method, path, headers=None, tls=None):
    connection = http.client.HTTPSConnection(HOST, port, context=tls) if tls else http.client.HTTPConnection(HOST, port)
    with contextlib.closing(connection):
        headers = {"Sec-Fetch-Site": "same-origin", "Content-Type": "application/json", **(headers or {})}
        connection.request(method, path, "{}" if method == "POST" else None, headers)
        reply = connection.getresponse()
        return reply.status, reply.read().decode()


def http_routes(port):
    listed = request(port, "GET", "/absent")[1].partition("available paths:")[2].split()
    calls = re.findall(r'^    (get|post)\("(.*?)"', (ROOT / "crates/access/console/src/api/mod.rs").read_text(), re.M)
    assert len(listed) > 5 and len(calls) > 20
    return [("GET", path.rstrip("*")) for path in listed] + [(m.upper(), f"/console/api/{name}") for m, name in calls]


def listening(process):
    lines = subprocess.run(["ss", "-Hlntuxp"], capture_output=True, text=True, check=True).stdout.splitlines()
    return {int(line.split()[4].rpartition(":")[2]) for line in lines if f"pid={process.pid}," in line}


def context_of(authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if authority:
        context.load_cert_chain(*authority.issue("application"))
    return context


@pytest.mark.parametrize("external", [False, True])
def test_only_health_checks_answer_without_credentials(tmp_path, external):
    authority, methods = Authority(tmp_path / "authority"), list(grpc_methods())
    application, tls = context_of(authority), authority.server_options()
    with Secured(tmp_path, "pw", tls, (*tls, *passwords("pw")) if external else None, sentinel_count=1) as cluster:
        process, grpc, secure, web = cluster.processes[0], cluster.grpc_ports[0], free_port(), free_port()
        process.command += ["--tls-port", str(secure), "--http-port", str(web)]
        cluster.start().wait_enforced()
        assert listening(process) == {process.port, secure, web, grpc}
        assert len(methods) > 12
        for method in methods:
            assert [grpc_answers(grpc, method, word) for word in (None, "wrong", "pw")] == [False, False, True], method
        wrong = {"Authorization": "Basic " + base64.b64encode(b"default:wrong").decode()}
        for method, path in http_routes(web):
            for headers, context in [(None, None), (wrong, None), (None, application)]:
                status, body = request(web, method, path, headers, context)
                is_logged_out = (method, path) == ("GET", "/console/api/session") and '"user":null' in body
                assert status == 401 or PUBLIC.fullmatch(path) or is_logged_out, (method, path, status, body)
        assert Connection(process.port).call("INFO").startswith(b"NOAUTH")
        with application.wrap_socket(socket.create_connection((HOST, secure))) as connection:
            connection.sendall(b"INFO\r\n")
            assert connection.recv(7) == b"-NOAUTH"


@pytest.mark.parametrize("password", [None, "pw"])
def test_the_grpc_port_needs_a_trusted_certificate_and_the_password(tmp_path, password):
    authority = Authority(tmp_path / "authority")
    options = [*authority.server_options(), "--tls-cluster", "yes", "--tls-auth-clients", "no", *passwords(password)]
    sentinel = harness.sentinels(tmp_path, 1, *options)[0].start()
    eventually(lambda: not password or "must authenticate" in sentinel.log, "enforcement")
    contexts = [context_of(issuer) for issuer in (None, Authority(tmp_path / "other"), authority)]
    for method in grpc_methods():
        assert [grpc_answers(sentinel.port + 1000, method, tls=tls) for tls in contexts] == [False, False, not password]
    sentinel.kill()


@pytest.mark.privileged
@pytest.mark.skipif(netns.why_not() is not None, reason="needs network namespaces")
def test_protected_mode_lets_only_known_hosts_reach_the_grpc_port(tmp_path):
    with Machines(tmp_path) as machines:
        own, peer, other = (machines[f"10.0.0.{number}"].namespace for number in (1, 2, 9))
        peers = " ".join(f"10.0.0.{number}:26379" for number in (1, 2, 3))
        with netns.inside(own):
            sentinel = harness.Process([harness.BINARY, "sentinel", "--peers", peers], 26379, tmp_path / "s").start()
        with netns.inside(peer):
            eventually(lambda: grpc_answers(27379, host="10.0.0.1"), "an answer to a peer")
        with netns.inside(other):
            assert not grpc_answers(27379, host="10.0.0.1")
        sentinel.kill()


@pytest.fixture(params=["node", "sentinel"])
def start(request, folder):
    started = []

    def start(*options):
        options = (*passwords("pw"), *options)
        is_node = request.param == "node"
        started.append(harness.node(folder, *options) if is_node else harness.sentinels(folder, 1, *options)[0])
        return started[-1].start()

    yield start
    started[-1].kill()


def test_an_idle_connection_is_closed_unless_it_has_authenticated(start):
    member, idle = map(Connection, [start("--auth-timeout", 2).port] * 2)
    member.call("AUTH", "pw")
    assert idle.file.read() == b"" and member.call("PING", "x") == b"x"


def test_unauthenticated_connections_do_not_use_up_maxclients(start):
    process = start("--auth-timeout", 0, "--maxclients", 20)
    held = [Connection(process.port) for _ in range(25)]
    assert held[0].file.read() == b""
    eventually(lambda: process.call("PING", password="pw"), "room for a client")


def test_replies_are_not_buffered_without_authentication(start):
    connection = Connection(start().port, timeout=120)
    with pytest.raises(ConnectionError):
        for _ in range(4000):
            connection.send(b"x" * 100 + (b" " + b"y" * 100 + b"\r\n") * 500)


def test_the_console_can_be_switched_off(start):
    start("--http-port", port := free_port(), "--http-console", "no")
    paths = ["/health", "/metrics", "/console", "/console/", "/console/api/session"]
    assert [request(port, "GET", path)[0] for path in paths] == [200, 401, 404, 404, 404]
