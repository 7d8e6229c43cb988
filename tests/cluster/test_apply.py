"""`slotward cluster apply` and `ok-to-stop`."""

import subprocess
import time

import pytest

from support import harness, seeds
from support.harness import eventually
from support.recovery import members, report, run, wipe

KEYS = {f"key{number}": str(number) for number in range(300)}


def command(nodes, *options):
    return ["cluster", "apply", "--timeout-s", "50", *map(str, options), *(node.address for node in nodes)]


def start_apply(nodes, *options):
    return subprocess.Popen([harness.BINARY, *command(nodes, *options)], text=True, stdout=subprocess.PIPE,
                            stderr=subprocess.STDOUT)


def cli(node, lines):
    output = harness.redis_cli("-c", "-p", node.port, input="\n".join(lines))
    return [line for line in output.splitlines() if not line.startswith("->")]


def form(nodes, masters):
    run(*command(nodes, "--masters", masters))
    assert set(cli(nodes[0], (f"SET {key} {value}" for key, value in KEYS.items()))) == {"OK"}


def converge(nodes, masters, *options):
    run(*command(nodes, "--masters", masters, *options))
    shards = report(nodes[0])["shards"]
    assert set(members(nodes[0])) == {node.address for node in nodes}
    assert [len(shard["members"]) for shard in shards] == [len(nodes) // masters] * masters
    assert all(abs(shard["slots_count"] - 16384 / masters) < 100 for shard in shards)
    assert cli(nodes[0], (f"GET {key}" for key in KEYS)) == list(KEYS.values())


def unassigned_nodes(folder, count):
    group = harness.Cluster(folder, count, replicas=0, options=("--appendonly", "yes"), sentinel_count=1).start()
    yield group.nodes
    group.kill()
    harness.assert_no_panic(group.nodes + group.sentinels)


@pytest.fixture
def nodes(folder):
    yield from unassigned_nodes(folder, 6)


@pytest.fixture
def two_nodes(folder):
    yield from unassigned_nodes(folder, 2)


def test_interrupted_changes_converge(nodes):
    form(nodes[:4], 2)
    before = report(nodes[0])["shards"]
    assert "go from" in run(*command(nodes, "--masters", 3, "--dry-run"))
    assert [shard["slots"] for shard in report(nodes[0])["shards"]] == [shard["slots"] for shard in before]
    draw = seeds.generator(1)
    for listed, masters in [(nodes, 3), (nodes[2:], 2), (nodes, 6), (nodes[:3], 1)]:
        with start_apply(listed, "--masters", masters) as process:
            time.sleep(draw.uniform(0.3, 1.5))
            process.kill()
    converge(nodes[2:], 2)
    assert "Nothing to do" in run(*command(nodes[2:], "--masters", 2, "--dry-run"))


def test_removed_nodes_rejoin_with_their_old_directories(nodes):
    form(nodes, 2)
    eventually(lambda: nodes[5].call("DBSIZE"), "the replica to have keys")
    nodes[5].stop()
    converge(nodes[:4], 2)
    nodes[4].stop()
    assert nodes[4].start().call("DBSIZE") == 0
    nodes[5].start()
    assert "has keys" in run(*command(nodes, "--masters", 3), status=1)
    converge(nodes, 3, "--discard-stale-keys")
    assert list((nodes[5].folder / "rollback").iterdir())


def test_a_later_run_stops_an_earlier_one_for_good(nodes):
    form(nodes[:4], 2)
    nodes[5].kill()
    with start_apply(nodes, "--masters", 3, "--run-id", "old") as old:
        eventually(lambda: "run old" in nodes[0].call("SLOTWARD", "HISTORY"), "the run to start")
        converge(nodes[:4], 2)
        assert "superseded" in old.communicate(timeout=30)[0]
    assert "superseded" in run(*command(nodes, "--masters", 3, "--run-id", "old"), status=1)


def test_embedded_sentinels(start_node):
    nodes = [start_node("--cluster-enabled", "yes") for _ in range(4)]
    form(nodes[:3], 3)
    converge(nodes, 2)
    replica = next(node for node in nodes if node.info("replication")["role"] == "slave")
    wipe(replica)
    replica.start()
    converge(nodes, 2)
    converge(nodes[2:], 1)
    for node in nodes[:2]:
        node.kill()
    converge(nodes[2:], 2)


def test_a_key_by_key_migration_to_a_surplus_node_is_not_lost(two_nodes):
    form(two_nodes, 2)
    source, target = two_nodes
    source.call("MSET", "{hello}a", 1, "{hello}b", 2)
    target.call("CLUSTER", "SETSLOT", 866, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", 866, "MIGRATING", target.call("CLUSTER", "MYID"))
    source.call("MIGRATE", harness.HOST, target.port, "{hello}a", 0, 5000)
    converge([source], 1)
    assert cli(source, ["GET {hello}a", "GET {hello}b"]) == ["1", "2"]


def test_a_scale_in_that_exceeds_maxmemory_is_refused(two_nodes):
    form(two_nodes, 2)
    first, second = two_nodes
    second.call("SET", "a", "x" * (30 << 20))
    first.call("CONFIG", "SET", "maxmemory", "20mb")
    apply = command([first], "--masters", 1)
    assert "its maxmemory is 20 MiB" in run(*apply, "--allow-eviction", status=1)
    first.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    where = ("--cluster", first.address)
    reshard = ("cluster", "reshard", "--to", first.address, *where, "--ranges")
    for words in (apply, [*apply, "--dry-run"], ["cluster", "remove", second.address, *where], [*reshard, 15495],
                  ["cluster", "rebalance", "--weight", f"{second.address}=0", *where]):
        assert "--allow-eviction" in run(*words, status=1)
    assert [shard["slots_count"] for shard in report(first)["shards"]] == [8192, 8192]
    # These slots lack the large key.
    run(*reshard, "8192-8300")
    assert first.info("stats")["evicted_keys"] == 0
    run(*apply, "--allow-eviction")


def test_a_group_shrinks_and_replaces_a_lost_directory(plain_group):
    old = plain_group.wait_settled()
    rest = [node for node in plain_group.nodes if node is not old]
    assert "belongs to mymaster" in run(*command(rest, "--masters", 1), status=1)
    run(*command(rest, "--group", "mymaster", "--before-scale-in"))
    master = plain_group.wait_settled()
    assert master is not old
    old.stop()
    (replica,) = (node for node in rest if node is not master)
    ok_to_stop = ["cluster", "ok-to-stop", master.address, "--cluster", master.address]
    run(*ok_to_stop)
    wipe(replica)
    assert "no replica can take over" in run(*ok_to_stop, status=1)
    replica.start()
    run(*ok_to_stop, "--wait-s", 30)
    run(*command(rest, "--group", "mymaster"))
    assert len(report(master)["shards"][0]["members"]) == 2
    first, second, _ = plain_group.sentinels
    ok_to_stop = ["cluster", "ok-to-stop", second.address, "--sentinels", second.address]
    run(*ok_to_stop)
    first.kill()
    run(*ok_to_stop, status=1)


def test_nodes_find_all_voters_and_the_group_shrinks_below_its_majority(folder, start_node):
    sentinels = harness.sentinels(folder, 3)
    first = sentinels[0]
    try:
        for sentinel in sentinels:
            sentinel.start()
        nodes = [start_node("--sentinels", first.address) for _ in range(2)]
        eventually(lambda: nodes[0].log.count("connected to sentinel") == 3, "streams to all voters")
        for listed in (sentinels[:1], sentinels, sentinels[:1]):
            run(*command(nodes, "--group", "mymaster", "--sentinels", ",".join(one.address for one in listed)))
            assert sum(one["voter"] for one in report(nodes[0])["sentinels"]) == len(listed)
        assert "NOQUORUM" in harness.redis_cli("-p", first.port, "SENTINEL", "SLOTWARD-VOTER", "NO")
        master, replica = sorted(nodes, key=lambda node: node.info("replication")["role"])
        for process in (*sentinels[1:], master):
            process.kill()
        eventually(lambda: replica.call("SET", "a", "b"), "a failover by the last sentinel")
    finally:
        for sentinel in sentinels:
            sentinel.kill()
        harness.assert_no_panic(sentinels)


@pytest.mark.parametrize("arguments, reason", [
    ("--masters 1 A A", "listed twice"),
    ("--masters 2 A", "2 masters cannot be chosen among 1"),
    ("--masters 1 --replicas 1 A", "needs 2 nodes"),
    ("--masters 1 A --sentinels 127.0.0.1:2,127.0.0.1:3", "1, 3, 5 or 7"),
    ("--masters 1 A --pass-file missing", "cannot read missing"),
    ("--masters 1 A", "cluster support disabled"),
])
def test_bad_input_is_refused(shared_node, arguments, reason):
    assert reason in run("cluster", "apply", *arguments.replace("A", shared_node.address).split(), status=1)
