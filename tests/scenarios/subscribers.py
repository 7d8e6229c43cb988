"""Many subscribers in one thread, which read promptly and reconnect."""

import selectors
import socket
import time

from support import resp
from support.harness import HOST

from .client import Error

RECONNECT_PAUSE_S = 0.1
# More would keep the others from reading.
CONNECTS_AT_ONCE = 50


class Subscription:
    """One connection. It is subscribed from `since` until `until`."""

    def __init__(self, port, channel):
        self.port = port
        self.socket = socket.create_connection((HOST, port), 2)
        self.socket.sendall(resp.encode(("SUBSCRIBE", channel)))
        self.since = None
        self.until = None
        self.received = []
        self._prefix = resp.encode(("message", channel, ""))[:-len(b"0\r\n\r\n")]
        self._confirmation = b"*3" + resp.encode(("subscribe", channel))[2:] + b":1\r\n"
        self._buffer = bytearray()

    def take(self, data, summarize):
        """Stores the summary of each complete message. Returns any other reply."""
        buffer = self._buffer
        buffer += data
        while buffer:
            if buffer.startswith(b"-"):
                return bytes(buffer[1:]).decode(errors="replace")
            if self.since is None:
                if len(buffer) < len(self._confirmation):
                    return None
                del buffer[:len(self._confirmation)]
                self.since = time.monotonic()
                continue
            header_end = buffer.find(b"\r\n", len(self._prefix), len(self._prefix) + 20)
            if header_end < 0:
                return None
            if not buffer.startswith(self._prefix):
                return f"UNEXPECTED {bytes(buffer[:60])!r}"
            end = header_end + 2 + int(buffer[len(self._prefix):header_end])
            if len(buffer) < end + 2:
                return None
            self.received.append(summarize(buffer, header_end + 2, end))
            del buffer[:end + 2]
        return None


class Subscribers:
    """`summarize(buffer, start, end)` reduces a message to what the application keeps of it."""

    def __init__(self, channel, summarize, errors):
        self.channel = channel
        self.summarize = summarize
        self.errors = errors
        # Those that have ended too.
        self.all = []
        self._open = {}
        self._selector = selectors.DefaultSelector()
        self._next_attempt = 0

    def connect(self, ports):
        """Subscribes some of the names in `ports` that have no subscription, each on its port."""
        if time.monotonic() < self._next_attempt:
            return
        missing = [(name, port) for name, port in ports.items() if name not in self._open]
        for name, port in missing[:CONNECTS_AT_ONCE]:
            try:
                subscription = Subscription(port, self.channel)
            except OSError:
                self._next_attempt = time.monotonic() + RECONNECT_PAUSE_S
                continue
            self._open[name] = subscription
            self.all.append(subscription)
            self._selector.register(subscription.socket, selectors.EVENT_READ, name)

    def count(self):
        return len(self._open)

    def read(self, timeout_s):
        """Returns whether anything arrived."""
        ready = self._selector.select(timeout_s)
        for key, _ in ready:
            subscription = self._open[key.data]
            try:
                data = subscription.socket.recv(1 << 20)
            except OSError:
                data = b""
            problem = subscription.take(data, self.summarize) if data else "disconnect of a subscriber"
            if problem:
                subscription.until = time.monotonic()
                self.errors.append(Error(subscription.until, problem.partition(" ")[0], problem, subscription.until))
                self._selector.unregister(subscription.socket)
                self._open.pop(key.data).socket.close()
        return bool(ready)
