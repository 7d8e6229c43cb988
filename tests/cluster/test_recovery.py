"""The commands of docs/operate/recovery.md, each run in the situation that its section describes."""

import concurrent.futures
import json
import re
import shutil
import signal

import pytest

from support import harness
from support.harness import eventually
from support.pages import blocks, commands
from support.recovery import members, report, run, wipe

DURABLE = ("--appendonly", "yes", "--appendfsync", "always")
KEYS = [f"key{number}" for number in range(200)]
PAGE = {section: [command for command, _ in commands(lines)]
        for section, language, lines in blocks("recovery") if language == "sh"}


def follow(section, *nodes, status=0, words=None):
    """Runs a section's commands with these nodes in place of its addresses, and returns their output."""
    output = ""
    for command in PAGE[section]:
        command = re.sub(r"10\.0\.0\.\S+", " ".join(node.address for node in nodes), command)
        output += run(*[(words or {}).get(word, word) for word in command.split()[1:]], status=status)
    return output


def cli(node, lines):
    """The replies to commands, with redirects followed."""
    output = harness.redis_cli("-c", "-p", node.port, input="".join(f"{line}\n" for line in lines))
    return [line for line in output.splitlines() if not line.startswith("->")]


def write(node, keys):
    eventually(lambda: cli(node, [f"SET {key} {key}" for key in keys]) == ["OK"] * len(keys), "writes to succeed")


def expect(node, keys):
    eventually(lambda: cli(node, [f"GET {key}" for key in keys]) == keys, "all keys to be served")


def wait_replicated(group):
    for node in group.nodes:
        replication = node.info("replication")
        if replication["role"] == "slave":
            master = group.node_at(replication["master_port"])
            eventually(lambda: node.call("DBSIZE") == master.call("DBSIZE"), "the replica to have all keys")


def shard_of(group, master):
    """A master and its replica."""
    shard = next(shard for shard in report(master)["shards"] if shard["members"][0]["address"] == master.address)
    return [group.node_at(member["address"].rpartition(":")[2]) for member in shard["members"]]


def check_failover(cluster):
    """A failover needs a working sentinel group."""
    first = cluster.nodes[0]
    eventually(cluster.promotable, "all replicas to be in sync")
    run("cluster", "failover", first.address, "--cluster", first.address, "--timeout-s", 30)
    expect(first, KEYS)
    assert "Nothing to recover." in follow("Recovery plan", first)


@pytest.fixture
def groups():
    """Registers groups, which are killed at the end."""
    made = []

    def keep(group):
        made.append(group)
        return group

    yield keep
    for group in made:
        group.kill()
        harness.assert_no_panic(group.sentinels + group.nodes)


def two_shards(groups, folder, sentinel_count):
    """Two shards of two nodes, with keys."""
    cluster = groups(harness.Cluster(folder, masters=2, options=DURABLE, sentinel_count=sentinel_count)).start()
    follow("Recreating the cluster", *cluster.nodes)
    write(cluster.nodes[0], KEYS)
    wait_replicated(cluster)
    return cluster


@pytest.fixture
def small(groups, folder):
    return two_shards(groups, folder, sentinel_count=3)


@pytest.fixture
def smallest(groups, folder):
    """For tests that lose no sentinel."""
    return two_shards(groups, folder, sentinel_count=1)


def reshard(cluster):
    """After this, an older or a newly formed topology assigns keys to the wrong shard."""
    first, second = cluster.nodes[:2]
    run("cluster", "reshard", "--to", second.address, "--slots", 500, "--cluster", first.address)


def test_every_section_with_commands_is_run():
    with open(__file__) as file:
        assert set(re.findall(r'follow\("([^"]+)"', file.read())) == set(PAGE)
    assert len(PAGE) == sum(language == "sh" for _, language, _ in blocks("recovery"))


@pytest.mark.real_timing
def test_a_frozen_master_is_replaced_only_if_a_split_brain_is_accepted(groups, folder):
    group = groups(harness.PlainGroup(folder, nodes=2, sentinel_count=1)).start()
    master, replica = shard_of(group, group.wait_settled())
    replica.stop()
    eventually(lambda: not members(master)[replica.address]["promotable"], "the replica to leave the in-sync set")
    master.signal(signal.SIGSTOP)
    replica.start()
    eventually(lambda: report(replica)["shards"][0]["fencing"] == "impossible", "the master to fall silent")
    assert "add --accept-split-brain" in follow("A stale replica", replica, status=1)
    assert "All shards serve." in follow("Split brain", replica)


