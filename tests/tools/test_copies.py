"""The tools show how far a copy is, and do not count as replicas."""

import json
import socket

from support.following import Following
from support.harness import HOST, eventually, run_binary


def test_the_link_of_a_backup_is_not_a_replica(start_node, folder):
    node = start_node()
    with Following(f"{folder}/store", node) as following:
        eventually(following.reach, "the first increment")
        info = node.info("replication")
        assert info["connected_slaves"] == 0 and "slave0" not in info, info
        assert node.call("ROLE")[2] == []
        assert node.call("WAIT", 0, 1) == 0


def test_status_shows_a_full_sync(start_node):
    node = start_node("--rdbcompression", "no", "--repl-diskless-sync-delay", 0)
    for index in range(32):
        node.call("SETRANGE", index, 1 << 20, "x")

    def copies():
        out = run_binary("cluster", "status", "--json", "--cluster", node.address)[1]
        return [copy for copy in json.loads(out)["shards"][0]["members"][0]["copies"] if copy["sent_bytes"]]

    # A replica that reads nothing.
    with socket.create_connection((HOST, node.port)) as link:
        link.sendall(b"REPLCONF capa eof\r\n")
        assert link.recv(5) == b"+OK\r\n"
        link.sendall(b"PSYNC ? -1\r\n")
        [copy] = eventually(copies, "the copy")
        assert (copy["kind"], copy["phase"]) == ("full-sync", "snapshot") and copy["left_bytes"] > 0, copy
        assert "full sync to" in run_binary("cluster", "status", "--cluster", node.address)[1]
