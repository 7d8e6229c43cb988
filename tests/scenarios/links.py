"""The network between two regions."""

import contextlib
import queue
import socket
import threading
import time

from support.regions import Gateway

ONE_WAY_DELAY_S = 0.02
# How many pieces may be under way on one connection.
IN_FLIGHT = 64


class Link(Gateway):
    """A gateway that delays and counts what it forwards."""

    def __init__(self):
        self.forwarded_bytes = 0
        super().__init__(ports=[])

    def restore(self):
        self.is_cut = False

    def _copy(self, source, target):
        pieces = queue.Queue(IN_FLIGHT)
        threading.Thread(target=self._deliver, args=(pieces, source, target), daemon=True).start()
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 18):
                self.forwarded_bytes += len(data)
                pieces.put((time.monotonic() + ONE_WAY_DELAY_S, data))
        pieces.put(None)

    def _deliver(self, pieces, source, target):
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for due, data in iter(pieces.get, None):
            time.sleep(max(0, due - time.monotonic()))
            with contextlib.suppress(OSError):
                target.sendall(data)
        with self.lock, contextlib.suppress(OSError):
            self.sockets.discard(source)
            target.shutdown(socket.SHUT_RDWR)
