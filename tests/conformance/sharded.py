"""A cluster behind what looks like one connection, so that it can be compared with one server that has all keys."""

import itertools
from collections import deque
from collections.abc import Sequence
from typing import Any

from support.harness import Cluster
from support.resp import Connection, Error


class ShardedConnection:
    """Sends each command to another node and follows redirections. A command waits for the reply to the last."""

    def __init__(self, cluster: Cluster, protocol: int) -> None:
        self.connections = {node.port: Connection(node.port, timeout=120) for node in cluster.nodes}
        self.masters = [self.connections[port] for port in cluster.owners().values()]
        self.any_node = itertools.cycle(self.connections.values())
        self.replies: deque[Any] = deque()
        for connection in self.connections.values():
            connection.call("HELLO", protocol)

    def call(self, *command: Any) -> Any:
        if command[0] == "FLUSHALL":
            return self.empty()
        reply = (self.masters[0] if command[0] == "FT.CREATE" else next(self.any_node)).call(*command)
        while isinstance(reply, Error) and reply.startswith(b"MOVED "):
            reply = self.connections[int(reply.rsplit(b":", 1)[1])].call(*command)
        return reply

    def empty(self) -> Any:
        """The definitions of a cluster outlive its keys."""
        names = self.masters[0].call("FT._LIST")
        for name in names[1] if isinstance(names, tuple) else names:
            self.masters[0].call("FT.DROPINDEX", name)
        replies = [master.call("FLUSHALL") for master in self.masters]
        return next((reply for reply in replies if isinstance(reply, Error)), replies[0])

    def send_all(self, commands: Sequence[Sequence[Any]]) -> None:
        self.replies.extend(self.call(*command) for command in commands)

    def read(self) -> Any:
        return self.replies.popleft()

    def close(self) -> None:
        for connection in self.connections.values():
            connection.close()
