"""The list of events. Each is a function that runs while the application works, and returns once it is over."""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from typing import NamedTuple

from support import resp

from . import client, copies, long_copies
from .sites import run_tool, wait

# How long a condition such as a slow disk lasts.
CONDITION_S = 4
# How long a snapshot is made to take, as that of a larger data set would.
SNAPSHOT_S = 3
SLOW_FSYNC_S = 5
HANDOVER_STALL_S = 6
STUCK_SCRIPT = "redis.call('INCR', KEYS[1]) while true do redis.call('EXISTS', KEYS[1]) end"

SNAPSHOT_MEMORY = "A snapshot, AOF rewrite, full sync or backup"
MASTER_MEMORY = "A master whose replica or follower lags or is in a full sync"
REGION_MEMORY = "Active regions, while one is unreachable"
FULL_SYNC_MEMORY = (SNAPSHOT_MEMORY, MASTER_MEMORY)


class Event(NamedTuple):
    happen: Callable
    # Its row in the tables of guarantees, and its rows in the table for memory.
    row: str
    memory_rows: tuple = ()
    # Features of the deployment, or options of the scenario.
    needs: frozenset = frozenset()
    # Whether it may send the whole data set somewhere.
    copies_data: bool = False
    # Makes a node's copies last, under the option `long-copies`.
    slow_down: Callable | None = None
    breaks_disks: bool = False
    runs_on_redis: bool = True


EVENTS = {}


def event(name, row, needs=(), **properties):
    def register(function):
        EVENTS[name] = Event(function, row, needs=frozenset(needs), **properties)
        return function
    return register


@event("none", "Normal operation")
def nothing(run):
    run.sleep(2)


# Files


def _persist_slowly(run, command, progress_field, status_field):
    nodes = run.site.masters()
    for node in nodes:
        # The delay is per key, and a sleep of a few microseconds takes far longer than asked.
        delay_us = int(SNAPSHOT_S * run.stretch * 1e6) // max(client.ask(node.port, "DBSIZE"), 1)
        client.ask(node.port, "CONFIG", "SET", "rdb-key-save-delay", min(max(delay_us, 1), 10_000))
        wait(lambda node=node: client.ask(node.port, command), f"{command} to be accepted")
    run.sleep(SNAPSHOT_S)
    for node in nodes:
        client.ask(node.port, "CONFIG", "SET", "rdb-key-save-delay", 0)
    for node in nodes:
        wait(lambda node=node: client.info(node.port, "persistence")[progress_field] == "0", f"the end of {command}")
        assert client.info(node.port, "persistence")[status_field] == "ok", f"{command} has failed"


@event("snapshot", "Snapshot or AOF rewrite", memory_rows=(SNAPSHOT_MEMORY,))
def snapshot(run):
    _persist_slowly(run, "BGSAVE", "rdb_bgsave_in_progress", "rdb_last_bgsave_status")
    run.later_copies.append(copies.keep_snapshots(run))


@event("rewrite", "Snapshot or AOF rewrite", needs={"aof"}, memory_rows=(SNAPSHOT_MEMORY,))
def rewrite(run):
    _persist_slowly(run, "BGREWRITEAOF", "aof_rewrite_in_progress", "aof_last_bgrewrite_status")


@event("backup", "Backup or export", memory_rows=FULL_SYNC_MEMORY, slow_down=long_copies.slow_snapshots)
def backup(run):
    store = run.folder / "backups"
    run_tool("backup", store, "--cluster", run.busiest_shard().master.address, "--allow-plaintext")
    run.later_copies.append(copies.restored_backup(run, store))


@event("export", "Backup or export")
def export(run):
    file = run.folder / "export.jsonl"
    run_tool("export", file, "--cluster", run.busiest_shard().master.address, "--allow-plaintext")
    run.later_copies.append(copies.imported_file(run, file))


# The machine


@event("slow-fsync", "Slow fsync", needs={"aof"}, memory_rows=("An AOF on a slow disk",), breaks_disks=True)
def slow_fsync(run):
    disk = run.deployment.disks[run.busiest_shard().master]
    disk.slow_down(SLOW_FSYNC_S * 1000)
    run.sleep(1.5)
    disk.repair()
    # The last slow call may just have begun.
    time.sleep(SLOW_FSYNC_S)


def _pin(pid, cores):
    for thread in os.listdir(f"/proc/{pid}/task"):
        with contextlib.suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread), cores)


@event("busy-neighbour", "Busy neighbour on the core")
def busy_neighbour(run):
    master, cores = run.busiest_shard().master, os.sched_getaffinity(0)
    # It ends by itself, in case this process is killed.
    loop = "import time\nend = time.time() + 60\nwhile time.time() < end: pass"
    with subprocess.Popen([sys.executable, "-c", loop]) as neighbour:
        try:
            for pid in (master.pid, neighbour.pid):
                _pin(pid, {max(cores)})
            run.sleep(CONDITION_S + 2)
        finally:
            neighbour.kill()
    _pin(master.pid, cores)


@contextlib.contextmanager
def _stopped(process):
    process.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.signal(signal.SIGCONT)


