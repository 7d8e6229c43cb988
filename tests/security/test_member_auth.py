"""Nodes and sentinels authenticate to each other, also while passwords and certificates change."""

import datetime
import json
import shutil
import socket
import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from support import harness
from support.certificates import Authority
from support.harness import HOST, eventually
from support.resp import Connection
from support.secured import Secured, grpc_answers, passwords, writing

SENTINELS = {"inside the nodes": None, "same password": passwords("old"), "own password": ("--requirepass", "theirs"),
             "no password": ()}


def admitted(cluster, password):
    return {grpc_answers(port, password=password) for port in cluster.grpc_ports}


@pytest.mark.parametrize("sentinels", SENTINELS)
def test_the_password_of_the_nodes_protects_the_control_plane_and_rotates(folder, sentinels):
    with Secured(folder, "old", sentinels=SENTINELS[sentinels]) as cluster:
        cluster.start().wait_enforced()
        assert [admitted(cluster, word) for word in (None, "new", "old")] == [{False}, {False}, {True}]
        with writing(cluster, dict) as some_more:
            cluster.tool("password", "--new-pass", "new")
            cluster.use("new")
            some_more()
            cluster.tool("password", "--new-pass", "new", "--end-old")
            eventually(lambda: admitted(cluster, "old") == {False}, "the old password to be refused")
        assert admitted(cluster, "new") == {True}
        # All of them still have the old password in their settings.
        for process in cluster.processes:
            process.kill()
        cluster.processes[0].start()
        assert not grpc_answers(cluster.grpc_ports[0])
        for process in cluster.processes[1:]:
            process.start()
        cluster.wait_healthy()


def test_members_that_miss_a_rotation_return_and_new_ones_need_the_new_secret(folder, start_node):
    with Secured(folder, "pw", ("--cluster-secret", "first"), ("--cluster-secret", "first")) as cluster:
        cluster.start().wait_enforced()
        assert admitted(cluster, "pw") == {False}
        (away := cluster.sentinels[2]).kill()
        cluster.tool("config", "cluster-secret=second")
        eventually(lambda: admitted(cluster, "first") == {False}, "the old secret to be refused")
        away.start()
        eventually(lambda: admitted(cluster, "second") == {True}, "the sentinel to get the new keys")
        refused, welcome = (start_node(*cluster.joining, "--cluster-secret", word) for word in ("first", "second"))
        eventually(lambda: "authentication failed" in refused.log, "the cause in the log")
        eventually(lambda: [one["address"] for one in cluster.status()["unassigned"]] == [welcome.address], "one node")


@pytest.mark.parametrize("sentinels", [None, ("--protected-mode", "no")])
def test_a_first_password_fails_no_request(folder, sentinels):
    with Secured(folder, None, ("--protected-mode", "no"), sentinels) as cluster:
        assert "SERIOUS  the control plane is open" in cluster.start().tool("doctor", status=1)
        with writing(cluster, lambda: {"username": "default", "password": "new"}):
            for _ in range(2):
                cluster.tool("password", "--new-pass", "new")
            cluster.use("new")
            cluster.wait_enforced().reconnect_replicas()
        assert admitted(cluster, None) == {False}
        assert "control plane is open" not in cluster.tool("doctor", status=None)


def test_dead_members_do_not_keep_the_control_plane_open(folder):
    with Secured(folder, None, ("--protected-mode", "no"), ("--protected-mode", "no")) as cluster:
        cluster.start()
        dead = [cluster.sentinels[2], cluster.nodes[3]]
        for process in dead:
            process.kill()
        eventually(lambda: cluster.nodes[0].call("SLOTWARD", "SETTINGS", "SET", "cluster-secret", "first"), "a commit")
        eventually(lambda: not any(map(grpc_answers, cluster.grpc_ports[:2])), "enforcement")
        for process in dead:
            process.command += ["--cluster-secret", "first"]
            process.start()
        cluster.wait_enforced().wait_healthy()


def test_a_script_for_redis_sets_the_password_node_by_node(folder, start_node):
    with Secured(folder, "first", sentinels=(), sentinel_count=1) as cluster:
        cluster.start().tool("password", "--new-pass", "old")
        for node in cluster.nodes:
            node.call("CONFIG", "SET", "masterauth", "new", password="old")
            node.call("CONFIG", "SET", "requirepass", "new", password="old")
        cluster.use("new")
        cluster.nodes[3].kill()
        cluster.nodes[3].start()
        cluster.reconnect_replicas()
        later = start_node(*cluster.joining, "--masterauth", "new")
        eventually(lambda: later.call("PING", password="new"), "the password to become the cluster's", 90)
        assert all(b"WRONGPASS" in Connection(node.port).call("AUTH", "old") for node in [*cluster.nodes, later])


