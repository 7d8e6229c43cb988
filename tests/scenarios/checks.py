"""The checks of every run. Each takes a finished run and the reference, and yields what is wrong."""

import collections
import itertools
import math

from . import guarantees
from .events import MASTER_MEMORY, REGION_MEMORY, SNAPSHOT_MEMORY
from .guarantees import MIB

# A step counts as slow if it takes so many times as long as its pace allows.
SLOWDOWN = 10
# Added to each pause that the manual allows: for loading a run's data, and for a machine that runs several at once.
PAUSE_MARGIN_S = 2
# Added to each bound on bytes: for heartbeats, annotations and partly filled blocks.
BYTES_MARGIN = 2 * MIB
# The share of reads that may go to a tier's disk, beyond twice those that the reference misses.
DISK_READ_MARGIN = 0.1
# An operation may cost so many times as much at the end, and the nodes may use so much more of a core.
COST_GROWTH, CORE_MARGIN = 3, 0.25


def _has_evicted_too_early(run):
    counts = (value for reading in run.readings.values() for (field, _), value in reading.counters.items()
              if field == "evicted_keys")
    return any(counts) and not run.scenario.full


def invariant(run, _reference):
    if _has_evicted_too_early(run) and not run.on_redis:
        # The check for memory reports the cause. It does not run on Redis.
        return
    counts = collections.Counter(message for application in run.applications for message in application.violations)
    for message, count in counts.items():
        yield message + f" ({count} times)" * (count > 1)


def hit_rate(run, reference):
    for kind, rate in run.application.hit_rates().items():
        if rate < reference.hit_rates.get(kind, 0) - guarantees.hit_rate_margin():
            yield f"{rate:.0%} for {kind}, and {reference.hit_rates[kind]:.0%} in the reference"


def errors(run, _reference):
    start, end = run.event_period
    forbidden = collections.defaultdict(list)
    for error in run.errors:
        phase = "before" if error.at < start else "after" if error.idle_since > end else "during"
        # An evicted stream takes its groups along. The check for memory reports the cause.
        if error.code == "NOGROUP" and _has_evicted_too_early(run):
            continue
        if phase != "during" or error.code not in run.guarantee.errors:
            forbidden[error.code, phase].append(error)
    for (code, phase), found in forbidden.items():
        yield f"{code} {phase} the event, {len(found)} times: {found[0].text}"
    yield from run.crashes


def _pauses(worker, load):
    """The periods in which all of the worker's steps were slow."""
    times = [load.started_at, *worker.completed_at, load.stopped_at]
    steps = itertools.pairwise(times)
    for is_slow, group in itertools.groupby(steps, lambda step: step[1] - step[0] > SLOWDOWN / worker.service.pace):
        if is_slow:
            group = list(group)
            yield group[0][0], group[-1][1]


def progress(run, _reference):
    if run.stuck:
        yield run.stuck
        return
    first, last = run.event_period
    for worker in run.load.workers:
        bound_s = run.guarantee.read_pause_s if worker.service.is_read_only else run.guarantee.write_pause_s
        for start, end in _pauses(worker, run.load):
            excused_s = min(bound_s, max(0, min(end, last) - max(start, first)))
            if end - start > excused_s + PAUSE_MARGIN_S:
                allowed = "the event" if bound_s == math.inf else f"{excused_s:.1f} s"
                yield f"`{worker.name}` was held up for {end - start:.1f} s, and the manual allows {allowed}"
                break


def _over_plan(who, peak, planned):
    if peak > planned:
        yield f"{who} has used {peak // MIB} MiB, and the manual plans for {int(planned) // MIB}"