def _cpu_seconds(process):
    clock = ctypes.c_int()
    assert ctypes.CDLL(None).clock_getcpuclockid(process.pid, ctypes.byref(clock)) == 0, "the process has exited"
    return time.clock_gettime(clock.value)


@contextlib.contextmanager
def _starved(process):
    """Gives it a fiftieth of a core, in pauses too short to count as a failure."""
    def starve():
        granted = _cpu_seconds(process)
        while not done.is_set():
            os.kill(process.pid, signal.SIGSTOP)
            time.sleep(0.098)
            os.kill(process.pid, signal.SIGCONT)
            time.sleep(0.002)
            # On a busy machine, it may not have run yet. A replica that never runs has failed.
            deadline = time.monotonic() + 0.02
            while _cpu_seconds(process) < granted and time.monotonic() < deadline:
                time.sleep(0.001)
            granted += 0.002
    done, thread = threading.Event(), threading.Thread(target=starve)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


# Replicas and failovers


def _cause_full_sync(run, master, replica):
    """The replica misses more writes than the backlog holds."""
    before = client.info(master.port, "stats", "replication")
    scratch = client.Client(lambda: client.one_server(master.port), greeting=[("CLIENT", "WRITE-ACKS", "ASYNC")])
    key, value = run.key_on(master, "scratch"), os.urandom(100_000)
    with _stopped(replica), contextlib.closing(scratch):
        client.ask(master.port, "CLIENT", "KILL", "TYPE", "replica")
        missed_from = int(client.info(master.port, "replication")["master_repl_offset"])
        for _ in range(2 * int(before["repl_backlog_size"]) // len(value) + 20):
            scratch.call("SET", key, value)
        scratch.call("DEL", key)
        # The backlog also keeps what an AOF or a region's log has yet to write.
        wait(lambda: int(client.info(master.port, "replication")["repl_backlog_first_byte_offset"]) > missed_from + 1,
             "the backlog to drop the missed writes")
    wait(lambda: int(client.info(master.port, "stats")["sync_full"]) > int(before["sync_full"]), "a full sync")


@event("full-sync", "Full sync of a replica", needs={"replicas"}, memory_rows=FULL_SYNC_MEMORY, copies_data=True,
       slow_down=long_copies.slow_snapshots)
def full_sync(run):
    master, (replica,) = run.busiest_shard()
    _cause_full_sync(run, master, replica)


@event("crash-in-full-sync", "Crash of a master during its replica's full sync", needs={"replicas"},
       memory_rows=FULL_SYNC_MEMORY, copies_data=True, runs_on_redis=False)
def crash_during_a_full_sync(run):
    """The only replica has left the in-sync set, so the shard waits for its master's restart."""
    run.checkpoint()
    run.note_what_has_crossed()
    master, (replica,) = run.busiest_shard()
    long_copies.slow_snapshots(master, seconds=60)
    _cause_full_sync(run, master, replica)
    wait(lambda: client.info(master.port, "replication")["slotward_in_sync_replicas"] == "0",
         "the replica to leave the in-sync set")
    assert client.info(replica.port, "replication")["master_link_status"] == "down", "the full sync has ended early"
    _restart_from_files(run, [master])


@event("handover", "Planned failover", needs={"replicas"}, memory_rows=FULL_SYNC_MEMORY, copies_data=True)
def handover(run):
    shard = run.busiest_shard()
    with run.changing_master():
        run.site.hand_over(shard)


@event("no-majority", "Planned failover without a majority of the sentinels", needs={"three sentinels"},
       runs_on_redis=False)
def failover_without_a_majority(run):
    """Redis Sentinel would force it, and leave two masters."""
    shard, absent = run.busiest_shard(), run.site.sentinels[1:]
    for sentinel in absent:
        sentinel.kill()
    time.sleep(2)
    with run.changing_master():
        with contextlib.suppress(OSError):
            run.site.request_failover(shard)
        run.sleep(CONDITION_S)
        for sentinel in absent:
            sentinel.start()


@event("crash", "Crash of a master", needs={"replicas"}, memory_rows=FULL_SYNC_MEMORY, copies_data=True,
       slow_down=long_copies.slow_snapshots)
def crash(run):
    run.checkpoint()
    shard = run.busiest_shard()
    with run.changing_master():
        shard.master.kill()
        run.site.wait_promoted(shard)
    shard.master.start(wait=False)


@event("hang", "Hang of a master", needs={"replicas"}, memory_rows=FULL_SYNC_MEMORY, copies_data=True,
       slow_down=long_copies.slow_snapshots)
def hang(run):
    run.checkpoint()
    shard = run.busiest_shard()
    with _stopped(shard.master), run.changing_master():
        run.site.wait_promoted(shard)


@event("slow-replica", "Slow replica, then a crash of its master", needs={"replicas"}, memory_rows=FULL_SYNC_MEMORY,
       copies_data=True)
def crash_with_a_slow_replica(run):
    run.checkpoint()
    shard = run.busiest_shard()
    with _starved(shard.replicas[0]):
        run.sleep(2 * CONDITION_S)
    if run.scenario.insync:
        # The replica may have left the in-sync set, and then the master is the only copy.
        run.site.wait_healthy()
    with run.changing_master():
        shard.master.kill()
        run.site.wait_promoted(shard)
    shard.master.start(wait=False)


# Restarts


def _restart_after_exit(node, what):
    wait(lambda: not node.alive(), f"the master to exit after {what}")
    assert node.process.returncode == 0, f"the master's exit status after {what} is {node.process.returncode}"
    node.start(wait=False)


@event("sigterm", "`SIGTERM` of a master", memory_rows=FULL_SYNC_MEMORY, copies_data=True)
def sigterm(run):
    master = run.busiest_shard().master
    with run.changing_master():
        master.process.terminate()
        _restart_after_exit(master, "SIGTERM")


@event("stalled-handover", "`SIGTERM` of a master whose replicas stall", needs={"replicas"},
       memory_rows=FULL_SYNC_MEMORY, copies_data=True)
def sigterm_with_stalled_replicas(run):
    """They stall once the shutdown has begun, for longer than the sentinels allow a handover."""
    master, replicas = run.busiest_shard()
    with run.changing_master():
        with contextlib.ExitStack() as stall:
            master.process.terminate()
            time.sleep(0.002)
            for replica in replicas:
                stall.enter_context(_stopped(replica))
            time.sleep(HANDOVER_STALL_S)
        _restart_after_exit(master, "SIGTERM")


@event("stuck-script", "`SHUTDOWN NOSAVE` of a master with a stuck script", memory_rows=FULL_SYNC_MEMORY,
       copies_data=True)
def stuck_script(run):
    """A faulty script writes and then loops. The operator follows the advice of `SCRIPT KILL`."""
    run.checkpoint()
    master = run.busiest_shard().master
    key = run.key_on(master, "half")
    with (run.changing_master(), contextlib.closing(resp.Connection(master.port)) as author,
          contextlib.closing(resp.Connection(master.port)) as operator):
        author.send_all([("EVAL", STUCK_SCRIPT, 1, key)])
        time.sleep(1)
        operator.send_all([run.site.shutdown_without_saving])
        _restart_after_exit(master, "SHUTDOWN NOSAVE")
        run.site.wait_healthy()
    run.absent_keys.append(key)


def _restart_from_files(run, nodes):
    """The network to another region returns after the nodes."""
    with run.changing_master(), _links_down(run) if run.deployment.links else contextlib.nullcontext():
        for node in reversed(nodes):
            node.kill()
        for node in nodes:
            node.start(wait=False)
        run.site.wait_healthy()
        time.sleep(0.5)
    run.accept_loss_in_follower()


@event("restart", "Crash of all nodes of a shard", memory_rows=FULL_SYNC_MEMORY, copies_data=True)
def restart(run):
    """The nodes return from their AOFs or snapshots."""
    run.checkpoint()
    run.sleep(2)
    run.note_what_has_crossed()
    master, replicas = run.busiest_shard()
    _restart_from_files(run, [master, *replicas])


# Shards


@event("add-shard", "Adding a shard", needs={"slots"}, memory_rows=FULL_SYNC_MEMORY, copies_data=True,
       slow_down=long_copies.slow_moves)
def add_shard(run):
    with run.changing_master():
        run.site.add_shard()


@event("remove-shard", "Removing a shard", needs={"slots"}, memory_rows=FULL_SYNC_MEMORY, copies_data=True,
       slow_down=long_copies.slow_moves)
def remove_shard(run):
    """Another shard takes its place first, so that the data fit."""
    shard = run.busiest_shard()
    with run.changing_master():
        run.site.add_shard()
        run.site.wait_healthy()
        run.site.remove_shard(shard)


# Regions


@contextlib.contextmanager
def _links_down(run):
    run.deployment.cut_links()
    yield
    run.deployment.restore_links()


@event("link-down", "Link between regions down", needs={"regions"}, memory_rows=(REGION_MEMORY,))
def link_down(run):
    with _links_down(run):
        run.sleep(CONDITION_S)


@event("region-lost", "Loss of the other region", needs={"regions"}, memory_rows=(REGION_MEMORY,))
def region_lost(run):
    run.checkpoint()
    other = run.deployment.other()
    with run.losing_writes():
        run.deployment.lost.append(other)
        other.kill()
    run.sleep(2 * CONDITION_S)


@event("switch", "Planned switch", needs={"follower"})
def switch(run):
    follower = run.deployment.other()
    with run.changing_master():
        follower.cluster_tool("switch")
        run.deployment.primary = follower


@event("forced-switch", "Forced switch after the loss of the primary", needs={"follower"},
       memory_rows=FULL_SYNC_MEMORY, copies_data=True)
def forced_switch(run):
    """The old primary returns from its files, and becomes the follower."""
    run.checkpoint()
    old, new = run.site, run.deployment.other()
    with run.changing_master():
        old.kill()
        new.cluster_tool("switch", "--force")
        run.deployment.primary = new
    for process in old.sentinels + old.nodes:
        process.start(wait=False)
