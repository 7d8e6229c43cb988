"""Habits of a daemon: signals, log files, limits, and the files and sockets that it shares with others."""

import grp
import os
import pathlib
import pwd
import re
import shutil
import signal
import socket
import subprocess

import pytest
import redis

from support import harness
from support.harness import BINARY, HOST, Process, eventually, free_port, run_binary

IS_ROOT = os.geteuid() == 0
needs_root = pytest.mark.skipif(not IS_ROOT, reason="only root becomes another user, or mounts")


@pytest.fixture
def start(folder):
    """Starts a program of ours, called by any other; kills it at the end."""
    started = []

    def start(role, *options, before=(), at=None, wait=True, port=None, binary=BINARY):
        port = port or free_port()
        at = pathlib.Path(at or pathlib.Path(folder) / f"{role}-{port}")
        command = [*before, binary, role, *options, "--port", port, "--bind", HOST]
        if "--dir" not in options:
            command += ["--dir", at]
        started.append(Process(command, port, at))
        return started[-1].start(wait)

    yield start
    for process in started:
        process.kill()
    harness.assert_no_panic(started)


@pytest.mark.parametrize("role", ["server", "sentinel"])
def test_a_log_file_that_was_moved_is_begun_anew_and_sighup_ends_nothing(start, role):
    process = start(role, "--logfile", "log")
    log = process.folder / "log"
    assert "PID" in log.read_text()
    log.rename(process.folder / "log.1")
    process.signal(signal.SIGHUP)
    eventually(lambda: "SIGHUP" in log.read_text(), "the new log file")
    log.unlink()
    process.call("CONFIG", "SET", "loglevel", "verbose") if role == "server" else None
    process.signal(signal.SIGHUP)
    eventually(lambda: "SIGHUP" in log.read_text(), "one more")
    assert process.client().ping() and "SIGHUP" not in (process.folder / "log.1").read_text()


def subscribe_many(port, count):
    """How many of so many connections at once are served, and how many are refused; nobody may wait in vain."""
    clients = []
    served = refused = 0
    try:
        for _ in range(count):
            clients.append(socket.create_connection((HOST, port), 30))
            try:
                clients[-1].sendall(b"SUBSCRIBE news\r\n")
                served += clients[-1].recv(100).startswith(b"*3")
            except ConnectionError:
                pass
        refused = count - served
    finally:
        for client in clients:
            client.close()
    return served, refused


@pytest.mark.parametrize("role, files", [("server", 200), ("server", 80), ("sentinel", 200), ("sentinel", 80)])
def test_who_finds_no_descriptor_left_is_refused_at_once(start, role, files):
    process = start(role, before=["prlimit", f"--nofile={files}:{files}"])
    served, refused = subscribe_many(process.port, files)
    limit = int(re.search(r"Max open files +(\d+)", pathlib.Path(f"/proc/{process.pid}/limits").read_text())[1])
    if limit > files:
        pytest.skip("this process may raise its limits")
    assert served >= 8 and refused >= 8, (served, refused)
    assert "maxclients has been reduced from 10000 to" in process.log
    eventually(lambda: process.client().ping(), "room for clients when the others are gone")
    if role == "server":
        most = int(process.client().config_get("maxclients")["maxclients"])
        assert most < files
        with pytest.raises(redis.ResponseError, match=f"not able to handle .* try with {most}"):
            process.call("CONFIG", "SET", "maxclients", "5000")
        assert process.call("CONFIG", "SET", "maxclients", most - 1)


def test_a_sentinel_looks_after_clients_that_are_gone(start):
    harness.need("ss")
    sentinel = start("sentinel", "--timeout", 1, "--tcp-keepalive", 77)
    subscriber = sentinel.client().pubsub()
    subscriber.subscribe("+switch-master")
    assert subscriber.get_message(timeout=30)["type"] == "subscribe"
    # The subscriber's connection, because any other is closed after a second.
    (peer,) = [client["addr"] for client in sentinel.client().client_list() if client["sub"] == "1"]
    timers = ["ss", "-tnoH", "sport", "=", f":{sentinel.port}", "dst", peer]
    eventually(lambda: "keepalive" in subprocess.check_output(timers, text=True), "the keepalive timer")
    with socket.create_connection((HOST, sentinel.port), 30) as silent:
        assert silent.recv(100) == b"", "it has said nothing for a second"
    # Who listens need say nothing.
    assert [client for client in sentinel.client().client_list() if client["sub"] == "1"]


