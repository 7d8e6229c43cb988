"""Profiles, URLs, and the errors for wrong connection options."""

import concurrent.futures
import contextlib
import os
import subprocess
import termios

import pytest

from support import harness
from support.certificates import Authority
from support.harness import BINARY, HOST, free_port, run_binary


@pytest.fixture
def profiles(tmp_path, monkeypatch):
    monkeypatch.setenv("SLOTWARD_PROFILES_FILE", str(tmp_path / "profiles.yaml"))
    return tmp_path / "profiles.yaml"


@pytest.fixture
def node(profiles, start_node):
    node = start_node()
    node.call("CONFIG", "SET", "requirepass", "1.50")
    return node


def succeeds(*words, **environment):
    status, out, error = run_binary(*words, environment=environment)
    assert status == 0, error
    return out


def fails(*words, **environment):
    status, _, error = run_binary(*words, environment=environment)
    assert status != 0
    return error


def test_options_override_the_environment_which_overrides_the_profile(profiles, node):
    profiles.write_text(f"# mine\nprofiles:\n  a:\n    cluster: {node.address}\n    pass: 1.50\n")
    assert node.address in succeeds("status", "--profile", "a")
    succeeds("export", SLOTWARD_PROFILE="a")
    succeeds("profile", "use", "a")
    assert "# mine" in profiles.read_text()
    assert "WRONGPASS" in fails("status", SLOTWARD_CLI_PASS="1.5")
    succeeds("status", "--pass", "1.50", SLOTWARD_CLI_PASS_FILE="missing")
    succeeds("status", "--cluster", f"redis://:1%2E50@{node.address}", REDISCLI_AUTH="other")
    succeeds("status", SLOTWARD_CLI_CLUSTER=f"redis://:1.50@{node.address}", REDISCLI_AUTH="other")
    # The default profile applies neither to another cluster nor to a destructive command.
    assert "NOAUTH" in fails("status", "--cluster", node.address)
    assert "no nodes specified" in fails("cluster", "form")


def test_profile_commands_keep_passwords_private(profiles, node):
    succeeds("profile", "set", "a", "--cluster", f"redis://:1.50@{node.address}")
    succeeds("profile", "set", "a", "--user", "default")
    succeeds("export", "--profile", "a")
    listed = succeeds("profile", "list")
    assert node.address in listed and "1.50" not in listed and profiles.stat().st_mode & 0o777 == 0o600
    succeeds("profile", "remove", "a")
    assert "has no profile" in fails("export", "--profile", "a")
    profiles.write_text("profiles: {a: 'redis://:1.50@localhost'}")
    assert "line 1" in (error := fails("profile", "list")) and "1.50" not in error


def test_concurrent_changes_are_kept_and_a_url_replaces_the_profile(profiles):
    succeeds("profile", "set", 0, "--cluster", f"rediss://:old@{HOST}:1/3")
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda name: succeeds("profile", "set", name, "--cluster", f"redis://{HOST}:2"), range(6)))
    assert profiles.read_text().count(f"{HOST}:2") == 6 and "tls" not in profiles.read_text()


@pytest.mark.parametrize(("line", "cause"), [
    ("    tsl: true", "line 4"), ("    pass: #x", "quotes"), ("    tls: maybe", "true or false"), ("  a: {}", "twice"),
])
def test_invalid_profiles_name_the_cause(profiles, line, cause):
    profiles.write_text(f"profiles:\n  a:\n    cluster: {HOST}:{free_port()}\n{line}\n")
    error = fails("status", "--profile", "a")
    assert cause in error and str(profiles) in error


def test_errors_name_the_wrong_option(start_node, folder):
    authority, port = Authority(folder), free_port()
    node = start_node("--tls-port", port, *authority.server_options())
    node.call("CONFIG", "SET", "requirepass", "secret")
    for command in (["status"], ["doctor"], ["top", "--once"], ["cluster", "history"], ["export"]):
        for options, cause in [
            ([node.address], "--pass"),
            ([node.address, "--pass", "wrong"], "Check the user name and the password"),
            ([f"{HOST}:{port}"], "add --tls"),
            ([f"rediss://{HOST}:{port}", "--cacert", authority.trusted], "--cert and --key"),
            ([node.address, "--tls", "--insecure"], "without --tls"),
        ]:
            error = fails(*command, "--cluster", *options)
            assert cause in error and "HOST:PORT" not in error, (command, error)


def on_terminal(*words):
    (reader, terminal), out = os.openpty(), b""
    termios.tcsetwinsize(terminal, (24, 80))
    # The end of the output is an I/O error.
    with subprocess.Popen([BINARY, *words], stdout=terminal), contextlib.suppress(OSError):
        os.close(terminal)
        while chunk := os.read(reader, 4096):
            out += chunk
    os.close(reader)
    return out.decode()


def test_tables_fit_80_columns(shared_cluster):
    for command in (["status"], ["top", "--once"]):
        out = on_terminal(*command, "--cluster", shared_cluster.nodes[0].address)
        assert max(map(len, out.splitlines())) <= 80 and all(node.address in out for node in shared_cluster.nodes)


def test_an_address_without_a_port_is_explained(profiles):
    for command in (["status"], ["doctor"], ["top", "--once"], ["cluster", "history"], ["export"]):
        assert "expected HOST:PORT" in fails(*command, "--cluster", HOST), command


@pytest.fixture(scope="module")
def group(tmp_path_factory):
    """A master, two replicas and one sentinel, for tests that only read."""
    group = harness.PlainGroup(tmp_path_factory.mktemp("group"), sentinel_count=1)
    try:
        group.start().wait_settled()
        yield group
    finally:
        group.kill()
        harness.assert_no_panic(group.sentinels + group.nodes)


def test_sentinel_of_a_group_is_not_taken_for_an_empty_cluster(group):
    for command in (["doctor"], ["top", "--once"]):
        assert "specify a data node" in fails(*command, "--cluster", group.sentinels[0].address)


def test_doctor_finds_the_nodes_as_status_does(group):
    _, out, error = run_binary("doctor", "--sentinels", group.sentinels[0].address)
    assert f"{len(group.nodes)} nodes checked" in out, out + error
