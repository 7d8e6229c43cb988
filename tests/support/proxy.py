"""Clients of the proxy ports."""

import contextlib
import types

from support import harness
from support.command_table import Client
from support.resp import Error


def with_proxy_ports(group):
    """Gives each node both ports. Call before the start."""
    for node in group.nodes:
        node.proxy_port, node.read_port = harness.free_port(), harness.free_port()
        node.command += ["--proxy-port", str(node.proxy_port), "--proxy-read-port", str(node.read_port)]
    return group


@contextlib.contextmanager
def running(group):
    try:
        with_proxy_ports(group).start()
        if isinstance(group, harness.Cluster):
            addresses = [node.address for node in group.nodes]
            assert harness.run_binary("cluster", "create", "--masters", group.masters, *addresses)[0] == 0
            group.wait_healthy()
        else:
            group.wait_settled()
        yield group
    finally:
        group.kill()
        harness.assert_no_panic(group.sentinels + group.nodes)


def primary(node):
    return Client(types.SimpleNamespace(port=node.proxy_port, call=node.call))


def reader(node):
    return Client(types.SimpleNamespace(port=node.read_port, call=node.call))


def address(connection):
    return "{}:{}".format(*connection.socket.getsockname())


def fails(reply, text):
    return isinstance(reply, Error) and text in reply.decode()