@pytest.mark.parametrize("form", ["cluster", "plain"])
def test_a_stale_replica_is_promoted_and_the_lost_writes_are_replayed(form, groups, folder, request):
    if form == "cluster":
        group = request.getfixturevalue("smallest")
        master, replica = shard_of(group, group.master_of("{tail}"))
    else:
        group = groups(harness.PlainGroup(folder, nodes=2, options=DURABLE, sentinel_count=1)).start()
        master, replica = shard_of(group, group.wait_settled())
        write(master, KEYS)
        wait_replicated(group)
    # A frozen replica would still receive the writes from its socket buffer.
    replica.stop()
    eventually(lambda: not members(master)[replica.address]["promotable"], "the replica to leave the in-sync set")
    tail = [f"{{tail}}{number}" for number in range(20)]
    write(master, tail)
    master.kill()
    replica.start()
    eventually(lambda: members(replica)[replica.address]["connected"], "the replica to reach the sentinels")
    if form == "cluster":
        plan = follow("Recovery plan", replica, status=1)
        assert f"Promote {replica.address}" in plan and "--yes" in plan, plan
        assert members(replica)[replica.address]["role"] == "replica"
    assert f"{replica.address} is the master" in follow("A stale replica", replica)
    expect(replica, KEYS)
    assert replica.call("EXISTS", *tail) == 0

    def files():
        return json.loads(run("cluster", "rollback", "--cluster", replica.address, "--json"))["files"]

    master.start()
    (file,) = eventually(files, "the old master to write a rollback file")
    assert file["node"] == master.address and file["name"] in follow("Rollback files", replica)
    eventually(lambda: master.info("replication")["master_link_status"] == "up", "the old master to follow")
    follow("Replay", replica, words={"NAME": file["name"]})
    expect(replica, KEYS + tail)
    assert files() == []


@pytest.mark.parametrize("way", ["spread", "spares", "remove"])
def test_a_lost_shard_is_recreated_empty(way, smallest):
    survivor = smallest.nodes[0]
    kept = sorted(survivor.call("KEYS", "*"))
    master, replica = shard_of(smallest, smallest.nodes[1])
    dead = members(survivor)[master.address]["id"]
    master.signal(signal.SIGSTOP)
    replica.kill()
    wipe(master)
    wipe(replica)
    eventually(lambda: {members(survivor)[node.address]["state"] for node in (master, replica)} == {"failed"},
               "both nodes to be marked as failed")
    for words in (["remove", dead], ["add", master.address]):
        assert "cluster recover" in run("cluster", *words, "--cluster", survivor.address, status=1)
    spares = {"spread": [], "spares": [master, replica], "remove": [master]}[way]
    for node in spares:
        node.start()
    eventually(lambda: sum(node["connected"] for node in report(survivor)["unassigned"]) == len(spares),
               "the new nodes to register")
    if way == "remove":
        output = follow("Removing the dead master", survivor, words={"NODE-ID": dead})
    else:
        output = follow("A lost shard", survivor)
    assert "keys are lost" in output, output
    expect(survivor, kept)
    write(survivor, KEYS)
    after = members(survivor)
    assert len(after) == 2 + len(spares) and all(node["state"] == "online" for node in after.values()), after
    assert not spares or shard_of(smallest, master) == spares


def test_a_lost_majority_is_rebuilt(small):
    for sentinel in small.sentinels[1:]:
        wipe(sentinel)
    first = small.nodes[0]
    eventually(lambda: not json.loads(first.call("SLOTWARD", "TOPOLOGY"))["quorum"], "the loss to show")
    assert "group is rebuilt" in follow("A lost majority of sentinels", first)
    expect(first, KEYS)
    for sentinel in small.sentinels[1:]:
        sentinel.start()
    eventually(lambda: sum(one["voter"] and not one["down"] for one in report(first)["sentinels"]) == 3,
               "the other sentinels to join")
    check_failover(small)


