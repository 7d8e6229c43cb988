"""What the image is made of: Dockerfile, compose file, entrypoint and health check, without an
engine. tests/deploy/test_netns.py runs the compose file."""

import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys

import pytest
import yaml

from support import harness
from support.certificates import Authority
from support.harness import ROOT

SCRIPTS = ROOT / "deploy/docker"
COMPOSE = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
SETTINGS = set(re.findall(r"^\| `([\w.-]+)`", (ROOT / "docs/reference/configuration.md").read_text(), re.M))


def linted(*command):
    done = subprocess.run(list(map(str, command)), text=True, capture_output=True, cwd=ROOT)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def test_linters_are_content():
    linted(pathlib.Path(sys.executable).with_name("hadolint"), "--no-color", "Dockerfile",
           SCRIPTS / "operator.Dockerfile")
    harness.need("shellcheck")
    linted("shellcheck", *SCRIPTS.glob("*.sh"))


@pytest.mark.parametrize("profile",
                         [[], [f"--profile={name}" for name in ("sentinel", "monitoring", "backup", "regions")]],
                         ids=["cluster", "all"])
def test_compose_accepts_its_file(profile):
    harness.need("docker-compose")
    shown = yaml.safe_load(linted("docker-compose", *profile, "config"))
    wanted = {name for name, service in COMPOSE["services"].items()
              if profile or "profiles" not in service}
    # Old versions show the services of all profiles.
    assert wanted <= set(shown["services"])


def test_a_password_in_the_shell_reaches_every_server_and_tool(monkeypatch):
    harness.need("docker-compose")
    for name in ("REQUIREPASS", "MASTERAUTH"):
        monkeypatch.setenv(f"SLOTWARD_{name}", "open sesame")
    profiles = [f"--profile={name}" for name in ("sentinel", "backup", "regions")]
    services = yaml.safe_load(linted("docker-compose", *profiles, "config"))["services"]
    for name, service in services.items():
        command, environment = service.get("command", [""]), service.get("environment", {})
        if command[0].startswith("redis-"):
            assert environment["SLOTWARD_REQUIREPASS"] == environment["SLOTWARD_MASTERAUTH"] == "open sesame", name
        elif "slotward " in " ".join(command):
            assert environment["SLOTWARD_CLI_PASS"] == "open sesame", name
    assert services["sentinel-1"]["command"][-1] == "open sesame"


def test_the_files_that_the_image_copies_reach_the_builder():
    kept = {line[1:] for line in (ROOT / ".dockerignore").read_text().splitlines()
            if line.startswith("!")}
    for path in kept:
        assert (ROOT / path).exists(), path
    for words in re.findall(r"^COPY (?!--)(.+)$", (ROOT / "Dockerfile").read_text(), re.M):
        for source in words.split()[:-1]:
            assert source == "." or any(source == k or source.startswith(f"{k}/") for k in kept)
    # Members of the workspace and everything they are built from.
    assert {"Cargo.toml", "Cargo.lock", ".cargo", "crates", "proto", "third_party"} <= kept


def test_every_setting_in_the_compose_file_exists_and_ports_agree():
    for name, service in COMPOSE["services"].items():
        if service["image"] != "slotward":
            assert all(port.startswith("127.0.0.1:") for port in service["ports"]), name
            continue
        command = service.get("command", [])
        environment = service.get("environment", {})
        for variable in environment:
            setting = variable.removeprefix("SLOTWARD_").lower().replace("_", "-")
            assert setting in SETTINGS or setting == "cli-pass", f"{name}: {variable}"
        if command[0] in ("slotward", "sh", "timeout"):
            continue
        options = {word: value for word, value in zip(command, [*command[1:], ""])
                   if word.startswith("--")}
        for option in options:
            assert option.removeprefix("--") in SETTINGS, f"{name}: {option}"
        if "networks" in service:
            # A node of an active region is reached only from inside, by a name that outlasts a cut of the link.
            assert "ports" not in service and name == service["hostname"], name
            assert options["--announce-ip"] in service["networks"][options["--region-name"]]["aliases"], name
            continue
        published = [port.split(":") for port in service["ports"]]
        assert all(address == "127.0.0.1" for address, _, _ in published), f"{name}: no password"
        if "--port" in options:
            # A client outside is told our port at its own host.
            others = ["9121", options.get("--proxy-port"), options.get("--proxy-read-port"),
                      environment.get("SLOTWARD_PROXY_PORT")]
            published = [ports for ports in published if ports[2] not in others]
            assert published == [["127.0.0.1", options["--port"], options["--port"]]], name
        if "--announce-ip" in options:
            assert options["--announce-ip"] == name == service["hostname"]


