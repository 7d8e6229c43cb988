"""No component lends its own login to a client.

Every member's certificate logs in as `member`, who may do everything. Each path is tried with each way of logging in.
"""

import contextlib
import json
import re
import ssl
import subprocess
import types

import pytest
import redis

from support import certificates, harness
from support.console_client import Page
from support.harness import HOST, eventually, free_port, run_binary

OWN, FOREIGN = "app:{b}", "hr:{b}"
USERS = ["--user", "member", "on", ">member-secret", "~*", "&*", "+@all",
         "--user", "app", "on", ">app-secret", "~app:*", "+@all", "-@dangerous", "+migrate", "+restore", "+info",
         "--masteruser", "member", "--masterauth", "member-secret"]
# Each has at most the permissions of `app`: (certificate, user name and password).
LOGINS = {"anonymous": (None, None), "certificate": ("app", None), "unknown certificate": ("stranger", None),
          "password": (None, ("app", "app-secret")), "wrong password": (None, ("member", "guess"))}


def tls_options(authority, port):
    return [*authority.server_options("member"), "--port", 0, "--tls-port", port, "--tls-auth-clients", "optional",
            "--tls-auth-clients-user", "CN", "--tls-cluster", "yes", "--tls-replication", "yes"]


def tool_options(authority):
    certificate, key = authority.issue("member")
    return ["--tls", "--cacert", authority.trusted, "--cert", certificate, "--key", key]


def member(folder, authority, *options):
    port, http_port, proxy_port = free_port(), free_port(), free_port()
    node = harness.node(folder, *tls_options(authority, port), *USERS, "--http-port", http_port,
                        "--proxy-port", proxy_port, *options, port=port)
    node.client_options, node.http_port, node.proxy_port = authority.client_options("member"), http_port, proxy_port
    return node


@pytest.fixture(scope="module", params=["cluster", "group"])
def deployment(request, tmp_path_factory):
    """`owner` has both keys, and clients use `entry`. Anonymous clients of the group may use the keys of `app`."""
    folder = tmp_path_factory.mktemp("identity")
    authority = certificates.Authority(folder / "tls")
    port, http_port = free_port(), free_port()
    sentinel = harness.Process([harness.BINARY, "sentinel", *tls_options(authority, port), "--bind", HOST, "--dir",
                                folder / "sentinel", "--http-port", http_port, "--peers", f"{HOST}:{port}",
                                "--cluster-secret", "joining"], port, folder / "sentinel")
    sentinel.client_options, sentinel.http_port = authority.client_options("member"), http_port
    if request.param == "cluster":
        options = ["--cluster-enabled", "yes", "--requirepass", "admin-secret", "--sentinels", sentinel.address,
                   "--cluster-secret", "joining"]
        owner, entry = (member(folder, authority, *options) for _ in range(2))
    else:
        options = ["--user", "default", "on", "nopass", "~app:*", "+@all", "-@dangerous"]
        owner = member(folder, authority, *options)
        entry = member(folder, authority, *options, "--replicaof", HOST, owner.port)
    processes = [owner, entry, *[sentinel] * (request.param == "cluster")]
    try:
        for process in reversed(processes):
            process.start()
        if request.param == "cluster":
            words = ["cluster", "create", "--masters", 2, owner.address, entry.address, *tool_options(authority)]
            assert run_binary(*words)[0] == 0
        else:
            eventually(lambda: entry.info("replication")["master_link_status"] == "up", "the replica")
        owner.call("MSET", OWN, "public", FOREIGN, "confidential")
        owner.call("TS.CREATE", f"{FOREIGN}:confidential", "LABELS", "a", "b")
        yield types.SimpleNamespace(authority=authority, owner=owner, entry=entry, processes=processes)
    finally:
        for process in processes:
            process.kill()
        harness.assert_no_panic(processes)


def browser(deployment, port, certificate=None):
    context = ssl.create_default_context(cafile=deployment.authority.trusted)
    context.check_hostname = False
    if certificate:
        context.load_cert_chain(*deployment.authority.issue(certificate))
    return Page(port, context)


def call(deployment, port, login, *words):
    """The reply, or the error's text."""
    certificate, (user, password) = login[0], login[1] or (None, None)
    options = deployment.authority.client_options(certificate)
    with redis.Redis(HOST, port, username=user, password=password, protocol=2, **options) as client:
        try:
            return client.execute_command(*words)
        except redis.RedisError as error:
            return str(error)


