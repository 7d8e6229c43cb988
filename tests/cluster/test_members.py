"""Members are replaced, added and removed, and the cluster can still fail over."""

import json
import signal
import subprocess
import urllib.request

import pytest

from support import harness
from support.harness import BINARY, HOST, Process, eventually, free_port, run_binary
from support.recovery import members, report, run
from support.shards import count, leader_of, replica_of, write

IN_SYNC = ["--write-acks", "insync"]


def change(through, *words, status=0):
    return run("cluster", *words, "--cluster", through.address, status=status)


def new_node(group, *options):
    """With the `sentinels` setting that the first node has."""
    group.nodes.append(harness.node(group.folder, *group.nodes[0].command[8:], *options))
    return group.nodes[-1].start()


def new_sentinel(group, peers):
    port = free_port()
    folder = group.folder / f"sentinel-{port}"
    command = [BINARY, "sentinel", "--port", port, "--dir", folder, "--bind", HOST, "--peers", peers]
    group.sentinels.append(Process(command, port, folder))
    return group.sentinels[-1].start()


def voters(node):
    return {sentinel["address"] for sentinel in report(node)["sentinels"] if sentinel["voter"]}


def fatal(node, kinds=("node", "sentinel")):
    return {it["name"] for it in report(node)["survival"] if it["kind"] in kinds and it["loses"]}


def test_the_first_files_work_after_all_sentinels_were_replaced(start):
    cluster = start(*IN_SYNC, masters=1, replicas=2)
    master, replica, absent = cluster.nodes
    first, peers = list(cluster.sentinels), harness.sentinel_list(cluster.sentinels)
    write(master, "key")
    absent.kill()
    first[0].kill()
    for old in first:
        new = new_sentinel(cluster, peers)
        change(replica, "replace", old.address, new.address)
        old.kill()
    assert voters(master) == {sentinel.address for sentinel in cluster.sentinels[3:]}

    for process in [replica, *cluster.sentinels[3:]]:
        process.kill()
        process.start()
    change(master, "add", absent.start().address)
    eventually(cluster.promotable, "all nodes to be in sync")
    # A replaced machine that boots once more gets no vote.
    first[2].start()
    eventually(lambda: not fatal(master), "the cluster to survive any process")
    assert first[2].address not in voters(master)
    first[2].kill()
    master.kill()
    eventually(lambda: any(node.info("replication")["role"] == "master" and count(node, "key") == 100
                           for node in (replica, absent)), "the failover")


def test_a_sentinel_that_thaws_after_its_replacement_has_no_vote(start):
    cluster = start(masters=1, replicas=0)
    (node,), leader = cluster.nodes, leader_of(cluster)
    old = next(sentinel for sentinel in cluster.sentinels if sentinel is not leader)
    change(node, "remove", old.address)
    change(node, "add", old.address)
    new = new_sentinel(cluster, harness.sentinel_list(cluster.sentinels))
    eventually(lambda: new.address in voters(node), "the new voter")
    old.signal(signal.SIGSTOP)
    eventually(lambda: any(sentinel["down"] for sentinel in report(node)["sentinels"]), "the old one to be down")
    change(node, "replace", old.address, new.address)
    old.signal(signal.SIGCONT)
    eventually(lambda: old.address in [sentinel["address"] for sentinel in report(node)["sentinels"]], "its return")
    assert "has no vote" in old.log and len(voters(node)) == 3


def test_a_sentinel_that_has_moved_counts_for_the_majority(start):
    cluster = start(masters=1)
    master, replica = cluster.nodes
    leader = leader_of(cluster)
    moved, other = (sentinel for sentinel in cluster.sentinels if sentinel is not leader)
    moved.kill()
    moved.port = free_port()
    moved.command += ["--port", str(moved.port)]
    moved.start()
    eventually(lambda: moved.address in voters(master) and not fatal(master), "the new address")
    other.kill()
    master.kill()
    eventually(lambda: replica.call("SET", "key", 1), "the failover")


