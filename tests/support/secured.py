"""Clusters with passwords, and a gRPC client that has only what it is given."""

import contextlib
import functools
import hashlib
import hmac
import json
import os
import socket
import threading

import h2.connection
import h2.events
import redis

from support import harness
from support.harness import HOST, eventually, run_binary

MAGIC = b"SWAUTH1\n"
GET_TOPOLOGY = "/slotward.control.v1.Control/GetTopology"


def passwords(word):
    return ("--requirepass", word, "--masterauth", word) if word else ()


@functools.cache
def member_key(password):
    return hashlib.pbkdf2_hmac("sha256", password.encode(), b"slotward member authentication 1", 100_000)


def handshake(connection, password):
    """The client's half of member authentication. It goes on whatever the server replies."""
    key = member_key(password)
    nonce = os.urandom(32)
    connection.sendall(MAGIC + nonce)
    theirs = connection.recv(40)[8:]
    connection.sendall(b"\x01" + hmac.digest(key, b"client" + MAGIC + nonce + theirs, "sha256"))
    if connection.recv(1) == b"\x01":
        assert connection.recv(32) == hmac.digest(key, b"server" + MAGIC + nonce + theirs, "sha256")


def grpc_answers(port, method=GET_TOPOLOGY, password=None, tls=None, host=HOST):
    """Whether a call with an empty message gets any response."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        connection = stack.enter_context(socket.create_connection((host, port), 20))
        if tls:
            connection = stack.enter_context(tls.wrap_socket(connection))
        if password:
            handshake(connection, password)
        http = h2.connection.H2Connection()
        http.initiate_connection()
        http.send_headers(1, [(":method", "POST"), (":scheme", "http"), (":authority", host), (":path", method),
                              ("content-type", "application/grpc")])
        http.send_data(1, bytes(5), end_stream=True)
        connection.sendall(http.data_to_send())
        while data := connection.recv(1 << 16):
            if any(isinstance(event, h2.events.ResponseReceived) for event in http.receive_data(data)):
                return True
    return False


class Secured(contextlib.AbstractContextManager):
    """Two masters with a replica each. Without `sentinels` (their options), the sentinels live in the nodes."""

    def __init__(self, folder, password, options=(), sentinels=None, sentinel_count=3):
        self.folder, self.tool_options = folder, []
        self.sentinels = [] if sentinels is None else harness.sentinels(folder, sentinel_count, *sentinels)
        self.joining = ["--cluster-enabled", "yes"]
        if self.sentinels:
            self.joining += ["--sentinels", harness.sentinel_list(self.sentinels)]
        self.nodes = [harness.node(folder, *self.joining, *passwords(password), *options) for _ in range(4)]
        self.processes = self.sentinels + self.nodes
        self.grpc_ports = [one.port + 1000 for one in self.sentinels] or [one.port + 10000 for one in self.nodes]
        self.use(password)

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
        harness.assert_no_panic(self.processes)

    def use(self, password):
        self.password = password
        for node in self.nodes:
            node.client_options["password"] = password

    def start(self):
        for process in self.processes:
            process.start()
        self.tool("create", "--masters", 2, *(node.address for node in self.nodes), through=False)
        return self.wait_healthy()

    def tool(self, *words, status=0, through=True):
        where = ["--cluster", self.nodes[0].address] if through else []
        code, out, err = run_binary("cluster", *words, *where, *self.tool_options,
                                    environment={"REDISCLI_AUTH": self.password or ""})
        assert status in (code, None), out + err
        return out + err

    def status(self):
        return json.loads(self.nodes[0].call("SLOTWARD", "STATUS"))

    def wait_healthy(self):
        def is_healthy():
            status = self.status()
            members = [member for shard in status["shards"] if shard["state"] == "ok" for member in shard["members"]]
            links = [node.info("replication").get("master_link_status", "up") for node in self.nodes]
            return sum(one["promotable"] and one["state"] == "online" for one in members) == 4 and {*links} == {"up"}
        eventually(is_healthy, "a healthy cluster")
        return self

    def wait_enforced(self):
        eventually(lambda: all("must authenticate" in process.log for process in self.processes), "enforcement")
        return self

    def reconnect_replicas(self):
        for node in self.nodes:
            node.call("CLIENT", "KILL", "TYPE", "replica")
        self.wait_healthy()


@contextlib.contextmanager
def writing(cluster, login, pause_s=0.02):
    """Writes to both masters, each time on a new connection with the options `login()`. No request may fail."""
    done, outcomes = threading.Event(), []

    def write():
        while not done.wait(pause_s):
            for node, key in zip(cluster.nodes, ("{b}", "{a}")):
                try:
                    outcomes.append(node.call("SET", key, 1, **login()))
                except redis.RedisError as error:
                    outcomes.append(error)

    def some_more():
        count = len(outcomes)
        eventually(lambda: len(outcomes) > count + 4, "writes")

    (thread := threading.Thread(target=write)).start()
    try:
        some_more()
        yield some_more
        some_more()
    finally:
        done.set()
        thread.join()
    failures = [outcome for outcome in outcomes if outcome is not True]
    assert not failures, failures[:5]
