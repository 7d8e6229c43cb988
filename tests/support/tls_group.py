"""A group that is set up for TLS as Redis Sentinel asks, and a relay that records what passes."""

import contextlib
import socket
import threading

from support import harness
from support.certificates import Authority
from support.harness import HOST
from support.secured import passwords


def tls_group(folder, password, **sizes):
    """Nodes and sentinels with `port 0` and `tls-replication yes`, but without `tls-cluster`. Not started."""
    authority = Authority(folder / "authority")
    options = [*authority.server_options(), "--tls-replication", "yes", *passwords(password)]
    group = harness.PlainGroup(folder, options=options, sentinel_options=options, **sizes)
    client_options = authority.client_options("application") | {"password": password}
    for process in group.sentinels + group.nodes:
        process.command += ["--tls-port", str(process.port), "--port", "0"]
        process.client_options = client_options
    return group


class Relay(contextlib.AbstractContextManager):
    """Forwards its port to `target`, and keeps the bytes of each direction of each connection."""

    def __init__(self, target, blocks_tls=False, host=HOST):
        self.target = target
        self.host = host
        self.blocks_tls = blocks_tls
        self.streams = []
        self.listener = socket.create_server((HOST, harness.free_port()))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def __exit__(self, *_):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                near = self.listener.accept()[0]
                threading.Thread(target=self.serve, args=(near,), daemon=True).start()

    def serve(self, near):
        with contextlib.suppress(OSError), near, socket.create_connection((self.host, self.target)) as far:
            if self.blocks_tls and near.recv(1, socket.MSG_PEEK) == b"\x16":
                return
            threading.Thread(target=self.copy, args=(far, near), daemon=True).start()
            self.copy(near, far)

    def copy(self, source, target):
        seen = bytearray()
        self.streams.append(seen)
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                seen.extend(data)
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)
