"""A change to cluster-wide state applies once, even if its connection to the sentinels closes."""

import concurrent.futures
import json
import signal
import threading

import pytest

from support.harness import eventually
from support.resp import Connection
from support.secured import Secured


@pytest.mark.real_timing
def test_a_change_is_acknowledged_after_its_leader_is_killed(plain_group):
    master = plain_group.settled()
    master.call("ACL", "SETUSER", "old")
    address = json.loads(master.call("SLOTWARD", "STATUS"))["leader"]
    *followers, leader = sorted(plain_group.sentinels, key=lambda sentinel: sentinel.address == address)
    leader.signal(signal.SIGSTOP)
    connection = Connection(master.port)
    connection.send_all([["ACL", "DELUSER", "old"]])
    eventually(lambda: json.loads(followers[0].call("SENTINEL", "SLOTWARD-STATUS"))["leader"] != address, "an election")
    leader.kill()
    assert connection.read() == 1
    assert master.call("ACL", "USERS") == ["default"]


@pytest.mark.parametrize("sentinels", [None, ()], ids=["embedded", "separate"])
def test_changes_are_acknowledged_during_key_rotations(folder, sentinels):
    done = threading.Event()

    def change_users(nodes):
        while not done.is_set():
            for node in nodes:
                node.call("ACL", "SETUSER", "app")
                assert node.call("ACL", "DELUSER", "app") == 1

    def cluster_keys(node):
        lines = (node.folder / f"slotward-keys-{node.port}").read_text().splitlines()
        return {line for line in lines if line.startswith("cluster ")}

    with Secured(folder, "password", sentinels=sentinels) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        changes = pool.submit(change_users, cluster.start().wait_enforced().nodes)
        try:
            for number in range(4):
                old = cluster_keys(cluster.nodes[0])
                cluster.tool("config", f"cluster-secret=secret-{number}")
                eventually(lambda: not old & cluster_keys(cluster.nodes[0]), "the old key to be retired")
        finally:
            done.set()
        changes.result()
