"""The checks. Each yields one message per violation; `verify` runs them all."""

import bisect
import collections
import itertools

from support import harness
from support.harness import eventually

from .client import OK, REFUSED
from .linearizability import nonlinearizable_lists


def verify(cluster, workload, loss_windows=(), stuck=None, timeout_s=harness.DEADLINE_S):
    """Returns {check: messages} for the checks that fail. The clients must have stopped.

    Writes acknowledged within `loss_windows` may be missing. `stuck` is the error of a recovery that already failed.
    """
    history = workload.history
    found = {}
    try:
        if stuck:
            raise stuck
        cluster.wait_healthy(timeout_s)
        contents = workload.read_back()
        digests = eventually(lambda: _digests(cluster), "the digests of all nodes", timeout_s)
    except AssertionError as error:
        found["no-recovery"] = [str(error)]
        lists, audits = {}, {}
    else:
        lists, audits = contents.lists, contents.audits
        found["lost-write"] = lost_writes(history, lists, loss_windows)
        found["stale-read"] = stale_reads(history, lists)
        found["not-linearizable"] = nonlinearizable_lists(history, lists, loss_windows)
        found["old-key-missing"] = missing_old_keys(contents.old_keys)
        found["replica-differs"] = differing_replicas(digests)
    found["duplicate-write"] = duplicate_writes(history, lists)
    found["reordered-pipeline"] = reordered_pipelines(lists)
    found["refused-but-executed"] = refused_but_executed(history, lists)
    found["torn-transaction"] = torn_transactions(history, audits)
    found["crash"] = cluster.take_crashes()
    # The same damage shows in many reads: report it once.
    return {check: unique for check, messages in found.items() if (unique := list(dict.fromkeys(messages)))}


def _observed(operation):
    """The values whose presence an operation has confirmed to its client."""
    if operation.outcome != OK or operation.kind == "audit":
        return []
    return operation.result if operation.kind == "read" else [operation.value]


def _all_lists(history, lists):
    """Every state of a list that was read, during the run or at its end."""
    yield from ((operation.key, _observed(operation)) for operation in history if operation.kind == "read")
    yield from lists.items()


def lost_writes(history, lists, loss_windows):
    """A value that was acknowledged, or returned by a read, is in the final list."""
    final = {key: set(values) for key, values in lists.items()}
    reported = set()
    for operation in history:
        if any(start <= operation.end and operation.start <= end for start, end in loss_windows):
            continue
        for value in _observed(operation):
            if value not in final[operation.key] and value not in reported:
                reported.add(value)
                yield f"{value} of {operation.key} is gone; {_describe(operation)} confirmed it"


def duplicate_writes(history, lists):
    for key, values in _all_lists(history, lists):
        for value, count in collections.Counter(values).items():
            if count > 1:
                yield f"{value} is in {key} {count} times"


def reordered_pipelines(lists):
    """The values of one pipeline are in the order in which they were sent."""
    for key, values in lists.items():
        latest = {}
        for pipeline, _, position in (value.partition(".") for value in values):
            if position < latest.get(pipeline, ""):
                yield f"{pipeline}.{position} follows {pipeline}.{latest[pipeline]} in {key}"
            latest[pipeline] = position


def refused_but_executed(history, lists):
    """A list holds only values that were sent to it and not refused."""
    writes = {(operation.key, operation.value): operation for operation in history if operation.value}
    for key, values in _all_lists(history, lists):
        for value in values:
            write = writes.get((key, value))
            if write is None:
                yield f"{value} is in {key}, but no client wrote it there"
            elif write.outcome == REFUSED:
                yield f"{value} is in {key}, but {_describe(write)} returned {write.result}"


def stale_reads(history, lists):
    """An operation sees everything that was confirmed before it began, in the order of the final list.

    Only values in the final list count, so a lost write is not reported again and this holds in both modes.
    """
    by_key = collections.defaultdict(list)
    for operation in history:
        if operation.outcome == OK:
            by_key[operation.key].append(operation)
    for key, operations in by_key.items():
        final = list(dict.fromkeys(lists[key]))
        length_with = {value: index + 1 for index, value in enumerate(final)}
        operations.sort(key=lambda operation: operation.end)
        ends = [operation.end for operation in operations]
        # confirmed[n]: how much of the final list the first n operations to return have confirmed.
        confirmed = list(itertools.accumulate(
            (max((length_with.get(value, 0) for value in _observed(operation)), default=0) for operation in operations),
            max, initial=0))
        for operation in operations:
            required = confirmed[bisect.bisect_left(ends, operation.start)]
            if operation.kind == "read":
                seen = [value for value in dict.fromkeys(operation.result) if value in length_with]
                if seen != final[:len(seen)]:
                    yield f"{_describe(operation)} returned no prefix of the final {key}"
                length = len(seen)
            elif operation.kind == "audit":
                length = operation.result[-1]
            else:
                # A write sees what precedes it in the list.
                length = length_with.get(operation.value, len(final) + 1) - 1
            if length < required:
                yield f"{_describe(operation)} missed {final[required - 1]} of {key}, which was confirmed earlier"


def torn_transactions(history, audits):
    """Both accounts agree with the length of their journal."""
    during = [(operation.key, operation.result) for operation in history
              if operation.kind == "audit" and operation.outcome == OK]
    for key, (debit, credit, transfers) in [*during, *audits.items()]:
        if not -int(debit or 0) == int(credit or 0) == transfers:
            yield f"{key} has {transfers} transfers, but its accounts hold {debit} and {credit}"


def missing_old_keys(old_keys):
    for key, (expected, found) in old_keys.items():
        if found != expected:
            yield f"{key} is missing" if found is None else f"{key} has changed"


def differing_replicas(digests):
    for (master, expected), (replica, found) in digests:
        if found != expected:
            yield f"{replica} has digest {found}, its master {master} has {expected}"


def _digests(cluster):
    """Per shard, (address, digest) of its master and of its replica."""
    def digest(node):
        return node.address, node.call("DEBUG", "DIGEST")

    digests = []
    for shard in cluster.wait_healthy():
        master, replica = digest(shard.master), digest(shard.replica)
        if master[1] != replica[1]:
            # A request that timed out may have been executed late. A real difference stays.
            cluster.wait_healthy()
            assert (master, replica) == (digest(shard.master), digest(shard.replica)), "the data still changes"
        digests.append((master, replica))
    return digests


def _describe(operation):
    return f"{operation.kind} on port {operation.port} at {operation.start:.3f}"
