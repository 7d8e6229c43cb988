"""The steps. Each copies the data set under writes, counts its attempts, and then checks the copy."""

import contextlib
import shutil
import time

from scenarios import client
from support.harness import HOST
from support.slow_link import SlowLink

from . import data
from .measure import MB, RATE_SHARE_MIN, Meter
from .servers import info
from .writer import Writer

PROGRESS_S = 5
FOLLOWER_MEMORY = "A region that is or may become a follower"


class Steps:
    """A step that needs another's outcome produces it first if it is missing, without writes."""

    def __init__(self, servers, size, bytes_per_second):
        self.servers = servers
        self.data_set = data.DataSet(size)
        self.writer = Writer(self.data_set, bytes_per_second, servers.owners)
        self.store = servers.folder / "backup"
        self._before_backup = None

    def fill(self, has_modules):
        def report(part):
            print(f"  filled {part}: {info(master, 'memory')['used_memory'] / MB:.0f} MB "
                  f"after {time.monotonic() - started:.0f} s")
        started, master = time.monotonic(), self.servers.new_cluster()
        self.servers.members.append(master)
        self.data_set.fill_mixed(master.port, has_modules, report)

    @contextlib.contextmanager
    def _measuring(self, result, count_attempts, memory_rows=()):
        before = count_attempts()
        with Meter(result, self.servers, self.writer, PROGRESS_S, memory_rows).under_writes():
            try:
                yield
            finally:
                result.attempts = count_attempts() - before

    def _check(self, result, name, owners, acknowledged=None):
        faults = self.data_set.faults_in(owners, acknowledged or self.writer.acknowledged())
        result.faults += [f"{name}: {fault}" for fault in faults]

    def _check_cluster(self, result):
        owners = self.servers.owners()
        self._check(result, "the masters", owners)
        for replica in self.servers.replicas():
            self.servers.owner(data.STREAM).wait_replicated(1)
            self._check(result, "the replica", client.one_server(replica.port))

    def _remove_replicas(self):
        for replica in self.servers.replicas():
            self.servers.remove_replica(replica)

    def full_sync(self, result):
        with self._measuring(result, self.servers.full_syncs):
            self.servers.add_replica()
        self._check_cluster(result)

    def rolling_restart(self, result):
        """Each node returns empty, and may take one full sync."""
        servers, syncs = self.servers, []

        def before_restart(node):
            # The last restarted node has synced from this one, whose count is about to be lost.
            syncs.append(info(node, "stats")["sync_full"] - earlier[node])
            earlier[node] = 0
        servers.wait_caught_up(next(iter(servers.replicas()), None) or servers.add_replica())
        earlier = {node: info(node, "stats")["sync_full"] for node in servers.members}
        with Meter(result, servers, self.writer, PROGRESS_S).under_writes():
            servers.rolling_restart(before_restart)
            servers.wait_caught_up(servers.wait(servers.replicas, "the old master to follow")[0])
        assert len(syncs) == len(servers.members), f"{len(syncs)} nodes were restarted"
        result.attempts = max(1, *syncs, servers.full_syncs())
        self._check_cluster(result)

    def backup(self, result):
        self._remove_replicas()
        acknowledged = self.writer.acknowledged()
        with self._measuring(result, self.servers.full_syncs):
            self.servers.back_up(self.store)
        self._before_backup = acknowledged

    def restore(self, result):
        self._remove_replicas()
        if self._before_backup is None:
            self._delete_backup()
            self._before_backup = self.writer.acknowledged()
            self.servers.back_up(self.store)
        try:
            with Meter(result, self.servers, self.writer, PROGRESS_S).under_writes():
                node = self.servers.restore(self.store)
            result.attempts = 1
            self._check(result, "the restored node", client.one_server(node.port), self._before_backup)
        finally:
            self._delete_backup()

    def _delete_backup(self):
        shutil.rmtree(self.store, ignore_errors=True)
        self.store.unlink(missing_ok=True)

    def _move(self, result, action):
        keys = (data.STREAM, data.SORTED_SET)
        before = [self.servers.owner(key) for key in keys]
        try:
            with self._measuring(result, self.servers.failed_moves):
                action()
        finally:
            result.attempts = (result.attempts or 0) + 1
        result.faults += [f"{key} has not moved" for key, old in zip(keys, before) if self.servers.owner(key) is old]
        self._check_cluster(result)

    def add_shard(self, result):
        self._remove_replicas()
        self._move(result, self.servers.add_shard)

    def remove_shard(self, result):
        self._remove_replicas()
        if len(self.servers.members) == 1:
            self.servers.add_shard()
        node = self.servers.members[-1]
        self._move(result, lambda: self.servers.remove_shard(node))
        self.servers.drop(node)

    def follower(self, result):
        servers = self.servers
        self._remove_replicas()
        follower = servers.new_cluster("west")

        def wait_lag_below(lag_ms):
            def follows():
                state = info(follower, "regions")
                return state["region_slots_copying"] == 0 and 0 <= state["region_lag_ms"] < lag_ms()
            servers.wait(follows, "the follower to catch up")
        with Meter(result, servers, self.writer, PROGRESS_S, [FOLLOWER_MEMORY]).under_writes():
            servers.tool("cluster", "follow", "--source", servers.members[0].region_address, seed=follower)
            wait_lag_below(lambda: 1000)
        stopped_at = time.monotonic()
        wait_lag_below(lambda: (time.monotonic() - stopped_at) * 1000)
        # A slot that is copied twice counts twice.
        result.attempts = -(-info(follower, "regions")["region_slots_copied"] // client.SLOTS)
        self._check(result, "the follower", client.one_server(follower.port))


# The link is 1.5 times as fast as the writes. At full size, the snapshot alone takes ten minutes over it.
NARROW_WRITES, NARROW_LINK = 2 * MB, 3 * MB
NARROW_BYTES = 600 * NARROW_LINK
NARROW_PERIOD_S = 20


def narrow_link(result, servers, size, catches_up):
    """A full sync between two nodes of their own. Catching up takes twice as long as the snapshot."""
    master, replica = servers.members = [servers.new_plain_node(), servers.new_plain_node()]
    data_set = data.DataSet(size)
    data_set.add_strings(master.port, NARROW_BYTES * size)
    writer = Writer(data_set, NARROW_WRITES, lambda: client.one_server(master.port))
    meter = Meter(result, servers, writer, max(NARROW_PERIOD_S * size, 2))

    def wait_until(condition, what):
        def is_over():
            time.sleep(1)
            result.attempts = info(master, "stats")["sync_full"]
            return result.attempts > 1 or condition(info(replica, "replication"))
        servers.wait(is_over, what)
        assert result.attempts == 1, "the full sync has started over"

    def bytes_behind(state):
        return info(master, "replication")["master_repl_offset"] - state["slave_repl_offset"]
    with SlowLink(master.port, NARROW_LINK) as link:
        with meter.under_writes():
            replica.call("REPLICAOF", HOST, link.port)
            wait_until(lambda state: state["master_link_status"] == "up", "the snapshot")
            print(f"  the snapshot has arrived; {bytes_behind(info(replica, 'replication')) / MB:.0f} MB are to follow")
            if not catches_up:
                # The master must keep its writers' rate in this phase too.
                time.sleep(2 * meter.period_s)
                link.lift_limit()
            wait_until(lambda state: bytes_behind(state) < NARROW_WRITES, "the replica to catch up")
        master.wait_replicated(1)
    print(f"  the lowest rate in {meter.period_s:.0f} s: {min(meter.rates) / NARROW_WRITES:.0%}")
    if slow := sum(rate < RATE_SHARE_MIN * NARROW_WRITES for rate in meter.rates):
        result.faults.append(f"the writes were below {RATE_SHARE_MIN:.0%} of their rate in {slow} periods")
    result.faults += data_set.faults_in(client.one_server(replica.port), writer.acknowledged())
