"""A rolling upgrade of a TLS group without `tls-cluster`, under writes: `make test-upgrade OLD=path`."""

import itertools
import os
import pathlib
import ssl
import threading

import pytest
import redis

from support import harness
from support.harness import eventually
from support.secured import grpc_answers
from support.tls_group import tls_group


def write(group, acknowledged, done):
    """Writes one key after the other to whichever node is the master."""
    clients = [node.client(socket_timeout=5) for node in group.nodes]
    for number, client in enumerate(itertools.cycle(clients)):
        if done.wait(0.002):
            return
        try:
            client.set(f"key{number}", number)
        except (redis.RedisError, OSError):
            continue
        acknowledged.append(number)


@pytest.mark.parametrize("sentinels_first", [True, False])
@pytest.mark.parametrize("password", ["pw", None])
def test_a_tls_group_keeps_its_writes_while_versions_mix(folder, sentinels_first, password):
    group = tls_group(pathlib.Path(folder), password, nodes=2)
    order = group.sentinels + group.nodes if sentinels_first else group.nodes + group.sentinels
    for process in order:
        process.command[0] = os.environ["OLD"]
    for node in group.nodes:
        node.command += ["--appendonly", "yes", "--write-acks", "insync"]
    acknowledged = []
    done = threading.Event()
    writer = threading.Thread(target=write, args=(group, acknowledged, done), daemon=True)
    try:
        group.start().wait_settled()
        writer.start()
        for step, process in enumerate(order):
            process.stop()
            process.command[0] = str(harness.BINARY)
            process.start()
            # The change passes through the sentinels, with every mix of versions.
            eventually(lambda step=step: group.settled().call("ACL", "SETUSER", f"user{step}"), "a new user")
            goal = len(acknowledged) + 50
            eventually(lambda goal=goal: len(acknowledged) > goal, "writes")
        group.wait_settled().kill()
        master = group.wait_settled()
        done.set()
        writer.join()
        assert master.client().mget(f"key{number}" for number in acknowledged) == list(map(str, acknowledged))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.load_cert_chain(master.client_options["ssl_certfile"], master.client_options["ssl_keyfile"])
        # With a password, an answer needs a proof that is bound to the session.
        assert password or all(grpc_answers(sentinel.port + 1000, tls=context) for sentinel in group.sentinels)
        print(f"{len(acknowledged)} acknowledged writes, none lost")
    finally:
        done.set()
        group.kill()
        harness.assert_no_panic(order)
