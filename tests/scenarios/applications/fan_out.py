"""Small and large messages to hundreds of subscribers. One that reads promptly gets everything, in order."""

import math
import time

from .base import Application, Service, Write

SUBSCRIBERS = 300
CHANNEL = "prices"
LARGE_BYTES = 300_000
# Of so many messages, the last few are large.
CYCLE, LARGE_PER_CYCLE = 24, 2
TRAILER_BYTES = 16


class FanOut(Application):
    pace = 8
    policies = ("noeviction", "allkeys-lru", "allkeys-lfu", "volatile-lru")
    # After a pause, the publisher catches up with more than one cycle.
    reply_bytes = 4 * SUBSCRIBERS * LARGE_PER_CYCLE * LARGE_BYTES

    def set_up(self, client):
        self.published = []
        self.subscribers = client.subscribers(CHANNEL, self._number_of)

    def services(self):
        return [Service("publisher", self.step, self.pace),
                Service("subscribers", self._listen, 20, is_read_only=True, is_remote=True)]

    def _size(self, number):
        return LARGE_BYTES if number % CYCLE >= CYCLE - LARGE_PER_CYCLE else self.shape.value_bytes

    def _number_of(self, buffer, start, end):
        number = int(buffer[start:start + 8])
        is_whole = end - start == 8 + self._size(number) + TRAILER_BYTES
        self.expect(is_whole and buffer[end - TRAILER_BYTES:end] == self.shape.value(number, TRAILER_BYTES),
                    "a subscriber got a damaged message")
        return number

    def step(self, client):
        number = len(self.published)
        body = self.shape.value(number, self._size(number))
        message = b"%8d" % number + body + self.shape.value(number, TRAILER_BYTES)
        self.published.append(Write())
        with self.published[-1]:
            client.call("PUBLISH", CHANNEL, message)

    def _listen(self, client):
        if self.subscribers.count() < SUBSCRIBERS:
            client.close()
            self.subscribers.connect({number: client.port_of(str(number)) for number in range(SUBSCRIBERS)})
        end = time.monotonic() + 0.04
        while time.monotonic() < end:
            self.subscribers.read(0.01)

    def _missed(self, subscription):
        since, until = subscription.since or math.inf, subscription.until or math.inf
        due = {number for number, write in enumerate(self.published)
               if write.acknowledged and since < write.sent and write.acknowledged < until
               and not self.allowances.lost_messages.touch(write.sent, write.acknowledged)}
        return due.difference(subscription.received)

    def finish(self, _client):
        while self.subscribers.read(0.5):
            pass
        missed = [len(self._missed(subscription)) for subscription in self.subscribers.all]
        self.expect(not any(missed), f"{sum(map(bool, missed))} subscribers have missed up to {max(missed)} messages")
        self.expect(self.subscribers.count() == SUBSCRIBERS, f"only {self.subscribers.count()} subscribers are left")
        self.expect(all(each.received == sorted(set(each.received)) for each in self.subscribers.all),
                    "a subscriber got messages twice or out of order")

    def check(self, copy):
        """Messages are in no copy."""
