"""`cluster status`, `cluster doctor` and `top` report what is broken, and no `cluster` command waits for ever."""

import json
import os
import shutil
import signal
import socketserver
import subprocess
import threading

import pytest

from support import harness
from support.harness import HOST, eventually, run_binary

RECOVER = "slotward cluster recover"


@pytest.fixture
def form(folder):
    """Forms a cluster; kills it at the end."""
    clusters = []

    def start(masters, replicas, sentinels=1):
        cluster = harness.Cluster(folder, masters=masters, replicas=replicas, sentinel_count=sentinels)
        clusters.append(cluster)
        cluster.start()
        tool("cluster", "create", "--masters", masters, *(node.address for node in cluster.nodes))
        return cluster

    yield start
    for cluster in clusters:
        cluster.kill()
        harness.assert_no_panic(cluster.sentinels + cluster.nodes)


def tool(*arguments):
    status, out, err = run_binary(*arguments)
    assert status == 0, out + err
    return out


def findings(node):
    """The doctor's exit status, and its findings by rule and level."""
    status, out, err = run_binary("cluster", "doctor", "--json", "--cluster", node.address)
    assert status in (0, 1), out + err
    return status, {(finding["rule"], finding["level"]): finding for finding in json.loads(out)["findings"]}


def status_and_top_say(node, *texts):
    def says(*command):
        out = tool(*command, "--cluster", node.address)
        assert all(text in out for text in texts), out
        return True

    eventually(lambda: says("cluster", "status"), f"status to say {texts}")
    eventually(lambda: says("top", "--once"), f"top to say {texts}")


def lose_folders(processes):
    for process in processes:
        process.kill()
    for process in processes:
        shutil.rmtree(process.folder)
        process.folder.mkdir()
        process.start()


def test_a_dead_node_and_a_shard_without_a_master(form):
    master, other, *replicas = form(2, 1, sentinels=3).nodes
    replica = next(node for node in replicas if node.info("replication")["master_port"] == master.port)
    assert json.loads(tool("cluster", "status", "--json", "--cluster", other.address))["problems"] == []

    replica.kill()
    status_and_top_say(other, f"{replica.address} is down")
    top = json.loads(tool("top", "--json", "--cluster", other.address))
    assert [node["node"] for node in top["nodes"] if node["silent"]] == [replica.address]
    assert findings(other)[1]["unreachable", "warning"]["nodes"] == [replica.address]

    master.kill()
    status_and_top_say(other, "has no working master", f"{master.address} is down", RECOVER)
    status, found = findings(other)
    assert status == 1 and found["shard-without-master", "serious"]["nodes"] == [master.address]
    assert RECOVER in found["shard-without-master", "serious"]["advice"]
    assert "cluster remove" not in json.dumps(list(found.values())), "their folders have the only copies"


def test_a_group_without_slots(plain_group):
    master = plain_group.wait_settled()
    dead, replica = (node for node in plain_group.nodes if node is not master)
    dead.kill()
    status_and_top_say(master, f"{dead.address} is down")
    assert findings(master)[1]["unreachable", "warning"]["nodes"] == [dead.address]

    for process in [*plain_group.sentinels, master]:
        process.kill()
    status_and_top_say(replica, "no sentinel answers", "has no working master")
    status, found = findings(replica)
    assert status == 1 and {("unreachable", "serious"), ("sentinels", "serious")} <= set(found)


def test_a_lost_majority_and_empty_sentinels(form):
    cluster = form(1, 1, sentinels=3)
    node = cluster.nodes[0]
    leader = json.loads(node.call("SLOTWARD", "STATUS"))["leader"]
    followers = [sentinel for sentinel in cluster.sentinels if sentinel.address != leader]
    lose_folders(followers)
    status_and_top_say(node, "lost their majority, 1 of 3", RECOVER)
    status, found = findings(node)
    assert status == 1 and RECOVER in found["sentinels", "serious"]["advice"]
    empty_first = ",".join([*(sentinel.address for sentinel in followers), leader])
    assert "1 shard, 16384 slots" in tool("cluster", "status", "--sentinels", empty_first)
    assert node.address in tool("cluster", "history", "--sentinels", empty_first)

    lose_folders(cluster.sentinels)
    eventually(lambda: RECOVER in findings(node)[1]["sentinels-behind", "serious"]["advice"], "the doctor to notice")
    status_and_top_say(node, "than the sentinels", RECOVER)
    assert "1 shard, 16384 slots" in tool("cluster", "status", "--cluster", node.address)


def test_sentinels_with_grpc_ports_are_found(folder, start_node):
    port, grpc = harness.free_ports(2)
    peers = f"{HOST}:{port}@{grpc}"
    command = [harness.BINARY, "sentinel", "--bind", HOST, "--port", port, "--grpc-port", grpc, "--peers", peers]
    sentinel = harness.Process([*command, "--dir", f"{folder}/sentinel"], port, f"{folder}/sentinel").start()
    try:
        node = start_node("--cluster-enabled", "yes", "--sentinels", peers)
        tool("cluster", "create", "--masters", 1, node.address)
        status, found = findings(node)
        assert status == 0 and [level for rule, level in found if rule == "sentinels"] == ["hint"], found
    finally:
        sentinel.kill()