def test_nodes_are_replaced_alive_or_dead_while_another_is_down(start):
    cluster = start(*IN_SYNC, masters=2, sentinels=1)
    master, other = cluster.nodes[:2]
    replica = replica_of(cluster, master)
    write(master, "key")
    replica_of(cluster, other).kill()

    second = new_node(cluster, "--maxmemory", "3mb", "--maxmemory-policy", "allkeys-lru")
    master.call("SETRANGE", "{b}large", 8 << 20, "x")
    assert "--allow-eviction" in change(other, "replace", master.address, second.address, status=1)
    second.call("CONFIG", "SET", "maxmemory", 0)
    plan = json.loads(change(other, "replace", master.address, second.address, "--dry-run", "--json"))
    assert [step["step"] for step in plan["steps"]] == ["meet", "follow", "sync", "take-over", "forget"]
    words = [BINARY, "cluster", "replace", master.address, second.address, "--cluster", other.address]
    with subprocess.Popen(words) as interrupted:
        eventually(lambda: second.info("replication")["role"] == "slave" or interrupted.poll() == 0, "a first step")
        interrupted.kill()
    for _ in range(2):
        change(other, "replace", master.address, second.address)
    assert members(other)[second.address]["role"] == "master" and master.address not in members(other)

    replica.kill()
    third = new_node(cluster)
    change(other, "replace", replica.address, third.address)
    change(other, "reshard", "--to", other.address, "--slots", 10)
    second.kill()
    eventually(lambda: third.info("replication")["role"] == "master" and count(third, "key") == 100, "the failover")

    # A dead master boots once more after its replacement. It has no replicas to wait for.
    change(other, "replace", second.address, new_node(cluster).address)
    second.start()
    eventually(lambda: second.call("FLUSHALL") and second.call("DBSIZE") == 0, "the removed node to answer")


# A group's new node has joined by itself, so the plan leaves fewer copies than it finds.
@pytest.mark.parametrize(("plain", "options"), [(None, []), (0, ["--accept-risk", "mymaster"])])
def test_a_master_without_replicas_is_replaced(start, plain, options):
    deployment = start(plain=plain, masters=1, replicas=0, sentinels=1)
    old, new = deployment.nodes[0], new_node(deployment)
    write(old, "key")
    change(old, "replace", old.address, new.address, *options)
    assert set(members(new)) == {new.address} and count(new, "key") == 100


def test_a_node_with_priority_0_replaces_only_a_replica_that_is_not_needed_for_failover(start):
    cluster = start(masters=1, sentinels=1)
    master, replica = cluster.nodes
    first, second = (new_node(cluster, "--replica-priority", 0) for _ in range(2))
    assert "would not survive" in change(master, "replace", replica.address, first.address, status=1)
    change(master, "add", first.address)
    change(master, "replace", first.address, second.address)
    assert set(members(master)) == {master.address, replica.address, second.address}


def test_a_replacement_outlasts_a_master_that_stalls_after_the_sync(start):
    cluster = start(masters=1)
    master, old = cluster.nodes
    new = new_node(cluster)
    write(master, "key")
    master.call("CONFIG", "SET", "rdb-key-save-delay", 100_000)
    words = [BINARY, "cluster", "replace", old.address, new.address, "--cluster", old.address]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as tool:
        try:
            eventually(lambda: new.info("replication")["master_sync_in_progress"], "the sync to begin")
            tool.send_signal(signal.SIGSTOP)
            master.call("CONFIG", "SET", "rdb-key-save-delay", 0)
            eventually(cluster.promotable, "the new node to be in sync")
            # Without a majority, the shard has no master until this one goes on.
            for sentinel in cluster.sentinels[1:]:
                sentinel.kill()
            master.signal(signal.SIGSTOP)
            eventually(lambda: members(old)[master.address]["state"] != "online", "the master to be down")
            tool.send_signal(signal.SIGCONT)
            with pytest.raises(subprocess.TimeoutExpired):
                tool.wait(3)
            master.signal(signal.SIGCONT)
            eventually(lambda: members(old)[master.address]["state"] == "online", "the master to be back")
            for sentinel in cluster.sentinels[1:]:
                sentinel.start()
            assert tool.wait() == 0, tool.stderr.read()
        finally:
            tool.kill()
    assert old.address not in members(new)


def test_a_plan_that_survives_less_is_refused_unless_accepted(start):
    cluster = start(masters=2, sentinels=3)
    master, other = cluster.nodes[:2]
    replica = replica_of(cluster, master)
    new, its_replica = new_node(cluster), new_node(cluster)
    before = cluster.topology()
    for words, risk in [
        (["add", new.address, "--master"], "the new shard would not survive"),
        (["add", replica.address, "--replica-of", other.address], f"not survive the loss of {master.address}"),
        (["remove", replica.address], f"not survive the loss of {master.address}"),
        (["remove", cluster.sentinels[0].address], "--accept-risk sentinels"),
    ]:
        assert risk in change(master, *words, status=1)
    assert cluster.topology() == before

    plan = json.loads(change(master, "add", new.address, "--master", "--with-replica", its_replica.address,
                             "--dry-run", "--json"))
    steps = [step["step"] for step in plan["steps"]]
    assert steps.index("sync") < steps.index("move")
    assert "would not survive" in change(master, "remove", replica.address, "--accept-risk", other.address, status=1)
    change(master, "remove", replica.address, "--accept-risk", master.address)
    eventually(lambda: fatal(master) == {master.address}, "the status to show the risk")


