"""Nodes that are told of no sentinels become a cluster by CLUSTER MEET alone, as Redis's do: each brings a
sentinel of its own."""

import concurrent.futures
import json
import threading

import pytest
import redis
from redis.cluster import RedisCluster

from support.harness import HOST, assert_no_panic, eventually, free_port, node, redis_cli, run_binary, sentinel_list, sentinels
from support.recovery import members


@pytest.fixture
def bare(tmp_path):
    """Makes such nodes, started."""
    made = []

    def make(count, *options):
        new = [node(tmp_path, "--cluster-enabled", "yes", "--cluster-port", free_port(), *options)
               for _ in range(count)]
        made.extend(new)
        for one in new:
            one.start()
        return new

    yield make
    assert_no_panic(made)
    for one in made:
        one.kill()


def create(nodes, replicas=1):
    redis_cli("--cluster", "create", *[one.address for one in nodes],
              "--cluster-replicas", replicas, "--cluster-yes")


def lines(one):
    return one.call("CLUSTER NODES").values()


def works(nodes):
    """All nodes see all the others, and nobody is missing."""
    def whole(one):
        seen = lines(one)
        return len(seen) == len(nodes) and all(line["connected"] for line in seen) and \
            one.call("CLUSTER INFO")["cluster_state"] == "ok"
    return all(whole(one) for one in nodes)


def master_of(nodes, key):
    """Who serves the key now."""
    def serves(one):
        try:
            one.call("GET", key)
            return one.info("replication")["role"] == "master"
        except redis.RedisError:
            return False
    return eventually(lambda: next((one for one in nodes if one.alive() and serves(one)), None), "a master")


def test_redis_cli_creates_a_cluster_that_survives_any_node(bare):
    nodes = bare(6)
    create(nodes)
    eventually(lambda: works(nodes), "one cluster")
    client = RedisCluster(host=HOST, port=nodes[3].port, decode_responses=True)
    for number in range(200):
        client.set(f"key:{number}", number)
    eventually(lambda: all(one.info("replication").get("master_link_status", "up") == "up" for one in nodes),
               "replicas")
    nodes[0].wait_replicated(1)
    eventually(lambda: all(member["promotable"] for member in members(nodes[0]).values()), "replicas in sync")
    # The first is a master, and its sentinel founded the group.
    nodes[0].kill()
    heir = master_of(nodes, "key:{06S}")
    assert heir is not nodes[0]
    eventually(lambda: client.set("later", 1), "a write")
    nodes[0].start()
    eventually(lambda: works(nodes), "the old master to be back")
    eventually(lambda: nodes[0].info("replication")["master_link_status"] == "up", "the old master to follow")
    # What it holds survives that all are gone at once, in the nodes that kept it.
    for one in nodes:
        assert one.call("SAVE")
    for one in nodes:
        one.kill()
    for one in nodes:
        one.start()
    eventually(lambda: works(nodes), "the same cluster")
    client = RedisCluster(host=HOST, port=nodes[5].port, decode_responses=True)
    assert [client.get(f"key:{number}") for number in range(200)] == [str(number) for number in range(200)]


def test_a_node_in_use_takes_others_in_and_refuses_nobody(bare):
    first, = bare(1)
    first.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    first.call("FUNCTION", "LOAD", "#!lua name=mine\nredis.register_function('f', function() return 7 end)")
    stop, failures, written = threading.Event(), [], []

    def write():
        client = first.client()
        while not stop.is_set():
            try:
                client.set("counter", len(written))
                written.append(1)
            except redis.RedisError as error:
                failures.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    eventually(lambda: len(written) > 100, "writes")
    second, = bare(1)
    # Whichever of the two is told.
    first.call("CLUSTER", "MEET", HOST, second.port)
    eventually(lambda: works([first, second]), "a cluster of two")
    second.call("CLUSTER", "REPLICATE", first.call("CLUSTER", "MYID"))
    before = len(written)
    eventually(lambda: len(written) > before + 100, "writes")
    eventually(lambda: second.info("replication").get("master_link_status") == "up", "a replica")
    stop.set()
    writer.join()
    assert failures == []
    assert first.call("GET", "counter") == str(len(written) - 1)
    eventually(lambda: second.call("FUNCTION", "LIST") != [], "the functions to be everywhere")


def test_one_node_is_told_of_all_the_others(bare):
    nodes = bare(5)
    for one in nodes:
        assert nodes[0].call("CLUSTER", "MEET", HOST, one.port)
    eventually(lambda: works_without_slots(nodes), "one cluster")


def test_all_are_told_of_the_first_at_once(bare):
    nodes = bare(5)
    with concurrent.futures.ThreadPoolExecutor(len(nodes)) as pool:
        assert all(pool.map(lambda one: one.call("CLUSTER", "MEET", HOST, nodes[0].port), nodes))
    eventually(lambda: works_without_slots(nodes), "one cluster")


def works_without_slots(nodes):
    return all(len(lines(one)) == len(nodes) for one in nodes)


def test_a_bare_node_joins_a_cluster_with_sentinels_beside_it(bare, tmp_path):
    group = sentinels(tmp_path)
    for sentinel in group:
        sentinel.start(wait=False)
    old, = bare(1, "--sentinels", sentinel_list(group))
    new, = bare(1)
    eventually(lambda: old.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383), "slots")
    assert new.call("CLUSTER", "MEET", HOST, old.port)
    eventually(lambda: works([old, new]), "one cluster")
    new.kill()
    new.start()
    eventually(lambda: works([old, new]), "the same cluster after a restart")
    for sentinel in group:
        sentinel.kill()


def test_what_cannot_meet_says_why(bare, tmp_path):
    one, two = bare(2)
    three, four = bare(2)
    assert one.call("CLUSTER", "MEET", HOST, two.port)
    assert three.call("CLUSTER", "MEET", HOST, four.port)
    with pytest.raises(redis.ResponseError, match="different sentinel groups"):
        one.call("CLUSTER", "MEET", HOST, four.port)
    plain = node(tmp_path).start()
    for host, port, why in [(HOST, free_port(), "cannot meet"), (HOST, plain.port, "cluster support disabled")]:
        lone, = bare(1)
        with pytest.raises(redis.ResponseError, match=why):
            lone.call("CLUSTER", "MEET", host, port)
        assert lone.call("CLUSTER", "ADDSLOTS", 1), "it still decides for itself"
    plain.kill()


def test_one_set_of_options_reaches_a_cluster_with_passwords_whose_sentinels_live_in_its_nodes(bare):
    nodes = bare(4, "--requirepass", "secret", "--masterauth", "secret")
    addresses = [one.address for one in nodes]
    status, out, err = run_binary("cluster", "create", "--masters", 2, "--pass", "secret", *addresses)
    assert status == 0 and "2 shards, 16384 slots" in out, out + err
    environment = {"REDISCLI_AUTH": "secret"}
    for words in [("cluster", "status"), ("cluster", "config"), ("cluster", "rebalance", "--dry-run")]:
        for asked in addresses[::3]:
            status, out, err = run_binary(*words, "--cluster", asked, environment=environment)
            assert status == 0, out + err
    status, out, err = run_binary("cluster", "status", "--json", "--cluster", addresses[3], environment=environment)
    report = json.loads(out)
    assert report["leader"] in addresses and {len(shard["members"]) for shard in report["shards"]} == {2}
    status, out, err = run_binary("cluster", "status", "--cluster", addresses[0])
    assert status != 0 and "NOAUTH" in err, out + err
