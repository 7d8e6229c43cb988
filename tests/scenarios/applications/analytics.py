"""Bitmaps, HyperLogLogs, counters that are flushed, and long lists that grow. Totals are exact."""

import collections
import itertools

from .base import Application, Service, Write, as_dict

USERS = 8_000_000
PAGES_PER_PERIOD = 100
FEED_BYTES = 200_000
ENTRY_BYTES = 200
SEGMENT_SIZE = 4000
WARM_UP_ROUNDS = 4
# Five times the standard error of a HyperLogLog.
ESTIMATE_MARGIN = 0.04


class Analytics(Application):
    def set_up(self, client):
        key = self.shape.key
        self.active, self.visitors, self.views = key("active:today"), key("visitors:today"), key("views")
        self.segment, self.report = key("{segments}:all"), key("{segments}:report")
        self.feed_count = self.shape.budget_bytes // FEED_BYTES
        self.users = itertools.count(1)
        self.periods = itertools.count()
        # {user: write}, and {feed: {user: write}}
        self.visits = {}
        self.entries = collections.defaultdict(dict)
        self.last_flush = None
        client.call("SETBIT", self.active, USERS, 0)
        client.call("SADD", self.segment, *(f"user:{number}" for number in range(SEGMENT_SIZE)))
        for feed in range(self.feed_count):
            client.call("RPUSH", self._feed(feed), *map(self._entry, range(-FEED_BYTES // ENTRY_BYTES, 0)))

    def warm_up(self, client):
        """Makes each feed hotter than the values that filling has left in memory. A tier then writes those."""
        for _, feed in itertools.product(range(WARM_UP_ROUNDS), range(self.feed_count)):
            client.call("LSET", self._feed(feed), 0, self._entry(-FEED_BYTES // ENTRY_BYTES))

    def _feed(self, feed):
        return self.shape.key(f"feed:{feed}")

    def _entry(self, user):
        return b"%8d" % user + self.shape.value(user, ENTRY_BYTES - 8)

    def services(self):
        return [Service("tracker", self.step, self.pace),
                Service("second tracker", self.step, self.pace / 5, is_remote=True),
                Service("counters", self._count_and_flush, 20), Service("reports", self._report, 10)]

    @staticmethod
    def _bit(user):
        return user * 7919 % USERS

    def step(self, client):
        user, feed = next(self.users), self.random.randrange(self.feed_count)
        with Write() as write:
            self.visits[user] = self.entries[feed][user] = write
            client.pipeline([("SETBIT", self.active, self._bit(user), 1), ("PFADD", self.visitors, user),
                             ("RPUSH", self._feed(feed), self._entry(user))])

    def _count_and_flush(self, client):
        period, previous = next(self.periods), self.last_flush
        pages = [b"page:%d:%d" % (period, page) for page in range(PAGES_PER_PERIOD)]
        with Write() as self.last_flush:
            client.pipeline([("HINCRBY", self.views, page, 3) for page in pages])
            counts, _ = client.transaction([("HGETALL", self.views), ("DEL", self.views)])
        if previous and self.allowances.keeps(previous) and self.allowances.keeps(self.last_flush):
            self.expect(as_dict(counts) == dict.fromkeys(pages, b"3"),
                        f"a flush found {len(counts) // 2} counters, or wrong counts, in place of {len(pages)}")

    def _report(self, client):
        size = client.call("SUNIONSTORE", self.report, self.segment)
        self.expect(size == SEGMENT_SIZE, f"a segment has {size} of {SEGMENT_SIZE} members")

    def check(self, copy):
        def certain(writes):
            return {user for user, write in writes.items() if copy.is_current and self.allowances.keeps(write)}

        visitors = certain(self.visits)
        count, estimate = copy.client.pipeline([("BITCOUNT", self.active), ("PFCOUNT", self.visitors)])
        bits = copy.client.pipeline([("GETBIT", self.active, self._bit(user)) for user in visitors])
        self.expect(all(bits) and count <= len(self.visits),
                    f"the bitmap in {copy.name} counts {count} of {len(self.visits)} users")
        self.expect(len(visitors) * (1 - ESTIMATE_MARGIN) <= estimate <= len(self.visits) * (1 + ESTIMATE_MARGIN),
                    f"the HyperLogLog in {copy.name} counts {estimate} of {len(self.visits)} users")
        for feed, writes in self.entries.items():
            entries = copy.client.call("LRANGE", self._feed(feed), FEED_BYTES // ENTRY_BYTES - 1, -1)
            users = [int(entry[:8]) for entry in entries]
            is_intact = users[:1] == [-1] and entries == list(map(self._entry, users)) and len(set(users)) == len(users)
            self.expect(is_intact and set(users[1:]) <= set(writes), f"a list in {copy.name} has wrong entries")
            missing = certain(writes) - set(users)
            self.expect(not missing, f"a list in {copy.name} lacks {len(missing)} of {len(writes)} new entries")
