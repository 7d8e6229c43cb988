"""A driver is a program that runs workloads with client libraries. This module starts them and records their reports.

Its environment has `TOPOLOGY` (`sentinel` or `cluster`), `SEEDS` (addresses), `TAGS` (hash tags) and `CA_FILE` (empty
without TLS). Five times a second and for each tag, it increments a key and reads `TAGpresent` from a replica. It also
subscribes to the shard channel `TAGnews`. For each reply or message, it prints `CLIENT WORKLOAD TAG OUTCOME`, where the
outcome is `ok` (with the count, for an increment), `nil`, or `error` and a text. Before a workload connects, it prints
the outcome `start`. A line on its input names one more workload, which reads with a new client.
"""

import collections
import contextlib
import os
import subprocess
import threading
import time
from typing import NamedTuple

RATE_PER_S = 5


class Report(NamedTuple):
    at: float
    outcome: str
    text: str


class Drivers(contextlib.ExitStack):
    def __init__(self, programs, folder, environment):
        super().__init__()
        # By client and workload, then by tag.
        self._reports = collections.defaultdict(lambda: collections.defaultdict(list))
        self._lock = threading.Lock()
        self._started = set()
        self._processes = [self._start(program, folder, environment) for program in programs]

    def _start(self, program, folder, environment):
        with open(folder / f"{program.name}.log", "w") as log:
            process = subprocess.Popen([program], env=os.environ | environment, text=True, errors="replace", bufsize=1,
                                       stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        threading.Thread(target=self._record, args=(process,), daemon=True).start()
        return process

    def _record(self, process):
        for line in process.stdout:
            self._started.add(process)
            client, workload, tag, outcome, *text = line.split()
            with self._lock:
                self._reports[f"{client} {workload}"][tag].append(Report(time.monotonic(), outcome, " ".join(text)))

    def have_started(self):
        """One that has nothing to run in this topology ends instead."""
        return all(process in self._started or process.poll() == 0 for process in self._processes)

    def add_readers(self, workload):
        for process in self._processes:
            with contextlib.suppress(BrokenPipeError):
                os.write(process.stdin.fileno(), f"{workload}\n".encode())

    def reports(self, tag, since):
        """{client and workload: its reports about `tag`}"""
        with self._lock:
            return {name: [report for report in by_tag[tag] if report.at >= since]
                    for name, by_tag in self._reports.items()}

    def working(self, tag, since):
        """The workloads that have had only successes since then, and at least one."""
        return {name for name, reports in self.reports(tag, since).items()
                if {report.outcome for report in reports} == {"ok"}}
