"""Files and values as people, editors and tools write them: either what was meant is in force, or the start says
why not."""

import subprocess

import pytest
import redis

from security.test_tls import shown_certificate
from support import harness
from support.certificates import Authority
from support.harness import BINARY, HOST, Process, eventually, free_port, node, run_binary

PASSWORD = b"gr\xf6\xdfe"


def server_of(folder, file, *options, environment=None):
    """A data node, not started, that reads this file."""
    port = free_port()
    variables = [f"{name}={value}" for name, value in (environment or {}).items()]
    command = ["env", *variables, BINARY, "server", file, "--port", port, "--dir", folder / str(port),
               "--bind", HOST, *options]
    return Process(command, port, folder / str(port))


def refusal(*arguments, **named):
    """What a start says that is refused."""
    status, output, errors = run_binary(*arguments, **named)
    assert status != 0, output
    return output + errors


@pytest.fixture
def launch():
    """Starts processes, and kills them at the end."""
    started = []

    def start(process):
        started.append(process)
        return process.start()

    yield start
    for process in started:
        process.kill()


def test_passwords_are_bytes(tmp_path, launch):
    """From the file to AUTH, CONFIG and the link to a master; a comment in another encoding stays as it is."""
    comment = b"# Gr\xf6\xdfe\n"
    file = tmp_path / "master.conf"
    file.write_bytes(b"\xef\xbb\xbf" + comment + b"requirepass " + PASSWORD + b"\n"
                     b"user eve on >" + PASSWORD + b" allkeys +@all\n")
    master = launch(server_of(tmp_path, file))
    assert master.call("SET", "key", 1, username="eve", password=PASSWORD)
    other = b"\xff\xfe \x00\n"
    client = master.client(username="eve", password=PASSWORD, decode_responses=False)
    assert client.execute_command("CONFIG", "GET", "requirepass")[1] == PASSWORD
    client.execute_command("CONFIG SET", "requirepass", other)
    client.execute_command("CONFIG REWRITE")
    assert file.read_bytes().startswith(comment)
    master.kill()
    launch(master)
    assert master.call("GET", "key", password=other) is None
    with open(tmp_path / "replica.conf", "wb") as text:
        text.write(b"masteruser eve\nmasterauth " + PASSWORD + b"\nreplicaof %s %d\n" % (HOST.encode(), master.port))
    replica = launch(server_of(tmp_path, tmp_path / "replica.conf"))
    eventually(lambda: replica.info("replication")["master_link_status"] == "up", "the link to the master")


def test_variables_that_kubernetes_sets_are_no_settings(tmp_path, launch):
    (tmp_path / "SETTINGS.YAML").write_text("requirepass: 1.50\n")
    server = launch(server_of(tmp_path, tmp_path / "SETTINGS.YAML", environment={
        "SLOTWARD_PORT": "tcp://10.96.0.7:6379", "SLOTWARD_SERVICE_HOST": "10.96.0.7",
        "SLOTWARD_PORT_6379_TCP_ADDR": "10.96.0.7", "SLOTWARD_APPENDONLY": "true"}))
    assert server.call("CONFIG", "GET", "appendonly", password="1.50") == ["appendonly", "yes"]


def test_a_file_of_users_has_comments(tmp_path, launch):
    users = tmp_path / "users.acl"
    users.write_bytes(b"\xef\xbb\xbf# who may do what\r\n\r\nuser default off\r\n  # the shop\r\n"
                      b"user shop on >geheim ~shop:* +@all\r\n")
    server = launch(node(tmp_path, "--aclfile", users))
    assert server.call("SET", "shop:1", 1, username="shop", password="geheim")


def test_an_unusable_configuration_is_refused_at_startup(tmp_path):
    missing = tmp_path / "tell"
    file = tmp_path / "sentinel.conf"
    lines = [f"port {free_port()}", f"dir {tmp_path}", "sentinel monitor m 127.0.0.1 1 1",
             f"sentinel notification-script m {missing}"]
    file.write_text("\n".join(lines))
    assert f"{missing} is missing or not executable" in refusal("sentinel", file)
    file.write_text("maxmemory 1gb\n", encoding="utf-16")
    assert "save it as UTF-8" in refusal("server", file)


def test_the_damaged_end_of_a_log_may_be_given_up(tmp_path, launch):
    server = launch(node(tmp_path, "--appendonly", "yes", "--save", "", "--aof-load-corrupt-tail-max-size", 100))
    server.call("SET", "key", 1)
    server.stop()
    log = server.folder / "appendonlydir" / "appendonly.aof.1.incr.aof"
    whole = log.read_bytes()
    log.write_bytes(whole + b"!" * 101)
    server.start(wait=False)
    assert server.process.wait(60) != 0
    assert "set aof-load-corrupt-tail-max-size to 101" in server.log
    log.write_bytes(whole + b"!" * 100)
    server.start()
    assert server.call("GET", "key") == "1" and log.read_bytes() == whole


def openssl(*arguments):
    return subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True).stdout