def seen_in_console(page, password):
    """Everything that the console returns when asked for both keys."""
    if password:
        page.ask("POST", "api/login", dict(zip(("user", "password"), password, strict=True)))
    requests = [("command", {"arguments": ["GET", key]}) for key in (OWN, FOREIGN)]
    requests += [("command", {"arguments": ["CONFIG", "GET", "masterauth"]}), ("export", {"key": FOREIGN})]
    return b"".join(page.ask("POST", f"api/{path}", body)[2] for path, body in requests).decode()


@pytest.mark.parametrize("login", LOGINS)
def test_embedded_consoles(deployment, login):
    certificate, password = LOGINS[login]
    for process in deployment.processes[1:]:
        seen = seen_in_console(browser(deployment, process.http_port, certificate), password)
        assert "confidential" not in seen and "member-secret" not in seen
        assert "public" in seen or login != "password"


def test_the_standalone_console_lends_its_certificate_to_the_login_link_alone(deployment):
    port = free_port()
    words = ["console", "--cluster", deployment.owner.address, "--listen", f"{HOST}:{port}"]
    command = [harness.BINARY, *words, *tool_options(deployment.authority)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as console, contextlib.ExitStack() as stack:
        stack.callback(console.kill)
        link = next(found[0] for line in console.stdout if (found := re.search(r"api/enter\S+", line)))
        for _, password in LOGINS.values():
            assert "confidential" not in seen_in_console(Page(port), password)
        (page := Page(port)).ask("GET", link)
        assert "confidential" in seen_in_console(page, None)


@pytest.mark.parametrize("login", LOGINS)
def test_proxy_ports_and_fan_out(deployment, login):
    def send(port, *words):
        return repr(call(deployment, port, LOGINS[login], *words))

    entry = deployment.entry
    for words in [("GET", FOREIGN), ("EVAL", "return redis.call('GET', KEYS[1])", 1, FOREIGN),
                  ("TS.MGET", "FILTER", "a=b")]:
        assert "confidential" not in send(entry.proxy_port, *words) + send(entry.port, *words)
    assert "public" in send(entry.proxy_port, "GET", OWN) or login not in ("password", "certificate")


def test_scrapes_through_a_sentinel(deployment):
    for sentinel in deployment.processes[2:]:
        connection = browser(deployment, sentinel.http_port).connect()
        connection.request("GET", f"/scrape?target={deployment.owner.address}")
        assert "redis_up 0" in connection.getresponse().read().decode()
        connection.request("GET", f"/scrape?target={deployment.owner.address}",
                           headers={"Authorization": "Basic ZGVmYXVsdDphZG1pbi1zZWNyZXQ="})
        assert "redis_up 1" in connection.getresponse().read().decode()
        assert json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS"))["shards"]


def test_migrate_by_a_restricted_user_does_not_use_the_certificate(deployment, folder):
    target = member(folder, deployment.authority, "--requirepass", "admin-secret", "--cluster-enabled", "no").start()
    try:
        migrate = ["MIGRATE", HOST, target.port, OWN, 0, 5000, "COPY", "REPLACE"]
        for more in ([], ["AUTH", "guess"]):
            assert call(deployment, deployment.owner.port, LOGINS["password"], *migrate, *more) != b"OK"
        assert "WRONGPASS" in call(deployment, deployment.owner.port, ("member", None), *migrate, "AUTH", "guess")
        assert target.call("DBSIZE") == 0
        assert deployment.owner.call(*migrate) and target.call("DBSIZE") == 1
    finally:
        target.kill()


def test_migrate_by_a_restricted_user_does_not_use_an_earlier_login(start_node):
    source, target = start_node(*USERS), start_node("--requirepass", "admin-secret")
    source.call("SET", OWN, 1)
    migrate, app = ["MIGRATE", HOST, target.port, OWN, 0, 5000, "COPY"], {"username": "app", "password": "app-secret"}
    for login in ({}, app):
        assert source.call(*migrate, "REPLACE", "AUTH", "admin-secret", **login)
        with pytest.raises(redis.ResponseError, match="NOAUTH"):
            source.call(*migrate, "REPLACE", **app)
