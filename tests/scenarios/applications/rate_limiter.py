"""Three rate limiters. A client below its rate is never refused, and one far above it is."""

import time

from .base import Application, Service, Write, has_command

USERS = 3
# Requests per second. A user sends one per step, and the steps are at least this far apart.
RATE = 60
SPACING_S = 1.02 / RATE
ABUSER_LIMIT = 5
# A bucket with room for one request, which refills at the rate.
LEAKY_BUCKET = """local time = redis.call('TIME')
                  local now = time[1] * 1e6 + time[2]
                  if now < tonumber(redis.call('GET', KEYS[1]) or 0) then return 1 end
                  redis.call('SET', KEYS[1], string.format('%.0f', now + 1e6 / ARGV[1]), 'PX', 1000)
                  return 0"""


class RateLimiter(Application):
    policies = ("noeviction", "allkeys-lru", "allkeys-lfu", "volatile-lru")
    extensions = ("CL.THROTTLE",)

    def set_up(self, client):
        self.has_throttle = has_command(client, "CL.THROTTLE")
        self.last_reply = 0

    def services(self):
        return [Service("users", self.step, self.pace), Service("abuser", self._abuse, 10)]

    def _key(self, kind, user):
        return self.shape.key(f"limit:{kind}:{user}")

    def step(self, client):
        time.sleep(max(0, self.last_reply + SPACING_S - time.monotonic()))
        users = range(USERS)
        try:
            refusals = client.pipeline([("EVAL", LEAKY_BUCKET, 1, self._key("bucket", user), RATE) for user in users])
            self.expect(not any(refusals), "the script has refused a client below its rate")
            if self.has_throttle:
                replies = client.pipeline([("CL.THROTTLE", self._key("cell", user), 0, RATE, 1) for user in users])
                self.expect(not any(reply[0] for reply in replies), "CL.THROTTLE has refused a client below its rate")
            windows = client.transactions([self._count(self._key("window", user)) for user in users])
            self.expect(all(count <= RATE + 1 for count, _ in windows), "a window has refused a client below its rate")
        finally:
            self.last_reply = time.monotonic()

    @staticmethod
    def _count(key):
        return [("INCR", key), ("PEXPIRE", key, 1000, "NX")]

    def _abuse(self, client):
        with Write() as write:
            counts = [count for count, _ in client.transactions([self._count(self._key("window", "abuser"))] * 20)]
        # The window may end once among requests that take less than its length.
        if write.acknowledged - write.sent < 1 and self.allowances.keeps(write) and not self.may_be_evicted:
            admitted = sum(count <= ABUSER_LIMIT for count in counts)
            self.expect(admitted <= 2 * ABUSER_LIMIT, f"a client above its rate was admitted {admitted} times")

    def check(self, copy):
        ttls = copy.client.pipeline([("PTTL", self._key(kind, user))
                                     for kind in ("bucket", "cell", "window") for user in range(USERS)])
        self.expect(-1 not in ttls, f"a limit has no TTL in {copy.name}, so its client stays refused")
