"""One walk: create a deployment, then perform procedures, and test its claim after each."""

import contextlib
import pathlib
import random
import time
import traceback
from typing import NamedTuple

from . import checks, deployment, maintenance, membership, releases
from .backup import Backup
from .faults import Fault
from .membership import NotNow
from .site import Site

MAX_NODES, MAX_SHARDS = 9, 3
SLOW_SYNC_S = 6
# What can happen during a procedure.
REPLICA_DOWN, SLOW_SYNC, INTERRUPTED = "a replica is down", "full syncs are slow", "interrupted"
ANY = (REPLICA_DOWN, SLOW_SYNC, INTERRUPTED)
# {procedure: (weight, the circumstances under which the manual allows it and it can make a difference)}
PROCEDURES = {
    membership.add_replica: (3, ANY),
    membership.move_replica: (1, ANY),
    membership.remove_replica: (3, (REPLICA_DOWN, INTERRUPTED)),
    membership.add_shard: (3, ANY),
    membership.remove_shard: (2, ANY),
    membership.rebalance: (2, (REPLICA_DOWN, INTERRUPTED)),
    membership.fail_over: (1, (REPLICA_DOWN,)),
    membership.add_sentinel: (1, (REPLICA_DOWN,)),
    membership.remove_sentinel: (3, (REPLICA_DOWN, INTERRUPTED)),
    membership.replace_node: (3, ANY),
    membership.replace_sentinel: (3, (REPLICA_DOWN, INTERRUPTED)),
    membership.replace_machine: (3, ANY),
    membership.lose_directory: (2, (REPLICA_DOWN, SLOW_SYNC)),
    membership.change_address: (2, (REPLICA_DOWN,)),
    membership.reuse_address: (1, (REPLICA_DOWN,)),
    maintenance.rotate_password: (2, (REPLICA_DOWN, INTERRUPTED)),
    maintenance.rotate_certificates: (2, ()),
    maintenance.change_setting: (1, (REPLICA_DOWN, INTERRUPTED)),
    maintenance.edit_files: (2, ()),
    maintenance.upgrade: (1, (INTERRUPTED,)),
    maintenance.restore_backup: (1, (REPLICA_DOWN,)),
    maintenance.restore_dump: (1, ()),
    maintenance.reboot: (2, ()),
}


class Result(NamedTuple):
    seed: int
    deployment: str
    steps: list
    # (number of steps until then, fault)
    faults: list
    folder: pathlib.Path
    seconds: float


def _suitable(site):
    """Rules out what is plain from the start, before a replica is killed for nothing."""
    chosen, sizes = site.deployment, [len(shard["members"]) for shard in site.report().shards]
    unsuitable = {maintenance.restore_dump} if chosen.is_cluster else {
        membership.move_replica, membership.add_shard, membership.remove_shard, membership.rebalance,
        maintenance.upgrade}
    if chosen.is_embedded:
        unsuitable |= {membership.add_sentinel, membership.remove_sentinel, membership.replace_sentinel}
    if chosen.form == "published":
        unsuitable.add(membership.replace_machine)
    if not chosen.tls:
        unsuitable.add(maintenance.rotate_certificates)
    if len(sizes) < MAX_SHARDS:
        unsuitable.add(membership.remove_shard)
    if len(sizes) >= MAX_SHARDS or sum(sizes) + chosen.copies > MAX_NODES:
        unsuitable.add(membership.add_shard)
    if sum(sizes) >= MAX_NODES:
        unsuitable.add(membership.add_replica)
    if max(sizes) <= (3 if chosen.database else 1):
        unsuitable |= {membership.move_replica, membership.remove_replica}
    if len(site.sentinels()) <= 3:
        unsuitable.add(membership.remove_sentinel)
    if len(site.sentinels()) >= 5:
        unsuitable.add(membership.add_sentinel)
    return [procedure for procedure in PROCEDURES if procedure not in unsuitable]


def _set_sync_delay(site, seconds):
    for node in site.nodes():
        node.call("CONFIG", "SET", "repl-diskless-sync-delay", seconds)


@contextlib.contextmanager
def _under(site, circumstances):
    down = []
    if REPLICA_DOWN in circumstances:
        report = site.report()
        replicas = [node for node in membership.dispensable(site, site.nodes()) if not report.is_master(node)]
        down = [membership.pick(site, replicas)]
        site.kill(*down)
        site.settle()
    if SLOW_SYNC in circumstances:
        _set_sync_delay(site, SLOW_SYNC_S)
    site.tools.interrupts = INTERRUPTED in circumstances
    is_done = False
    with contextlib.suppress(NotNow):
        yield
        is_done = True
        site.settle()
    site.tools.interrupts = False
    if SLOW_SYNC in circumstances:
        _set_sync_delay(site, 0)
    if down and not down[0].is_running:
        site.start(*down)
        site.settle()
    if not is_done:
        raise NotNow


def _perform(site, only, steps):
    """One of the procedures that apply."""
    procedures = [procedure for procedure in _suitable(site) if not only or procedure.__name__ in only]
    for _ in range(100 if procedures else 0):
        (procedure,) = site.random.choices(procedures, [PROCEDURES[one][0] for one in procedures])
        circumstances = [one for one in PROCEDURES[procedure][1] if site.random.random() < 0.25]
        steps.append(procedure.__name__ + "".join(f", {one}" for one in circumstances))
        site.note(f"== {len(steps)}: {steps[-1]}")
        try:
            with _under(site, circumstances):
                procedure(site)
            return
        except NotNow:
            site.note("does not apply")
            steps.pop()


def _check(site, backup):
    site.writers.require_writes("serves", "after the procedure")
    site.writers.require_no_loss("after the procedure")
    checks.check_files(site)
    checks.check_voters(site)
    checks.restart_some(site)
    checks.test_claim(site)
    increments = backup.progress() if backup else 0
    checks.check_settings(site)
    site.check_logs()
    if backup:
        backup.require_progress(increments)


def run(folder, seed, count, only=None):
    """Takes over the process: see `network.in_own_process`."""
    generator, started = random.Random(seed), time.monotonic()
    chosen = deployment.choose(seed, generator)
    steps, faults = [], []
    with Site(folder, chosen, generator) as site, contextlib.ExitStack() as cleanup:
        def collect():
            faults.extend((len(steps), fault) for fault in site.faults[len(faults):])

        site.note(f"seed {seed}: {chosen}")
        site.tools.release = releases.detect(site)
        try:
            site.create()
            backup = Backup(site) if chosen.backup else None
            if backup:
                cleanup.callback(backup.stop)
            for _ in range(count):
                _perform(site, only, steps)
                _check(site, backup)
                collect()
        except Fault as fault:
            site.record(fault)
        except Exception:
            site.record(Fault("walk-error", traceback.format_exc()))
        collect()
    return Result(seed, str(chosen), steps, faults, folder, time.monotonic() - started)
