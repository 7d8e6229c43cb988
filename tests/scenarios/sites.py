"""The servers of one region, and what an operator does with them."""

import json
import time
from typing import NamedTuple

from support import harness
from support.harness import eventually

from . import client

# An operation that takes longer counts as one that never completes.
DEADLINE_S = 20


class Shard(NamedTuple):
    master: harness.Process
    replicas: list


class Layout(NamedTuple):
    # 0 for a node or a group without slots.
    shards: int = 0
    replicas: int = 0
    # A cluster without any has embedded ones.
    sentinels: int = 0


def wait(condition, what):
    return eventually(condition, what, DEADLINE_S)


def run_tool(*arguments):
    status, output, errors = harness.run_binary(*arguments, timeout_s=2 * DEADLINE_S)
    assert status == 0, f"slotward {' '.join(map(str, arguments[:2]))}: {(errors or output).strip()[-300:]}"
    return output


class Site:
    """`options(node)` returns the settings of a new node."""

    group_name = "mymaster"
    shutdown_without_saving = ("SHUTDOWN", "NOSAVE")

    def __init__(self, folder, layout, options):
        self.folder = folder
        self.layout = layout
        self.options = options
        self.sentinels = []
        self.nodes = []
        # All that were ever started.
        self.processes = []

    # Starting

    def start(self):
        self.sentinels = harness.sentinels(self.folder, self.layout.sentinels) if self.layout.sentinels else []
        self.processes += self.sentinels
        for sentinel in self.sentinels:
            sentinel.start(wait=False)
        self.nodes = self._start_nodes(max(self.layout.shards, 1) * (1 + self.layout.replicas))

    def _new_node(self):
        node = harness.node(self.folder, "--cluster-enabled", "yes" if self.layout.shards else "no")
        if self.sentinels:
            node.command += ["--sentinels", harness.sentinel_list(self.sentinels)]
        return node

    def _start_nodes(self, count):
        nodes = [self._new_node() for _ in range(count)]
        for node in nodes:
            node.command += map(str, self.options(node))
            self.processes.append(node)
            node.start(wait=False)
        for node in nodes:
            node.wait_ready()
        return nodes

    def form(self):
        if self.layout.shards:
            run_tool("cluster", "create", "--masters", self.layout.shards, *(node.address for node in self.nodes))
        self.wait_healthy()

    def kill(self):
        for process in self.processes:
            process.kill()

    # Looking

    def living(self):
        return [node for node in self.nodes if node.alive()]

    def addresses(self):
        return ",".join(node.address for node in self.living())

    def shards(self):
        states = {node: client.info(node.port, "replication") for node in self.living()}
        return [Shard(master, [node for node in states if states[node].get("master_port") == str(master.port)])
                for master in states if states[master]["role"] == "master"]

    def masters(self):
        return [shard.master for shard in self.shards()]

    def shard_of(self, port):
        return next(shard for shard in self.shards() if shard.master.port == port)

    def slot_owners(self):
        """The master of each slot, found as a client finds it."""
        if self.layout.shards:
            return client.slot_owners([node.port for node in self.nodes])
        if self.sentinels:
            _, port = client.ask_any([sentinel.port for sentinel in self.sentinels],
                                     "SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.group_name)
            return client.one_server(int(port))
        return client.one_server(self.nodes[0].port)

    def _check_links(self):
        for node in self.nodes:
            state = client.info(node.port, "replication", "persistence")
            assert state["loading"] == "0", f"{node.address} is loading"
            assert state["role"] == "master" or state["master_link_status"] == "up", f"{node.address} has no link"
        shards = self.shards()
        assert all(len(shard.replicas) == self.layout.replicas for shard in shards), "a replica is missing"
        assert set(self.slot_owners()) == {shard.master.port for shard in shards}, "clients find other masters"

    def _check_failover_is_possible(self):
        for shard in json.loads(client.ask(self.nodes[0].port, "SLOTWARD", "STATUS"))["shards"]:
            assert shard["state"] == "ok", f"{shard['name']} is {shard['state']}"
            for member in shard["members"]:
                assert member["state"] == "online" and member["promotable"], f"{member['address']} is not in sync"

    def wait_healthy(self):
        def is_healthy():
            self._check_links()
            if self.layout != Layout():
                self._check_failover_is_possible()
            return True
        wait(is_healthy, "healthy nodes")

    def wait_replicated(self):
        for master, replicas in self.shards():
            offset = int(client.info(master.port, "replication")["master_repl_offset"])
            for replica in replicas:
                wait(lambda port=replica.port, offset=offset:
                     int(client.info(port, "replication")["slave_repl_offset"]) >= offset, "a replica to catch up")

    def wait_promoted(self, shard):
        wait(lambda: any(client.info(node.port, "replication")["role"] == "master" for node in shard.replicas),
             "a replica to be promoted")

    def wait_regions(self, since):
        """Waits until this region has the others' writes from before that time."""
        def has_them():
            for master in self.masters():
                age_ms, state = (time.monotonic() - since) * 1000, client.info(master.port, "regions")
                behind = {name: value for name, value in state.items() if value != "0"
                          and name in ("region_slots_unconfirmed", "region_slots_copying", "region_slots_stopped")}
                assert not behind, f"{behind}: {state.get('region_error')}"
                assert 0 <= int(state["region_lag_ms"]) < age_ms, f"a lag of {state['region_lag_ms']} ms"
            return True
        wait(has_them, "the regions to converge")

    # Operating

    def cluster_tool(self, *arguments):
        return run_tool("cluster", *arguments, "--cluster", self.addresses())

    def hand_over(self, shard):
        self.cluster_tool("failover", shard.master.address)

    def request_failover(self, shard):
        """Sends the servers' own command, which may be refused."""
        if self.layout.shards:
            client.ask(shard.replicas[0].port, "CLUSTER", "FAILOVER", timeout_s=DEADLINE_S)
        else:
            sentinel = next(sentinel for sentinel in self.sentinels if sentinel.alive())
            client.ask(sentinel.port, "SENTINEL", "FAILOVER", self.group_name, timeout_s=DEADLINE_S)

    def add_shard(self):
        master, *replicas = nodes = self._start_nodes(1 + self.layout.replicas)
        seeds = self.addresses()
        self.nodes = self.nodes + nodes
        # The master gets its slots last, in a way that older versions know too.
        client.ask(self.nodes[0].port, "CLUSTER", "MEET", harness.HOST, master.port)
        wait(lambda: master.address in self.nodes[0].text("CLUSTER", "NODES"), "the master to join")
        for replica in replicas:
            run_tool("cluster", "add", replica.address, "--replica-of", master.address, "--cluster", seeds)
        run_tool("cluster", "add", "--master", master.address, *self._eviction_option(), "--cluster", seeds)

    def remove_shard(self, shard):
        for node in [shard.master, *shard.replicas]:
            self.cluster_tool("remove", node.address, *self._eviction_option())
            self.nodes = [other for other in self.nodes if other is not node]
            node.stop()

    def _eviction_option(self):
        # Older versions have no such option, and always evict.
        return ["--allow-eviction"] * ("--allow-eviction" in run_tool("cluster", "remove", "--help"))
