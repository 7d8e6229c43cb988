"""A cluster that starts with one master, and what an operator does with it: for Slotward, and for Valkey."""

import json
import re
import shlex
import subprocess
import time

from scenarios import client
from support import certificates, harness
from support.harness import HOST, eventually
from support.regions import certificate_options


def info(node, *sections):
    return node.client().info(*sections)


class Servers:
    """What both products share. Every wait ends at `deadline`."""

    def __init__(self, folder, maxmemory, settings):
        self.folder = folder
        self.maxmemory = maxmemory
        self.settings = ["--maxmemory", maxmemory, "--save", "", *settings]
        self.deadline = 0
        # All nodes that were ever started, and those of the cluster under writes.
        self.started = []
        self.members = []

    def wait(self, condition, what):
        return eventually(condition, what, round(self.deadline - time.monotonic()))

    def run(self, *command, meanwhile=lambda: None):
        log = self.folder / "tool.log"
        with open(log, "w") as output, subprocess.Popen(map(str, command), stdin=subprocess.DEVNULL, stdout=output,
                                                        stderr=output) as process:
            try:
                while process.poll() is None and time.monotonic() < self.deadline:
                    meanwhile()
                    time.sleep(0.1)
            finally:
                process.kill()
        ending = "ran out of time" if time.monotonic() >= self.deadline else "failed"
        assert process.returncode == 0, f"`{command[1]} {command[2]}` {ending}: {log.read_text()[-600:].strip()}"

    def start_node(self, node):
        node.command += map(str, self.settings)
        self.started.append(node)
        return node.start()

    def living(self):
        return [node for node in self.started if node.alive()]

    def owners(self):
        return client.slot_owners([node.port for node in self.members if node.alive()])

    def owner(self, key):
        port = self.owners()[client.slot_of(key)]
        return next(node for node in self.members if node.port == port)

    def replicas(self):
        return [node for node in self.members if node.alive() and info(node, "replication")["role"] == "slave"]

    def full_syncs(self):
        return sum(info(node, "stats")["sync_full"] for node in self.members if node.alive())

    def wait_caught_up(self, replica):
        def has_caught_up():
            state = info(replica, "replication")
            master = next(node for node in self.members if node.port == state["master_port"])
            behind = info(master, "replication")["master_repl_offset"] - state["slave_repl_offset"]
            return state["master_link_status"] == "up" and behind < 2_000_000
        self.wait(has_caught_up, "the replica to catch up")

    def restart(self, node):
        node.stop(self.deadline - time.monotonic())
        node.start(wait=False)

    def drop(self, node):
        self.members.remove(node)
        node.kill()


class Slotward(Servers):
    def __init__(self, folder, maxmemory, settings):
        super().__init__(folder, maxmemory, settings)
        self.certificates = certificate_options(certificates.Authority(folder / "ca"))
        self.sentinels = {}

    def tool(self, *arguments, seed=None, **options):
        self.run(harness.BINARY, *arguments, "--cluster", (seed or self.members[0]).address, **options)

    def new_plain_node(self):
        return self.start_node(harness.node(self.folder))

    def new_node(self, region="east"):
        if region not in self.sentinels:
            self.sentinels[region] = harness.sentinels(self.folder, 1)[0].start()
        port = harness.free_port()
        node = harness.node(self.folder, "--cluster-enabled", "yes", "--sentinels", self.sentinels[region].address,
                            "--region-name", region, "--region-port", port, *self.certificates)
        node.region_address = f"{HOST}:{port}"
        return self.start_node(node)

    def new_cluster(self, region="east"):
        master = self.new_node(region)
        self.tool("cluster", "form", "--masters", 1, seed=master)
        return master

    def _add(self, *options):
        self.members.append(node := self.new_node())
        self.tool("cluster", "add", node.address, *options)
        return node

    def add_replica(self):
        replica = self._add("--replica-of", self.members[0].address)
        self.wait_caught_up(replica)
        return replica

    def wait_caught_up(self, replica):
        def is_promotable():
            shards = json.loads(replica.call("SLOTWARD", "STATUS"))["shards"]
            return all(member["promotable"] for shard in shards for member in shard["members"])
        super().wait_caught_up(replica)
        self.wait(is_promotable, "the replica to become promotable")

    def remove_replica(self, replica):
        self.drop(replica)
        self.tool("cluster", "remove", replica.address, "--accept-risk", self.members[0].address)

    def rolling_restart(self, before_restart):
        """The tool's command asks this process, whose children the nodes are."""
        def restart_if_asked():
            for node in self.members:
                if (request := self.folder / f"restart-{node.port}").exists():
                    before_restart(node)
                    self.restart(node)
                    request.unlink()
        file = f"{shlex.quote(str(self.folder))}/restart-{{port}}"
        command = f"touch {file}; while [ -e {file} ]; do sleep 0.1; done"
        self.tool("cluster", "upgrade", "--command", command, meanwhile=restart_if_asked)

    def back_up(self, store):
        self.tool("backup", store)

    def restore(self, store):
        node = self.new_plain_node()
        self.tool("restore", store, seed=node)
        return node

    def add_shard(self):
        self._add("--master")

    def remove_shard(self, node):
        self.tool("cluster", "remove", node.address)

    def failed_moves(self):
        return sum(len(re.findall(r"slot move \S+, attempt", node.log)) for node in self.started)


