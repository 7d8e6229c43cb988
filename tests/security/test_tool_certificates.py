"""How the tools verify a server, and which certificates `doctor` and the metrics watch."""

import pathlib
import time

import pytest

from support import certificates, harness
from support.harness import HOST, eventually, free_port, run_binary

SYSTEM_BUNDLE = pathlib.Path("/etc/ssl/certs/ca-certificates.crt")
# The extensions of a server's certificate, by its common name.
SERVERS = {"right": f"subjectAltName=IP:{HOST}", "wrong": "subjectAltName=DNS:elsewhere", "nameless": "",
           HOST: "subjectAltName=URI:spiffe://tests/node"}


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return certificates.Authority(tmp_path_factory.mktemp("tls"))


@pytest.mark.parametrize("name", SERVERS)
def test_host_names_are_verified_unless_the_ca_is_private(name, authority, start_node, tmp_path):
    port = free_port()
    node = start_node(*authority.server_options(name, extensions=SERVERS[name]), "--tls-port", port,
                      "--tls-auth-clients", "no", "--requirepass", "secret")
    (bundle := tmp_path / "bundle.crt").write_text(SYSTEM_BUNDLE.read_text() + authority.trusted.read_text())
    system, has_name = {"SSL_CERT_FILE": str(authority.trusted)}, name in ("right", HOST)

    def logins():
        return node.client(password="secret").info("commandstats")["cmdstat_auth"]["calls"]

    for options, environment, is_accepted in [
        ([], {}, False),
        ([], system, has_name),
        (["--sni", "elsewhere"], system, name == "wrong"),
        (["--verify-hostname", "no"], system, True),
        (["--cacert", bundle], {}, has_name),
        (["--cacert", authority.trusted], {}, True),
        (["--cacert", authority.trusted, "--verify-hostname", "yes"], {}, has_name),
    ]:
        # One tool with blocking connections, and one with asynchronous ones.
        for tool in (["backup", tmp_path / f"store-{time.time()}"], ["export"]):
            before = logins()
            status, _, err = run_binary(*tool, "--cluster", f"{HOST}:{port}", "--tls", "--pass", "secret", *options,
                                        environment=environment)
            assert (status == 0, logins() > before + 1) == (is_accepted, is_accepted), (options, tool, err)


def test_the_certificate_of_region_port_is_watched(authority, start_node):
    certificate, key = authority.issue("region", days=2)
    region_port = free_port()
    node = start_node("--cluster-enabled", "yes", "--region-port", region_port, "--region-cert-file", certificate,
                      "--region-key-file", key, "--region-ca-cert-file", authority.trusted)
    assert node.info("server")["slotward_tls_certificate_expires"] < time.time() + 3 * 86_400
    _, out, _ = run_binary("doctor", "--cluster", node.address)
    assert "expires within a week" in out and f"{HOST}:{region_port}" in out

    for old, new in zip((certificate, key), authority.issue("renewed", days=20), strict=True):
        new.replace(old)
    eventually(lambda: node.info("server")["slotward_tls_certificate_expires"] > time.time() + 19 * 86_400, "a reload")


def test_a_root_that_expires_before_its_intermediate_is_watched(authority, start_node, tmp_path):
    middle = certificates.Authority(tmp_path)
    issued = authority.issue("middle", extensions="basicConstraints=critical,CA:TRUE", days=365)
    for source, name in zip(issued, ("ca.crt", "ca.key"), strict=True):
        (tmp_path / name).write_text(source.read_text())
    options = middle.server_options(days=365)
    middle.trusted.write_text(middle.trusted.read_text() + authority.trusted.read_text())
    node = start_node(*options, "--tls-port", free_port())
    assert node.info("server")["slotward_tls_certificate_expires"] < time.time() + 31 * 86_400


def test_doctor_asks_sentinels_for_their_certificates(authority, start_node, folder):
    (sentinel,) = harness.sentinels(folder, 1, *authority.server_options("ending", days=2), "--tls-port", free_port())
    try:
        node = start_node("--sentinels", sentinel.start().address)
        out = run_binary("doctor", "--cluster", node.address)[1]
        assert sentinel.address in out.partition("expires within a week")[2], out
    finally:
        sentinel.kill()


def test_region_port_refuses_the_ca_of_the_clients(authority, tmp_path):
    certificate, key = authority.issue("region")
    status, out, err = run_binary("server", "--port", 0, "--dir", tmp_path, "--tls-port", free_port(),
                                  *authority.server_options(), "--region-port", free_port(),
                                  "--region-cert-file", certificate, "--region-key-file", key,
                                  "--region-ca-cert-file", authority.trusted, timeout_s=20)
    assert status != 0 and "give the regions a CA of their own" in out + err
