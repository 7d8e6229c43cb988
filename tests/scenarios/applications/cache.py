"""Zipf reads that fill on a miss. A record is complete or missing, and the hit rate stays near the reference's."""

import collections
import itertools
import time

from .base import Application, as_dict, batches

MAX_RECORDS = 6000
POPULAR = 200
READS_PER_STEP = 100
WARM_UP_READS_PER_RECORD = 5
# Every other record counts its hits, so it is written as well as read.
COUNT_HIT = """if redis.call('EXISTS', KEYS[1]) == 1 then redis.call('HINCRBY', KEYS[1], 'hits', 1) end
               return redis.call('HGETALL', KEYS[1])"""
# A new record is read again so many steps after it was stored.
REVISIT_STEPS = 12


class Cache(Application):
    policies = ("noeviction", "allkeys-lru", "allkeys-lfu", "volatile-lru")
    pace = 25
    has_hit_rates = True

    def set_up(self, client):
        self.size = min(MAX_RECORDS, self.shape.budget_bytes // (self.shape.value_bytes + 500))
        self.weights = list(itertools.accumulate(1 / (rank + 1) ** 0.8 for rank in range(self.size)))
        self.new_numbers = itertools.count(self.size)
        self.new_records = collections.deque()
        self.reads = collections.Counter()
        self.hits = collections.Counter()
        self.seen_popular = set()
        self.lost_popular = set()
        for numbers in batches(range(self.size)):
            self._fill(client, numbers)

    def warm_up(self, client):
        """Uses each record, so that the run does not start with all of them about to be evicted, or on a disk."""
        for numbers in batches(reversed(range(self.size))):
            sizes = client.pipeline([("HLEN", self._key(number)) for number in numbers])
            self._fill(client, [number for number, size in zip(numbers, sizes, strict=True) if not size])
        # One read does not bring a value back from a tier.
        for numbers in batches(self._choose(WARM_UP_READS_PER_RECORD * self.size)):
            client.pipeline([self._read_command(number) for number in numbers])

    def _choose(self, count):
        return self.random.choices(range(self.size), cum_weights=self.weights, k=count)

    def _key(self, number):
        return self.shape.key(f"record:{number}")

    def _fill(self, client, numbers):
        def store(number):
            write = ("HSET", self._key(number), "id", number, "body", self.shape.value(number), "hits", 0)
            ttl = self.shape.cache_ttl(number)
            return [write, ("PEXPIRE", self._key(number), ttl)] if ttl else [write]
        client.transactions([store(number) for number in numbers])

    def _read_command(self, number):
        return ("EVAL", COUNT_HIT, 1, self._key(number)) if number % 2 else ("HGETALL", self._key(number))

    def _read(self, client, numbers, kind):
        """Returns the numbers of the missing records."""
        replies = client.pipeline([self._read_command(number) for number in numbers])
        missing = []
        for number, reply in zip(numbers, replies, strict=True):
            if not self._is_whole(number, reply, "the live data"):
                missing.append(number)
        if not self.allowances.cold_cache.touch(0, time.monotonic()):
            self.reads[kind] += len(numbers)
            self.hits[kind] += len(numbers) - len(missing)
            self.lost_popular.update(self.seen_popular.intersection(missing))
            self.seen_popular.update(number for number in numbers if number < POPULAR)
        return missing

    def _is_whole(self, number, reply, where):
        if not reply:
            return False
        record = as_dict(reply)
        is_whole = record.get(b"id") == b"%d" % number and record.get(b"body") == self.shape.value(number)
        return self.expect(is_whole and b"hits" in record, f"a record in {where} has only the fields {sorted(record)}")

    def step(self, client):
        self._fill(client, set(self._read(client, self._choose(READS_PER_STEP), "all records")))
        self.new_records.append(next(self.new_numbers))
        self._fill(client, [self.new_records[-1]])
        if len(self.new_records) > REVISIT_STEPS:
            number = self.new_records.popleft()
            self._read(client, [number], "new records")
            client.call("DEL", self._key(number))

    def check(self, copy):
        numbers = range(0, self.size, 5)
        replies = copy.client.pipeline([("HGETALL", self._key(number)) for number in numbers])
        found = sum(self._is_whole(number, reply, copy.name) for number, reply in zip(numbers, replies, strict=True))
        self.expect(self.may_be_evicted or found == len(numbers),
                    f"{copy.name} lacks {len(numbers) - found} of {len(numbers)} records, although they fit")

    def hit_rates(self):
        rates = {kind: self.hits[kind] / count for kind, count in self.reads.items() if count >= 50}
        return {**rates, "popular records": 1 - len(self.lost_popular) / POPULAR}
