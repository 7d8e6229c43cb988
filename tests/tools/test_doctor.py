"""`slotward cluster doctor` on one cluster: nothing is wrong with it, then much is."""

import json
import subprocess

import pytest

from support import harness
from support.certificates import Authority
from support.harness import eventually, free_port, run_binary

HOSTS = [f"127.0.0.{number}" for number in range(1, 7)]
# Takes its time, and uses its key for it.
BUSY = """local begun = os.clock()
while os.clock() - begun < 0.3 do redis.call('GET', KEYS[1]) end"""


@pytest.fixture
def spread(folder):
    """Three masters and their replicas, each on a host of its own, and sentinels on three of those."""
    cluster = harness.Cluster(folder)
    local = harness.sentinel_list(cluster.sentinels)
    for host, sentinel in zip(HOSTS[:3], cluster.sentinels, strict=True):
        sentinel.host = host
    addresses = harness.sentinel_list(cluster.sentinels)
    for process in cluster.sentinels + cluster.nodes:
        process.command[process.command.index(local)] = addresses
        process.command[process.command.index("--bind") + 1] = process.host
    for host, node in zip(HOSTS, cluster.nodes):
        node.command += ["--bind", *HOSTS, "--cluster-announce-ip", host]
    try:
        cluster.start()
        harness.redis_cli("--cluster", "create", *(node.address for node in cluster.nodes),
                          "--cluster-replicas", 1, "--cluster-yes")
        yield cluster
    finally:
        cluster.kill()
        harness.assert_no_panic(cluster.sentinels + cluster.nodes)


def doctor(cluster, *arguments):
    """Its exit status, and the nodes of each rule that has found something."""
    status, out, err = run_binary("cluster", "doctor", "--json", "--cluster", cluster.nodes[0].address, *arguments)
    assert status in (0, 1), out + err
    report = json.loads(out)
    assert report["nodes"] == 6
    return status, {finding["rule"]: finding["nodes"] for finding in report["findings"]}


def test_the_doctor_finds_what_is_wrong_and_nothing_else(spread, folder):
    def is_well():
        # What is slow on a busy machine says nothing about the cluster.
        for node in spread.nodes:
            node.call("SLOWLOG", "RESET")
        found = doctor(spread)
        assert found == (0, {}), found
        return True

    eventually(is_well, "a cluster with which nothing is wrong")

    masters = spread.nodes[:3]
    first, second, third = masters
    topology = spread.topology()
    ids = {entry["port"]: node_id for node_id, entry in topology.items()}
    replicas = {topology[entry["master"]]["port"]: spread.node_at(entry["port"])
                for entry in topology.values() if entry["master"] != "-"}

    def key_of(master):
        return next(key for key in map(str, range(1000)) if spread.master_of(key) is master)

    # Load.
    first.call("CONFIG", "SET", "latency-monitor-threshold", 100)
    first.call("EVAL", BUSY, 1, key_of(first))
    second.call("HOTKEYS", "START", "METRICS", 1, "CPU")
    second.call("EVAL", BUSY, 1, key_of(second))
    second.call("HOTKEYS", "STOP")
    third.call("SETRANGE", key_of(third), 40_000_000, "x")
    # Later the cluster is down, and tells nothing of its keys.
    assert doctor(spread)[1]["large-keys"] == [f"{HOSTS[2]}:{third.port}"]
    clients = [second.client() for _ in range(20)]
    for client in clients:
        client.ping()
    second.call("CONFIG", "SET", "maxclients", second.info("clients")["connected_clients"] + 4)
    # Settings.
    first.call("CONFIG", "SET", "maxmemory", 10 ** 15, "appendonly", "yes", "appendfsync", "no")
    for node in (third, replicas[third.port]):
        node.call("CONFIG", "SET", "save", "")
    replicas[second.port].call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    authority = Authority(f"{folder}/authority")
    certificate, key = authority.issue("short", days=5)
    second.call("CONFIG", "SET", "tls-cert-file", str(certificate), "tls-key-file", str(key),
                "tls-ca-cert-file", str(authority.trusted), "tls-port", tls_port := free_port())
    # Where a snapshot is to be, there is a folder that is not empty.
    (second.folder / "dump.rdb").unlink(missing_ok=True)
    (second.folder / "dump.rdb" / "in the way").mkdir(parents=True)
    second.call("BGSAVE")
    eventually(lambda: second.info("persistence")["rdb_last_bgsave_status"] == "err", "a failed snapshot")
    eventually(lambda: second.info("persistence")["slotward_disk_status"] != "ok", "the next disk check")
    # The cluster.
    slot, other = (int(first.call("CLUSTER", "KEYSLOT", key)) for key in ("x", "y"))
    owners = {slot: spread.master_of("x"), other: spread.master_of("y")}
    target = next(master for master in masters if master is not owners[slot])
    owners[slot].call("CLUSTER", "SETSLOT", slot, "MIGRATING", ids[target.port])
    owners[other].call("CLUSTER", "DELSLOTS", other)
    replicas[second.port].call("CONFIG", "SET", "cluster-announce-ip", HOSTS[1])
    eventually(lambda: f"{HOSTS[1]}:{replicas[second.port].port}" in
               harness.redis_cli("-p", first.port, "CLUSTER", "NODES"), "the new address")
    replicas[first.port].kill()
    spread.sentinels[-1].kill()
    third.call("CONFIG", "SET", "maxmemory", third.info("memory")["used_memory"])

    def address(node):
        return f"{HOSTS[spread.nodes.index(node)]}:{node.port}"

    wanted = {
        "slots-without-master": [],
        "unreachable": [address(replicas[first.port])],
        "no-replica": [address(first)],
        "save-failed": [address(second)],
        "disk-unhealthy": [address(second)],
        "memory-full": [address(third)],
        "memory-promised": [address(first)],
        "certificate": sorted([address(second), address(second).replace(f":{second.port}", f":{tls_port}")]),
        "survival": [address(second)],
        "not-saved": [address(third)],
        "no-fsync": [address(first)],
        "policy-without-limit": [f"{HOSTS[1]}:{replicas[second.port].port}"],
        "clients": [address(second)],
        "open-slots": [address(owners[slot])],
        "backup": [],
        "delays": [address(first)],
        "hot-keys": [address(second)],
    }

    def finds_all():
        status, found = doctor(spread, "--backups", folder)
        assert status == 1
        assert {rule: found.get(rule) for rule in wanted} == wanted
        assert spread.sentinels[-1].address in found.get("sentinels", [])
        assert set(found) - set(wanted) == {"sentinels", "slow-commands", "settings-differ"}
        return True

    # If the killed sentinel led the others, no shard can fail over until they have replaced it.
    eventually(finds_all, "the sentinels to notice both crashes")

    text = subprocess.run([harness.BINARY, "cluster", "doctor", "--cluster", first.address],
                          capture_output=True, text=True, timeout=60)
    assert text.returncode == 1 and text.stdout.startswith("SERIOUS  1 slots have no master"), text.stdout
    status, _, err = run_binary("cluster", "doctor", "--cluster", f"127.0.0.1:{free_port()}")
    assert status == 2 and "cannot connect to the cluster" in err
