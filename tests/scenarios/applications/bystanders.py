"""Two applications that run beside the one under test."""

import itertools

from .base import HOUR_MS, Application, Service, Write

LOGS = 8


class Witness(Application):
    """Appends to a log on every shard, and reads on a connection that never writes. It sees loss and pauses."""

    pace = 10

    def set_up(self, client):
        self.writes = []
        client.pipeline([("SET", self._key("sign", log), "open") for log in range(LOGS)])

    @staticmethod
    def _key(kind, log):
        return f"witness:{kind}:{log}"

    def services(self):
        return [Service("writing witness", self.step, self.pace),
                Service("reading witness", self._read, self.pace, is_read_only=True)]

    def step(self, client):
        self.writes.append(Write())
        with self.writes[-1]:
            client.pipeline([("RPUSH", self._key("log", log), len(self.writes) - 1) for log in range(LOGS)])

    def _read(self, client, where="the live data"):
        signs = client.pipeline([("GET", self._key("sign", log)) for log in range(LOGS)])
        self.expect(self.may_be_evicted or signs == [b"open"] * LOGS, f"an old key is missing in {where}")

    def check(self, copy):
        self._read(copy.client, copy.name)
        kept = {number for number, write in enumerate(self.writes) if self.allowances.keeps(write)}
        for entries in copy.client.pipeline([("LRANGE", self._key("log", log), 0, -1) for log in range(LOGS)]):
            self.expect(len(set(entries)) == len(entries), f"a write has run twice in {copy.name}")
            if copy.is_current and not self.may_be_evicted:
                lost = kept.difference(map(int, entries))
                self.expect(not lost, f"{len(lost)} acknowledged writes are lost in {copy.name}")


class Crawler(Application):
    """Stores pages that nobody reads. It fills the servers before a run, and keeps full caches evicting."""

    pace = 10

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.numbers = itertools.count()
        self.pages_per_step = 0

    def store(self, client, count):
        shape, ttls = self.shape, {None: None, HOUR_MS: b"%d" % HOUR_MS}
        client.set_many([(shape.key(f"page:{number}").encode(), shape.value(number), ttls[shape.cache_ttl(number)])
                         for number in itertools.islice(self.numbers, count)])

    def services(self):
        return [Service("crawler", self.step, self.pace)] if self.pages_per_step else []

    def step(self, client):
        self.store(client, self.pages_per_step)

    def check(self, copy):
        numbers = range(0, 1000, 20)
        pages = copy.client.pipeline([("GET", self.shape.key(f"page:{number}")) for number in numbers])
        for number, page in zip(numbers, pages, strict=True):
            self.expect(page in (None, self.shape.value(number)), f"a value has changed in {copy.name}")
