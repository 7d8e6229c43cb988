"""Random commands get the replies that Redis Stack 7.4 gave to them.

`UPDATE=1 REDIS_STACK=program pytest tests/conformance/test_recorded_stack.py` records them again. A recording
is RESP: each
command, then its reply.
"""

import contextlib
import io
import itertools
import lzma
import os
import random

import pytest

from conformance import diff_search, diff_table
from conformance.differences import OF_MODULES, comparable, near
from conformance.runner import DIVERGING, episodes, is_explained
from support import harness
from support.command_table import Client
from support.resp import Connection, encode

PEER = "redis-stack-7.4"


class Recording(Connection):
    def __init__(self, data):
        self.file, self.size = io.BytesIO(data), len(data)

    def __iter__(self):
        while self.file.tell() < self.size:
            yield [diff_table.text(word) for word in self.read()], self.read()


def record(folder, family):
    peer = harness.real_redis(folder)
    peer.command[0] = str(harness.peers()[PEER])
    connection, data, marker = Connection(peer.start().port), b"", b"$6\r\nmarker\r\n"
    known = {name.decode().upper() for name in connection.call("COMMAND", "LIST")}
    if family == "table":
        stories = [diff_table.story(random.Random(seed), row) for seed, row in enumerate(diff_table.weighted_rows())
                   if "." in row.name and row.name.upper() in known]
        runs = [[words for words in story if diff_table.is_recordable(words)] for story in stories]
    else:
        first = diff_search.CREATE if family == "search" else []
        runs = [[*first, *run[:250]] for run in itertools.islice(episodes(1, known, PEER, [family]), 2)]
    for command in (command for run in runs for command in [["FLUSHALL"], *run]):
        connection.send_all([command, ["ECHO", "marker"]])
        received = b""
        while not received.endswith(marker):
            received += connection.file.read1() or pytest.fail(f"Redis Stack ended at {command}")
        # To some invalid commands it sends two replies, or half of one.
        with contextlib.suppress(ConnectionError):
            (first := Recording(received.removesuffix(marker))).read()
            data += encode(command) + received[:first.file.tell()]
    peer.kill()
    return data


def is_same(family, command, ours, theirs):
    if family == "table":
        return diff_table.is_same(command, ours, theirs)
    return near(comparable(command, ours), comparable(command, theirs))


@pytest.mark.parametrize("family", [*OF_MODULES[PEER], "table"])
def test_replies_are_the_recorded_ones(shared_node, folder, family):
    path = harness.ROOT / f"tests/conformance/recorded/{family}.resp.xz"
    if os.environ.get("UPDATE"):
        path.write_bytes(lzma.compress(record(folder, family)))
    client, compared, has_diverged, found = Client(shared_node), 0, False, []
    for command, theirs in Recording(lzma.decompress(path.read_bytes())):
        has_diverged &= command != ["FLUSHALL"]
        if has_diverged:
            continue
        ours, compared = client.call(*command), compared + 1
        if not is_same(family, command, ours, theirs):
            has_diverged = family == "table" or command[0] in DIVERGING
            if not is_explained(PEER, command, [], ours, theirs):
                found.append((command, ours, theirs))
    assert compared > 200 and not found, "\n".join(map(str, found))
