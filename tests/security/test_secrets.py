"""Passwords and their hashes are in no output, and in no file that others can read."""

import hashlib
import os
import shutil

import pytest

from support.console_client import Page
from support.harness import eventually, free_port, run_binary
from support.resp import Connection, Status
from support.secured import Secured

WORDS = ["planted-first", "planted-second", "planted-user", "planted-secret"]
TRACES = [b"planted-", *(hashlib.sha256(word.encode()).hexdigest().encode() for word in WORDS), b"\nenforced "]


def exposed(folder):
    files = (path for path in folder.rglob("*") if path.is_file() and path.stat().st_mode & 0o044)
    return [path for path in files if any(trace in path.read_bytes() for trace in TRACES)]


@pytest.mark.parametrize("sentinels", [None, ("--loglevel", "debug")])
def test_a_planted_password_shows_nowhere(tmp_path, sentinels):
    os.umask(0o022)
    options = ("--slowlog-log-slower-than", 0, "--slowlog-max-len", 10000, "--appendonly", "yes", "--loglevel", "debug")
    with Secured(tmp_path, WORDS[0], options, sentinels) as cluster:
        node, page = cluster.nodes[0], Page(free_port())
        (file := tmp_path / "node.conf").write_text(f"http-port {page.port}\n")
        node.command.insert(2, str(file))
        cluster.start()
        monitor = Connection(node.port)
        monitor.send_all([["AUTH", WORDS[0]], ["MONITOR"]])
        assert [monitor.read(), monitor.read()] == [Status(b"OK")] * 2
        node.call("ACL", "SETUSER", "app", "on", ">" + WORDS[2])
        shown = [cluster.tool("password", "--new-pass", WORDS[1])]
        for json in ([], ["--json"]):
            shown.append(cluster.tool("config", f"primaryauth={WORDS[1]}", f"cluster-secret={WORDS[3]}", *json))
            shown += [cluster.tool(name, *json, status=None) for name in ("config", "status", "doctor", "history")]
        shown.append(run_binary("backup", tmp_path / "backup", "--cluster", node.address, "--pass", WORDS[1]))
        assert shown[-1][0] == 0, shown[-1]
        page.post("login", {"user": "default", "password": WORDS[1]})
        shown += [page.get(view) for view in ("settings", "users", "history", "slowlog", "clients", "cluster")]
        client = Connection(node.port)
        lines = [f"AUTH {WORDS[1]}", "INFO everything", "SLOWLOG GET -1", "SLOTWARD SETTINGS", "ACL LOG", "ECHO last"]
        shown += [client.call(*line.split()) for line in lines]
        while b'"last"' not in (line := monitor.read()):
            shown.append(line)
        assert [one for one in shown if any(trace in repr(one).encode() for trace in TRACES)] == []
        for process in cluster.processes:
            process.kill()
        assert exposed(tmp_path) == []
        # A start tightens data folders, not the store of a backup.
        shutil.rmtree(tmp_path / "backup")
        # As version 0.2 left them.
        for path in tmp_path.glob("*/**/[!.]*"):
            path.chmod(path.stat().st_mode | 0o044)
        assert exposed(tmp_path)
        for process in cluster.processes:
            process.start().kill()
        assert exposed(tmp_path) == []


@pytest.mark.parametrize("text", [b"\nopen sesame\n", b" \r\n\r\nopen sesame\r\n \t\r\n", b"open sesame\n\n  "])
def test_blank_lines_in_a_password_file_are_ignored(tmp_path, start_node, monkeypatch, text):
    (tmp_path / "password").write_bytes(text)
    monkeypatch.setenv("SLOTWARD_REQUIREPASS_FILE", str(tmp_path / "password"))
    assert start_node().call("PING", password="open sesame")


def test_refused_commands_log_no_password(start_node):
    node = start_node("--slowlog-log-slower-than", 0)
    connection = Connection(node.port)
    for line in ["ACL SETUSER u <Zq", "ACL SETUSER u Zq", "ACL DRYRUN default CONFIG SET requirepass Zq",
                 "COMMAND GETKEYS MIGRATE h 1 k 0 1 AUTH Zq", "HELLO 2 SETNAME auth AUTH u Zq",
                 "CONFIG SET requirepas Zq"]:
        connection.call(*line.split())
    eventually(lambda: "requirepas " in node.log, "the audit line")
    assert "Zq" not in node.log + repr(connection.call("SLOWLOG", "GET", 99))


@pytest.mark.parametrize("name, line", [("a.conf", "requirepass=Zq"), ("a.conf", "requirepass\xa0Zq"),
                                        ("a.conf", "user u on <Zq"), ("a.yaml", "requirepass: !Zq")])
def test_start_errors_show_no_password(tmp_path, name, line):
    (tmp_path / name).write_text(line + "\n")
    code, out, err = run_binary("server", tmp_path / name, "--port", free_port(), "--dir", tmp_path)
    assert code == 1 and "Zq" not in out + err
