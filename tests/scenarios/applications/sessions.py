"""Sessions with a sliding TTL, a cart and a logout. None ends early or returns, and each timer fires."""

import itertools
import time
from typing import NamedTuple

from .base import HOUR_MS, Application, Service, Write, batches

ANONYMOUS_MS = 1500
NEW_PER_STEP = 10
VISITS_PER_STEP = 6
SIGNED_IN_VISITS_PER_STEP = 3
LOGOUTS_PER_STEP = 0.2
# The server rounds to milliseconds, and active regions may have seen other clocks.
CLOCK_MARGIN_S = 0.05
EXPIRED = "__keyevent@0__:expired"
# A clean-up job handles a page at a time, so that it never blocks the server.
SWEEP = "return redis.call('SCAN', ARGV[1], 'MATCH', 'orphan:*', 'COUNT', 10)[1]"
PAGES_PER_SWEEP = 10


class Visit(NamedTuple):
    write: Write
    item: bytes
    ttl_s: float


class Session:
    def __init__(self, number, key):
        self.number = number
        self.key = key
        self.visits = []
        self.logout = None

    def certain_items(self, allowances, now):
        """The items that the cart must still have. A visit never shortens the TTL, so an uncertain one does no harm."""
        items, deadline = set(), 0
        for visit in self.visits:
            if allowances.keeps(visit.write):
                if visit.write.acknowledged >= deadline:
                    items = set()
                items.add(visit.item)
                deadline = max(deadline, visit.write.sent + visit.ttl_s - CLOCK_MARGIN_S)
        return items if now < deadline and self.logout is None else set()

    def end(self, allowances):
        """The earliest and latest time of its expiry, if that is certain to happen."""
        if self.logout or not all(allowances.keeps(visit.write) for visit in self.visits):
            return None
        last = self.visits[-1]
        return last.write.sent + last.ttl_s, last.write.acknowledged + last.ttl_s + CLOCK_MARGIN_S


class Sessions(Application):
    pace = 25
    policies = ("noeviction",)
    settings = ("--notify-keyspace-events", "Ex")

    def set_up(self, client):
        self.sessions = []
        self.signed_in = []
        self.items = itertools.count()
        self.cursor = 0
        self.listeners = client.subscribers(EXPIRED, lambda buffer, start, end: bytes(buffer[start:end]))
        self._listen(client)

    def services(self):
        services = [Service("web", self.step, self.pace), Service("timers", self._listen, 20, is_read_only=True)]
        # A script in a cluster may not scan.
        return services if self.shape.needs_tags else [*services, Service("sweeper", self._sweep, 20)]

    def _listen(self, client):
        self.listeners.connect(client.notifying_ports())
        while self.listeners.read(0):
            pass

    def _sweep(self, client):
        for _ in range(PAGES_PER_SWEEP):
            self.cursor = client.call("EVAL", SWEEP, 0, self.cursor)

    def step(self, client):
        recent = self.sessions[-self.pace * NEW_PER_STEP:]
        returning = [session for session in self.random.sample(recent, min(len(recent), VISITS_PER_STEP))
                     if session.logout is None]
        # Those who sign in are remembered.
        if returning and not self.shape.has_ttl(returning[0].number) and returning[0] not in self.signed_in:
            self.signed_in.append(returning[0])
        returning += self.random.sample(self.signed_in, min(len(self.signed_in), SIGNED_IN_VISITS_PER_STEP))
        for _ in range(NEW_PER_STEP):
            self.sessions.append(Session(len(self.sessions), self.shape.key(f"session:{len(self.sessions)}")))
        self._visit(client, dict.fromkeys(returning + self.sessions[-NEW_PER_STEP:]))
        if len(self.signed_in) > 10 and self.random.random() < LOGOUTS_PER_STEP:
            session = self.signed_in.pop(self.random.randrange(len(self.signed_in)))
            with Write() as session.logout:
                client.call("DEL", session.key)

    def _visit(self, client, sessions):
        write, transactions = Write(), []
        for session in sessions:
            ttl_ms = HOUR_MS if session in self.signed_in else ANONYMOUS_MS
            item = b"item:%d" % next(self.items)
            content = 1 if session.visits else self.shape.value(session.number)
            session.visits.append(Visit(write, item, ttl_ms / 1000))
            transactions.append([("HKEYS", session.key), ("HSET", session.key, item, content),
                                 ("PEXPIRE", session.key, ttl_ms)])
        replies = client.transactions(transactions)
        for session, (cart, _, _) in zip(sessions, replies, strict=True):
            self._check_cart(session, cart, "the live data")
        write.acknowledged = time.monotonic()

    def _check_cart(self, session, cart, where):
        missing = session.certain_items(self.allowances, time.monotonic()).difference(cart)
        self.expect(not missing, f"a session has ended early or lost {len(missing)} items in {where}")

    def finish(self, client):
        now = time.monotonic()
        ends = {session: session.end(self.allowances) for session in self.sessions}
        ended = [session for session, end in ends.items() if end and end[1] < now]
        # A key that nobody reads may expire late.
        for sessions in batches(ended):
            found = client.pipeline([("EXISTS", session.key) for session in sessions])
            self.expect(not any(found), f"{sum(found)} sessions have outlived their TTL")
        # An event that was sent while a listener was away is gone.
        due = {session.key.encode() for session in ended if not self.allowances.lost_messages.touch(0, now)
               or ends[session][0] > self.allowances.lost_messages[-1][1]}
        silent, deadline = due, time.monotonic() + 2
        while silent and time.monotonic() < deadline:
            self.listeners.read(0.05)
            silent = due.difference(*(listener.received for listener in self.listeners.all))
        self.expect(not silent, f"{len(silent)} of {len(due)} timers have not fired")
        # A session with a second visit may have expired in between.
        once = due & {session.key.encode() for session in ended if len(session.visits) == 1}
        for listener in self.listeners.all:
            fired = [key for key in listener.received if key in once]
            self.expect(len(fired) == len(set(fired)), "a timer has fired twice")

    def check(self, copy):
        sessions = [session for session in self.sessions if session.logout or session in self.signed_in]
        carts = copy.client.pipeline([("HKEYS", session.key) for session in sessions])
        ttls = copy.client.pipeline([("PTTL", session.key) for session in self.sessions[::3]])
        self.expect(-1 not in ttls, f"a session has no TTL in {copy.name}")
        if not copy.is_current:
            return
        for session, cart in zip(sessions, carts, strict=True):
            self._check_cart(session, cart, copy.name)
            if session.logout and self.allowances.keeps_deleted(session.logout):
                self.expect(not cart, f"a session has returned after its logout in {copy.name}")
