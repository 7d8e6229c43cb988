"""Slots that redis-cli moves by hand, key by key, while clients write."""

import threading

import pytest
import redis

from support.harness import eventually, redis_cli


class Writers:
    """Clients that know what was acknowledged to them."""

    def __init__(self, cluster, count=2):
        self.acknowledged, self.failures, self.stopping = [{} for _ in range(count)], [], threading.Event()
        self.threads = [threading.Thread(target=self.write, args=(cluster, mine, f"writer{number}"))
                        for number, mine in enumerate(self.acknowledged)]
        for thread in self.threads:
            thread.start()

    def write(self, cluster, mine, name):
        client, number = cluster.client(), 0
        try:
            # Full speed until there are enough keys. Then the pauses leave CPU time to the servers and tools.
            while not self.stopping.wait(0.005 if number > 1000 else 0):
                number += 1
                key = f"{name}:{number % 2000}"
                try:
                    client.set(key, number)
                    mine[key] = str(number)
                    client.incr(f"{name}:count:{number % 50}")
                except AttributeError:
                    # redis-py knows masters by their slots, and is sent (ASK) to one that has none yet.
                    client.nodes_manager.initialize()
        except Exception as error:
            self.failures.append(error)

    def finish(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        assert self.failures == []


def test_a_cluster_grows_and_shrinks_under_writes(start):
    cluster = start(replicas=0, sentinels=1)
    old = cluster.nodes[0]
    writers = Writers(cluster)
    eventually(lambda: all(len(mine) > 500 for mine in writers.acknowledged), "some keys")
    new = cluster.add_node("--cluster-enabled", "yes").start()
    redis_cli("--cluster", "add-node", new.address, old.address)
    me = new.call("CLUSTER", "MYID")
    eventually(lambda: all(me in node.call("CLUSTER", "NODES") for node in cluster.nodes), "the node to be known")
    output = redis_cli("--cluster", "reshard", old.address, "--cluster-from", "all", "--cluster-to", me,
                       "--cluster-slots", 60, "--cluster-yes")
    assert "Moving slot" in output
    eventually(lambda: "All nodes agree" in redis_cli("--cluster", "check", old.address), "one view")
    assert cluster.client().get("writer0:1") is not None
    assert new.call("DBSIZE") > 0
    # And back again: a master without slots is of use to who has them now.
    other = next(id for id, entry in cluster.topology().items() if "master" in entry["flags"] and id != me)
    redis_cli("--cluster", "reshard", old.address, "--cluster-from", me, "--cluster-to", other,
              "--cluster-slots", 60, "--cluster-yes")
    eventually(lambda: cluster.topology()[me]["master"] == other, "the emptied master to follow")
    writers.finish()
    client = cluster.client()
    for mine in writers.acknowledged:
        assert {key: value for key, value in mine.items() if client.get(key) != value} == {}
    eventually(lambda: "All 16384 slots covered" in redis_cli("--cluster", "check", old.address), "one view")


def test_a_slot_that_is_on_its_way(start):
    cluster = start(masters=2, replicas=0, sentinels=1)
    source = cluster.master_of("{a}")
    target = next(node for node in cluster.nodes if node is not source and node.call("ROLE")[0] == "master")
    slot, ids = source.call("CLUSTER", "KEYSLOT", "{a}"), [node.call("CLUSTER", "MYID") for node in (source, target)]
    source.call("SET", "{a}here", 1)
    with pytest.raises(redis.ResponseError, match="not the owner"):
        target.call("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[0])
    with pytest.raises(redis.ResponseError, match="already the owner"):
        source.call("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[1])
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", ids[0])
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[1])
    assert f"[{slot}->-{ids[1]}]" in source.call("CLUSTER", "NODES")
    assert f"[{slot}-<-{ids[0]}]" in target.call("CLUSTER", "NODES")
    assert source.call("GET", "{a}here") == "1"
    client = redis.Redis(port=source.port, decode_responses=True)
    for words in [("GET", "{a}there"), ("SET", "{a}there", 1), ("LPUSH", "{a}there", 1)]:
        with pytest.raises(redis.ResponseError, match=f"{slot} .*:{target.port}"):
            client.execute_command(*words)
    with pytest.raises(redis.ResponseError, match="[Mm]ultiple keys"):
        client.mget("{a}here", "{a}there")
    there = redis.Redis(port=target.port, decode_responses=True, single_connection_client=True)
    with pytest.raises(redis.ResponseError, match=f"{slot} .*:{source.port}"):
        there.set("{a}there", 2)
    there.execute_command("ASKING")
    assert there.set("{a}there", 2)
    with pytest.raises(redis.ResponseError, match="still hold keys"):
        source.call("CLUSTER", "SETSLOT", slot, "NODE", ids[1])
    assert source.call("MIGRATE", "127.0.0.1", target.port, "{a}here", 0, 5000) == "OK"
    target.call("CLUSTER", "SETSLOT", slot, "NODE", ids[1])
    eventually(lambda: cluster.client().mget("{a}here", "{a}there") == ["1", "2"], "the slot to arrive")
    eventually(lambda: "->-" not in source.call("CLUSTER", "NODES"), "the source to close the slot")


def other_master(cluster, node):
    return next(other for other in cluster.nodes if other is not node and other.call("ROLE")[0] == "master")


def test_what_redis_cli_fixes(start):
    cluster = start(replicas=0, sentinels=1)
    node, owner = cluster.nodes[0], cluster.master_of("{a}")
    slot = owner.call("CLUSTER", "KEYSLOT", "{a}")
    owner.call("SET", "{a}", "kept")
    owner.call("CLUSTER", "DELSLOTS", slot, slot - 1)
    eventually(lambda: "Not all" in redis_cli("--cluster", "check", node.address, check=False), "slots without a master")
    redis_cli("--cluster", "fix", node.address, input="yes\n" * 3)
    eventually(lambda: "All 16384 slots covered" in redis_cli("--cluster", "check", node.address), "all slots")
    assert cluster.client().get("{a}") == "kept", "the slot went back to who has its keys"

    # A move that stopped half way is finished; one that only the target knows of is taken back.
    for knows_of_it in (True, False):
        source = cluster.master_of("{a}")
        target = other_master(cluster, source)
        target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.call("CLUSTER", "MYID"))
        if knows_of_it:
            source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.call("CLUSTER", "MYID"))
        assert "Fixing open slot" in redis_cli("--cluster", "fix", node.address)
        eventually(lambda: "open slots: " not in redis_cli("--cluster", "check", node.address), "no open slot")
        assert cluster.master_of("{a}") is (target if knows_of_it else source)
        assert cluster.client().get("{a}") == "kept"