@pytest.mark.parametrize("role", ["server", "sentinel"])
def test_a_password_among_the_arguments_is_not_shown(start, role):
    process = start(role, "--requirepass", "geheim", "--masteruser", "somebody")

    def shown(file):
        return pathlib.Path(f"/proc/{process.pid}/{file}").read_bytes()

    eventually(lambda: b"(hidden)" in shown("cmdline"), "the arguments to be hidden")
    for file in ("cmdline", "environ"):
        assert b"geheim" not in shown(file) and b"somebody" not in shown(file), file
    assert f"--port\0{process.port}\0".encode() in shown("cmdline")
    assert shown("comm") == b"slotward\n"
    assert process.client(password="geheim").ping()
    with pytest.raises(redis.AuthenticationError):
        process.client(password="(hidden)").ping()


def as_user(name, *groups):
    """What runs a command as another user."""
    user = pwd.getpwnam(name)
    numbers = ",".join(str(grp.getgrnam(group).gr_gid) for group in groups)
    return ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}",
            f"--groups={numbers}" if groups else "--clear-groups", "--"]


@pytest.fixture
def open_folder(folder):
    """A folder that others may look into."""
    pathlib.Path(folder).chmod(0o755)
    return pathlib.Path(folder)


@pytest.fixture
def open_binary(open_folder):
    """The binary where other users may run it."""
    if subprocess.run([*as_user("nobody"), BINARY, "--version"], capture_output=True).returncode == 0:
        return BINARY
    return shutil.copy(BINARY, open_folder / "slotward")


@pytest.mark.privileged
@needs_root
def test_a_cache_needs_no_folder_that_it_can_write(start, open_folder, open_binary):
    data = open_folder / "data"
    data.mkdir()
    nobody = as_user("nobody")
    cache = start("server", "--save", "", "--dir", data, before=nobody, binary=open_binary)
    assert cache.call("SET", "a", "1") and not list(data.iterdir())
    cache.stop()
    status, out, err = subprocess_of([*nobody, open_binary, "server", "--port", free_port(), "--dir", data])
    assert status != 0 and str(data) in out + err and "Permission denied" in out + err


def subprocess_of(command):
    done = subprocess.run(list(map(str, command)), text=True, capture_output=True, timeout=60)
    return done.returncode, done.stdout, done.stderr


@pytest.mark.privileged
@needs_root
def test_the_unix_socket_goes_to_a_group_of_the_process(start, open_folder, open_binary):
    run = open_folder / "run"
    run.mkdir()
    os.chown(run, pwd.getpwnam("nobody").pw_uid, -1)
    path = run / "socket"
    options = ["--save", "", "--dir", run, "--unixsocket", path, "--unixsocketperm", "770",
               "--unixsocketgroup", "daemon"]
    start("server", *options, before=as_user("nobody", "daemon"), binary=open_binary)
    about = path.stat()
    assert (about.st_gid, about.st_mode & 0o777) == (grp.getgrnam("daemon").gr_gid, 0o770)
    path.unlink()
    status, out, err = subprocess_of([*as_user("nobody"), open_binary, "server", "--port", free_port(), *options])
    assert status != 0 and "cannot change its group to 'daemon'" in out + err


def test_the_unit_lets_the_socket_go_to_a_group():
    unit = (harness.ROOT / "deploy/systemd/slotward.service").read_text().splitlines()
    filters = [line.partition("=")[2] for line in unit if line.startswith("SystemCallFilter=")]
    assert filters.index("@chown") > filters.index("~@privileged"), "which has chown in it"
    assert "PrivateUsers=yes" not in unit, "a group of the machine is nobody there"


