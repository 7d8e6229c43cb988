"""The cluster in a release's archive: its folders, its backups and its export."""

import pathlib
from collections.abc import Sequence

from persistence.released_values import Command, record_replies, run, slotward, write_definitions, write_keys
from support import harness
from support.following import Following
from support.harness import BINARY, HOST, Process, eventually

# The sentinels' log names them, so they are always the same. No other test uses them.
SENTINEL_PORT, NODE_PORTS = 23379, (23001, 23002, 23003)
# A master with snapshots, a master with an AOF, and a replica.
APPENDONLY = ("no", "yes", "yes")


def cluster_of(folder: pathlib.Path, sentinel_port: int, node_options: dict[int, Sequence[object]]) -> harness.Group:
    """One sentinel, and a node for each port. None is started.

    The commands are spelled out, so that the files hold the product's defaults and not those of the harness.
    """
    group = harness.Group(folder, sentinel_count=1)
    group.sentinels[0].folder.rmdir()
    sentinel = f"{HOST}:{sentinel_port}"
    command = [BINARY, "sentinel", "--port", sentinel_port, "--dir", ".", "--bind", HOST, "--peers", sentinel]
    group.sentinels = [Process(command, sentinel_port, folder / "sentinel")]
    for port, options in node_options.items():
        command = [BINARY, "server", "--port", port, "--dir", ".", "--bind", HOST, "--sentinels", sentinel,
                   "--cluster-enabled", "yes", *options]
        group.nodes.append(Process(command, port, folder / f"node-{port}"))
    return group


def processes(folder: pathlib.Path) -> harness.Group:
    options = {port: ["--appendonly", appendonly] for port, appendonly in zip(NODE_PORTS, APPENDONLY, strict=True)}
    return cluster_of(folder, SENTINEL_PORT, options)


def form(group: harness.Group, masters: int) -> None:
    group.start()
    slotward("cluster", "form", *(node.address for node in group.nodes), "--masters", masters,
             "--sentinels", group.sentinels[0].address)
    eventually(group.promotable, "the cluster")


def cut_power(group: harness.Group) -> None:
    """Ends all processes, so that nobody hands over. Every write is on disk before."""
    for node in group.nodes:
        node.call("SAVE")
        if node.info("persistence")["aof_enabled"]:
            eventually(lambda: node.info("persistence")["aof_buffer_length"] == 0, "the AOF to be written")
    for process in group.sentinels + group.nodes:
        process.kill()


def rewrite_aof(node: Process) -> None:
    def is_done() -> bool:
        state = node.info("persistence")
        return not state["aof_rewrite_in_progress"] and not state["aof_rewrite_scheduled"]

    eventually(is_done, "earlier rewrites")
    node.call("BGREWRITEAOF")
    eventually(is_done, "the rewrite")
    assert node.info("persistence")["aof_last_bgrewrite_status"] == "ok"


def write_user_and_setting(first: Process) -> list[Command]:
    """Returns the commands that read them."""
    # The sentinels log the second change as a delta, because more than 1 KiB stays the same.
    first.call("ACL", "SETUSER", "reader", "on", ">secret", "~" + "long-prefix:" * 100 + "*")
    first.call("ACL", "SETUSER", "reader", "+@read")
    slotward("cluster", "config", "--cluster", first.address, "maxmemory-policy=volatile-lru")
    return [["ACL", "GETUSER", "reader"], ["CONFIG", "GET", "maxmemory-policy"]]


def open_and_close_a_slot(source: Process, target: Process) -> None:
    """The sentinels log this with a kind of entry that nothing else here needs."""
    source.call("CLUSTER", "SETSLOT", 0, "MIGRATING", target.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", 0, "STABLE")


def write(folder: pathlib.Path) -> None:
    group = processes(folder)
    form(group, masters=2)
    first, port = group.nodes[0], NODE_PORTS[0]
    open_and_close_a_slot(first, group.nodes[1])
    # This backup begins with an empty cluster, so all of its content is in increments.
    with Following(folder / "continuous-backup", first) as following:
        following.catch_up()
        run(port, ["INCRBY", "number", 7])
        keys = [["GET", "number"], *write_keys(port)]
        shared = write_definitions(port) + write_user_and_setting(first)
        following.catch_up()
        assert following.stop() == 0
    slotward("backup", folder / "backup", "--cluster", first.address)
    slotward("export", folder / "export.jsonl", "--cluster", first.address)
    record_replies(port, folder, keys=keys, shared=shared)
    cut_power(group)
