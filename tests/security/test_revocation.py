"""A user or password that an operator has revoked opens nothing, also after a restart."""

import contextlib
import json

import pytest
import redis

from support import harness
from support.harness import eventually, run_binary
from support.secured import passwords


def accepts(process, user, password):
    with contextlib.suppress(redis.AuthenticationError):
        return process.call("PING", username=user, password=password)
    return False


def restart(process):
    process.kill()
    process.start()


@pytest.fixture
def group(tmp_path):
    group = harness.PlainGroup(tmp_path, nodes=2, sentinel_count=1)
    yield group
    group.kill()
    harness.assert_no_panic(group.nodes + group.sentinels)


def test_an_edited_file_changes_the_users_of_all_nodes(group):
    def configure(node, password, users):
        (node.folder / "conf").write_text(f"requirepass {password}\nmasterauth {password}\n{users}")

    def use(password):
        for node in group.nodes:
            node.client_options["password"] = password

    for node in group.nodes:
        configure(node, "old", "user contractor on >a\nuser app on >one ~* +@all\n")
        node.command.insert(2, str(node.folder / "conf"))
    group.sentinels[0].command += ["--masterauth", "old"]
    use("old")
    master = group.start().wait_settled()
    (replica,) = (node for node in group.nodes if node is not master)
    master.call("ACL", "SETUSER", "app", "-flushall")
    master.call("ACL", "SETUSER", "metrics", "on", ">m", "+ping")
    eventually(lambda: accepts(replica, "metrics", "m"), "the new user")

    configure(replica, "new", "user app on >two ~* +@all\n")
    restart(replica)
    assert not accepts(replica, "default", "old")
    eventually(lambda: accepts(master, "default", "new"), "the new password")
    use("new")
    for node in group.nodes:
        assert node.call("ACL", "USERS") == ["app", "default", "metrics"]
        assert [accepts(node, "app", word) for word in ("one", "two")] == [False, True]
        assert "-flushall" in node.call("ACL", "LIST")[0], "the file has changed only the password"
    eventually(lambda: master.client().config_get("masterauth") == {"masterauth": "new"}, "the members' login")

    # A file that the node has written itself is no edit, however outdated. A line removed from it is one.
    master.call("ACL", "SETUSER", "gone", "on")
    eventually(lambda: "gone" in replica.call("ACL", "USERS"), "the user")
    replica.call("CONFIG", "REWRITE")
    replica.call("ACL", "DELUSER", "gone")
    lines = (replica.folder / "conf").read_text().splitlines(keepends=True)
    (replica.folder / "conf").write_text("".join(line for line in lines if not line.startswith("user metrics")))
    restart(replica)
    eventually(lambda: master.call("ACL", "USERS") == ["app", "default"], "the removal")


def test_the_sentinels_end_a_shared_password(tmp_path):
    group = harness.PlainGroup(tmp_path, nodes=1, options=passwords("old"), sentinel_options=passwords("old"))
    for process in group.sentinels + group.nodes:
        process.client_options["password"] = "old"

    def rotate(*more):
        return run_binary(
            "cluster", "password", "--new-pass", "new", "--pass", "old", "--cluster", group.nodes[0].address, *more
        )

    def accepted(process):
        return [word for word in ("old", "new") if accepts(process, "default", word)]

    try:
        group.start().wait_settled()
        eventually(lambda: len(json.loads(group.nodes[0].call("SLOTWARD", "STATUS"))["sentinels"]) == 3, "sentinels")
        assert rotate()[0] == 0
        assert [accepted(sentinel) for sentinel in group.sentinels] == [["old", "new"]] * 3
        absent = group.sentinels[2]
        absent.kill()
        status, _, err = rotate("--end-old")
        assert status == 1 and f"may still accept it: {absent.address}" in err
        assert accepted(group.nodes[0]) == ["new"]
        absent.start()
        assert rotate("--end-old")[0] == 0
        # Its command line still has the old password.
        restart(absent)
        assert [accepted(sentinel) for sentinel in group.sentinels] == [["new"]] * 3
        absent.command += ["--requirepass", "third"]
        restart(absent)
        assert accepted(absent) == [] and accepts(absent, "default", "third")
    finally:
        group.kill()


def test_old_and_repeated_edits_undo_no_command(group):
    template = "user app on >one ~* +@all\nuser contractor on >a ~* +@all\n"

    def deploy(node, text):
        (node.folder / "conf").write_text(text)
        restart(node)
        group.wait_settled()
        # Follows any change that the restart has proposed.
        node.call("ACL", "SETUSER", "billing", "on")

    for node in group.nodes:
        (node.folder / "conf").write_text(template)
        node.command.insert(2, str(node.folder / "conf"))
    first, second = group.start().nodes
    group.wait_settled()
    first.call("ACL", "SETUSER", "billing", "on", ">b", "+ping")
    first.call("ACL", "DELUSER", "contractor")
    first.call("CONFIG", "REWRITE")
    restart(first)
    group.wait_settled()

    edited = template.replace(">one", ">two").replace("+@all", "+@all -flushall")
    deploy(first, edited)
    eventually(lambda: accepts(second, "app", "two"), "the edit")
    assert second.call("ACL", "USERS") == ["app", "billing", "default"] and accepts(second, "billing", "b")

    second.call("ACL", "SETUSER", "app", "resetpass", ">three", "-keys")
    expected = second.call("ACL", "LIST")
    deploy(second, edited)
    assert second.call("ACL", "LIST") == expected


def test_a_rotation_reaches_the_sentinels_that_log_in_to_the_nodes(start_node, tmp_path):
    node = start_node(*passwords("old"))
    node.client_options["password"] = "old"
    port, conf = harness.free_port(), tmp_path / "sentinel.conf"
    conf.write_text(f"port {port}\nsentinel monitor shop {harness.HOST} {node.port} 1\nsentinel auth-pass shop old\n")
    sentinel = harness.Process([harness.BINARY, "sentinel", conf, "--bind", harness.HOST], port, tmp_path / "sentinel")
    with contextlib.ExitStack() as stack:
        stack.callback(sentinel.start().kill)
        eventually(lambda: "cmd=slotward|recall" in node.call("CLIENT", "LIST"), "the adoption")
        status, _, err = run_binary("cluster", "password", "--new-pass", "new", "--pass", "old", "-u", node.address)
        assert status == 0, err
        assert "auth-pass shop new" in conf.read_text().replace('"', "")
