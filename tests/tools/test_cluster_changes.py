"""`slotward cluster add|remove|rebalance|reshard|failover|upgrade` on a cluster that is written to."""

import json

from support import small
from support.harness import BINARY, HOST, eventually, redis_cli, run_binary
from cluster.test_reshard import Writers
from tools.test_up import layout, pids, up  # noqa: F401 (a fixture)


def change(cluster, command, *arguments, nodes=None):
    """Runs one of them; its plan."""
    through = (nodes or cluster.nodes)[0].address
    status, out, err = run_binary("cluster", command, "--json", "--cluster", through, *arguments)
    assert status == 0, out + err
    return json.loads(out)


def counts(cluster):
    """How many slots each master has, by port."""
    def size(piece):
        first, _, last = piece.partition("-")
        return int(last or first) - int(first) + 1
    return {port: sum(map(size, slots)) for slots, port in cluster.owners(cluster.nodes[0]).items()}


def test_a_cluster_grows_is_balanced_and_shrinks(replicated_cluster):
    cluster = replicated_cluster
    before = counts(cluster)
    writers = Writers(cluster)
    eventually(lambda: all(len(mine) > 500 for mine in writers.acknowledged), "some keys")
    master, replica = (cluster.add_node("--cluster-enabled", "yes").start() for _ in range(2))
    alone = ["--master", master.address, "--accept-risk", master.address]
    plan = change(cluster, "add", *alone, "--dry-run")
    assert [step["step"] for step in plan["steps"]] == ["meet", "move", "move", "move"]
    assert counts(cluster) == before
    change(cluster, "add", *alone)
    assert set(counts(cluster).values()) == {4096}
    # The loneliest master is the new one.
    assert change(cluster, "add", replica.address)["steps"][-1]["master"] == master.address
    assert replica.info("replication")["master_port"] == master.port

    change(cluster, "failover", replica.address)
    assert master.info("replication")["master_port"] == replica.port
    change(cluster, "failover", replica.call("CLUSTER", "MYID"))
    assert replica.info("replication")["master_port"] == master.port

    change(cluster, "reshard", "--to", master.address, "--slots", 600, "--from", cluster.nodes[0].address)
    assert counts(cluster)[master.port] == 4696
    change(cluster, "reshard", "--to", master.address, "--ranges", "0-9,16383")
    assert cluster.master_of("{a}")  # All slots have one.
    change(cluster, "rebalance", "--weight", f"{master.address}=2")
    assert 6540 <= counts(cluster)[master.port] <= 6560
    change(cluster, "rebalance", "--by", "load", "--observe-s", 2)
    plan = change(cluster, "rebalance", "--by", "keys", "--threshold", 0)
    after = [share["after"] for share in plan["shares"]]
    assert plan["unit"] == "keys" and max(after) - min(after) < 0.05 * sum(after), plan["shares"]
    assert change(cluster, "rebalance", "--by", "memory", "--dry-run", "--threshold", 30)["steps"] == []

    # By slots again: where keys were balanced, a master may have its share of slots already and take over none.
    change(cluster, "rebalance")
    plan = change(cluster, "remove", master.address)
    assert [step["step"] for step in plan["steps"]] == ["move", "move", "move", "follow", "forget"]
    assert master.port not in counts(cluster) and master.call("DBSIZE") == 0
    change(cluster, "remove", replica.address)
    assert len(cluster.topology(cluster.nodes[0])) == 6
    writers.finish()
    client = cluster.client()
    for mine in writers.acknowledged:
        assert {key: value for key, value in mine.items() if client.get(key) != value} == {}


def test_a_target_does_not_save_all_its_data_for_every_few_slots(folder):
    with small.running(small.cluster(folder, "--save", "3600 1")) as cluster:
        target = cluster.nodes[0]
        slots, saves = counts(cluster)[target.port], target.info("persistence")["rdb_saves"]
        change(cluster, "reshard", "--to", target.address, "--slots", 6000)
        assert counts(cluster)[target.port] == slots + 6000
        # One for each source, and one before the command exits.
        assert 0 < target.info("persistence")["rdb_saves"] - saves <= 3


def test_what_cannot_be_done_is_said(small_cluster):
    node = small_cluster.nodes[0].address
    for words, reason in [
        (("failover", "--cluster", node, "nobody"), "no node 'nobody'"),
        (("reshard", "--cluster", node, "--to", node, "--slots", 16384), "there are only"),
        (("rebalance", "--cluster", node, "--weight", f"{node}=x"), "not NODE=WEIGHT"),
        (("rebalance",), "no cluster specified"),
        (("add", "--cluster", node, f"{HOST}:1", "--timeout-s", 2), f"{HOST}:1 to join"),
    ]:
        status, out, err = run_binary("cluster", *words)
        assert status != 0 and reason in err, out + err


def test_every_node_is_upgraded_while_the_cluster_serves(layout):  # noqa: F811
    up(layout)
    before, port = pids(layout["data"]), layout["port"]
    again = " ".join(map(str, [BINARY, "cluster", "up", *layout["arguments"]]))
    command = f"redis-cli -h {{host}} -p {{port}} SHUTDOWN; {again} >/dev/null"
    status, out, err = run_binary("cluster", "upgrade", "--cluster", f"{HOST}:{port}", "--command", command)
    assert status == 0 and out.count("is restarted") == 6 and out.count("takes over") == 3, out + err
    after = pids(layout["data"])
    changed = {name for name, pid in before.items() if after[name] != pid}
    assert changed == {f"node-{port + number}" for number in range(6)}
    assert "[OK] All 16384 slots covered." in redis_cli("--cluster", "check", f"{HOST}:{port}")
