"""The tools reach a cluster whose certificates have host names, and no IP addresses."""

import pytest

from support import harness
from support.certificates import Authority
from support.harness import HOST, eventually


def cluster(start, authority, name, *options, second_name=None):
    """Two masters with TLS. Returns them, and the TLS port of the first."""
    ports = [harness.free_port() for _ in range(2)]
    nodes = [start("--cluster-enabled", "yes", "--tls-port", port, "--tls-cluster", "yes", "--tls-auth-clients", "no",
                   "--cluster-port", harness.free_port(), *options,
                   *(("--cluster-announce-hostname", own) if second_name else ()),
                   *authority.server_options(own, extensions=f"subjectAltName=DNS:{own}"))
             for port, own in zip(ports, (name, second_name or name))]
    for node, first in zip(nodes, (0, 8192)):
        node.call("CLUSTER", "ADDSLOTSRANGE", first, first + 8191)
    bus_port = nodes[1].call("CONFIG", "GET", "cluster-port")[1]
    nodes[0].call("CLUSTER", "MEET", HOST, ports[1], bus_port)
    eventually(lambda: all("state:ok" in node.text("CLUSTER", "INFO") for node in nodes), "the cluster")
    for node, key in zip(nodes, "ba"):
        node.call("SET", key, 1)
    return ports[0]


@pytest.mark.parametrize("options", [
    (),
    ("--cluster-announce-hostname", "localhost", "--cluster-preferred-endpoint-type", "hostname"),
], ids=["the seed's name", "announced names"])
def test_data_is_read_from_every_master(options, folder, start_peer, start_node):
    authority = Authority(f"{folder}/ca")
    port = cluster(lambda *words: start_peer("redis-7.0", *words), authority, "localhost", *options)
    url, target = f"rediss://localhost:{port}", start_node()
    dry_run = "migrate", "--from", url, "--to", target.address, "--scratch", folder, "--dry-run"
    for arguments, expected in [(dry_run, "Keys: 2"),
                                (("export", "--cluster", url), '"a"'),
                                (("backup", f"{folder}/backup", "--cluster", url), "2 shards")]:
        status, out, error = harness.run_binary(*arguments, environment={"SSL_CERT_FILE": str(authority.trusted)})
        assert status == 0 and expected in out + error, out + error


def test_announced_names_are_accepted_from_nodes_that_are_reached_by_address(folder, start_peer):
    authority = Authority(f"{folder}/ca")
    port = cluster(lambda *words: start_peer("redis-7.0", *words), authority, "localhost", second_name="second.test")
    for command, expected in ("export", '"a"'), ("status", "shard-2"):
        status, out, error = harness.run_binary(command, "--cluster", f"rediss://localhost:{port}",
                                                environment={"SSL_CERT_FILE": str(authority.trusted)})
        assert expected in out and "failed" not in out and "not valid" not in error, (status, out, error)


def test_a_certificate_for_another_name_is_refused(folder, start_peer):
    authority = Authority(f"{folder}/ca")
    port = cluster(lambda *words: start_peer("redis-7.0", *words), authority, "elsewhere",
                   "--cluster-announce-hostname", "elsewhere")
    for host in "localhost", HOST:
        status, _, error = harness.run_binary("export", "--cluster", f"rediss://{host}:{port}",
                                              environment={"SSL_CERT_FILE": str(authority.trusted)})
        assert status != 0 and "not valid for name" in error, error


def test_a_system_without_certificates_has_the_built_in_ones(folder, start_peer):
    authority, port = Authority(f"{folder}/ca"), harness.free_port()
    start_peer("redis-7.0", "--tls-port", port, *authority.server_options())
    nothing = {"SSL_CERT_FILE": f"{folder}/none", "SSL_CERT_DIR": f"{folder}/none"}
    _, _, error = harness.run_binary("export", "--cluster", f"rediss://localhost:{port}", environment=nothing)
    assert "UnknownIssuer" in error