class Valkey(Servers):
    def __init__(self, folder, maxmemory, settings):
        super().__init__(folder, maxmemory, settings)
        self.program = harness.peers()["valkey-9.1"]
        self._failed_moves = 0

    def new_plain_node(self, *options):
        node = harness.real_redis(self.folder, *options)
        node.command[0] = str(self.program)
        return self.start_node(node)

    def new_cluster(self):
        master = self.new_plain_node("--cluster-enabled", "yes")
        master.call("CLUSTER", "ADDSLOTSRANGE", 0, client.SLOTS - 1)
        self.wait(lambda: "cluster_state:ok" in master.text("CLUSTER", "INFO"), "the cluster")
        return master

    def _meet(self):
        node = self.new_plain_node("--cluster-enabled", "yes", "--cluster-allow-replica-migration", "no")
        self.members[0].call("CLUSTER", "MEET", HOST, node.port)
        self.wait(lambda: "cluster_state:ok" in node.text("CLUSTER", "INFO")
                  and node.text("CLUSTER", "MYID") in self.members[0].text("CLUSTER", "NODES"), "the new node to join")
        self.members.append(node)
        return node

    def add_replica(self):
        replica = self._meet()
        replica.call("CLUSTER", "REPLICATE", self.members[0].text("CLUSTER", "MYID"))
        self.wait_caught_up(replica)
        return replica

    def remove_replica(self, replica):
        name = replica.text("CLUSTER", "MYID")
        self.drop(replica)
        self.members[0].call("CLUSTER", "FORGET", name)

    def rolling_restart(self, before_restart):
        (replica,) = self.replicas()
        master = next(node for node in self.members if node is not replica)
        before_restart(replica)
        self.restart(replica)
        self.wait_caught_up(replica)
        replica.call("CLUSTER", "FAILOVER")
        self.wait(lambda: self.replicas() == [master], "the failover")
        before_restart(master)
        self.restart(master)

    def back_up(self, store):
        self.run("redis-cli", "--rdb", store, "-h", HOST, "-p", self.members[0].port)

    def restore(self, store):
        node = harness.real_redis(self.folder, "--dir", store.parent, "--dbfilename", store.name)
        node.command[0] = str(self.program)
        self.started.append(node.start(wait=False))
        self.wait(node.client().ping, "the file to be loaded")
        return node

    def _move_upper_half(self, source, target):
        """Asks again after a failure, as Slotward's source does by itself."""
        def jobs():
            return [dict(zip(job[::2], job[1::2])) for job in source.call("CLUSTER", "GETSLOTMIGRATIONS")]

        def has_ended():
            return all(job["state"] in ("success", "failed", "cancelled") for job in jobs())
        while True:
            earlier = {job["name"] for job in jobs()}
            source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", client.SLOTS // 2, client.SLOTS - 1,
                        "NODE", target.text("CLUSTER", "MYID"))
            self.wait(has_ended, "the slots to move")
            if any(job["state"] == "success" for job in jobs() if job["name"] not in earlier):
                return
            self._failed_moves += 1
            assert time.monotonic() < self.deadline, f"the move has failed {self._failed_moves} times"

    def add_shard(self):
        self._move_upper_half(self.members[0], self._meet())

    def remove_shard(self, node):
        self._move_upper_half(node, self.members[0])

    def failed_moves(self):
        return self._failed_moves