@pytest.mark.parametrize("way", ["lost", "restored", "create"])
def test_sentinels_that_know_less_than_the_nodes_are_rebuilt(way, small):
    for sentinel in small.sentinels:
        sentinel.signal(signal.SIGSTOP)
        shutil.copytree(sentinel.folder, f"{sentinel.folder}.old")
        sentinel.signal(signal.SIGCONT)
    reshard(small)
    owners = small.owners()
    for sentinel in small.sentinels:
        sentinel.kill()
    for sentinel in small.sentinels:
        wipe(sentinel)
        if way == "restored":
            shutil.copytree(f"{sentinel.folder}.old", sentinel.folder, dirs_exist_ok=True)
        sentinel.start()
    if way == "create":
        output = follow("Recreating the cluster", *small.nodes)
    else:
        output = follow("Lost or restored sentinel directories", small.nodes[0])
    assert "group is rebuilt" in output, output
    assert small.owners().keys() == owners.keys()
    check_failover(small)


def test_a_lost_majority_inside_the_nodes_is_rebuilt(start_node):
    nodes = [start_node("--cluster-enabled", "yes", "--cluster-port", harness.free_port(),
                        "--cluster-node-timeout", 2000) for _ in range(3)]
    run("cluster", "create", "--masters", 1, *[node.address for node in nodes])
    master, replica, survivor = nodes
    eventually(lambda: sum(one["voter"] for one in report(master)["sentinels"]) == 3, "three voters")
    write(master, KEYS)
    eventually(lambda: survivor.call("DBSIZE") == len(KEYS), "the replica to have all keys")
    replica.kill()
    master.kill()
    eventually(lambda: not json.loads(survivor.call("SLOTWARD", "TOPOLOGY"))["quorum"], "the loss to show")
    assert "group is rebuilt" in follow("Embedded sentinels", survivor)
    expect(survivor, KEYS)
    write(survivor, ["after"])


def has_saved_topology(node):
    """Nodes write this file in the background. It starts with a field tag and the version, in one byte while small."""
    saved = (node.folder / f"slotward-cluster-{node.port}.bin").read_bytes()
    return saved[1] == json.loads(node.call("SLOTWARD", "TOPOLOGY"))["version"]


@pytest.mark.parametrize("first", [0, 1])
def test_two_nodes_rebuild_their_embedded_sentinels(start_node, first):
    nodes = [start_node("--cluster-enabled", "yes", "--cluster-port", harness.free_port(), *DURABLE) for _ in range(2)]
    run("cluster", "create", "--masters", 2, *[node.address for node in nodes])
    write(nodes[0], KEYS)
    eventually(lambda: all(map(has_saved_topology, nodes)), "the topology to be saved")
    for node in nodes:
        node.kill()
    for node in nodes:
        shutil.rmtree(next(node.folder.glob("slotward-sentinel-*")))
        node.start()
    eventually(lambda: all("topology is older" in node.log for node in nodes), "the loss to show")
    assert "group is rebuilt" in follow("Embedded sentinels", nodes[first])
    expect(nodes[0], KEYS)


@pytest.fixture
def snapshot(start_node):
    """An RDB file with keys in all parts of the slot range, of which one expires."""
    node = start_node()
    write(node, KEYS)
    node.call("EXPIRE", KEYS[0], 1000)
    node.call("SAVE")
    node.kill()
    return node.folder / "dump.rdb"


def test_create_refuses_to_strand_keys(groups, folder, snapshot):
    cluster = groups(harness.Cluster(folder, masters=2, sentinel_count=1))
    full, *empty = cluster.nodes
    shutil.copy(snapshot, full.folder)
    cluster.start()
    assert "keys in slots that it would not own" in follow("Recreating the cluster", full, *empty, status=1)
    assert "would become a replica" in follow("Recreating the cluster", *empty, full, status=1)
    assert full.call("DBSIZE") == len(KEYS) and report(full)["slots_assigned"] == 0


def test_create_accepts_slots_that_were_assigned_meanwhile(groups, folder):
    cluster = groups(harness.Cluster(folder, masters=2, replicas=0))
    cluster.start()
    arguments = ["cluster", "create", "--masters", 2, *(node.address for node in cluster.nodes)]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for status, _, errors in pool.map(lambda _: harness.run_binary(*arguments), range(4)):
            assert status == 0, errors