def test_a_unix_socket_is_taken_from_the_dead_only(start, folder):
    path = pathlib.Path(folder) / "socket"
    first = start("server", "--save", "", "--unixsocket", path)
    client = redis.Redis(unix_socket_path=str(path))
    second = ["server", "--port", free_port(), "--save", "", "--dir", folder, "--unixsocket", path]
    first.signal(signal.SIGSTOP)
    for _ in range(2):
        status, out, err = run_binary(*second, timeout_s=30)
        assert status != 0 and f"Unix socket {path}: another server listens there" in out + err
        first.signal(signal.SIGCONT)
    assert client.ping()
    first.kill()
    third = start("server", "--save", "", "--unixsocket", path)
    assert client.ping() and third.stop() == 0 and not path.exists()
    path.write_text("precious")
    status, out, err = run_binary(*second)
    assert status != 0 and "not a socket" in out + err and path.read_text() == "precious"


def test_who_ends_leaves_the_socket_and_the_pid_file_of_a_successor(start, folder):
    path, pid = pathlib.Path(folder) / "socket", pathlib.Path(folder) / "pid"
    first = start("server", "--save", "", "--unixsocket", path, "--pidfile", pid)
    path.unlink()
    second = start("server", "--save", "", "--unixsocket", path, "--pidfile", pid)
    assert first.stop() == 0
    assert redis.Redis(unix_socket_path=str(path)).ping() and pid.read_text() == f"{second.pid}\n"


@pytest.mark.privileged
@needs_root
@pytest.mark.parametrize("reached_by", ["file", "link"])
def test_files_that_are_replaced_keep_permissions_owner_and_links(start, folder, reached_by):
    folder = pathlib.Path(folder)
    real = folder / "real"
    real.mkdir()
    port = free_port()
    texts = {"redis.conf": f"port {port}\naclfile {folder}/users.acl\n",
             "users.acl": "user default on nopass ~* &* +@all\n",
             "sentinel.conf": "sentinel monitor m 127.0.0.1 1 2\n"}
    for name, text in texts.items():
        (real / name).write_text(text)
        (real / name).chmod(0o640)
        os.chown(real / name, 12, 34)
        if reached_by == "link":
            (folder / name).symlink_to(real / name)
        else:
            (real / name).rename(folder / name)
    server = start("server", folder / "redis.conf", port=port)
    assert server.call("CONFIG", "SET", "hz", "33") and server.call("CONFIG", "REWRITE")
    assert server.call("ACL", "SETUSER", "worker", "on") and server.call("ACL", "SAVE")
    sentinel = start("sentinel", folder / "sentinel.conf")
    assert sentinel.call("SENTINEL", "SET", "m", "parallel-syncs", "3")
    for name, new in [("redis.conf", "hz 33"), ("users.acl", "user worker on"),
                      ("sentinel.conf", "parallel-syncs m 3")]:
        about = (folder / name).stat()
        assert new in (folder / name).read_text()
        assert (about.st_uid, about.st_gid, about.st_mode & 0o7777) == (12, 34, 0o640), name
        assert (folder / name).is_symlink() == (reached_by == "link"), name
    # The sentinel also saves its state in the background.
    eventually(lambda: not list(folder.rglob(".*.tmp")), "temporary files to be removed")


def test_a_snapshot_goes_where_a_link_leads(start, folder):
    disk = pathlib.Path(folder) / "disk"
    disk.mkdir()
    server = start("server")
    link = server.folder / "dump.rdb"
    link.symlink_to(disk / "kept.rdb")
    server.call("SET", "a", "1")
    server.call("SAVE")
    assert link.is_symlink() and [path.name for path in disk.iterdir()] == ["kept.rdb"]
    (disk / "kept.rdb").chmod(0o600)
    server.call("SAVE")
    assert (disk / "kept.rdb").stat().st_mode & 0o777 == 0o600
    server.kill()
    server.start()
    assert server.call("GET", "a") == "1"


