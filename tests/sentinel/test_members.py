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


def test_a_master_is_replaced_and_a_server_at_its_address_is_left_alone(group, start_node, folder):
    master, replica, three = group
    new = start_node()
    run("cluster", "replace", master.address, new.address, "--cluster", replica.address)
    assert settled(three, [new, replica]) is new and new.call("GET", "precious") == "data"
    assert set(members(new)) == {new.address, replica.address} and not master.alive()

    unrelated = start_node()
    unrelated.call("SET", "invoice", "paid")
    unrelated.call("SAVE")
    wipe(replica)
    shutil.copy(unrelated.folder / "dump.rdb", replica.folder)
    replica.command = replica.command[:replica.command.index("--appendonly")]
    replica.start()
    eventually(lambda: any("with its own data" in sentinel.log for sentinel in three.sentinels), "its refusal")
    assert replica.call("MGET", "invoice", "precious") == ["paid", None] and replica.call("SET", "more", 1)


def test_a_reboot_that_empties_the_sentinels_directories_needs_no_operator(group):
    master, replica, three = group
    run("cluster", "failover", replica.address, "--cluster", master.address)
    replica.call("SET", "precious", "newer")
    for sentinel in three.sentinels:
        wipe(sentinel)
    for node in (master, replica):
        node.stop()
    for process in [master, replica, *three.sentinels]:
        process.start(wait=False)
    eventually(lambda: settled(three, [master, replica]), "the group")
    assert [node.call("GET", "precious") for node in (master, replica)] == ["newer", "newer"]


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
