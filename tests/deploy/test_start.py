"""How a process starts, and what it says when it cannot."""

import grp
import os
import socket

import pytest

from support import harness
from support.harness import BINARY, HOST, Process, eventually, free_port, run_binary
from support.resp import Connection


@pytest.mark.parametrize("why, arguments, words", [
    ("unknown option", ["--maxmemry", "1gb"], ["maxmemry", "did you mean 'maxmemory'"]),
    ("bad number", ["--port", "abc"], ["port", "abc", "integer"]),
    ("out of range", ["--port", "70000"], ["port", "70000", "between"]),
    ("missing value", ["--port", "--loglevel", "verbose"],
     ['\'port "--loglevel" "verbose"\'', "wrong number of arguments"]),
    ("bad choice", ["--maxmemory-policy", "sometimes"], ["maxmemory-policy", "noeviction"]),
    ("no such file", ["/nonexistent/redis.conf"], ["/nonexistent/redis.conf"]),
    ("bad sentinel", ["--sentinels", "127.0.0.1"], ["sentinels", "port is missing"]),
    ("unsafe lease", ["--lease-ms", "50000"], ["lease-ms", "down-after-ms"]),
    ("unwritable folder", ["--dir", "/proc/nowhere"], ["/proc/nowhere"]),
])
def test_a_bad_start_ends_and_names_the_cause(why, arguments, words, folder):
    status, out, err = run_binary("server", *arguments, cwd=folder)
    assert status != 0, why
    for word in words:
        assert word in out + err, f"{why}: {out}{err}"


def test_a_taken_port_is_named(folder):
    with socket.socket() as other:
        other.bind((HOST, 0))
        other.listen()
        port = other.getsockname()[1]
        status, out, err = run_binary("server", "--port", port, "--bind", HOST, cwd=folder)
    assert status != 0
    assert str(port) in out + err and "in use" in out + err, out + err


def test_version_and_help():
    for name in ("server", "sentinel"):
        status, out, _ = run_binary(name, "-v")
        assert status == 0 and "v=8.2.3" in out
        status, out, _ = run_binary(name, "--help")
        assert status == 0 and "--OPTION" in out
        assert "--dir" in out and "--requirepass" in out


def test_it_answers_to_the_name_redis_server(folder):
    link = os.path.join(folder, "redis-server")
    os.symlink(BINARY, link)
    port = free_port()
    process = Process([link, "--port", port, "--bind", HOST, "--save", ""], port, folder)
    try:
        process.start()
        assert process.client().info("server")["tcp_port"] == port
    finally:
        process.kill()


def test_settings_come_from_all_sources(folder):
    port = free_port()
    conf = os.path.join(folder, "redis.conf")
    more = os.path.join(folder, "more.yml")
    with open(conf, "w") as file:
        file.write(f'# comment\nport 1\nrequirepass "a b"\nhz 20\nsave 900 1\nsave 300 10\ninclude {more}\n')
    with open(more, "w") as file:
        file.write("maxmemory: 100mb\ncluster:\n  node-timeout: 5000\ntimeout: 7\n")
    process = Process([BINARY, "server", conf, "--port", port, "--bind", HOST], port, folder)
    os.environ["SLOTWARD_TIMEOUT"] = "9"
    try:
        process.start()
    finally:
        del os.environ["SLOTWARD_TIMEOUT"]
    try:
        client = process.client(password="a b")
        for name, want in [("hz", "20"), ("maxmemory", str(100 << 20)), ("timeout", "9"),
                           ("save", "900 1 300 10"), ("cluster-node-timeout", "5000"),
                           ("port", str(port))]:
            assert client.config_get(name) == {name: want}
    finally:
        process.kill()


@pytest.mark.parametrize("name", ["redis-7.0", "redis-8.2", "valkey-9.1"])
def test_a_file_with_all_settings_of_another_server(name, folder):
    """What `CONFIG GET *` says there, line by line."""
    port = free_port()
    theirs = Process([harness.peers()[name], "--port", port, "--bind", HOST, "--dir", folder], port, folder).start()
    settings = theirs.client().config_get("*")
    theirs.kill()
    assert len(settings) > 180
    conf = os.path.join(folder, "all.conf")
    with open(conf, "w") as file:
        # Nothing to follow has no form in a file.
        file.writelines(f'{setting} "{value}"\n' for setting, value in settings.items()
                        if setting not in ("replicaof", "slaveof"))
    ours = Process([BINARY, "server", conf], port, folder)
    try:
        ours.start()
        ours_too = ours.client().config_get(*settings)
        assert set(settings) <= set(ours_too)
    finally:
        ours.kill()