@pytest.fixture
def mock():
    """Starts servers that answer each command with the text or list that a function returns for its words."""
    servers = []

    def encode(reply):
        if reply is None:
            return b"-ERR unknown command\r\n"
        if isinstance(reply, list):
            return b"*%d\r\n" % len(reply) + b"".join(map(encode, reply))
        return b"$%d\r\n%s\r\n" % (len(reply.encode()), reply.encode())

    def start(answer):
        class Handler(socketserver.StreamRequestHandler):
            def handle(self):
                while head := self.rfile.readline():
                    lines = [self.rfile.readline() for _ in range(2 * int(head[1:]))]
                    self.wfile.write(encode(answer([line.strip().decode() for line in lines[1::2]])))

        server = socketserver.ThreadingTCPServer((HOST, 0), Handler)
        server.daemon_threads = True
        servers.append(server)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        return f"{HOST}:{server.server_address[1]}"

    yield start
    for server in servers:
        server.shutdown()
        server.server_close()


def test_rollback_files_and_nodes_that_are_ahead(form, mock):
    node = form(1, 0).nodes[0]
    document = json.loads(node.call("SLOTWARD", "STATUS"))
    document["version"] += 100
    document["shards"][0]["members"][0].update(ahead=True, rollback_files=2)
    whom = ("--cluster", node.address, "--sentinels", mock(lambda _: json.dumps(document)))
    out = tool("cluster", "status", *whom)
    assert f"{node.address} knows a newer topology" in out and "2 rollback files" in out, out
    status, out, err = run_binary("cluster", "doctor", "--json", *whom)
    found = {finding["rule"]: finding for finding in json.loads(out)["findings"]}
    assert status == 1 and found["sentinels-behind"]["level"] == "serious", out + err
    assert RECOVER in found["sentinels-behind"]["advice"]
    assert found["rollback-files"]["level"] == "warning" and "cluster rollback" in found["rollback-files"]["advice"]


def gives_up(node, *words):
    status, out, err = run_binary("cluster", *words, "--cluster", node.address, timeout_s=50)
    assert status == 1 and "gave up waiting for" in err, out + err
    return err.partition("Error:")[2]


def test_a_move_to_a_master_that_hangs_ends(form):
    source, target = form(2, 0).nodes
    source.call("SET", "b", "kept")  # slot 3300
    move = ("reshard", "--to", target.address, "--ranges", 3300)
    target.signal(signal.SIGSTOP)
    error = gives_up(source, *move, "--stall-timeout-s", 1)
    assert "no progress" in error and f"{target.address} did not answer" in error and RECOVER in error, error
    target.signal(signal.SIGCONT)
    tool("cluster", *move, "--cluster", source.address)
    assert target.call("GET", "b") == "kept"


def test_a_dead_replica_does_not_hold_up_a_command(form):
    cluster = form(1, 2)
    master, replica, dead = cluster.nodes
    dead.kill()
    tool("cluster", "failover", replica.address, "--cluster", master.address)
    assert replica.info("replication")["role"] == "master"


def test_an_upgrade_command_that_hangs_ends(form):
    node = form(1, 0).nodes[0]
    error = gives_up(node, "upgrade", "--allow-outage", "--command", "exec tail -f " + os.devnull, "--timeout-s", 1)
    assert f"the command for {node.address}" in error, error


def test_a_target_that_writes_a_snapshot_is_not_stalled(mock):
    probes = []

    def answer(words):
        if words == ["CLUSTER", "NODES"]:
            return f"aa {source}@1 master - 0 0 1 connected 0-9\nbb {target}@1 master - 0 0 2 connected 10-16383\n"
        return None if words[0] in ("SLOTWARD", "SENTINEL") else "OK"

    def saving(words):
        if words != ["INFO"]:
            return answer(words)
        probes.append(words)
        return f"rdb_bgsave_in_progress:{int(len(probes) <= 3)}\r\n"

    source, target = mock(answer), mock(saving)
    command = [harness.BINARY, "cluster", "reshard", "--cluster", source, "--to", target, "--ranges", "0"]
    done = subprocess.run([*command, "--stall-timeout-s", "1"], capture_output=True, text=True, timeout=50)
    assert done.returncode == 1 and "no progress" in done.stderr, done.stderr
    assert len(probes) > 3, "it gives up only after the snapshot"


def test_a_failed_move_is_halved_until_one_slot_keeps_failing(mock):
    requests = []

    def answer(words):
        if words == ["CLUSTER", "NODES"]:
            return f"aa {source}@1 master - 0 0 1 connected 0-9\nbb {target}@1 master - 0 0 2 connected 10-16383\n"
        if words[:2] == ["CLUSTER", "MIGRATESLOTS"]:
            requests.append("-".join(words[3:5]))
        if words == ["CLUSTER", "GETSLOTMIGRATIONS"]:
            return [["name", str(len(requests)), "operation", "EXPORT", "state", "cancelled", "message", "no room"]]
        return None if words[0] in ("SLOTWARD", "SENTINEL") else "OK"

    source, target = mock(answer), mock(answer)
    status, _, error = run_binary("cluster", "reshard", "--cluster", source, "--to", target, "--ranges", "0-1",
                                  "--stall-timeout-s", 2)
    assert status == 1 and "its move keeps failing: no room" in error, error
    assert requests == ["0-1", "0-0", "0-0", "0-0"]
