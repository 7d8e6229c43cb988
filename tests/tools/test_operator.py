"""What an operator does to a running cluster, and does again: passwords, lost folders, nodes that leave, commands that
are interrupted."""

import json
import os
import shutil
import signal
import subprocess
import threading

import pytest
import redis

from support import harness, seeds
from support.harness import BINARY, HOST, Cluster, eventually, run_binary
from tools.test_up import layout, lives, pids, up  # noqa: F401 (a fixture)


def operate(through, *words, password=None, status=0):
    """Runs `slotward cluster …` on a running cluster; what it prints."""
    environment = {"REDISCLI_AUTH": password} if password else {}
    done, out, err = run_binary("cluster", *words, "--cluster", through, environment=environment)
    assert done == status, out + err
    return out + err


@pytest.fixture
def small(tmp_path):
    """Makes a cluster of two masters."""
    made = []

    def make(*options, replicas=0):
        cluster = Cluster(tmp_path, masters=2, replicas=replicas, options=options, sentinel_count=1)
        made.append(cluster)
        cluster.start()
        environment = {"REDISCLI_AUTH": "old"}
        status, out, err = run_binary("cluster", "create", "--masters", 2, *(node.address for node in cluster.nodes),
                                      environment=environment)
        assert status == 0, out + err
        return cluster

    yield make
    for cluster in made:
        harness.assert_no_panic(cluster.nodes + cluster.sentinels)
        cluster.kill()


class Logins:
    """Clients that log in anew for each write, each at its node."""

    def __init__(self, cluster, password):
        self.password = password
        self.failures = []
        self.count = 0
        self.stop = threading.Event()
        masters = [(node, tag) for node, tag in zip(cluster.nodes, ("{b}", "{a}"))]
        self.threads = [threading.Thread(target=self.run, args=one) for one in masters]
        for thread in self.threads:
            thread.start()

    def run(self, node, key):
        while not self.stop.wait(0.005):
            try:
                node.call("SET", key, self.count, password=self.password)
                self.count += 1
            except redis.RedisError as error:
                self.failures.append(repr(error))

    def finish(self):
        self.stop.set()
        for thread in self.threads:
            thread.join()


def test_a_password_changes_and_nobody_is_refused(small):
    cluster = small("--requirepass", "old", "--masterauth", "old", replicas=1)
    through, replica = cluster.nodes[0].address, cluster.nodes[2]

    def disconnected(password):
        info = [node.client(password=password).info("replication") for node in cluster.nodes[2:]]
        assert all(one.get("master_link_status") == "up" for one in info), info
        return [one["total_disconnect_time_sec"] for one in info]

    before = eventually(lambda: disconnected("old"), "the replicas")
    clients = Logins(cluster, "old")
    eventually(lambda: clients.count > 50, "writes")
    assert "--end-old" in operate(through, "password", "--new-pass", "new", password="old")
    clients.password = "new"
    reached = clients.count
    eventually(lambda: clients.count > reached + 50, "writes with the new password")
    operate(through, "password", "--new-pass", "new", "--end-old", password="new")
    reached = clients.count
    eventually(lambda: clients.count > reached + 50, "writes after the end of the old one")
    clients.finish()
    assert clients.failures == []
    assert disconnected("new") == before
    with pytest.raises(redis.AuthenticationError):
        cluster.nodes[1].call("PING", password="old")
    # Links that begin now need it, too.
    replica.kill()
    replica.start()
    eventually(lambda: disconnected("new"), "the replica to log in again")
    assert "no user 'nobody'" in operate(through, "password", "nobody", "--new-pass", "x", password="new", status=1)


def test_who_has_forgotten_all_passwords_gets_in_by_a_restart(small):
    cluster = small("--requirepass", "old", "--masterauth", "old")
    cluster.nodes[0].call("ACL", "SETUSER", "default", "resetpass", ">nobody-knows", password="old")
    node = cluster.nodes[1]
    node.kill()
    node.command += ["--recovery-password", "back"]
    node.start()
    eventually(lambda: cluster.nodes[0].call("PING", password="back"), "the other node to take it")


def loses_folders(data, *ports):
    before = pids(data)
    for port in ports:
        os.kill(before[f"node-{port}"], signal.SIGKILL)
        eventually(lambda: not lives(before[f"node-{port}"]), "it to be dead")
        shutil.rmtree(os.path.join(data, f"node-{port}"))


def shards(port):
    """The ports of each shard, the master's first."""
    report = json.loads(operate(f"{HOST}:{port}", "status", "--json"))
    assert report["unassigned"] == [], report
    members = [sorted(shard["members"], key=lambda one: one["role"] != "master") for shard in report["shards"]]
    assert all(one["state"] == "online" for shard in members for one in shard), report
    return [[int(one["address"].rpartition(":")[2]) for one in shard] for shard in members]


