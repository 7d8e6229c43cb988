"""Users, settings, functions and indexes belong to one cluster or group, and only its members change them."""

import json

import pytest

from support import harness
from support.harness import HOST, eventually
from support.recovery import wipe

SECRET = ("--cluster-secret", "members")
LIBRARY = "#!lua name=shop\nredis.register_function('price', function() return 7 end)"


@pytest.fixture
def group(folder):
    """One sentinel. Tests add the nodes."""
    group = harness.Group(folder, 1, SECRET).start()
    yield group
    group.kill()
    harness.assert_no_panic(group.sentinels + group.nodes)


def add_member(group, name, *options):
    """Starts a node of the non-clustered group with this name."""
    node = group.add_node("--shard-name", name, *SECRET, *options).start()
    eventually(group.promotable, "the node to join")
    return node


def users(node):
    return set(node.call("ACL", "USERS")) - {"default"}


def limit(node):
    return int(node.client().config_get("maxmemory")["maxmemory"])


def topology_version(node):
    return json.loads(node.call("SLOTWARD", "TOPOLOGY"))["version"]


def wait_informed(node, of):
    """Waits until `node` has the topology that `of` has."""
    version = topology_version(of)
    eventually(lambda: topology_version(node) >= version, "the topology to spread")


def report(sentinel):
    return json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS"))


def rebuild(group, node):
    """Replaces the sentinel's log by the node's topology."""
    wipe(group.sentinels[0])
    group.sentinels[0].start()
    eventually(lambda: node.call("SLOTWARD", "REBUILD"), "the rebuild")
    eventually(group.promotable, "the nodes to accept the new log")


def test_groups_keep_their_own_users_and_settings_also_through_a_rebuild(group):
    shop, payroll = add_member(group, "shop"), add_member(group, "payroll")
    shop.call("ACL", "SETUSER", "intern", "on")
    shop.call("SLOTWARD", "SETTINGS", "SET", "maxmemory", 10**9)
    payroll.call("ACL", "SETUSER", "clerk", "on")
    assert (users(payroll), limit(payroll)) == ({"clerk"}, 0)
    wait_informed(shop, of=payroll)
    saved = payroll.folder / f"slotward-cluster-{payroll.port}.bin"
    eventually(lambda: b"clerk" in saved.read_bytes(), "the topology to be saved")
    assert b"intern" not in saved.read_bytes()

    rebuild(group, payroll)
    replica, later = add_member(group, "shop"), add_member(group, "later")
    eventually(lambda: (users(replica), limit(replica)) == ({"intern"}, 10**9), "the shop's state to be restored")
    assert [users(node) for node in (shop, payroll, later)] == [{"intern"}, {"clerk"}, set()]


def test_a_returning_replica_drops_users_that_the_rebuilt_group_lacks(group):
    master = add_member(group, "shop")
    replica = add_member(group, "shop", "--user", "declared", "on")
    copy = replica.folder / f"slotward-users-{replica.port}.acl"
    replica.stop()
    copy.write_text("user default on nopass ~* &* +@all\nuser revoked on nopass ~* +@all\n")
    rebuild(group, master)
    replica.start()
    eventually(lambda: users(replica) == {"declared"} and not copy.exists(), "the users of the configuration")
    assert users(master) == set()


def test_a_group_name_that_is_used_again_has_the_users_of_its_new_master(group, start_node):
    first, second = start_node(*SECRET), start_node(*SECRET)
    sentinel = group.sentinels[0]

    def manage(master):
        sentinel.call("SENTINEL", "MONITOR", "shop", HOST, master.port, 1)
        sentinel.call("SENTINEL", "SET", "shop", "adopt", "yes")
        eventually(lambda: len(report(sentinel)["shards"]) == 1 and master.call("SLOTWARD", "TOPOLOGY"), "the takeover")

    def release(master):
        eventually(lambda: sentinel.call("SENTINEL", "REMOVE", "shop"), "the removal")
        eventually(lambda: "released by its sentinels" in master.log, "the release")

    manage(first)
    first.call("ACL", "SETUSER", "intern", "on")
    release(first)
    manage(second)
    second.call("ACL", "SETUSER", "clerk", "on")
    assert users(second) == {"clerk"}
    release(second)
    manage(second)
    replica = group.add_node("--shard-name", "shop", *SECRET).start()
    eventually(lambda: users(replica) == {"clerk"}, "the master's users")
    assert first.call("ROLE")[0] == "master"


@pytest.mark.parametrize("way", ["forgotten", "reset", "never joined"])
def test_a_node_outside_the_cluster_changes_only_itself(group, way):
    member, spare = (group.add_node("--cluster-enabled", "yes", *SECRET).start() for _ in range(2))
    member.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    eventually(lambda: member.call("SET", "key", 1), "the cluster to serve")
    member.call("FUNCTION", "LOAD", LIBRARY)
    member.call("ACL", "SETUSER", "shop", "on")
    member.call("FT.CREATE", "items", "SCHEMA", "name", "TEXT")
    if way != "never joined":
        member.call("CLUSTER", "MEET", HOST, spare.port)
        wait_informed(spare, of=member)
    if way == "forgotten":
        member.call("CLUSTER", "FORGET", spare.call("CLUSTER", "MYID"))
    elif way == "reset":
        spare.call("CLUSTER", "RESET")
    if way != "never joined":
        member.call("ACL", "SETUSER", "newer", "on")
    wait_informed(spare, of=member)
    eventually(lambda: "shop" in users(spare), "the users from before")

    spare.call("FUNCTION", "FLUSH")
    spare.call("FT.CREATE", "own", "SCHEMA", "name", "TEXT")
    spare.call("ACL", "DELUSER", "shop")
    spare.call("ACL", "SETUSER", "test", "on")
    spare.call("SLOTWARD", "SETTINGS", "SET", "maxmemory", 10**9)
    assert (users(spare), limit(spare)) == ({"test"}, 10**9)
    wait_informed(member, of=spare)
    assert member.call("FCALL", "price", 0) == 7 and member.call("FT._LIST") == ["items"]
    assert (users(member) - {"newer"}, limit(member)) == ({"shop"}, 0)

    member.call("CLUSTER", "MEET", HOST, spare.port)
    eventually(lambda: (users(spare), limit(spare)) == (users(member), 0), "the cluster's state to replace its own")
    eventually(lambda: spare.call("FT._LIST") == ["items"], "the cluster's indexes")
