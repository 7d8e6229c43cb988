"""Servers that are timed side by side on pipelines of commands."""

import contextlib
import os
import tempfile
import time
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from bench.support import peer
from bench.support.shapes import Words
from support import harness
from support.resp import Connection, Error, encode

PIPELINE_DEPTH = 100
END = b"the end of a pipeline"


class Timing(NamedTuple):
    name: str
    shape: str
    # The medians of Slotward and of the peers that take part, in microseconds.
    times: list[float]


class RefusedError(Exception):
    """A server has answered with an error, or would block."""


class Server:
    def __init__(self, process: harness.Process) -> None:
        self.process = process
        self.connection = Connection(process.port, timeout=60)

    def run(self, commands: Sequence[Words]) -> list[object]:
        replies = []
        for start in range(0, len(commands), PIPELINE_DEPTH):
            batch = commands[start:start + PIPELINE_DEPTH]
            self.connection.send_all(batch)
            replies += [self.connection.read() for _ in batch]
        return replies

    def check(self, commands: Sequence[Words]) -> None:
        if any(isinstance(reply, Error) for reply in self.run(commands)):
            raise RefusedError

    def cpu_us(self) -> float:
        # The kernel's ID for the CPU clock of a process.
        return time.clock_gettime(~self.process.pid << 3 | 2) * 1e6

    def time(self, commands: Sequence[Words], depth: int = PIPELINE_DEPTH) -> float:
        """The CPU time per command. Replies are not parsed, so that the server never waits for room."""
        pipelines = [b"".join(map(encode, [*commands[start:start + depth], ("ECHO", END)]))
                     for start in range(0, len(commands), depth)]
        before = self.cpu_us()
        for pipeline in pipelines:
            self.connection.send(pipeline)
            tail = b""
            while not tail.endswith(END + b"\r\n"):
                received = self.connection.socket.recv(1 << 20)
                assert received, "the server has closed the connection"
                tail = (tail + received[-64:])[-64:]
        # The clock of a running thread advances only at the next tick.
        time.sleep(0.001)
        return (self.cpu_us() - before) / len(commands)


@contextlib.contextmanager
def started_servers() -> Iterator[list[Server]]:
    valkeys = [name for name in harness.peers() if "valkey" in name]
    peers = [peer.command(name) for name in (harness.newest_redis(), *valkeys)]
    peers += [[os.environ["REDIS_STACK"]]] if "REDIS_STACK" in os.environ else []
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        processes = [harness.node(folder, "--save", "", "--io-threads", 1)]
        for command in peers:
            port = harness.free_port()
            options = ["--port", port, "--bind", harness.HOST, "--save", "", "--dir", folder]
            processes.append(harness.Process([*command, *options], port, folder))
        for process in processes:
            stack.callback(process.kill)
        yield [Server(process.start()) for process in processes]
