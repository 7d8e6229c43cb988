"""What an operator sees without other tools: `slotward top`, and logs that programs read."""

import fcntl
import json
import os
import pty
import signal
import struct
import subprocess
import termios

import pytest
import redis

from support.harness import BINARY, HOST, eventually, free_ports, run_binary


def test_top_once(shared_node):
    address = f"{HOST}:{shared_node.port}"
    client = shared_node.client()
    client.set("large", "x" * 100_000)
    client.set("steering\x1b[2J", 1)
    status, out, err = run_binary("top", "--cluster", address, "--json", "--keys")
    assert status == 0, err
    (node,) = json.loads(out)["nodes"]
    assert node["node"] == address and node["role"] == "master" and node["opsPerSecond"] > 0
    assert node["costlyKeys"]["largest"][0][0] == "large" and node["costlyKeys"]["missing"] is None
    status, out, err = run_binary("top", "--cluster", address, "--once", "--keys")
    assert status == 0 and "large" in out and "\x1b" not in out, out + err
    for options, words in [
        (["--cluster", address], "no terminal"),
        (["--cluster", f"{HOST}:{free_ports(1)[0]}", "--once"], "cannot connect to the cluster"),
        (["--cluster", address, "--interval", "0"], "at least 0.1 seconds"),
        (["--cluster", address, "--interval=-1"], "needs a number of seconds"),
    ]:
        status, out, err = run_binary("top", *options)
        assert status != 0 and words in err, (options, out, err)


@pytest.mark.parametrize("end", ["q", "signal"])
def test_top_gives_the_terminal_back(shared_node, end):
    ours, theirs = pty.openpty()
    fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 100, 0, 0))
    before = termios.tcgetattr(theirs)
    top = subprocess.Popen(
        [BINARY, "top", "--cluster", f"{HOST}:{shared_node.port}", "--interval", "0.2"],
        stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True, env={**os.environ, "TERM": "xterm"})
    shown = b""

    def says(words):
        nonlocal shown
        while words not in shown:
            shown += os.read(ours, 65536)
        shown = shown.partition(words)[2]

    try:
        says(b"ops/s")
        os.write(ours, b"\r")
        says(b"SLOWLOG")
        fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("HHHH", 5, 20, 0, 0))
        says("…".encode())
        if end == "q":
            os.write(ours, b"q")
        else:
            top.send_signal(signal.SIGTERM)
        says(b"\x1b[?1049l")
        assert top.wait(20) == (0 if end == "q" else 130)
        assert termios.tcgetattr(theirs) == before
    finally:
        top.kill()
        top.wait()
        os.close(ours)
        os.close(theirs)


def test_the_log_says_what_to_do(start_node):
    node = start_node("--log-format", "json", "--maxmemory", "1", "--slowlog-log-slower-than", "0")
    client = node.client()
    with pytest.raises(redis.exceptions.OutOfMemoryError):
        client.set("key", "value")

    def events():
        lines = [json.loads(line) for line in node.log.splitlines() if line.startswith("{")]
        found = {line["event"]: line for line in lines if "event" in line}
        return found if {"refused", "slow-command"} <= set(found) else None

    found = eventually(events, "what is wrong to be logged")
    assert found["refused"]["error"] == "OOM" and "maxmemory" in found["refused"]["advice"]
    assert found["slow-command"]["level"] == "warn" and str(node.port) in found["slow-command"]["node"]
    client.config_set("log-format", "logfmt")
    client.config_set("timeout", 0)
    eventually(lambda: 'message=audit' in node.log and 'command="config set timeout 0"' in node.log, "another form")


def test_the_largest_keys_of_replicas_are_listed(replicated_cluster):
    cluster = replicated_cluster
    cluster.client().set("hello", "world")
    eventually(lambda: sum(node.call("DBSIZE") for node in cluster.nodes) == 2, "the replica to have the key")
    status, output, _ = run_binary("top", "--cluster", cluster.nodes[0].address, "--once", "--keys")
    assert status == 0 and "MOVED" not in output and output.count("hello") >= 2