@pytest.fixture
def image(folder):
    """A folder of programs that say how they were called, in front of the real ones."""
    bins = pathlib.Path(folder) / "bin"
    bins.mkdir()
    for name in ("redis-server", "redis-sentinel", "slotward", "redis-cli"):
        program = bins / name
        program.write_text('#!/bin/sh\necho "$(basename "$0") $*"; echo "$(id -un) $(umask) '
                           '${SLOTWARD_PROTECTED_MODE-unset} ${SLOTWARD_HTTP_PORT-unset}"\n')
        program.chmod(0o755)
    data = pathlib.Path(folder) / "data"
    data.mkdir()
    (data / "kept").write_text("")
    pathlib.Path(folder).chmod(0o755)

    def run(*arguments, environment=None):
        done = subprocess.run(
            [str(SCRIPTS / "docker-entrypoint.sh"), *arguments], text=True, capture_output=True,
            cwd=data, umask=0o022,
            env={"PATH": f"{bins}:/usr/bin:/bin:/usr/sbin:/sbin", **(environment or {})})
        assert done.returncode == 0, done.stderr
        called, how = done.stdout.splitlines()
        return called.strip(), how

    yield run


SERVER_USER = "redis" if os.geteuid() == 0 else None


@pytest.mark.parametrize("arguments, called", [
    ([], "redis-server"),
    (["--appendonly", "yes"], "redis-server --appendonly yes"),
    (["/etc/redis/my.conf"], "redis-server /etc/redis/my.conf"),
    (["/etc/my.conf", "--port", "7000"], "redis-server /etc/my.conf --port 7000"),
    (["my.yaml"], "redis-server my.yaml"),
    (["redis-server", "/etc/redis.conf", "--port", "7000"], "redis-server /etc/redis.conf --port 7000"),
    (["redis-sentinel", "/etc/sentinel.conf"], "redis-sentinel /etc/sentinel.conf"),
    (["slotward", "sentinel", "--port", "1"], "slotward sentinel --port 1"),
    (["slotward", "server"], "slotward server"),
    (["redis-server", "--save", "60 1 300 10"], "redis-server --save 60 1 300 10"),
])
def test_the_entrypoint_takes_the_official_images_arguments(image, arguments, called):
    got, how = image(*arguments)
    assert got == called
    user, umask, protected, _ = how.split()
    assert umask == "0022", "the binary restricts it"
    assert protected == "no"
    if SERVER_USER:
        assert user == SERVER_USER


def test_the_entrypoint_lets_other_programs_alone(image):
    for arguments in (["redis-cli", "-p", "7000"], ["slotward", "cluster", "status"]):
        got, how = image(*arguments)
        assert got == " ".join(arguments)
        assert how.split()[1:] == ["0022", "unset", "unset"]


def test_protected_mode_is_off_unless_asked_for(image, folder):
    assert image(environment={"SLOTWARD_PROTECTED_MODE": "yes"})[1].split()[2] == "yes"
    assert image("--protected-mode", "yes")[1].split()[2] == "unset"
    config = pathlib.Path(folder) / "my.conf"
    config.write_text("port 7000\nprotected-mode yes\n")
    assert image(str(config))[1].split()[2] == "unset"
    config.write_text("# protected-mode yes\n")
    assert image(str(config))[1].split()[2] == "no"


def test_metrics_have_the_port_of_exporters_unless_it_is_taken_or_told(image, folder):
    def port(*arguments, environment=None):
        return image(*arguments, environment=environment)[1].split()[3]

    assert port(environment={"SLOTWARD_HTTP_PORT": "0"}) == "0"
    assert port("--http-port", "7") == "unset"
    config = pathlib.Path(folder) / "my.conf"
    config.write_text("port 7000\nhttp-port 0\n")
    assert port(str(config)) == "unset"
    with socket.socket() as exporter:
        exporter.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            exporter.bind(("127.0.0.1", 9121))
        except OSError:
            pytest.skip("somebody else uses port 9121 of this machine")
        assert port() == "9121"
        exporter.listen()
        assert port() == "unset"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
def test_what_is_kept_belongs_to_the_server(image, folder):
    image()
    assert (pathlib.Path(folder) / "data/kept").owner() == SERVER_USER


