"""Files change while a node or a tool runs."""

import shutil

from support import harness
from support.certificates import Authority
from support.following import Following
from support.harness import BINARY, HOST, eventually, free_port
from support.recovery import run, wipe


def test_a_password_change_keeps_edits_that_wait_for_a_restart(tmp_path):
    port, file = free_port(), tmp_path / "slotward.conf"
    file.write_text(f"port {port}\nbind {HOST}\nuser app on >first ~* +@all\nzone old\nmaxclients 100\n")
    node = harness.Process([BINARY, "server", file], port, tmp_path / "data").start()
    try:
        file.write_text(file.read_text().replace("zone old", "zone new").replace("maxclients 100", "maxclients 200"))
        run("cluster", "password", "app", "--new-pass", "second", "--cluster", node.address)
        file.write_text(edited := file.read_text() + "user pending on nopass +ping\n")
        assert "edits that wait" in run("cluster", "password", "app", "--new-pass", "third", "--cluster", node.address)
        assert file.read_text() == edited
        node.kill()
        assert node.start().call("ACL", "WHOAMI", username="app", password="second") == "app"
        assert node.client().config_get("zone", "maxclients") == {"zone": "new", "maxclients": "200"}
    finally:
        node.kill()


def test_a_node_without_its_directory_rejoins_after_a_password_change(tmp_path):
    cluster = harness.Cluster(tmp_path, masters=1, sentinel_count=1, sentinel_options=["--masterauth", "old"])
    for node in cluster.nodes:
        (file := tmp_path / f"{node.port}.conf").write_text("requirepass old\nmasterauth old\n")
        node.command.insert(2, str(file))
    master, replica = cluster.nodes
    try:
        cluster.start()
        run("cluster", "create", "--masters", 1, master.address, replica.address, "--pass", "old")
        for step in (["--pass", "old"], ["--pass", "new", "--end-old"]):
            run("cluster", "password", "default", "--new-pass", "new", *step, "--cluster", master.address)
        assert "masterauth new" in file.read_text().replace('"', "")
        master.call("SET", "key", "value", password="new")
        wipe(replica)
        replica.start()
        eventually(lambda: replica.call("DBSIZE", password="new") == 1, "the replica to sync")
    finally:
        cluster.kill()


def test_a_continuous_backup_follows_a_rotation_of_the_authority(tmp_path):
    old, new, port = Authority(tmp_path / "old"), Authority(tmp_path / "new"), free_port()
    node = harness.node(tmp_path, *old.server_options(), "--tls-auth-clients", "no", "--tls-port", port, "--port", 0,
                        port=port)
    node.client_options = old.client_options()
    trusted = shutil.copy(old.trusted, tmp_path / "trusted.crt")
    try:
        with Following(tmp_path / "store", node.start(), "--tls", "--cacert", trusted) as following:
            following.catch_up()
            trusted.write_text(old.trusted.read_text() + new.trusted.read_text())
            for source, target in zip(new.issue("server"), old.issue("server"), strict=True):
                shutil.copy(source, target)
            node.client_options = new.client_options()
            eventually(lambda: node.call("CLIENT", "KILL", "TYPE", "replica"), "the new certificate")
            node.call("SET", "after", "rotation")
            following.catch_up()
    finally:
        node.kill()