def test_a_process_at_the_address_of_a_member_is_sent_no_password(folder):
    with Secured(folder, "planted", sentinels=(), sentinel_count=1) as cluster:
        cluster.start().wait_enforced()
        cluster.nodes[3].kill()
        with socket.create_server((HOST, cluster.nodes[3].port)) as listener:
            listener.settimeout(0.2)

            def receive():
                cluster.nodes[0].call("PUBLISH", "c", "planted")
                peer, received = listener.accept()[0], b""
                while more := peer.recv(1 << 16):
                    received += more
                    peer.sendall(b"+OK\r\n")
                return received

            received = eventually(receive, "a request")
        assert b"IDENTIFY" in received and b"planted" not in received


def test_a_damaged_key_file_or_a_lost_log_does_not_turn_authentication_off(folder):
    with Secured(folder, "pw", sentinels=()) as cluster:
        sentinel = cluster.start().wait_enforced().sentinels[0]
        sentinel.kill()
        (sentinel.folder / "sentinel.keys").write_text("serial 1\n")
        assert sentinel.start(wait=False).process.wait(harness.DEADLINE_S) == 1 and "is damaged" in sentinel.log
        shutil.rmtree(sentinel.folder)
        sentinel.folder.mkdir()
        sentinel.start()
        eventually(lambda: "the peer lacks the cluster's" in cluster.nodes[0].log, "the node to refuse it")
        assert json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS"))["shards"] == []
        sentinel.kill()
        sentinel.command += ["--masterauth", "pw"]
        sentinel.start()
        eventually(lambda: json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS"))["shards"], "it to join")


def test_sentinels_adopt_a_master_as_a_user_of_their_own(tmp_path, start_node):
    master = start_node("--requirepass", "pw", "--user", "watch", "on", ">theirs", "&*", "+@all")
    port, file = harness.free_port(), tmp_path / "sentinel.conf"
    file.write_text(f"port {port}\nbind {HOST}\nsentinel monitor m {HOST} {master.port} 1\n"
                    "sentinel auth-user m watch\nsentinel auth-pass m theirs\n")
    sentinel = harness.Process([harness.BINARY, "sentinel", file], port, tmp_path).start()
    eventually(lambda: '"enforced"' in master.call("SLOTWARD", "STATUS", password="pw"), "the adoption")
    assert not grpc_answers(port + 1000)
    sentinel.kill()


def reissue(authority, name, seconds):
    """Replaces the certificate by one that expires after so many seconds, and returns that."""
    path, now = authority.issue(name)[0], datetime.datetime.now(datetime.UTC)
    old = x509.load_pem_x509_certificate(path.read_bytes())
    builder = (x509.CertificateBuilder().subject_name(old.subject).issuer_name(old.issuer)
               .public_key(old.public_key()).serial_number(x509.random_serial_number())
               .not_valid_before(old.not_valid_before_utc).not_valid_after(now + datetime.timedelta(seconds=seconds)))
    for extension in old.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    key = serialization.load_pem_private_key((authority.folder / "ca.key").read_bytes(), None)
    new = builder.sign(key, hashes.SHA256())
    path.with_suffix(".new").write_bytes(new.public_bytes(serialization.Encoding.PEM))
    path.with_suffix(".new").replace(path)
    return new


@pytest.mark.parametrize("external", [False, True])
def test_certificates_are_renewed_and_the_old_ones_expire_under_writes(tmp_path, external):
    authority = Authority(tmp_path / "authority")
    tls = [*authority.server_options(extensions="extendedKeyUsage=serverAuth"), "--tls-auth-clients", "no",
           "--tls-cluster", "yes", "--tls-replication", "yes", "--port", 0]
    with Secured(tmp_path, "pw", tls, (*tls, *passwords("pw")) if external else None) as cluster:
        cluster.tool_options = ["--tls", "--cacert", authority.trusted]
        for process in cluster.processes:
            process.command += ["--tls-port", str(process.port)]
            process.client_options |= {**authority.client_options(), "password": "pw"}
        reissue(authority, "server", 3600)
        findings = cluster.start().wait_enforced().tool("doctor", "--json", status=1)
        assert all(f":{port}" in findings for port in cluster.grpc_ports), findings

        def renew(seconds):
            new = reissue(authority, "server", seconds)
            pem = new.public_bytes(serialization.Encoding.PEM).decode()
            for port in cluster.grpc_ports + [process.port for process in cluster.processes]:
                eventually(lambda: ssl.get_server_certificate((HOST, port)) == pem, f"the new certificate on {port}")
            return new.not_valid_after_utc.timestamp()

        # Each write costs a TLS handshake.
        with writing(cluster, dict, pause_s=0.1):
            old_end, new_end = renew(15), renew(25 * 86400)
            eventually(lambda: datetime.datetime.now().timestamp() > old_end + 1, "the old certificate to expire")
            cluster.nodes[3].stop()
            cluster.nodes[3].start()
            cluster.reconnect_replicas()
        assert {one.info("server")["slotward_tls_certificate_expires"] for one in cluster.processes} == {new_end}
        assert "certificate" not in cluster.tool("doctor", status=None)
