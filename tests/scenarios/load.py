"""Runs the applications' services, each in a thread and at its pace, and records when their steps complete."""

import contextlib
import threading
import time
import traceback

from .client import Failed

RETRY_PAUSE_S = 0.05
# A request that takes this long is likely a script or a large command.
SLOW_REQUEST_S = 0.03


class Worker(threading.Thread):
    def __init__(self, application, service, client, stopping):
        super().__init__(name=service.name, daemon=True)
        self.application = application
        self.service = service
        self.client = client
        self.stopping = stopping
        self.completed_at = []

    def run(self):
        due = time.monotonic()
        while not self.stopping.wait(max(0, due - time.monotonic())):
            # Steps that were missed are not made up for.
            due = max(due + 1 / self.service.pace, time.monotonic())
            try:
                self.service.step(self.client)
                self.completed_at.append(time.monotonic())
            except Failed:
                due = max(due, time.monotonic() + RETRY_PAUSE_S)
            except Exception:
                # Most likely a reply of the wrong shape.
                self.application.violations.append(f"{self.name} has crashed: {traceback.format_exc(limit=-1)}")
                return
        self.client.close()


class Load:
    def __init__(self, applications, deployment, errors):
        self.stopping = threading.Event()
        self.workers = [Worker(application, service, deployment.connect(errors, service.is_remote), self.stopping)
                        for application in applications for service in application.services()]
        self.started_at = self.stopped_at = None

    @contextlib.contextmanager
    def running(self):
        self.started_at = time.monotonic()
        for worker in self.workers:
            worker.start()
        try:
            yield
        finally:
            self.stopped_at = time.monotonic()
            self.stopping.set()
            for worker in self.workers:
                worker.join()

    def steps(self):
        return sum(len(worker.completed_at) for worker in self.workers)

    def sent_bytes(self, application):
        return sum(worker.client.sent_bytes for worker in self.workers if worker.application is application)

    def wait_for_slow_request(self):
        """Returns the port of a request that has been running for a while, if the application has such requests."""
        slow = [worker for worker in self.workers if worker.service.pace < 1]
        deadline = time.monotonic() + 3
        while slow and time.monotonic() < deadline:
            for waiting in filter(None, (worker.client.waiting for worker in slow)):
                if time.monotonic() - waiting[0] > SLOW_REQUEST_S:
                    return waiting[1]
            time.sleep(0.005)
        return None