def test_a_node_without_its_folder_comes_back_in_its_place(layout):  # noqa: F811
    up(layout)
    port = layout["port"]
    first = next(shard for shard in shards(port) if shard[0] == port)
    other = next(shard for shard in shards(port) if shard[0] != port)
    # A master, and a replica of another one.
    loses_folders(layout["data"], port, other[1])
    up(layout)
    after = shards(port + 1)
    assert sorted(one for shard in after for one in shard) == [port + number for number in range(6)]
    assert first[::-1] in after and other in after


def test_a_shard_that_has_lost_all_folders_is_not_waited_for(layout):  # noqa: F811
    up(layout)
    lost = next(shard for shard in shards(layout["port"]) if shard[0] == layout["port"])
    loses_folders(layout["data"], *lost)
    for _ in range(2):
        status, _, err = run_binary("cluster", "up", *layout["arguments"])
        assert status == 1 and f"{HOST}:{lost[0]} has lost its data directory, and no replica has the keys" in err, err


def test_a_node_leaves_nothing_behind_and_may_leave_twice(small):
    cluster = small()
    through = cluster.nodes[0].address
    guest = cluster.add_node("--cluster-enabled", "yes").start()
    operate(through, "add", "--master", guest.address)
    operate(through, "remove", guest.address)
    assert "is not in the cluster" in operate(through, "remove", guest.address)
    assert guest.call("DBSIZE") == 0 and "cluster_known_nodes:1" in str(guest.call("CLUSTER", "INFO"))
    assert "no node" in operate(through, "remove", "123", status=1)
    cluster.nodes.remove(guest)
    guest.kill()
    assert "is not in the cluster" in operate(through, "remove", guest.address, status=1)
    operate(through, "remove", guest.address, "--if-exists")
    known = lambda: json.loads(operate(through, "status", "--json"))["unassigned"]  # noqa: E731
    eventually(lambda: known() == [], "the sentinels to forget it")


def test_an_interrupted_command_is_finished_by_the_next(small):
    cluster = small()
    through = cluster.nodes[0].address
    guest = cluster.add_node("--cluster-enabled", "yes").start()
    for number in range(500):
        cluster.nodes[number % 2].client().set(("{b}", "{a}")[number % 2] + str(number), number)
    chance = seeds.generator(33)
    for number in range(10):
        words = (["add", "--master"], ["remove"])[number % 2]
        command = [BINARY, "cluster", *words, guest.address, "--cluster", through]
        running = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            running.wait(chance.uniform(0.0, 0.5))
        except subprocess.TimeoutExpired:
            running.send_signal((signal.SIGKILL, signal.SIGINT)[number % 3 == 0])
            running.wait()
        if chance.random() < 0.3:
            operate(through, *words, guest.address)
    operate(through, "add", "--master", guest.address)
    operate(through, "remove", guest.address)
    report = json.loads(operate(through, "status", "--json"))
    assert report["slots_assigned"] == 16384 and len(report["shards"]) == 2 and report["moves"] == []
    assert sum(node.call("DBSIZE") for node in cluster.nodes[:2]) == 500


def test_status_says_what_is_wrong(small):
    cluster = small("--requirepass", "old", "--masterauth", "old", "--maxmemory", "1gb", replicas=1)
    through, replica = cluster.nodes[0].address, cluster.nodes[2]
    cluster.nodes[0].call("SET", "{b}", "1", password="old")
    replica.call("CONFIG", "SET", "masterauth", "wrong", password="old")
    master = replica.client(password="old").info("replication")["master_port"]
    cluster.node_at(master).call("CLIENT", "KILL", "TYPE", "replica", password="old")

    def wrong():
        table = operate(through, "status", password="old")
        why = "the link to its master is down: Unable to AUTH to MASTER: -WRONGPASS"
        return f"{replica.address}: {why}" in table and table
    table = eventually(wrong, "the reason to be seen")
    assert "of 1.0G" in table and "no backup since" in table
    report = json.loads(operate(through, "status", "--json", password="old"))
    nodes = {member["address"]: member for shard in report["shards"] for member in shard["members"]}
    assert nodes[through]["keys"] == 1 and nodes[through]["memory_limit_bytes"] == 1 << 30
    assert "WRONGPASS" in nodes[replica.address]["link_error"]


def test_a_dry_run_of_remove_does_not_reset_a_node_outside_the_cluster(start_node):
    member, other = (start_node("--cluster-enabled", "yes") for _ in range(2))
    member.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    assert run_binary("cluster", "remove", other.address, "--cluster", member.address, "--dry-run")[0] == 0
    assert "cmdstat_cluster|reset" not in other.info("commandstats")
