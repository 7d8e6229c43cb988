"""Secrets from the environment, or from the files that it names, are neither saved nor overridden."""

import contextlib
import hashlib

import pytest
import redis

from support import harness
from support.harness import HOST, eventually, run_binary
from support.secured import Secured

NAMES = ["REQUIREPASS", "MASTERAUTH", "CLUSTER_SECRET"]


def accepted(process, *passwords):
    def logs_in(password):
        with contextlib.suppress(redis.AuthenticationError):
            return process.call("PING", password=password)
    return [password for password in passwords if logs_in(password)]


def restart(process):
    process.kill()
    process.start()


@pytest.fixture
def secret(tmp_path):
    (path := tmp_path / "secret").write_text("first-secret\n")
    return path


@pytest.fixture
def start(tmp_path, secret):
    """Starts a node or a sentinel from `tmp_path/conf`, with all its secrets in one file."""
    with contextlib.ExitStack() as stack:
        def start(role, text, environment=None):
            port = harness.free_port()
            (tmp_path / "conf").write_text(f"port {port}\nbind {HOST}\n{text}\n")
            process = harness.Process([harness.BINARY, role, tmp_path / "conf"], port, tmp_path / "data")
            process.environment = {f"SLOTWARD_{name}_FILE": str(secret) for name in NAMES} | (environment or {})
            stack.callback(process.kill)
            return process.start()
        yield start


@pytest.mark.parametrize("users", ["user app on >one", "aclfile ../users.acl", "user default on nopass +@all"])
def test_a_changed_file_replaces_a_saved_password(start, secret, tmp_path, users):
    (tmp_path / "users.acl").write_text("user app on >one\n")
    node = start("server", users)
    node.call("ACL", "SETUSER", "app", "on", ">one", password="first-secret")
    status, out, err = run_binary("cluster", "password", "app", "--new-pass", "two", "--cluster", node.address,
                                  "--pass-file", secret)
    assert status == 0 and "has rewritten" in out + err
    saved = (tmp_path / "conf").read_text()
    assert "first-secret" not in saved
    assert "nopass" in users or hashlib.sha256(b"first-secret").hexdigest() not in saved
    secret.write_text("second-secret\n")
    restart(node)
    if "aclfile" in users:
        node.call("ACL", "LOAD", password="second-secret")
    assert accepted(node, "first-secret", "second-secret") == ["second-secret"]
    assert node.call("AUTH", "app", "two", password="second-secret")


def test_a_rotation_survives_restarts(start, secret):
    node = start("server", "")
    words = ["cluster", "password", "--new-pass", "second-secret", "--cluster", node.address, "--pass-file", secret]
    status, out, err = run_binary(*words)
    assert status == 0 and "put the new password there" in out + err
    for text in ("first-secret", "second-secret"):
        secret.write_text(text)
        restart(node)
        assert len(accepted(node, "first-secret", "second-secret")) == 2
    assert run_binary(*words, "--end-old")[0] == 0
    restart(node)
    assert accepted(node, "first-secret", "second-secret") == ["second-secret"]


def test_a_user_from_the_environment_is_not_saved(start, tmp_path):
    node = start("server", "", {"SLOTWARD_USER": "app on >one"})
    node.call("CONFIG", "REWRITE", password="first-secret")
    assert "user" not in (tmp_path / "conf").read_text().replace(str(tmp_path), "")
    restart(node)


def test_a_sentinel_follows_its_file(start, secret, tmp_path):
    monitor = f"sentinel monitor m {HOST} {harness.free_port()} 1"
    sentinel = start("sentinel", monitor, {"SLOTWARD_SENTINEL": "auth-pass m first-secret"})
    sentinel.call("ACL", "SETUSER", "app", "on", ">one", password="first-secret")
    sentinel.call("SENTINEL", "FLUSHCONFIG", password="first-secret")
    assert "first-secret" not in (tmp_path / "conf").read_text()
    secret.write_text("second-secret\n")
    restart(sentinel)
    assert accepted(sentinel, "first-secret", "second-secret") == ["second-secret"]


def test_in_a_cluster_the_more_recent_change_wins(tmp_path, secret):
    passwords = ["first-secret", "second-secret", "third-secret", "passing-secret"]
    with Secured(tmp_path, None) as cluster:
        for node in cluster.nodes:
            node.environment = {f"SLOTWARD_{name}_FILE": str(secret) for name in NAMES[:2]}
        cluster.use(passwords[0])
        cluster.start()

        def settle_on(password):
            cluster.use(password)
            for node in cluster.nodes:
                eventually(lambda node=node: accepted(node, *passwords) == [password], f"{password} on {node.port}")
                eventually(lambda node=node: password in node.client().config_get("masterauth").values(), "logins")
            cluster.reconnect_replicas()

        # The file is out of date, and must not bring the revoked password back.
        for password in (passwords[3], passwords[1]):
            for more in ([], ["--end-old"]):
                cluster.tool("password", "--new-pass", password, *more)
            cluster.use(password)
        secret.write_text(passwords[3])
        restart(cluster.nodes[3])
        settle_on(passwords[1])
        assert "requirepass is not valid" in cluster.nodes[3].log

        # A wrong `masterauth` stays on its node, which records it once it has had the chance to propagate it.
        node, environment = cluster.nodes[3], cluster.nodes[3].environment
        node.environment = {"SLOTWARD_REQUIREPASS_FILE": str(secret), "SLOTWARD_MASTERAUTH": "typo"}
        restart(node)
        record = node.folder / f"slotward-secrets-{node.port}"
        eventually(lambda: hashlib.sha256(b"typo").hexdigest() in record.read_text(), "the record")
        assert b"typo" not in (node.folder / f"slotward-settings-{node.port}.conf").read_bytes()
        node.environment = environment

        secret.write_text(passwords[2])
        restart(cluster.nodes[3])
        assert accepted(cluster.nodes[3], *passwords) == [passwords[2]]
        settle_on(passwords[2])


def test_a_cluster_moves_its_password_into_the_environment(tmp_path):
    with Secured(tmp_path, "first-secret") as cluster:
        cluster.start().nodes[0].call("ACL", "SETUSER", "app")
        node = cluster.nodes[3]
        eventually(lambda: "app" in node.call("ACL", "USERS"), "cluster-wide users")
        # Without the record, the next start could not tell that the password is new.
        assert (node.folder / f"slotward-secrets-{node.port}").exists()
        node.command = node.command[:node.command.index("--requirepass")]
        node.environment = {"SLOTWARD_REQUIREPASS": "second-secret"}
        restart(node)
        cluster.use("second-secret")
        eventually(lambda: all(accepted(one, "second-secret") for one in cluster.nodes), "the new password")
        cluster.reconnect_replicas()
