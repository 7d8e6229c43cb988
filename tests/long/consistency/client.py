"""A cluster client that never retries, and tells a refused request from one whose outcome is unknown."""

import io
import random
from typing import NamedTuple

from support import resp
from support.harness import HOST, eventually

OK, REFUSED, UNKNOWN = "ok", "refused", "unknown"


class Reply(NamedTuple):
    outcome: str
    # The result if the outcome is OK, otherwise the error.
    value: object
    port: int


class _ExactReader(io.BufferedReader):
    """Raises if the connection closes within a value, which would otherwise be recorded as a shorter one."""

    def read(self, size):
        data = super().read(size)
        if len(data) < size:
            raise ConnectionError("truncated reply")
        return data


class Client:
    """Learns routes from MOVED and keeps them until they fail, so it also sends requests to deposed masters."""

    def __init__(self, ports, timeout_s=5, hosts=None):
        self.ports = ports
        # By port, for nodes that are not on loopback.
        self.hosts = hosts or {}
        self.timeout_s = timeout_s
        self._routes = {}
        self._connections = {}

    def close(self):
        while self._connections:
            self._connections.popitem()[1].close()

    def request(self, key, commands):
        """Sends one command, or several as a transaction, to the presumed owner of `key`. One attempt."""
        port = self._routes.pop(key, None) or random.choice(self.ports)
        try:
            connection = self._connect(port)
            # Not pipelined: after a refused MULTI the commands would run outside of a transaction.
            if len(commands) > 1 and isinstance(error := connection.call("MULTI"), resp.Error):
                raise ConnectionError(error.decode())
        except OSError as error:
            return self._disconnect(port, REFUSED, error)
        if len(commands) > 1:
            commands = [*commands, ("EXEC",)]
        try:
            connection.send_all(commands)
            replies = [connection.read() for _ in commands]
        except OSError as error:
            return self._disconnect(port, UNKNOWN, error)
        return self._classify(key, port, replies)

    def pipeline(self, key, commands):
        """Sends commands without waiting in between. Returns a reply for each. One attempt."""
        port, replies = self._routes.pop(key, None) or random.choice(self.ports), []
        try:
            connection = self._connect(port)
            connection.send_all(commands)
            for _ in commands:
                replies.append(self._classify(key, port, [connection.read()]))
        except OSError as error:
            replies += [self._disconnect(port, UNKNOWN, error)] * (len(commands) - len(replies))
        return replies

    def call(self, key, *commands):
        """Repeats an idempotent request until it succeeds; returns its result."""
        def attempt():
            reply = self.request(key, commands)
            if reply.outcome == REFUSED:
                # Follows MOVED without the delay of `eventually`.
                reply = self.request(key, commands)
            assert reply.outcome == OK, reply
            return reply
        return eventually(attempt, f"a reply for {key}").value

    def _classify(self, key, port, replies):
        result = replies[-1]
        errors = [reply.decode() for reply in replies if isinstance(reply, resp.Error)]
        if any(error.startswith("UNCONFIRMED") for error in errors):
            return Reply(UNKNOWN, errors[0], port)
        if isinstance(result, resp.Error):
            if errors[0].startswith("MOVED"):
                self._routes[key] = int(errors[0].rpartition(":")[2])
            return Reply(REFUSED, errors[0], port)
        if isinstance(result, list) and any(isinstance(item, resp.Error) for item in result):
            return Reply(UNKNOWN, repr(result), port)
        self._routes[key] = port
        return Reply(OK, _decode(result), port)

    def _connect(self, port):
        if port not in self._connections:
            connection = resp.Connection(port, self.hosts.get(port, HOST), self.timeout_s)
            connection.file = _ExactReader(connection.file.detach())
            self._connections[port] = connection
        return self._connections[port]

    def _disconnect(self, port, outcome, error):
        if port in self._connections:
            self._connections.pop(port).close()
        return Reply(outcome, repr(error), port)


def _decode(value):
    if isinstance(value, list):
        return [_decode(item) for item in value]
    return value.decode(errors="replace") if isinstance(value, bytes) else value