@pytest.mark.privileged
@needs_root
def test_a_file_that_is_mounted_by_itself_is_written_in_its_place(start, folder):
    folder = pathlib.Path(folder)
    if subprocess.run(["unshare", "-m", "true"], capture_output=True).returncode:
        pytest.skip("there are no mount namespaces here")
    (folder / "host").mkdir()
    (folder / "etc").mkdir()
    port = free_port()
    texts = {"redis.conf": f"port {port}\naclfile {folder}/etc/users.acl\nsave \"\"\n" + "# long\n" * 100,
             "users.acl": "user default on nopass ~* &* +@all\n"}
    for name, text in texts.items():
        (folder / "host" / name).write_text(text)
        (folder / "etc" / name).touch()
    mounts = "".join(f"mount --bind {folder}/host/{name} {folder}/etc/{name} && " for name in texts)
    server = start("server", folder / "etc/redis.conf", port=port,
                   before=["unshare", "-m", "--propagation", "private", "sh", "-c", mounts + 'exec "$@"', "sh"])
    assert server.call("ACL", "SETUSER", "worker", "on") and server.call("ACL", "SAVE")
    assert "user worker on" in (folder / "host/users.acl").read_text()
    server.call("CONFIG", "SET", "hz", "33")
    assert server.call("CONFIG", "REWRITE")
    text = (folder / "host/redis.conf").read_text()
    assert text.startswith(texts["redis.conf"]) and "hz 33" in text
    assert sorted(path.name for path in (folder / "etc").iterdir()) == sorted(texts), "nothing is left beside them"


def test_config_rewrite_copies_nothing_out_of_an_included_file(start, folder):
    folder = pathlib.Path(folder)
    port = free_port()
    (folder / "common.conf").write_text("user default on nopass ~* &* +@all\nuser report on >secret ~* +@read\n"
                                        'save 900 1\nrename-command DEBUG ""\nmaxmemory 10mb\n')
    conf = folder / "redis.conf"
    text = f"# ours\ninclude {folder}/common.conf\nport {port}\n"
    conf.write_text(text)
    server = start("server", conf, port=port)
    server.call("CONFIG", "SET", "maxmemory", "50mb")
    server.call("ACL", "SETUSER", "later", "on", ">x", "+ping")
    assert server.call("CONFIG", "REWRITE")
    written = conf.read_text()
    assert written.startswith(text)
    assert not re.search("report|default|rename|save", written), written
    users = server.call("ACL", "LIST")
    assert server.stop() == 0
    server.start()
    assert server.call("ACL", "LIST") == users
    assert server.client().config_get("maxmemory", "save") == {"maxmemory": str(50 << 20), "save": "900 1"}
    server.call("ACL", "DELUSER", "report")
    server.call("CONFIG", "SET", "hz", "33")
    with pytest.raises(redis.ResponseError, match="'report', which are defined in an included file"):
        server.call("CONFIG", "REWRITE")
    assert "hz 33" in conf.read_text(), "the rest is written"


@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_files_of_killed_saves_are_removed_at_startup(start, appendonly):
    server = start("server", "--appendonly", appendonly, "--enable-debug-command", "yes", "--rdb-key-save-delay", 1000)
    commands = [("BGREWRITEAOF", "aof_rewrite_in_progress"), ("BGSAVE", "rdb_bgsave_in_progress")]
    for command, field in commands if appendonly == "yes" else commands[1:]:
        eventually(lambda: not server.info("persistence")["aof_rewrite_in_progress"], "the former one to end")
        server.call("DEBUG", "POPULATE", 20000)
        server.call(command)
        eventually(lambda field=field: server.info("persistence")[field], "it to have begun")
        eventually(lambda: list(server.folder.rglob("temp-*")), "its file")
        server.kill()
        (server.folder / "temp-notes.txt").write_text("somebody else's")
        server.start()
        eventually(lambda: not server.info("persistence")["aof_rewrite_in_progress"], "the start to be over")
        assert [path.name for path in server.folder.rglob("temp-*")] == ["temp-notes.txt"]
