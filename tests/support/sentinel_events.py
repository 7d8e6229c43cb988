"""A sentinel with a configuration file, and a subscriber to its events."""

import contextlib
import json
import pathlib

from support import harness
from support.harness import HOST, eventually


def lone_sentinel(folder, *lines, program=None):
    """Ours, or `program` in sentinel mode; not started."""
    port = harness.free_port()
    folder = pathlib.Path(folder) / f"sentinel-{port}"
    file = folder / "sentinel.conf"
    command = [program, file, "--sentinel"] if program else [harness.BINARY, "sentinel", file]
    process = harness.Process(command, port, folder)
    # With `peers`, it does not wait for others before it forms its group.
    peers = [] if program else [f"peers {HOST}:{port}"]
    file.write_text("\n".join([f"port {port}", f"bind {HOST}", f"dir {folder}", *peers, *lines, ""]))
    return process


def adopt(sentinel, nodes):
    """For a sentinel with `sentinel adopt m no`, which spares it the wait for other sentinels at its start."""
    sentinel.call("SENTINEL", "SET", "m", "adopt", "yes")
    wait_adopted(sentinel, nodes)


def wait_adopted(sentinel, nodes):
    """Waits until the sentinel manages a group in which so many nodes could be the master."""
    def adopted():
        (shard,) = json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS"))["shards"] or [None]
        return shard and shard["state"] == "ok" and sum(one["promotable"] for one in shard["members"]) == nodes
    eventually(adopted, f"a managed group of {nodes}")


def fields(entry):
    return dict(zip(entry[::2], entry[1::2]))


class Subscriber(contextlib.AbstractContextManager):
    """Collects all events as `channel payload`."""

    def __init__(self, client):
        # A client that is dropped closes its connections.
        self.client = client
        self.pubsub = client.pubsub()
        self.pubsub.psubscribe("*")
        eventually(lambda: self.pubsub.get_message(timeout=0.1), "the subscription")
        self.seen = []

    def __exit__(self, *_):
        self.pubsub.close()

    def events(self):
        while message := self.pubsub.get_message():
            self.seen.append(f"{message['channel']} {message['data']}")
        return self.seen

    def wait(self, *wanted):
        def arrived():
            assert set(wanted) <= set(self.events()), self.seen
            return True
        eventually(arrived, f"the events {wanted}")
