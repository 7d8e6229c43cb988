"""The same operations on Redis, Redis Sentinel and Redis Cluster."""

import subprocess

from support import harness
from support.harness import HOST

from . import client
from .sites import Site, wait

FAILURE_TIMEOUT_MS = 2500


def program():
    """None if Redis 8.8 is not installed."""
    return harness.peers().get("redis-8.8")


def _cluster_command(*arguments):
    command = [program().with_name("redis-cli"), "--cluster", *map(str, arguments), "--cluster-yes"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, f"redis-cli --cluster {arguments[0]}: {(done.stdout + done.stderr)[-300:]}"


def _node_id(node):
    return client.ask(node.port, "CLUSTER", "MYID").decode()


class RedisSite(Site):
    # During a script, it would wait for its replicas forever.
    shutdown_without_saving = ("SHUTDOWN", "NOSAVE", "NOW")

    def __init__(self, folder, layout, options):
        # A majority of the masters decides on a failover.
        super().__init__(folder, layout._replace(shards=3) if layout.shards else layout, options)

    def _process(self, kind, *settings):
        port = harness.free_port()
        folder = self.folder / f"{kind}-{port}"
        folder.mkdir(parents=True)
        lines = [f"port {port}", f"bind {HOST}", f"dir {folder}", *settings]
        (folder / "redis.conf").write_text("".join(f"{line}\n" for line in lines))
        return harness.Process([program(), folder / "redis.conf"], port, folder)

    def _new_node(self):
        settings = ["repl-diskless-sync-delay 0"]
        if self.layout.shards:
            settings += ["cluster-enabled yes", f"cluster-node-timeout {FAILURE_TIMEOUT_MS}"]
        return self._process("node", *settings)

    def start(self):
        self.nodes = self._start_nodes(max(self.layout.shards, 1) * (1 + self.layout.replicas))

    def form(self):
        if self.layout.shards:
            _cluster_command("create", *(node.address for node in self.nodes),
                             "--cluster-replicas", self.layout.replicas)
        elif self.layout.sentinels:
            master, replica = self.nodes
            client.ask(replica.port, "REPLICAOF", HOST, master.port)
            client.ask(replica.port, "CONFIG", "REWRITE")
            wait(lambda: self._check_links() or True, "the replica's link")
            for _ in range(self.layout.sentinels):
                self._start_sentinel()
        self.wait_healthy()

    def _start_sentinel(self):
        sentinel = self._process("sentinel", f"sentinel monitor {self.group_name} {HOST} {self.nodes[0].port} 2",
                                 f"sentinel down-after-milliseconds {self.group_name} {FAILURE_TIMEOUT_MS}",
                                 f"sentinel failover-timeout {self.group_name} 10000")
        sentinel.command.append("--sentinel")
        self.processes.append(sentinel.start())
        self.sentinels.append(sentinel)

    def _check_failover_is_possible(self):
        for sentinel in self.sentinels:
            state = client.info(sentinel.port, "sentinel")["master0"]
            assert "status=ok" in state and f"slaves=1,sentinels={len(self.sentinels)}" in state, state
        for node in self.nodes if self.layout.shards else ():
            assert b"cluster_state:ok" in client.ask(node.port, "CLUSTER", "INFO")
            assert client.ask(node.port, "CLUSTER", "NODES").count(b"slave") == len(self.nodes) // 2

    def wait_promoted(self, shard):
        """The old master returns as a master, so no sentinel may still name it."""
        super().wait_promoted(shard)
        for sentinel in self.sentinels:
            wait(lambda port=sentinel.port: shard.replicas[0].address in client.info(port, "sentinel")["master0"],
                 "all sentinels to name the new master")

    def hand_over(self, shard):
        self.request_failover(shard)
        self.wait_promoted(shard)

    def add_shard(self):
        master, replica = nodes = self._start_nodes(2)
        seed = self.nodes[0].address
        members, self.nodes = self.nodes, self.nodes + nodes
        _cluster_command("add-node", master.address, seed)
        self._wait_known(master, members)
        _cluster_command("rebalance", seed, "--cluster-use-empty-masters")
        self._wait_known(master, members)
        _cluster_command("add-node", replica.address, seed, "--cluster-slave", "--cluster-master-id", _node_id(master))

    @staticmethod
    def _wait_known(new, members):
        wait(lambda: all(_node_id(new).encode() in client.ask(node.port, "CLUSTER", "NODES") for node in members),
             "all nodes to know the new one")
        wait(lambda: b"cluster_state:ok" in client.ask(new.port, "CLUSTER", "INFO"), "the new node to know the slots")
        wait(lambda: _cluster_command("check", new.address) or True, "the nodes to agree")

    def remove_shard(self, shard):
        for node in [*shard.replicas, shard.master]:
            self.nodes = [other for other in self.nodes if other is not node]
            seed = self.nodes[0].address
            if node is shard.master:
                wait(lambda seed=seed: _cluster_command("check", seed) or True, "the nodes to agree")
                _cluster_command("rebalance", seed, "--cluster-weight", f"{_node_id(node)}=0")
            _cluster_command("del-node", seed, _node_id(node))
            node.stop()
