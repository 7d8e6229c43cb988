"""The values of a module's type in a release's archive.

Later versions read them with their own build of support/probe_module.c. It must therefore keep loading this encoding
of `probeblob`, and keep the commands `P.APPEND` and `P.GET`.
"""

import pathlib

from persistence.released_cluster import rewrite_aof
from persistence.released_values import FAR, Command, record_replies, run
from support.harness import BINARY, HOST, Process
from support.modules import probe

# No other test uses them.
PORTS = {"snapshot": 23041, "aof": 23042}
# A small value is logged whole, and one over 2 KiB by the module's command.
SIZES = {"small": 10, "large": 3000}


def bare_node(folder: pathlib.Path, storage: str) -> Process:
    """A node without the module, not started."""
    command = [BINARY, "server", "--port", PORTS[storage], "--dir", ".", "--bind", HOST,
               "--appendonly", "yes" if storage == "aof" else "no"]
    return Process(command, PORTS[storage], folder / storage)


def with_module(node: Process) -> Process:
    node.command += ["--loadmodule", probe()]
    return node


def append(node: Process, prefix: str, letter: str) -> list[Command]:
    """Appends to a value of each size. Returns the commands that read them."""
    commands = []
    for name, size in SIZES.items():
        run(node.port, ["P.APPEND", prefix + name, letter * size])
        run(node.port, ["PEXPIREAT", prefix + name, FAR])
        commands += [[read, prefix + name] for read in ("P.GET", "TYPE", "PEXPIRETIME")]
    return commands


def write(folder: pathlib.Path) -> None:
    for storage in PORTS:
        node = with_module(bare_node(folder, storage)).start()
        keys = append(node, "unchanged-", "a") + append(node, "changed-", "b")
        # The AOF gets values in its base file, and changes and new values in its increment.
        if storage == "aof":
            rewrite_aof(node)
        append(node, "changed-", "c")
        keys += append(node, "new-", "d")
        record_replies(node.port, node.folder, keys=keys)
        assert node.stop() == 0, node.log
        # The node must have nothing else to load.
        if storage == "aof":
            (node.folder / "dump.rdb").unlink(missing_ok=True)
