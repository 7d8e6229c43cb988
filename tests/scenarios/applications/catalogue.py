"""Offers with TTLs, under an index and on a leaderboard. Queries, counts, ranks and similarity agree with the keys."""

import itertools
import struct
import time

from .base import HOUR_MS, Application, has_command

CITIES = 10
OFFERS_PER_CITY = 30
PAGE_SIZE = 5
FLASH_SALE_MS = 1200
SCHEMA = ("city", "TAG", "price", "NUMERIC", "SORTABLE",
          "style", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", 4, "DISTANCE_METRIC", "L2")


class Catalogue(Application):
    pace = 15
    policies = ("noeviction",)
    extensions = ("FT.SEARCH",)

    def set_up(self, client):
        self.has_index = has_command(client, "FT.SEARCH")
        if self.has_index:
            client.create_index("offers", "PREFIX", 1, "offer:", "SCHEMA", *SCHEMA)
        for city in range(CITIES):
            client.transactions([self._offer(city, number) for number in range(OFFERS_PER_CITY)])

    def _keys(self, city):
        return [self.shape.key(f"offer:{{city{city}}}:{number}").encode() for number in range(OFFERS_PER_CITY)]

    def _board(self, city):
        return self.shape.key(f"cheapest:{{city{city}}}")

    def _offer(self, city, number):
        key, price = self._keys(city)[number], self.random.randrange(1000)
        style = struct.pack("4f", *(self.random.random() for _ in range(4)))
        return [("HSET", key, "city", f"city{city}", "price", price, "text", self.shape.value(number), "style", style),
                ("PEXPIRE", key, FLASH_SALE_MS if self.shape.has_ttl(number) else HOUR_MS),
                ("ZADD", self._board(city), price, key)]

    def step(self, client):
        # This is the only writer, so offers can only expire between the reads below.
        city = self.random.randrange(CITIES)
        client.transactions([self._offer(city, number) for number in self.random.sample(range(OFFERS_PER_CITY), 4)])
        self._check_board(client, city, "the live data")
        if self.has_index:
            self._check_search(client, self.random.randrange(CITIES), "the live data")

    def _check_board(self, client, city, where):
        keys, board = self._keys(city), self._board(city)
        ranking, *prices = client.transaction([("ZRANGE", board, 0, -1, "WITHSCORES"),
                                               *(("HGET", key, "price") for key in keys)])
        scores = dict(zip(ranking[::2], map(int, ranking[1::2]), strict=True))
        offers = {key: int(price) for key, price in zip(keys, prices, strict=True) if price is not None}
        self.expect(offers.items() <= scores.items(), f"the leaderboard and an offer differ in {where}")
        self.expect(list(scores.values()) == sorted(scores.values()), f"the leaderboard is out of order in {where}")

    def _existing(self, client, city):
        keys = self._keys(city)
        return set(itertools.compress(keys, client.pipeline([("EXISTS", key) for key in keys])))

    def _most_similar(self, client, keys):
        """Returns one of the keys, and what a search by its style finds. A restart must keep the graph usable."""
        key = min(keys, default=None)
        if not (style := key and client.call("HGET", key, "style")):
            return None, []
        query = ("*=>[KNN 1 @style $style EF_RUNTIME 100]", "NOCONTENT", "PARAMS", 2, "style", style, "DIALECT", 2)
        return key, client.call("FT.SEARCH", "offers", *query)[1:]

    def _check_search(self, client, city, where):
        started = time.monotonic()
        before = self._existing(client, city)
        query = ("FT.SEARCH", "offers", f"@city:{{city{city}}}", "NOCONTENT", "SORTBY", "price", "LIMIT", 0)
        sizes = (PAGE_SIZE, OFFERS_PER_CITY)
        replies = client.pipeline([(*query, size) for size in sizes])
        sample, most_similar = self._most_similar(client, before)
        after = self._existing(client, city)
        if self.allowances.may_roll_back(started, time.monotonic()):
            return
        self.expect(sample not in after or most_similar == [sample], f"a search by style in {where} misses the offer")
        for size, (total, *page) in zip(sizes, replies, strict=True):
            self.expect(len(after) <= total <= len(before), f"a search in {where} counts offers that do not exist"
                        if total > len(before) else f"a search in {where} counts too few offers")
            # An offer that expires during the query may leave a gap in the page.
            self.expect(set(page) <= before and len(page) >= min(size, len(before)) - len(before - after),
                        f"a search in {where} returns a short page, or offers that do not exist")

    def check(self, copy):
        for city in range(CITIES):
            if copy.is_atomic:
                self._check_board(copy.client, city, copy.name)
            # The nodes that load a cluster's files do not search together.
            if self.has_index and copy.is_current and not self.shape.needs_tags and copy.client.call("FT._LIST"):
                self._check_search(copy.client, city, copy.name)
            lasting = {key for number, key in enumerate(self._keys(city)) if not self.shape.has_ttl(number)}
            self.expect(lasting <= self._existing(copy.client, city), f"an offer is missing in {copy.name}")