def test_the_rest_of_redis_cli(start, tmp_path, start_redis):
    """Every subcommand that no other test runs, as its users see it."""
    cluster = start(sentinels=1)
    node, client = cluster.nodes[0], cluster.client()
    for number in range(200):
        client.set(f"key:{number}", number)
    heavy = cluster.master_of("{a}")
    redis_cli("--cluster", "rebalance", node.address, "--cluster-weight", f"{heavy.call('CLUSTER', 'MYID')}=1.01",
              "--cluster-threshold", 0.1)
    eventually(lambda: "All nodes agree" in redis_cli("--cluster", "check", node.address), "one view")
    assert "201 keys" not in redis_cli("--cluster", "info", node.address)
    assert "200 keys in 3 masters" in redis_cli("--cluster", "info", node.address)
    assert redis_cli("--cluster", "call", node.address, "PING").count("PONG") == 6

    assert "Backup created" in redis_cli("--cluster", "backup", node.address, tmp_path)
    assert len(list(tmp_path.glob("*.rdb"))) == 3 and (tmp_path / "nodes.json").exists()

    old = start_redis()
    old.client().mset({f"old:{number}": number for number in range(50)})
    redis_cli("--cluster", "import", node.address, "--cluster-from", old.address, "--cluster-copy")
    assert [client.get(f"old:{number}") for number in range(50)] == [str(number) for number in range(50)]
    assert client.get("key:7") == "7"
