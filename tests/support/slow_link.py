"""A link of limited speed in front of a port."""

import contextlib
import math
import socket
import threading
import time

from support.harness import HOST, free_port

# Small, so that what waits for the link stays with the sender.
RECEIVE_BUFFER_BYTES = 128 << 10
PIECE_S = 0.02


class SlowLink(contextlib.AbstractContextManager):
    """A port that leads to another. Each connection brings back at most `bytes_per_second`, which may be changed."""

    def __init__(self, target_port, bytes_per_second=math.inf):
        self.target_port = target_port
        self.bytes_per_second = bytes_per_second
        self.port = free_port()
        self._listener = socket.create_server((HOST, self.port))
        threading.Thread(target=self._accept, daemon=True).start()

    def __exit__(self, *_):
        self._listener.shutdown(socket.SHUT_RDWR)

    def lift_limit(self):
        self.bytes_per_second = math.inf

    def _accept(self):
        with self._listener, contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, near):
        with near, socket.socket() as far, contextlib.suppress(OSError):
            far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
            far.connect((HOST, self.target_port))
            forth = threading.Thread(target=_carry, args=(near, far, lambda: math.inf), daemon=True)
            forth.start()
            _carry(far, near, lambda: self.bytes_per_second)
            forth.join()


def _carry(source, sink, rate):
    due = time.monotonic()
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while piece := source.recv(int(min(rate() * PIECE_S, RECEIVE_BUFFER_BYTES))):
            sink.sendall(piece)
            # A late wake-up is made up for, but idle time is not.
            due = max(due, time.monotonic() - 5 * PIECE_S) + len(piece) / rate()
            time.sleep(max(0, due - time.monotonic()))
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)