def test_local_files_are_replayed(smallest, snapshot):
    node = smallest.nodes[0]

    def replay(path, *options, status=0):
        return run("cluster", "rollback", "--cluster", node.address, "--replay", path, *options, status=status)

    cli(node, [f"DEL {key}" for key in KEYS[:100]] + [f"SET {KEYS[-1]} newer"])
    assert "100 of 200 keys were replayed, 100 already exist" in replay(snapshot)
    assert cli(node, [f"GET {KEYS[-1]}"]) == ["newer"] and int(cli(node, [f"TTL {KEYS[0]}"])[0]) > 0
    assert "200 of 200 keys" in replay(snapshot, "--replace")
    expect(node, KEYS)

    # The first argument of BITOP is not a key, so one of the two is redirected.
    lines = ["SELECT 0", "MULTI", "INCR {a}n", "INCR {a}n", "EXEC", "INCR key1", "FLUSHALL", "SET {b}n 7",
             "MULTI", "BITOP OR {a}copy {a}n", "INCR {a}copy", "EXEC",
             "MULTI", "BITOP OR {b}copy {b}n", "INCR {b}copy", "EXEC"]
    encoded = "".join(f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
                      for words in map(str.split, lines)).encode()
    log = smallest.folder / "tail.aof"
    log.write_bytes(encoded[:-3])
    assert "nothing was sent" in replay(log, status=1)
    log.write_bytes(encoded)
    assert "6 commands" in replay(log, "--dry-run")
    output = replay(log, status=1)
    assert "Failed: INCR key1" in output and "4 of 6 commands were replayed, 1 skipped, 1 failed" in output, output
    assert cli(node, ["GET {a}copy", "GET {b}copy"]) == ["3", "8"]
    expect(node, KEYS)


def test_a_node_that_was_given_up_saves_its_keys_when_it_returns(smallest):
    survivor = smallest.nodes[0]
    master, replica = shard_of(smallest, smallest.nodes[1])
    replica.kill()
    master.kill()
    follow("A lost shard", survivor)
    master.start()

    def files():
        return json.loads(run("cluster", "rollback", "--cluster", survivor.address, "--json"))["files"]

    (file,) = eventually(files, "its keys to be in a rollback file")
    notice = f"{master.address} keeps discarded data"
    eventually(lambda: notice in run("cluster", "status", "--cluster", survivor.address), "status to report them")
    run("cluster", "rollback", "--cluster", survivor.address, "--replay", file["name"])
    expect(survivor, KEYS)


def test_a_replaced_sentinel_rejoins_with_its_old_directory(small, folder):
    sentinel = next(one for one in small.sentinels if one.address != report(small.nodes[0])["leader"])

    def voter_ids():
        return {one["id"] for one in report(small.nodes[0])["sentinels"] if one["voter"] and not one["down"]}

    before = voter_ids()
    sentinel.kill()
    shutil.copytree(sentinel.folder, f"{folder}/old")
    wipe(sentinel)
    sentinel.start()
    eventually(lambda: len(voter_ids()) == 3 and voter_ids() != before, "the empty sentinel to take its place")
    wipe(sentinel)
    shutil.copytree(f"{folder}/old", sentinel.folder, dirs_exist_ok=True)
    sentinel.start()
    eventually(lambda: voter_ids() == before, "the old sentinel to rejoin")


def test_a_removed_node_is_added_again_with_an_empty_directory(start_node):
    nodes = [start_node("--cluster-enabled", "yes") for _ in range(4)]
    first, spare = nodes[0].address, nodes[3]
    run("cluster", "create", "--masters", 1, *(node.address for node in nodes[:3]))
    run("cluster", "add", spare.address, "--cluster", first)
    run("cluster", "remove", spare.address, "--cluster", first)
    eventually(lambda: report(nodes[0])["unassigned"], "the removed node to register again")
    wipe(spare)
    spare.start()
    run("cluster", "add", spare.address, "--cluster", first, "--stall-timeout-s", 20)
    assert members(nodes[0])[spare.address]["id"] == spare.call("CLUSTER", "MYID")
