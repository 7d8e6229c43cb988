"""Reads through io_uring, and the blocking threads that stand in for it."""

import contextlib
import ctypes
import os
import pathlib

from support import tier
from support.harness import eventually
from support.tier import FILE, KEYS, MIB, QUICK, on_disk, read_command

PTRACE_SEIZE, PTRACE_INTERRUPT, PTRACE_DETACH = 0x4206, 0x4207, 17
WAIT_FOR_THREAD = 0x40000000


@contextlib.contextmanager
def stopped(thread_id):
    """Stops one thread of a child process, as a driver that blocks would."""
    libc = ctypes.CDLL(None, use_errno=True)
    for request in (PTRACE_SEIZE, PTRACE_INTERRUPT):
        assert libc.ptrace(request, thread_id, None, None) == 0, os.strerror(ctypes.get_errno())
    os.waitpid(thread_id, WAIT_FOR_THREAD)
    try:
        yield
    finally:
        libc.ptrace(PTRACE_DETACH, thread_id, None, None)


def ring_threads(node):
    tasks = pathlib.Path(f"/proc/{node.pid}/task").iterdir()
    names = {}
    for task in tasks:
        # A thread may end meanwhile.
        with contextlib.suppress(OSError):
            names[int(task.name)] = (task / "comm").read_text()
    return [thread_id for thread_id, name in names.items() if name == "tier-ring\n"]


def has_io_uring(node):
    return node.info("server")["multiplexing_api"] == "io_uring"


def test_the_ring_reads_small_values_and_leaves_failures_to_the_threads(start_faulty):
    node = start_faulty("--tier-io-uring", "yes", "--io-threads", 2)
    client = tier.fill(node, KEYS)
    tier.check(client, range(KEYS))
    numbers = on_disk(node)
    if has_io_uring(node):
        # This stops only the blocking system calls.
        node.disk.break_down("hung")
    tier.check(client, numbers[:50])
    node.disk.repair()
    eventually(lambda: node.info("memory")["mem_not_counted_for_evict"] < MIB, "the buffers to be released")

    (node.folder / "tier" / f"{FILE}{node.port}").write_bytes(b"")
    client.send_all([read_command(numbers[50])])
    assert node.process.wait(30) == 1 and "is lost" in node.log


def test_a_blocked_ring_delays_no_worker_and_a_hung_disk_is_still_reported(start_faulty):
    node = start_faulty("--tier-io-uring", "yes", "--io-threads", 1, *QUICK)
    client = tier.fill(node, KEYS)
    numbers = on_disk(node)
    threads = ring_threads(node)
    assert threads or not has_io_uring(node)
    with stopped(threads[0]) if threads else contextlib.nullcontext():
        tier.check(client, numbers[:3])
        node.disk.break_down("hung")
        assert client.call(*read_command(numbers[3])).startswith(b"MISCONF")
        assert client.call("EXISTS", f"key:{numbers[3]}") == 1
        node.disk.repair()
    eventually(lambda: client.call(*read_command(numbers[3])) == tier.value(numbers[3]), "the disk to recover")
    tier.check(client, numbers[:200])
