"""At default settings, secrets and names reach only those whom they are meant for."""

import contextlib
import hashlib
import os
import pty
import subprocess

import pytest

from support import harness, netns
from support.harness import HOST, eventually, free_port, run_binary
from support.machines import Machines
from support.resp import Connection, Status
from support.tls_group import Relay, tls_group


@pytest.fixture
def started():
    """Starts processes, and kills them at the end."""
    with contextlib.ExitStack() as stack:

        def start(process):
            stack.callback(process.kill)
            return process.start()

        yield start


@pytest.mark.parametrize("blocks_tls", [False, True])
def test_grpc_uses_tls_if_replication_does(tmp_path, started, blocks_tls):
    group = tls_group(tmp_path, "pw", nodes=1, sentinel_count=1)
    sentinel = started(group.sentinels[0])
    node = group.nodes[0]
    with Relay(sentinel.port + 1000, blocks_tls) as relay:
        node.command[node.command.index("--sentinels") + 1] = f"{sentinel.address}@{relay.port}"
        started(node)
        if blocks_tls:
            # Each fallback ends with the two nonces of the handshake.
            eventually(lambda: len(relay.streams) >= 6, "several attempts")
            assert max(map(len, relay.streams)) <= 40
            return
        group.wait_settled().call("ACL", "SETUSER", "app", ">secret")
        digest = hashlib.sha256(b"secret").hexdigest().encode()
        assert {stream[0] for stream in relay.streams if stream} == {0x16}
        assert not any(digest in stream for stream in relay.streams)


def test_an_empty_variable_leaves_the_file_in_effect(tmp_path, started):
    node = harness.node(tmp_path)
    (tmp_path / "conf").write_text("requirepass a\nmasterauth b\nsave 60 1\nuser app on\n")
    node.command.insert(2, str(tmp_path / "conf"))
    node.environment = {f"SLOTWARD_{name}": "" for name in ("REQUIREPASS", "MASTERAUTH", "SAVE", "USER")}
    client = started(node).client(password="a")
    assert client.config_get("masterauth", "save") == {"masterauth": "b", "save": "60 1"}
    assert client.acl_users() == ["app", "default"]
    node.kill()
    node.environment = {"SLOTWARD_SAVE": '""'}
    assert node.start().client(password="a").config_get("save") == {"save": ""}


@pytest.mark.parametrize("is_proxied", [False, True])
def test_broadcasts_name_only_readable_keys(tmp_path, started, is_proxied):
    if is_proxied:
        port = free_port()
        entry = started(harness.node(tmp_path, "--cluster-enabled", "yes", "--proxy-port", port))
        owner = started(harness.node(tmp_path, "--cluster-enabled", "yes"))
        harness.join([entry, owner])
    else:
        entry = owner = started(harness.node(tmp_path))
        port = entry.port

    # The second node of the cluster owns the slot of {a}.
    entry.call("ACL", "SETUSER", "tenant", "on", ">pw", "~{a}a*", "%W~{a}written", "+@all")
    with contextlib.closing(Connection(port)) as tenant:
        tenant.call("HELLO", 3, "AUTH", "tenant", "pw")
        assert tenant.call("CLIENT", "TRACKING", "ON", "BCAST") == Status(b"OK")
        owner.call("SET", "{a}session", 1)
        owner.call("MSET", "{a}a1", 1, "{a}b1", 1, "{a}written", 1)
        assert tenant.read()[1] == [b"invalidate", [b"{a}a1"]]
        entry.call("ACL", "SETUSER", "tenant", "resetkeys", "~{a}b*")
        owner.call("MSET", "{a}a2", 1, "{a}b2", 1)
        assert tenant.read()[1] == [b"invalidate", [b"{a}b2"]]
        entry.call("ACL", "SETUSER", "tenant", "db=0")
        if not is_proxied:
            owner.call("SET", "{a}b3", 1, db=1)
        owner.call("SET", "{a}b4", 1)
        assert tenant.read()[1] == [b"invalidate", ("null",) if is_proxied else [b"{a}b4"]]


@pytest.mark.privileged
@pytest.mark.skipif(netns.why_not() is not None, reason="needs network namespaces")
def test_protected_mode_lets_other_hosts_only_query_a_sentinel(tmp_path, started):
    with Machines(tmp_path) as machines:
        own, other = (machines[f"10.0.0.{number}"].namespace for number in (1, 9))
        with netns.inside(own):
            command = [harness.BINARY, "sentinel", "--sentinel", "monitor", "m", HOST, 1, 2]
            started(harness.Process(command, 26379, tmp_path / "s"))
            local = Connection(26379)
        with netns.inside(other):
            remote = Connection(26379, "10.0.0.1")
        assert remote.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m") == [HOST.encode(), b"1"]
        remote.call("RESET")
        for command in ("SENTINEL REMOVE m", "SENTINEL FAILOVER m", "ACL SETUSER x", "PUBLISH a b", "SHUTDOWN"):
            assert remote.call(*command.split()).startswith(b"DENIED"), command
        local.call("ACL", "SETUSER", "default", ">pw")
        remote.call("AUTH", "pw")
        assert remote.call("ACL", "USERS") == [b"default"]


def test_the_password_prompt_needs_no_program_to_turn_off_the_echo(tmp_path, started):
    node = started(harness.node(tmp_path))
    terminal, device = pty.openpty()
    command = [harness.BINARY, "cluster", "password", "--cluster", node.address]
    with subprocess.Popen(command, stdin=device, stdout=device, stderr=device, env={"PATH": str(tmp_path)}) as tool:
        os.close(device)
        shown = b""
        while b"New password: " not in shown:
            shown += os.read(terminal, 1024)
        os.write(terminal, b"typed-secret\n")
        with contextlib.suppress(OSError):
            while True:
                shown += os.read(terminal, 1024)
    os.close(terminal)
    assert tool.returncode == 0 and b"typed-secret" not in shown
    assert node.call("PING", password="typed-secret")


def test_clients_cannot_write_control_characters_to_the_log_or_the_history(tmp_path, started):
    group = harness.PlainGroup(tmp_path, nodes=1, sentinel_count=1)
    started(group.sentinels[0])
    node = started(group.nodes[0])
    group.wait_settled().call("EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", 0, "first\nsecond\r")
    eventually(lambda: "second" in node.log, "the line")
    assert "first\\nsecond\\r" in node.log
    name = "ann\x1b[2J\x9b"
    node.call("ACL", "SETUSER", name, "on", ">pw", "+@all")
    node.call("ACL", "SETUSER", "other", username=name, password="pw")

    def history():
        return run_binary("cluster", "history", "--cluster", node.address)[1]

    eventually(lambda: "by ann" in history(), "the event")
    assert not {"\x1b", "\x9b"} & set(history() + node.log)
