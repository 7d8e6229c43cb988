"""Seeded faults, in rounds: start a slot move, inject a fault into its source or target, wait for recovery.

A round begins with a healthy cluster and never destroys both copies of a shard, so in-sync mode must lose nothing.
"""

import contextlib
import json
import math
import random
import shutil
import signal
import subprocess
import time

import redis

from support import disks, harness
from support.harness import eventually

KINDS = ("kill", "pause", "terminate", "failover", "kill-sentinel", "kill-shard", "restore",
         "break-disk", "slow-disk", "sentinel-disks", "power-cut", "starve")
MOVE_TIMEOUT_S = 20
SERVE_TIMEOUT_S = 40


class Faults:
    # These may lose asynchronous writes that the replica did not have when the round began.
    lossy = ("kill", "pause", "kill-sentinel", "restore", "sentinel-disks", "power-cut", "starve")

    def __init__(self, cluster, seed, kinds, log):
        self.cluster = cluster
        self.seed = seed
        self.log = log
        self.kinds = [kind for kind in kinds if kind != "kill-shard" or cluster.settings.disk == "always"]
        self.rounds = 0
        self.completed_moves = 0
        # [start, end] of the rounds that may lose asynchronous writes.
        self.loss_windows = []
        self.rng = None

    def run(self, duration_s):
        """Raises AssertionError if the cluster does not recover from a round."""
        end = time.monotonic() + duration_s
        if "restore" in self.kinds:
            for process in self.cluster.processes:
                self._copy_folder(process)
        order = random.Random(self.seed)
        pending = []
        while time.monotonic() < end:
            pending = pending or order.sample(self.kinds, len(self.kinds))
            self._round(pending.pop())
            time.sleep(0.3)
        # Some damage only shows when the other copy takes over.
        self.log("failover of every shard")
        for shard in self.cluster.wait_healthy():
            self._promote(shard.replica)

    def _round(self, kind):
        # A generator per round: what one round draws does not shift the choices of the next.
        self.rng = random.Random(f"{self.seed}:{self.rounds}")
        self.rounds += 1
        window = [time.monotonic(), math.inf]
        source, target = self.rng.sample(self.cluster.wait_healthy(), 2)
        if kind in self.lossy:
            self.loss_windows.append(window)
        shard = self.rng.choice((source, target, target))
        victim = shard.master if self.rng.random() < 0.75 else shard.replica
        with self._moving(source, target):
            getattr(self, "_" + kind.replace("-", "_"))(shard, victim)
        self.cluster.wait_healthy()
        window[1] = time.monotonic()

    @contextlib.contextmanager
    def _moving(self, source, target):
        """Runs the block during a slot move. The move may fail, but its command must return."""
        if self.rng.random() < 0.75:
            count = max(1, int(source.slot_count * self.rng.uniform(0.1, 0.5)))
            words = ["reshard", "--from", source.master.address, "--to", target.master.address, "--slots", str(count)]
        else:
            words = ["rebalance", "--weight", f"{target.master.address}=2"]
        self.log(" ".join(words))
        with open(self.cluster.folder / "moves.log", "ab") as output:
            command = subprocess.Popen(
                [harness.BINARY, "cluster", *words, "--cluster", source.master.address,
                 "--timeout-s", str(MOVE_TIMEOUT_S)], stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        try:
            eventually(lambda: command.poll() is not None or self.cluster.status()["moves"], "the move to begin")
            time.sleep(self.rng.choice((0, 0.1, 0.3, 0.6)))
            self.log("  the move is running" if command.poll() is None else "  the move has already ended")
            yield
            eventually(lambda: command.poll() is not None, f"cluster {words[0]} to return")
            self.completed_moves += command.returncode == 0
            self.log(f"  {words[0]} exited with {command.returncode}")
        finally:
            command.kill()
            command.wait()

    def _kill(self, _shard, victim):
        self._kill_and_restart(victim)

    def _kill_shard(self, shard, _victim):
        # The replica first, so that it cannot be promoted in between.
        self._kill_and_restart(shard.replica, shard.master)

    def _kill_sentinel(self, _shard, victim):
        """A separate leader is killed together with a node, so the failover needs an election first."""
        leader = self.cluster.leader()
        self._kill_and_restart(leader, *([victim] if self.cluster.sentinels else []))

    def _pause(self, _shard, victim):
        # Shorter than a lease, about as long, and long enough for a failover.
        seconds = self.rng.choice((0.5, 1.2, 2.5, 2.5))
        self.log(f"  SIGSTOP {victim.address} for {seconds} s")
        with _paused(victim):
            time.sleep(seconds)

    def _break_disk(self, shard, victim):
        """The shard must serve from its healthy copy while the disk is still broken."""
        status = self.rng.choice(("hung", "hung", *disks.ERRORS))
        # A full disk harms only a node that appends to a file.
        if status == "full" and self.cluster.settings.disk not in ("always", "everysec"):
            status = "failing"
        self.log(f"  the disk of {victim.address} is {status}")
        healthy = shard.replica if victim is shard.master else shard.master
        with self._disks([victim], lambda disk: disk.break_down(status)):
            eventually(lambda: victim.info("persistence")["slotward_disk_status"] == status, "the fault to show")
            self._wait_serving(healthy)

    def _slow_disk(self, shard, victim):
        victims = self.rng.choice(([victim], [shard.master, shard.replica], self.cluster.processes))
        delay_ms = self.rng.choice((200, 1000))
        self.log(f"  fsync takes {delay_ms} ms on " + " ".join(process.address for process in victims))
        with self._disks(victims, lambda disk: disk.slow_down(delay_ms)):
            time.sleep(3)

    def _sentinel_disks(self, shard, _victim):
        """A master is killed while the leader's disk hangs, or while all sentinels' disks are slow."""
        leader = self.cluster.leader()
        if self.cluster.sentinels and self.rng.random() < 0.5:
            self.log(f"  fsync takes 1 s on all sentinels; kill {leader.address} and {shard.master.address}")
            fault = self._disks(self.cluster.sentinels, lambda disk: disk.slow_down(1000))
            killed = [leader, shard.master]
        else:
            # An embedded leader is a node too. Its loss together with another voter's would end the majority.
            killed = [shard.master] * bool(self.cluster.sentinels)
            self.log(f"  the disk of the leader {leader.address} hangs")
            fault = self._disks([leader], lambda disk: disk.break_down("hung"))
        with fault:
            for process in killed:
                self._kill_now(process)
            if killed:
                self._wait_serving(shard.replica)
            else:
                eventually(lambda: self.cluster.leader() is not leader, "another leader")
        self._restart(killed)

    def _power_cut(self, shard, victim):
        """Kills processes, and drops what they had not fsynced."""
        choices = [[victim], [victim, self.cluster.leader()] if self.cluster.sentinels else [victim]]
        if (self.cluster.settings.disk, self.cluster.settings.acks) == ("always", "insync"):
            choices += [[shard.replica, shard.master], self.cluster.processes]
        victims = self.rng.choice(choices)
        # Stopped first, so that none of them sees the others fail.
        for process in victims:
            process.signal(signal.SIGSTOP)
        for process in victims:
            self._kill_now(process)
        lost_bytes = sum(self.cluster.disks[process].lose_unsynced(self.rng) for process in victims)
        addresses = " ".join(process.address for process in victims)
        self.log(f"  power cut on {addresses}: {lost_bytes} bytes were not synced")
        self._restart(victims)

    def _starve(self, _shard, victim):
        """Lets processes run for only a tenth of the time, as under a CPU quota."""
        victims = self.rng.choice(([victim], [self.cluster.leader()], self.cluster.sentinels or self.cluster.nodes))
        self.log("  starve " + " ".join(process.address for process in victims))
        end = time.monotonic() + 4
        while time.monotonic() < end:
            with contextlib.ExitStack() as stopped:
                for process in victims:
                    stopped.enter_context(_paused(process))
                time.sleep(self.rng.uniform(0.2, 0.7))
            time.sleep(0.05)

    @contextlib.contextmanager
    def _disks(self, processes, fault):
        for process in processes:
            fault(self.cluster.disks[process])
        try:
            yield
        finally:
            for process in processes:
                self.cluster.disks[process].repair()

    def _wait_serving(self, node):
        def serves():
            shards = json.loads(node.call("SLOTWARD", "STATUS", socket_timeout=5))["shards"]
            return any(shard["state"] == "ok" and shard["members"][0]["address"] == node.address for shard in shards)
        eventually(serves, f"{node.address} to serve during the fault", SERVE_TIMEOUT_S)
        self.log(f"  {node.address} serves")

    def _terminate(self, _shard, victim):
        self.log(f"  SIGTERM {victim.address}")
        victim.process.terminate()
        eventually(lambda: not victim.alive(), f"{victim.address} to exit after SIGTERM")
        if victim.process.returncode != 0:
            self.cluster.record_crash(victim)
        self._restart([victim])

    def _failover(self, shard, _victim):
        self.log(f"  CLUSTER FAILOVER to {shard.replica.address} and back")
        self._promote(shard.replica)
        # Hands back during the move, or after it.
        time.sleep(self.rng.choice((0, 0.5, 3, 3)))
        self._promote(shard.master)

    def _restore(self, _shard, victim):
        if self.cluster.sentinels and self.rng.random() < 0.25:
            victim = self.rng.choice(self.cluster.sentinels)
        self.log(f"  kill {victim.address} and restore its folder from the start of the run")
        self._kill_now(victim)
        _clear_folder(victim)
        self.cluster.disks[victim].forget_syncs()
        shutil.copytree(self._copy_path(victim), victim.folder, dirs_exist_ok=True)
        self._restart([victim])
        eventually(lambda: not victim.alive() or self.cluster.healthy(), f"{victim.address} to rejoin or exit")
        # It may reject an outdated folder with an error. A signal or a panic still counts as a crash.
        if not victim.alive() and victim.process.returncode > 0:
            self.log(f"  it rejects the folder and restarts empty: {victim.log.splitlines()[-1]}")
            self._restart_empty(victim)

    def _restart_empty(self, process):
        _clear_folder(process)
        process.start()
        if not self.cluster.sentinels:
            other = next(node for node in self.cluster.nodes if node is not process)
            status, _, errors = harness.run_binary("cluster", "add", process.address, "--cluster", other.address)
            assert status == 0, f"cluster add: {errors}"

    def _copy_path(self, process):
        return self.cluster.folder / "copies" / process.folder.name

    def _copy_folder(self, process):
        with _paused(process):
            shutil.copytree(process.folder, self._copy_path(process),
                            ignore=shutil.ignore_patterns(process.log_path.name))

    def _kill_now(self, process):
        if not process.alive():
            self.cluster.record_crash(process)
        process.kill()

    def _kill_and_restart(self, *processes):
        self.log("  kill " + " ".join(process.address for process in processes))
        for process in processes:
            self._kill_now(process)
        self._restart(processes)

    def _restart(self, processes):
        for process in self.rng.sample(processes, len(processes)):
            time.sleep(self.rng.choice((0, 0.3, 1.5)))
            process.start(wait=False)

    def _promote(self, node):
        """Repeats CLUSTER FAILOVER, which is refused while the node is not in sync."""
        def is_master():
            return node.call("INFO", "replication")["role"] == "master"

        def attempt():
            if not is_master():
                with contextlib.suppress(redis.TimeoutError):
                    node.call("CLUSTER", "FAILOVER", socket_timeout=5)
            return eventually(is_master, "the promotion", 3)
        eventually(attempt, f"{node.address} to become master")


def _clear_folder(process):
    """Removes everything but the log."""
    for path in process.folder.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path != process.log_path:
            path.unlink()


@contextlib.contextmanager
def _paused(process):
    assert process.alive(), f"{process.address} is down"
    process.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.signal(signal.SIGCONT)