def test_no_plan_takes_the_last_copy_of_a_shard_without_a_master(start):
    cluster = start("--appendonly", "yes", masters=2, sentinels=1)
    master, other = cluster.nodes[:2]
    replica = replica_of(cluster, master)
    write(master, "key")
    master.wait_replicated(1)
    replica.stop()
    eventually(lambda: not members(other)[replica.address]["promotable"], "the replica to be stale")
    master.kill()
    replica.start()
    eventually(lambda: [members(other)[node.address]["state"] for node in (master, replica)] == ["failed", "online"],
               "a shard without a master")
    for words in (["remove", replica.address], ["remove", master.address],
                  ["add", replica.address, "--replica-of", other.address]):
        assert "cluster recover" in change(other, *words, "--accept-risk", master.address, status=1)
    assert replica.info("keyspace")["db0"]["keys"] == 100


def test_status_doctor_and_metrics_name_a_zone_with_a_whole_shard(folder):
    http_port = free_port()
    cluster = harness.Cluster(folder, masters=0, sentinel_count=1, sentinel_options=["--http-port", http_port])
    nodes = [cluster.add_node("--cluster-enabled", "yes", "--zone", zone) for zone in "aab"]
    cluster.sentinels[0].command += ["--zone", "c"]
    try:
        cluster.start()
        run("cluster", "create", "--masters", 1, *(node.address for node in nodes))
        eventually(cluster.promotable, "both replicas")
        assert "a" not in fatal(nodes[0], ["zone"])
        assert "loss of zone a" in change(nodes[0], "remove", nodes[2].address, status=1)

        nodes[2].call("CONFIG", "SET", "replica-priority", 0)
        eventually(lambda: "a" in fatal(nodes[0], ["zone"]), "the zone to be fatal")
        assert members(nodes[0])[nodes[2].address]["fitness"] == "serving"
        for command in ("status", "doctor"):
            assert "zone a" in run_binary("cluster", command, "--cluster", nodes[0].address)[1]
        with urllib.request.urlopen(f"http://{HOST}:{http_port}/metrics") as page:
            metrics = page.read().decode()
        assert 'slotward_survives_loss{kind="zone",name="a"} 0' in metrics
        assert 'slotward_survives_loss{kind="zone",name="b"} 1' in metrics
    finally:
        cluster.kill()


def test_an_upgrade_waits_for_a_node_that_loads(start, tmp_path):
    cluster = start("--save", "3600 1", *IN_SYNC, masters=1, replicas=2, sentinels=1)
    write(cluster.nodes[0], "key")
    command = f"touch {tmp_path}/restart-{{port}}; while [ -e {tmp_path}/restart-{{port}} ]; do sleep 0.05; done"
    words = [BINARY, "cluster", "upgrade", "--cluster", cluster.nodes[1].address, "--command", command]
    with subprocess.Popen(words) as upgrade:
        for _ in cluster.nodes:
            (request,) = eventually(lambda: list(tmp_path.glob("restart-*")), "the next restart")
            assert [node.info("persistence")["loading"] for node in cluster.nodes] == [0, 0, 0]
            node = cluster.node_at(request.name.removeprefix("restart-"))
            node.stop()
            node.command += ["--key-load-delay", "20000"]
            node.start(wait=False)
            request.unlink()
        assert upgrade.wait(harness.DEADLINE_S) == 0


def test_a_restarted_node_receives_a_topology_above_four_mebibytes(start):
    cluster = start(masters=1, replicas=0, sentinels=1)
    (node,) = cluster.nodes
    size = (1 << 20) - 8000
    node.call("CLUSTER", "DELSLOTS", *range(0, 16384, 2))
    node.call("ACL", "SETUSER", "big", "~" + "k" * size)
    node.call("FUNCTION", "LOAD", f"#!lua name=big\n-- {'f' * size}\nredis.register_function('f', function() end)")
    node.call("FT.DICTADD", "words", *(f"{number:01000}" for number in range(size // 1005)))
    node.call("SLOTWARD", "SETTINGS", "SET", "ignore-warnings", "w" * size, "cluster-require-full-coverage", "no")
    node.kill()
    node.start()
    # The key is in an odd slot.
    eventually(lambda: node.call("SET", "a", 1), "the node to serve")
