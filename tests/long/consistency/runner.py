"""One run: form a cluster, inject faults under the workload, check, report."""

import collections
import contextlib
import json
import time
from typing import NamedTuple

from support.switchboard import Switchboard

from .checks import verify
from .cluster import Cluster
from .faults import KINDS, Faults
from .partitions import Partitions
from .workload import CLIENT_TIMEOUTS_S, Workload

SHOWN_PER_CHECK = 5


class Result(NamedTuple):
    violations: dict
    history: list
    rounds: int


def log(text):
    # The clock of the history, so that a violation can be matched with its fault.
    print(f"{time.monotonic():.3f} {text}", flush=True)


def run(folder, settings, seed, duration_s, kinds=KINDS):
    log(f"--seed {seed} --duration {duration_s:g} --form {settings.form} --acks {settings.acks} --disk {settings.disk}"
        + " --proxy" * settings.proxy + " --partitions" * settings.partitions + f" --workers {settings.workers}")
    with (Switchboard() if settings.partitions else contextlib.nullcontext() as switchboard,
          Cluster(folder, settings, switchboard=switchboard) as cluster):
        workload = Workload(cluster.client_ports, hosts=cluster.client_hosts)
        workload.write_old_keys()
        places = [switchboard.add_place() for _ in CLIENT_TIMEOUTS_S] if switchboard else []
        faults = Partitions(cluster, seed, kinds, log, places) if switchboard else Faults(cluster, seed, kinds, log)
        stuck = None
        with workload.running(seed, places):
            try:
                faults.run(duration_s)
            except AssertionError as error:
                stuck = error
        violations = verify(cluster, workload, faults.loss_windows if settings.acks == "async" else (), stuck)

    outcomes = collections.Counter(operation.outcome for operation in workload.history)
    log(f"{faults.rounds} faults, {faults.completed_moves} completed moves, operations: {dict(outcomes)}")
    for check, messages in violations.items():
        log(f"FAILED {check} ({len(messages)})\n    " + "\n    ".join(messages[:SHOWN_PER_CHECK]))
    if violations:
        with open(folder / "history.jsonl", "w") as file:
            file.writelines(json.dumps(operation._asdict()) + "\n" for operation in workload.history)
    return Result(violations, workload.history, faults.rounds)
