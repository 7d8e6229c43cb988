"""The life of an adopted group: replaced members, reused addresses, reboots and restores."""

import shutil

import pytest

from sentinel.test_discovery import found, settled  # noqa: F401 (a fixture)
from support.harness import HOST, eventually
from support.recovery import members, run, wipe


@pytest.fixture
def group(found, start_node):  # noqa: F811
    """A master with a key, its replica and their sentinels."""
    master = start_node("--appendonly", "yes")
    replica = start_node("--appendonly", "yes", "--replicaof", HOST, master.port)
    master.call("SET", "precious", "data")
    three = found(master.port)
    three.start()
    eventually(lambda: settled(three, [master, replica]), "the adoption")
    return master, replica, three


def test_an_unrelated_server_at_a_members_address_is_left_alone(group, start_node):
    _, replica, three = group
    unrelated = start_node()
    unrelated.call("SET", "invoice", "paid")
    unrelated.call("SAVE")
    wipe(replica)
    shutil.copy(unrelated.folder / "dump.rdb", replica.folder)
    replica.command = replica.command[:replica.command.index("--appendonly")]
    replica.start()
    eventually(lambda: any("with its own data" in sentinel.log for sentinel in three.sentinels), "its refusal")
    assert replica.call("MGET", "invoice", "precious") == ["paid", None] and replica.call("SET", "more", 1)


def test_new_sentinels_with_one_at_a_members_address_form_their_own_group(group, found, start_node):  # noqa: F811
    *_, three = group
    dead, other_master = three.sentinels[0], start_node()
    name = three.wait_one_group()
    dead.kill()
    others = found(other_master.port)
    others.sentinels[0].port = dead.port
    others.sentinels[0].command += ["--port", str(dead.port)]
    others.sentinels[0].start()
    eventually(lambda: "waiting for peers" in others.sentinels[0].log, "it to wait for its own peers")
    for sentinel in others.sentinels[1:]:
        sentinel.start()
    assert others.wait_one_group() != name
    eventually(lambda: settled(others, [other_master]), "their own master")


def test_the_first_files_work_after_the_monitored_master_was_replaced(group, found, start_node):  # noqa: F811
    master, replica, three = group
    nodes = [new := start_node("--appendonly", "yes"), replica]
    run("cluster", "replace", master.address, new.address, "--cluster", replica.address)
    assert set(members(new)) == {new.address, replica.address} and new.call("GET", "precious") == "data"
    new.call("SET", "precious", "newer")
    # Its `replicaof` and the sentinels' `monitor` name a machine that is gone.
    for process in (replica, three.sentinels[0]):
        wipe(process)
        process.start()

    def has_replaced_its_former_self():
        (shard,) = three.reports()[1]["shards"]
        return [member["connected"] for member in shard["members"] if member["promotable"]] == [True, True]
    eventually(lambda: three.one_group() and has_replaced_its_former_self(), "both to take their places")

    # A new sentinel monitors the master of its day.
    three.sentinels += found(new.port, count=1).sentinels
    three.sentinels[-1].start()
    three.wait_one_group()
    newest = f"sentinel {three.sentinels[-1].address}"
    eventually(lambda: all(newest in (node.folder / f"slotward-members-{node.port}").read_text() for node in nodes),
               "the nodes to store it")

    # A reboot empties the `dir /tmp` of Redis's sentinel.conf.
    for sentinel in three.sentinels:
        wipe(sentinel)
    for node in nodes:
        node.stop()
    for process in nodes + three.sentinels:
        process.start(wait=False)
    eventually(lambda: three.one_group() and settled(three, nodes), "the group, without an operator")
    assert [node.call("GET", "precious") for node in nodes] == ["newer", "newer"]


def test_a_rebuild_saves_the_keys_of_an_empty_master_that_was_adopted_meanwhile(group):
    master, replica, three = group
    run("cluster", "failover", replica.address, "--cluster", master.address)
    # The role then returns at the stop, so the lost master's address is the one that the empty node takes.
    eventually(lambda: replica.info("replication")["slotward_in_sync_replicas"] == 1, "the old master to be in sync")
    replica.stop()
    for process in [master, *three.sentinels]:
        wipe(process)
    for process in [master, *three.sentinels]:
        process.start(wait=False)
    eventually(lambda: settled(three, [master]), "the adoption of the empty node")
    master.call("SET", "meanwhile", "acknowledged")
    replica.start()
    eventually(lambda: '"ahead":true' in replica.call("SLOTWARD", "TOPOLOGY"), "the node with the data to wait")
    assert "go to a rollback file" in run("cluster", "recover", "--cluster", replica.address, "--yes")
    eventually(lambda: master.call("GET", "precious") == "data", "the group's data")
    (saved,) = master.folder.glob("rollback/*.rdb")
    assert b"meanwhile" in saved.read_bytes()


def test_after_a_restore_from_a_dump_the_log_and_the_error_name_the_command(found, start_node):  # noqa: F811
    master = start_node("--save", "")
    nodes = [master, start_node("--save", "", "--replicaof", HOST, master.port)]
    three = found(master.port)
    three.start()
    eventually(lambda: settled(three, nodes), "the adoption")
    master.call("SET", "orders", "good")
    master.call("SAVE")
    dump = (master.folder / "dump.rdb").read_bytes()
    master.call("SET", "orders", "spoilt")
    for node in reversed(nodes):
        wipe(node)
        (node.folder / "dump.rdb").write_bytes(dump)
    for node in nodes:
        node.start()

    eventually(lambda: all("slotward cluster recover" in node.log for node in nodes), "advice in the logs")
    with pytest.raises(Exception, match="slotward cluster recover"):
        master.call("SET", "orders", "lost")
    run("cluster", "recover", "--cluster", master.address, "--yes")
    assert eventually(lambda: settled(three, nodes), "the group").call("GET", "orders") == "good"
