"""A job's data is in one key, and its ID in a list or a stream. Every job runs, and finds its data."""

import itertools
import time

from .base import Application, Service, Write, as_dict

JOBS_PER_STEP = 2
STREAM_BATCH = 10


class JobQueue(Application):
    pace = 25

    def set_up(self, client):
        self.numbers = itertools.count()
        self.submitted = {}
        self.done = set()
        self.waiting, self.running = self._key("mail", "waiting"), self._key("mail", "running")
        self.stream = self._key("billing", "stream")
        client.call("XGROUP", "CREATE", self.stream, "workers", 0, "MKSTREAM")

    def _key(self, queue, name):
        return self.shape.key(f"{self.shape.tag(queue)}:{name}")

    def _job(self, number):
        return self._key("billing" if number % 2 else "mail", f"job:{number}")

    def services(self):
        return [Service("producer", self.step, self.pace),
                Service("list worker", self._work_on_list, 2 * self.pace, is_remote=True),
                Service("stream worker", self._work_on_stream, self.pace / 2, is_remote=True)]

    def step(self, client):
        transactions = []
        with Write() as write:
            for number in itertools.islice(self.numbers, JOBS_PER_STEP):
                self.submitted[number] = write
                enqueue = ("XADD", self.stream, "*", "job", number) if number % 2 else ("RPUSH", self.waiting, number)
                transactions.append([("HSET", self._job(number), "data", self.shape.value(number)), enqueue])
            client.transactions(transactions)

    def _run(self, client, numbers):
        found = client.pipeline([("HGET", self._job(number), "data") for number in numbers])
        for number, data in zip(numbers, found, strict=True):
            # A job may be delivered twice, and a failover may undo one between its delivery and this read.
            may_be_gone = (number in self.done
                           or self.allowances.may_roll_back(self.submitted[number].sent, time.monotonic()))
            self.expect(data == self.shape.value(number) or (data is None and may_be_gone),
                        "a worker has not found the data of its job")
            self.done.add(number)

    def _work_on_list(self, client):
        """Returns whether there was a job. One that was taken before an error comes first."""
        job = (client.call("LINDEX", self.running, 0)
               or client.call("BLMOVE", self.waiting, self.running, "LEFT", "RIGHT", 0.01))
        if job:
            self._run(client, [int(job)])
            client.transaction([("DEL", self._job(int(job))), ("LREM", self.running, 1, job)])
        return bool(job)

    def _work_on_stream(self, client):
        def read(position):
            reply = client.call("XREADGROUP", "GROUP", "workers", "worker", "COUNT", STREAM_BATCH,
                                "STREAMS", self.stream, position)
            return reply[0][1] if reply else []
        entries = read(0) or read(">")
        if entries:
            ids, numbers = [entry for entry, _ in entries], [int(fields[1]) for _, fields in entries if fields]
            self._run(client, numbers)
            client.transaction([("XACK", self.stream, "workers", *ids), ("XDEL", self.stream, *ids),
                                *(("DEL", self._job(number)) for number in numbers)])
        return bool(entries)

    def finish(self, client):
        while self._work_on_list(client) or self._work_on_stream(client):
            pass
        never_run = [number for number, write in self.submitted.items()
                     if number not in self.done and self.allowances.keeps(write)]
        self.expect(not never_run, f"{len(never_run)} of {len(self.submitted)} jobs have never run")

    def check(self, copy):
        if not copy.is_atomic:
            return
        waiting, running, entries = copy.client.pipeline([
            ("LRANGE", self.waiting, 0, -1), ("LRANGE", self.running, 0, -1), ("XRANGE", self.stream, "-", "+")])
        numbers = [int(job) for job in waiting + running + [as_dict(fields)[b"job"] for _, fields in entries]]
        found = copy.client.pipeline([("EXISTS", self._job(number)) for number in numbers])
        self.expect(all(found), f"{found.count(0)} queued jobs have no data in {copy.name}")
        self.expect(not (copy.is_current and numbers), f"{len(numbers)} finished jobs are queued in {copy.name}")
