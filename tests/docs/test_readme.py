"""The README's drill works as written, on the cluster that `make up` starts."""

import re
import subprocess

import pytest

from support.harness import ROOT, Process, eventually, free_ports, run_binary
from support.pages import commands

FIRST_PORT = 7000


class Reader:
    """Types the README's commands, with other ports: the reader's own cluster may be running on the default ones."""

    def __init__(self, directory):
        self.directory = directory
        self.first_port = free_ports(6)[0]
        self.layout = ["--dir", directory / "data", "--port", self.first_port, "--sentinel-port", free_ports(3)[0]]

    def port(self, in_readme):
        return self.first_port + in_readme - FIRST_PORT

    def node(self, in_readme):
        return Process([], self.port(in_readme), self.directory)

    def type(self, text):
        text = re.sub(r"\b7[04]0\d\b", lambda port: str(self.port(int(port[0]))), text)
        done = subprocess.run(["bash", "-c", text], cwd=self.directory, capture_output=True, text=True, timeout=120)
        return (done.stdout + done.stderr).strip()

    def up(self):
        status, out, err = run_binary("cluster", "up", *self.layout)
        assert status == 0, out + err


@pytest.fixture
def reader(tmp_path):
    reader = Reader(tmp_path)
    try:
        reader.up()
        yield reader
    finally:
        run_binary("cluster", "down", *reader.layout)


def block_with(text):
    blocks = (ROOT / "README.md").read_text().split("```")[1::2]
    (block,) = (block for block in blocks if text in block)
    return block


def test_a_killed_masters_key_is_read_from_its_replica_and_the_master_returns(reader):
    write, kill, read = (command for command, _ in commands(block_with("node-7000/pid").splitlines()))
    assert reader.type(write) == "OK"
    # Replication is asynchronous, and a person needs a moment to type the next command.
    reader.node(7000).wait_replicated(1)
    assert reader.type(kill) == ""
    eventually(lambda: reader.type(read) == "world", "the promoted replica to serve the key")

    reader.up()
    eventually(lambda: reader.node(7000).info("replication")["master_link_status"] == "up", "the old master to follow")


def test_a_proxy_port_keeps_its_connection_through_a_failover(reader):
    replies = [line for line in reader.type(block_with("node-7002/pid")).splitlines() if line]
    assert len(replies) == 10, replies
    assert all(reply.isdigit() or reply.startswith("UNCONFIRMED") for reply in replies), replies
    assert reader.type("redis-cli -p 7002 ping").startswith("Could not connect")
    eventually(lambda: reader.type("redis-cli -p 7401 incr a").isdigit(), "the counter to go on")