def test_threads_keep_to_their_processors(start_node):
    last = max(os.sched_getaffinity(0))
    process = start_node("--server-cpulist", f"{last}-{last + 1}:2", "--bio_cpulist", "0")

    def are_pinned():
        allowed = {}
        for task in os.listdir(f"/proc/{process.pid}/task"):
            with open(f"/proc/{process.pid}/task/{task}/comm") as file:
                allowed[file.read().strip()] = os.sched_getaffinity(int(task))
        assert allowed["worker-0"] == {last} and allowed["lazy-free"] == {0}, allowed
        return True
    eventually(are_pinned, "the threads to have started")


def test_the_lines_that_redis_test_suite_waits_for(start_node):
    process = start_node()
    assert f" PID: {process.pid}" in process.log
    assert "Server initialized" in process.log
    eventually(lambda: "Ready to accept" in process.log, "the line that it is ready")
    assert process.log.index(" PID: ") < process.log.index("Server initialized")


def test_sigterm_ends_it_in_good_order(start_node):
    process = start_node()
    process.call("SET", "a", "1")
    assert process.stop() == 0


@pytest.mark.parametrize("role", ["server", "sentinel"])
def test_when_shutdown_is_answered_the_port_is_free(role, folder):
    port = free_port()
    # It was a matter of chance.
    for _ in range(5):
        process = Process([BINARY, role, "--port", port, "--dir", folder], port, folder).start()
        connection = Connection(port)
        with pytest.raises(ConnectionError):
            connection.call("SHUTDOWN")
        with socket.socket() as next_one:
            next_one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            next_one.bind((HOST, port))
            next_one.listen()
        assert process.process.wait(30) == 0


def test_the_pid_file_is_written_and_removed(folder):
    port = free_port()
    path = os.path.join(folder, "pid")
    process = Process([BINARY, "server", "--port", port, "--pidfile", path, "--dir", folder], port, folder)
    try:
        process.start()
        with open(path) as file:
            assert int(file.read()) == process.pid
        process.stop()
        assert not os.path.exists(path)
    finally:
        process.kill()


def test_a_daemon_leaves_the_terminal(folder):
    port = free_port()
    path = os.path.join(folder, "pid")
    daemon = Process([BINARY], port, folder)
    status, out, err = run_binary("server", "--port", port, "--daemonize", "yes", "--pidfile", path,
                                  "--dir", folder, "--logfile", "log.txt")
    assert status == 0, out + err
    try:
        eventually(lambda: daemon.call("PING"), "the daemon to answer")
        assert os.path.exists(os.path.join(folder, "log.txt"))
    finally:
        with open(path) as file:
            os.kill(int(file.read()), 9)


def test_config_rewrite_keeps_what_was_set(folder):
    port = free_port()
    conf = os.path.join(folder, "redis.conf")
    with open(conf, "w") as file:
        file.write(f"# mine\nport {port}\nhz 20\n")
    process = Process([BINARY, "server", "redis.conf", "--bind", HOST], port, folder)
    try:
        process.start()
        process.call("CONFIG", "SET", "maxmemory", "5mb", "hz", "30")
        assert process.call("CONFIG", "REWRITE")
        with open(conf) as file:
            text = file.read()
        assert text.startswith(f"# mine\nport {port}\nhz 30\n") and "maxmemory 5242880" in text
        process.stop()
        process.start()
        assert process.client().config_get("maxmemory") == {"maxmemory": str(5 << 20)}
        for words, line in [((HOST, free_port()), True), (("NO", "ONE"), False)]:
            process.call("REPLICAOF", *words)
            assert process.call("CONFIG", "REWRITE")
            with open(conf) as file:
                assert ("\nreplicaof " in file.read()) == line
    finally:
        process.kill()


@pytest.mark.parametrize("role", ["server", "sentinel"])
def test_systemd_hears_when_it_serves_and_passwords_come_from_files(role, folder):
    port = free_port()
    secret = os.path.join(folder, "secret")
    with open(secret, "w") as file:
        file.write("a b\n")
    unix = os.path.join(folder, "clients")
    more = ["--unixsocket", unix, "--unixsocketperm", "700", "--unixsocketgroup", "daemon"] if role == "server" else []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(os.path.join(folder, "notify"))
        systemd.settimeout(60)
        process = Process([BINARY, role, "--port", port, "--bind", HOST, "--dir", folder,
                           "--supervised", "systemd", *more], port, folder)
        environment = {"NOTIFY_SOCKET": os.path.join(folder, "notify"), "SLOTWARD_REQUIREPASS_FILE": secret}
        os.environ.update(environment)
        try:
            process.start(wait=False)
            assert systemd.recv(1000).startswith(b"READY=1\n")
            assert process.client(password="a b").ping(), "at once, and with this password"
            if role == "server":
                assert os.stat(unix).st_mode & 0o777 == 0o700
                assert os.stat(unix).st_gid == grp.getgrnam("daemon").gr_gid
                process.stop()
                assert not os.path.exists(unix)
        finally:
            for name in environment:
                del os.environ[name]
            process.kill()
