"""A sentinel group and a cluster that either server can form, from the same configuration and commands.

With TLS, every process also has a plain port, so that a server can name the wrong one. We use the plain ports.
"""

import contextlib

import redis
from redis.crc import key_slot

from support import harness, timing
from support.certificates import Authority
from support.harness import HOST, eventually

# The same for both servers. Redis's defaults of 15 and 30 s would make any recovery of Slotward look fast.
FAILURE_TIMEOUT_MS = 5000
# The defaults lapse when a dozen servers and the clients start on a small machine.
SLOTWARD_TIMING = timing.RELAXED | {"SLOTWARD_DOWN_AFTER_MS": str(FAILURE_TIMEOUT_MS),
                                    "SLOTWARD_LEASE_MS": str(FAILURE_TIMEOUT_MS - 1000)}
KEYS_PER_TAG = 1000
FIRST_SYNC_S = 20


class Deployment(contextlib.ExitStack):
    def __init__(self, redis_binary, folder, has_tls):
        """Without `redis_binary`, it runs Slotward."""
        super().__init__()
        self.redis_binary = redis_binary
        self.folder = folder
        self.authority = Authority(folder / "authority") if has_tls else None
        self.nodes = []
        self.sentinels = []

    def start_process(self, kind, *lines):
        port = harness.free_port()
        folder = self.folder / f"{kind}-{port}"
        file = folder / "server.conf"
        if self.redis_binary:
            command = [self.redis_binary, file, *(["--sentinel"] if kind == "sentinel" else [])]
        else:
            command = [harness.BINARY, kind, file]
        process = harness.Process(command, port, folder)
        process.public_port = harness.free_port() if self.authority else port
        process.environment = SLOTWARD_TIMING
        # For frequent calls, which would be costly with a connection each.
        process.pool = self.enter_context(process.client())
        lines = [f"port {port}", f"bind {HOST}", f"dir {folder}", *lines]
        if self.authority:
            certificate, key = self.authority.issue("server", f"subjectAltName=IP:{HOST}")
            lines += [f"tls-port {process.public_port}", f"tls-cert-file {certificate}", f"tls-key-file {key}",
                      f"tls-ca-cert-file {self.authority.trusted}", "tls-auth-clients no", "tls-replication yes",
                      "tls-cluster yes"]
        file.write_text("\n".join(lines) + "\n")
        self.callback(process.kill)
        return process.start()

    def start_node(self, *lines):
        node = self.start_process("server", 'save ""', "repl-diskless-sync-delay 0", *lines)
        self.nodes.append(node)
        return node

    def living(self):
        return [node for node in self.nodes if node.alive()]

    def driver_environment(self):
        return {"TOPOLOGY": self.topology, "TAGS": " ".join(self.tags),
                "SEEDS": " ".join(f"{HOST}:{seed.public_port}" for seed in self.sentinels or self.nodes),
                "CA_FILE": str(self.authority.trusted) if self.authority else ""}

    def master_of(self, tag):
        return eventually(lambda: next(node for node in self.living() if self.is_master(node, tag)), "a master")

    def replicas_of(self, master):
        return [node for node in self.living() if is_linked(node, master)]

    def fill(self):
        for tag in self.tags:
            keys = {f"{tag}{name}": "value" for name in ["present", *range(KEYS_PER_TAG)]}
            eventually(lambda: self.master_of(tag).client().mset(keys), "the master to take writes")

    def add_replica(self, tag, while_syncing):
        master = self.master_of(tag)
        master.call("CONFIG", "SET", "rdb-key-save-delay", FIRST_SYNC_S * 1_000_000 // KEYS_PER_TAG)
        replica = self.start_replica(master)
        eventually(lambda: self.knows(replica), "the new replica to be known")
        while_syncing()
        eventually(lambda: is_linked(replica, master), "the first sync", deadline_s=FIRST_SYNC_S * 6)
        master.call("CONFIG", "SET", "rdb-key-save-delay", 0)

    def fail_over(self, tag):
        old = self.master_of(tag)
        eventually(lambda: self.request_failover(old), "the failover to start")
        eventually(lambda: old.info("replication")["master_link_status"] == "up", "the old master to follow")

    def crash(self, tag):
        self.master_of(tag).kill()
        self.master_of(tag)


def is_linked(replica, master):
    link = replica.info("replication")
    return link.get("master_link_status") == "up" and link["master_port"] in (master.port, master.public_port)


class SentinelGroup(Deployment):
    topology = "sentinel"
    tags = ("{a}",)

    def start(self):
        master = self.start_node()
        replica = self.start_replica(master)
        eventually(lambda: is_linked(replica, master), "the replica's link")
        lines = [f"sentinel monitor mymaster {HOST} {master.public_port} 2",
                 f"sentinel down-after-milliseconds mymaster {FAILURE_TIMEOUT_MS}"]
        if self.redis_binary:
            # By default, a split vote is repeated only after six minutes.
            lines.append(f"sentinel failover-timeout mymaster {2 * FAILURE_TIMEOUT_MS}")
        self.sentinels = [self.start_process("sentinel", *lines) for _ in range(3)]
        for sentinel in self.sentinels:
            eventually(lambda: self.is_ready(sentinel), "the sentinels to manage the group")
        self.fill()

    def is_ready(self, sentinel):
        if not self.redis_binary:
            return sentinel.text("SENTINEL", "SLOTWARD-STATUS").count('"promotable":true') == len(self.nodes)
        group = sentinel.client().sentinel_master("mymaster")
        return group["num-other-sentinels"] == 2 and group["num-slaves"] == 1

    def start_replica(self, master):
        return self.start_node(f"replicaof {HOST} {master.public_port}")

    def knows(self, replica):
        """A sentinel may rightly hide it until it has data, so this asks the master."""
        return self.master_of(self.tags[0]).info("replication")["connected_slaves"] == len(self.nodes) - 1

    def is_master(self, node, tag):
        _, port = self.sentinels[0].pool.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") or ("", 0)
        return int(port) in (node.port, node.public_port) and node.pool.role()[0] == "master"

    def request_failover(self, master):
        return self.sentinels[0].call("SENTINEL", "FAILOVER", "mymaster")


class Cluster(Deployment):
    topology = "cluster"
    # One in each shard.
    tags = ("{b}", "{c}", "{a}")

    def start_member(self):
        return self.start_node("cluster-enabled yes", f"cluster-node-timeout {FAILURE_TIMEOUT_MS}")

    def start(self):
        addresses = [f"{HOST}:{self.start_member().public_port}" for _ in range(6)]
        tls = ["--tls", "--cacert", self.authority.trusted] if self.authority else []
        harness.redis_cli(*tls, "--cluster", "create", *addresses, "--cluster-replicas", 1, "--cluster-yes")
        self.fill()
        for tag in self.tags:
            eventually(lambda: self.replicas_of(self.master_of(tag)), "the replica's link")
            # Redis lists a replica only once its offset has moved.
            self.master_of(tag).call("SET", f"{tag}present", "value")
        for node in self.nodes:
            eventually(lambda: all(len(row) == 4 for row in node.call("CLUSTER", "SLOTS")), "all replicas to be listed")

    def start_replica(self, master):
        replica = self.start_member()
        master.call("CLUSTER", "MEET", HOST, replica.public_port)
        eventually(lambda: replica.call("CLUSTER", "REPLICATE", master.text("CLUSTER", "MYID")), "the node to join")
        return replica

    def knows(self, replica):
        name = replica.text("CLUSTER", "MYID")
        return all(any(line.startswith(name) and "slave" in line for line in node.text("CLUSTER", "NODES").splitlines())
                   for node in self.nodes)

    def is_master(self, node, tag):
        try:
            node.pool.exists(tag)
        except redis.ResponseError:
            return False
        return True

    def request_failover(self, master):
        return self.replicas_of(master)[0].call("CLUSTER", "FAILOVER")

    def move_slot(self, tag, target):
        slot = key_slot(tag.encode())
        target.call("CLUSTER", "MIGRATION", "IMPORT", slot, slot)
        eventually(lambda: self.is_master(target, tag), "the slot to move")