PASS = ("-passout", "pass:1234")
EC_KEYS = {
    "SEC 1": ("ec",),
    "3DES, before OpenSSL 3": ("ec", "-des3", *PASS),
    "AES, before OpenSSL 3": ("ec", "-aes256", *PASS),
    "PKCS #8, 3DES": ("pkcs8", "-topk8", "-v2", "des3", *PASS),
    "PKCS #8, SHA-1": ("pkcs8", "-topk8", "-v2", "aes-128-cbc", "-v2prf", "hmacWithSHA1", *PASS),
    "PKCS #8, scrypt": ("pkcs8", "-topk8", "-scrypt", *PASS),
}
RSA_KEYS = {
    "PKCS #1": ("rsa", "-traditional"),
    "PKCS #1, AES": ("rsa", "-traditional", "-aes128", *PASS),
}


def test_keys_and_certificates_load_in_all_forms_of_openssl(tmp_path, launch):
    authority = Authority(tmp_path / "authority")
    server = launch(node(tmp_path, *authority.server_options(), "--tls-port", free_port(),
                         "--tls-auth-clients", "no", "--tls-key-file-pass", "1234"))
    tls_port = int(server.call("CONFIG", "GET", "tls-port")[1])
    secured = Process(server.command, tls_port, server.folder)

    def load(why, name, certificate, key):
        files = [tmp_path / "form.crt", tmp_path / "form.key"]
        for file, content in zip(files, (certificate, key)):
            file.write_bytes(content)
        server.call("CONFIG", "SET", "tls-cert-file", str(files[0]), "tls-key-file", str(files[1]))
        assert shown_certificate(secured, authority) == name, why

    for name, kind, forms in [("elliptic", "ec", EC_KEYS), ("rsa", "rsa:2048", RSA_KEYS)]:
        certificate, key = authority.issue(name, key=kind)
        for why, (command, *arguments) in forms.items():
            load(why, name, certificate.read_bytes(), openssl(command, "-in", key, *arguments))
    certificate, key = authority.issue("elliptic")
    sec1 = openssl("ecparam", "-name", "prime256v1") + openssl("ec", "-in", key)
    issuer = authority.trusted.read_bytes()
    for why, text in {
        "trusted": openssl("x509", "-in", certificate, "-trustout", "-addtrust", "serverAuth"),
        "text before it": openssl("x509", "-in", certificate, "-text"),
        "the authority first": issuer + certificate.read_bytes(),
        "from Windows": b"\xef\xbb\xbfGr\xf6\xdfe\r\n" + certificate.read_bytes().replace(b"\n", b"\r\n"),
    }.items():
        load(why, "elliptic", text, b"\xef\xbb\xbf" + sec1.replace(b"\n", b" \r\n"))


@pytest.mark.parametrize(("why", "command", "says"), [
    ("an old cipher", ("pkcs8", "-topk8", "-v1", "PBE-SHA1-3DES", *PASS), "unsupported encryption scheme"),
    ("binary", ("pkey", "-outform", "der"), "binary (DER or PKCS #12)"),
    ("another password", ("ec", "-des3", "-passout", "pass:other"), "the password does not decrypt the key"),
])
def test_a_key_that_does_not_load_says_why(tmp_path, why, command, says):
    authority = Authority(tmp_path)
    certificate, key = authority.issue("server")
    (tmp_path / "form.key").write_bytes(openssl(command[0], "-in", key, *command[1:]))
    options = ["--tls-cert-file", certificate, "--tls-key-file", tmp_path / "form.key", "--tls-ca-cert-file",
               authority.trusted, "--tls-key-file-pass", "1234", "--tls-port", free_port(), "--port", 0]
    assert says in refusal("server", "--dir", tmp_path, *options), why


def test_certificates_on_the_curve_p_521_are_shown_and_judged(tmp_path, launch):
    authority = Authority(tmp_path / "authority", curve="P-521")
    server = launch(node(tmp_path, *authority.server_options(), "--tls-port", free_port()))
    secured = Process(server.command, int(server.call("CONFIG", "GET", "tls-port")[1]), server.folder)
    assert secured.call("PING", **authority.client_options("client"))
    with pytest.raises((OSError, redis.ConnectionError)):
        stranger = Authority(tmp_path / "other", curve="P-521")
        secured.call("PING", **{**stranger.client_options("client"), "ssl_ca_certs": str(authority.trusted)})


@pytest.mark.parametrize("name", ["redis-7.0", "redis-8.2", "valkey-9.1"])
def test_a_file_that_another_server_has_written_in_full(tmp_path, launch, name):
    """With the settings that `CONFIG GET *` does not show."""
    port = free_port()
    file = tmp_path / "all.conf"
    file.write_text(f"port {port}\nbind {HOST}\ndir {tmp_path}\nenable-debug-command yes\n")
    theirs = launch(Process([harness.peers()[name], file], port, tmp_path))
    theirs.call("DEBUG", "CONFIG-REWRITE-FORCE-ALL")
    theirs.kill()
    assert len(file.read_text().splitlines()) > 150
    assert launch(Process([BINARY, "server", file], port, tmp_path)).call("PING")