def memory(run, _reference):
    if _has_evicted_too_early(run):
        yield "keys were evicted, although the data fit"
    rows = {"Data and the process", *run.event.memory_rows}
    if run.scenario.aof:
        # Rewrites start by themselves.
        rows.add(SNAPSHOT_MEMORY)
    if run.scenario.tier:
        rows.add("A tier's buffers")
    if "follower" in run.deployment.features:
        rows.add("A region that is or may become a follower")
        if REGION_MEMORY in rows:
            rows.add(MASTER_MEMORY)
    if "active" not in run.deployment.features:
        rows.discard(REGION_MEMORY)
    for node, peak in run.peaks.memory.items():
        is_master = node in run.former_masters
        planned = guarantees.planned_bytes("Memory", rows if is_master else rows - {MASTER_MEMORY},
                                           run.deployment.maxmemory)
        yield from _over_plan("a master" if is_master else "a replica", peak, planned)


def disk(run, _reference):
    rows = ["Snapshots: the last one and the next"]
    rows += ["A full sync: one more snapshot, and a rollback file"] * ("replicas" in run.deployment.features)
    rows += ["An AOF during its rewrite"] * run.scenario.aof + ["A tier"] * run.scenario.tier
    size = run.deployment.maxmemory + run.deployment.tier_size
    yield from _over_plan("a node", max(run.peaks.disk.values(), default=0),
                          guarantees.planned_bytes("Disk", rows, size))


def _measured_periods(run):
    names = ["start", "before the event", "after the event", "end"]
    skips_event = run.event.copies_data or run.scenario.long_copies
    periods = [names[:2], names[2:]] if skips_event else [(names[0], names[-1])]
    return [(run.readings[first], run.readings[last]) for first, last in periods if last in run.readings]


def amplification(run, reference):
    log = "Replicas and the AOF" + ", in active regions" * ("active" in run.deployment.features)
    # Values from the set-up may leave memory for the first time, unless filling has displaced them all.
    unwritten = 0 if run.scenario.full else run.deployment.maxmemory
    for start, end in _measured_periods(run):
        expected = (reference.log_ratio * (end.request_bytes - start.request_bytes)
                    + end.other_request_bytes - start.other_request_bytes)
        written = {log: max(end.since(start, "master_repl_offset"), default=0),
                   "Another region": end.link_bytes - start.link_bytes,
                   "A tier": max(end.since(start, "tier_written_bytes"), default=0) - unwritten}
        for destination, size in written.items():
            if size > guarantees.multiple(destination) * expected + BYTES_MARGIN:
                yield f"{destination}: {size / expected:.0f} times the reference's {int(expected) >> 10} KiB"
        reads = sum(end.since(start, "keyspace_hits") + end.since(start, "keyspace_misses"))
        from_disk = sum(end.since(start, "tier_reads")) / max(reads, 1)
        if run.scenario.evicts and reference.hit_rates and from_disk > 2 * reference.miss_share + DISK_READ_MARGIN:
            yield f"{from_disk:.0%} of the reads go to the disk; the reference misses {reference.miss_share:.0%}"


def steady_state(run, _reference):
    def cost(first, last):
        """CPU time per step, and per second."""
        start, end = run.readings[first], run.readings[last]
        seconds = sum(end.since(start, "cpu"))
        return seconds / max(end.steps - start.steps, 1), seconds / (end.at - start.at)

    # After an early eviction, the application may spend its steps on errors.
    if "end" in run.readings and not _has_evicted_too_early(run):
        last_phase = ("after a rewrite", "second end") if "second end" in run.readings else ("after the event", "end")
        (early, early_cores), (late, late_cores) = cost("start", "before the event"), cost(*last_phase)
        if late > COST_GROWTH * early and late_cores > early_cores + CORE_MARGIN:
            yield f"a step takes {late * 1e6:.0f} µs of CPU time at the end, and {early * 1e6:.0f} µs at the start"


def depends_on_time(check, message):
    """Whether other runs on the same cores could have caused the failure."""
    # An export of a full tier reads every value from the disk. Any other tool's timeout counts at once.
    is_slow = "was held up" in message or ("'export'" in message and "timed out after" in message)
    return check == "steady state" or (check == "progress" and is_slow)


CHECKS = {
    "invariant": invariant,
    "hit rate": hit_rate,
    "errors": errors,
    "progress": progress,
    "memory": memory,
    "disk": disk,
    "amplification": amplification,
    "steady state": steady_state,
}
