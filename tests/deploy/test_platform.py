"""Restrictions of the host: system call filters, and missing addresses."""

import ctypes
import platform
import socket
import struct
import subprocess

import pytest

from support import harness

# setpriority, sched_setaffinity and sched_setattr, of systemd's @resources.
RESOURCES = {"x86_64": (141, 203, 314), "aarch64": (140, 122, 274)}


def kill_on_resource_calls():
    load, jump_if_equal, finish, kill, allow = 0x20, 0x15, 0x06, 0x80000000, 0x7FFF0000
    program = [(load, 0, 0, 0)]
    for number in RESOURCES[platform.machine()]:
        program += [(jump_if_equal, 0, 1, number), (finish, 0, 0, kill)]
    program.append((finish, 0, 0, allow))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in program))
    prctl, no_new_privileges, set_seccomp = ctypes.CDLL(None).prctl, 38, 22
    assert prctl(no_new_privileges, 1, 0, 0, 0) == 0
    assert prctl(set_seccomp, 2, struct.pack("HP", len(program), ctypes.addressof(code)), 0, 0) == 0


@pytest.mark.parametrize("role, command", [("server", "SAVE"), ("sentinel", "PING")])
def test_the_filter_of_debians_redis_unit_does_not_kill(folder, role, command):
    port, http = harness.free_ports(2)
    options = f"--port {port} --http-port {http} --bind 127.0.0.1 --server-cpulist 0".split()
    with subprocess.Popen([harness.BINARY, role, *options], cwd=folder, preexec_fn=kill_on_resource_calls) as process:
        try:
            harness.eventually(lambda: harness.redis_cli("-p", port, command).strip() in ("OK", "PONG"), "a reply")
        finally:
            process.terminate()
    assert process.returncode == 0


def test_a_sentinel_listens_on_the_optional_addresses_that_exist(folder):
    (sentinel,) = harness.sentinels(folder, 1, "--bind", "localhost -127.0.0.2 -192.0.2.1")
    try:
        sentinel.start(wait=False)
        for port in (sentinel.port, sentinel.port + 1000):
            harness.eventually(lambda port=port: socket.create_connection(("127.0.0.2", port)), "a listener").close()
    finally:
        sentinel.kill()
