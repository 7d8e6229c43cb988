"""A pytest plugin: keeps parallel tests from slowing each other down, and from taking each other's ports."""

import ctypes
import fcntl
import os
import socket
import struct

import pytest

from support.selection import is_long_suite

CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def pytest_configure(config):
    # Linux divides CPU time equally among sessions. In a shared one, a busy test would starve the low-priority
    # threads of another test's servers. The first worker stays, so that the build's low-priority jobs yield to it.
    if hasattr(config, "workerinput") and config.workerinput["workerid"] != "gw0":
        os.setsid()


def pytest_addoption(parser):
    parser.addoption("--host-network", action="store_true", help="do not run the tests in a network namespace")


def enter_private_network():
    """Moves this thread, and the threads and processes that it starts, to a network with only loopback.

    Does nothing if the host forbids that. Ports are then divided among the workers by `harness.free_port`.
    """
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as host:
        if libc.unshare(CLONE_NEWNET) != 0:
            return
        try:
            with socket.socket() as control:
                fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
        except OSError:
            # A container may grant CAP_SYS_ADMIN without CAP_NET_ADMIN.
            if libc.setns(host.fileno(), CLONE_NEWNET) != 0:
                raise


# This thread goes on to run the tests. The only older one is xdist's, which uses pipes.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_finish(session):
    # Long suites install packages, or reach the host's containers.
    if not session.config.option.host_network and not any(map(is_long_suite, session.items)):
        enter_private_network()
