"""Fills a node and reads its memory usage."""

from pathlib import Path

from support.resp import Connection, Error

MIB = 1 << 20
CACHE = ("--save", "", "--maxmemory-policy", "allkeys-lru")
DEFRAG = ("activedefrag", "yes", "active-defrag-ignore-bytes", 1, "active-defrag-threshold-lower", 0,
          "active-defrag-cycle-min", 90, "active-defrag-max-scan-fields", 50)


def run_all(node, commands):
    """Pipelines the commands, none of which may fail."""
    connection, commands = Connection(node.port, timeout=120), list(commands)
    for start in range(0, len(commands), 200):
        batch = commands[start:start + 200]
        connection.send_all(batch)
        errors = [reply for reply in (connection.read() for _ in batch) if isinstance(reply, Error)]
        assert not errors, errors[0]
    connection.close()


def used(node):
    return node.info("memory")["used_memory"]


def status_bytes(node, name="RssAnon"):
    lines = Path(f"/proc/{node.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(name)) << 10


def peak_bytes(node):
    """The peak of resident memory without the program's code, whose size depends on the build."""
    return status_bytes(node, "VmHWM") - status_bytes(node, "RssFile")