def start_by_entrypoint(folder, *arguments, port):
    """The entrypoint with the real binary."""
    bins = pathlib.Path(folder) / "bin"
    bins.mkdir(exist_ok=True)
    pathlib.Path(folder).chmod(0o755)
    if not (bins / "slotward").exists():
        shutil.copy(harness.BINARY, bins / "slotward")
        (bins / "redis-server").symlink_to("slotward")
        (bins / "redis-sentinel").symlink_to("slotward")
    os.environ["PATH"] = f"{bins}:{os.environ['PATH'].removeprefix(f'{bins}:')}"
    return harness.Process([SCRIPTS / "docker-entrypoint.sh", *arguments], port,
                           pathlib.Path(folder) / f"data-{port}")


def healthy(pid, cwd="/", **environment):
    done = subprocess.run([str(SCRIPTS / "docker-healthcheck.sh"), str(pid)], text=True, cwd=cwd,
                          capture_output=True, env={"PATH": os.environ["PATH"], **environment})
    return done.returncode == 0


def test_sigterm_reaches_the_server_and_health_is_seen(folder, monkeypatch):
    monkeypatch.setenv("PATH", os.environ["PATH"])
    port = harness.free_port()
    server = start_by_entrypoint(folder, "--port", port, port=port).start()
    try:
        assert healthy(server.pid)
        if os.geteuid() == 0:
            status = pathlib.Path(f"/proc/{server.pid}/status").read_text()
            uid = re.search(r"^Uid:\s+(\d+)", status, re.M)[1]
            assert uid != "0", "it runs as root"
        assert server.stop() == 0
        assert not healthy(os.getpid(), SLOTWARD_PORT=str(port)), "nobody is there any more"
    finally:
        server.kill()


def test_one_variable_makes_it_a_clusters_node(folder, monkeypatch):
    monkeypatch.setenv("PATH", os.environ["PATH"])
    monkeypatch.setenv("SLOTWARD_CLUSTER_ENABLED", "yes")
    port = harness.free_port()
    server = start_by_entrypoint(folder, "--port", port, port=port).start()
    try:
        assert server.client().info("cluster")["cluster_enabled"] == 1
    finally:
        server.kill()


def test_health_is_seen_with_a_password_wherever_it_stands(folder, monkeypatch):
    monkeypatch.setenv("PATH", os.environ["PATH"])
    ports = [harness.free_port() for _ in range(3)]
    config = pathlib.Path(folder) / "my.conf"
    config.write_text(f'port {ports[0]}\nrequirepass "se cret"\n')
    by_file = start_by_entrypoint(folder, str(config), port=ports[0])
    by_option = start_by_entrypoint(folder, "redis-server", "--port", ports[1],
                                    "--requirepass", "word", port=ports[1])
    sentinel = start_by_entrypoint(folder, "redis-sentinel", "--port", ports[2], "--peers",
                                   f"127.0.0.1:{ports[2]}", "--requirepass", "other",
                                   port=ports[2])
    started = [by_file, by_option, sentinel]
    try:
        for process in started:
            process.start()
        for process in started:
            assert healthy(process.pid, cwd=process.folder), process.command
    finally:
        for process in started:
            process.kill()


def test_health_is_seen_with_secrets_in_files_users_and_tls(folder, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", os.environ["PATH"])
    authority = Authority(tmp_path / "authority")
    secret = tmp_path / "secret"
    secret.write_text("word\n")
    monkeypatch.setenv("SLOTWARD_REQUIREPASS_FILE", str(secret))
    ports = [harness.free_port() for _ in range(3)]
    (tmp_path / "users.conf").write_text("user default off\nuser other on nopass +@all\n")
    unix = tmp_path / "socket"
    started = [
        harness.node(folder, "--save", "", port=ports[0]),
        harness.node(folder, "--port", 0, "--tls-port", ports[1], *authority.server_options("server"), port=ports[1]),
        harness.node(folder, "--port", 0, "--unixsocket", unix, port=ports[2]),
    ]
    users = harness.Process([harness.BINARY, "server", tmp_path / "users.conf", "--port", harness.free_port()],
                            0, pathlib.Path(folder) / "users")
    started.append(users)
    start_by_entrypoint(folder, port=0)
    environment = {"SLOTWARD_REQUIREPASS_FILE": str(secret)}
    try:
        for process in started:
            process.start(wait=False)
        for process in started:
            harness.eventually(lambda process=process: healthy(process.pid, **environment), "it to be healthy")
            process.signal(signal.SIGSTOP)
            assert not healthy(process.pid, **environment), "it does not answer"
            process.signal(signal.SIGCONT)
    finally:
        for process in started:
            process.kill()
