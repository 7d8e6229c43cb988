"""The copies of the data that are checked after a run. Each function returns a context manager that yields one."""

import contextlib
import json
import shutil

from support import harness

from . import client
from .applications.base import Copy
from .sites import run_tool, wait


@contextlib.contextmanager
def _reading(name, ports, **properties):
    with contextlib.closing(client.Client(lambda: list(ports), greeting=[("READONLY",)])) as reader:
        yield Copy(name, reader, **properties)


def live(run):
    """The masters and replicas of all regions."""
    for site in run.deployment.remaining():
        region = "" if site is run.site else " of the other region"
        owners = site.slot_owners()
        yield _reading(f"the masters{region}", owners, is_current=True)
        if site.layout.replicas:
            shards = site.shards()
            assert all(shard.replicas for shard in shards), "a master has lost its replica after the event"
            replicas = {shard.master.port: shard.replicas[0].port for shard in shards}
            yield _reading(f"the replicas{region}", [replicas[port] for port in owners], is_current=True)


def _new_node(run, name):
    """A node on its own, with room for everything."""
    return run.new_plain_node(run.folder / name.replace(" ", "-"))


@contextlib.contextmanager
def _started(name, nodes, owners, **properties):
    """`nodes` has a node for each port in `owners`."""
    try:
        for node in nodes.values():
            node.start(wait=False)
        for node in nodes.values():
            wait(lambda node=node: not node.alive() or client.info(node.port, "persistence")["loading"] == "0",
                 f"a node to load {name}")
            assert node.alive(), f"a node cannot load {name}: {node.log.strip().splitlines()[-1]}"
        with _reading(name, [nodes[port].port for port in owners], **properties) as copy:
            yield copy
    finally:
        for node in nodes.values():
            node.kill()


def _from_files(run, name, file, is_current, *options):
    nodes = {master.port: _new_node(run, name) for master in run.site.masters()}
    for master in run.site.masters():
        node, source = nodes[master.port], master.folder / file
        node.command += options
        (shutil.copytree if source.is_dir() else shutil.copy)(source, node.folder / file)
    return _started(name, nodes, run.site.slot_owners(), is_current=is_current)


def keep_snapshots(run):
    """Copies the masters' latest snapshots now."""
    return _from_files(run, "a snapshot", "dump.rdb", False)


def files(run):
    """What the masters would restart from. Call it once the application has stopped."""
    if not run.scenario.aof:
        run.save()
        return _from_files(run, "the last snapshot", "dump.rdb", True)
    for master in run.site.masters():
        # A rewrite would replace the files while they are copied.
        client.ask(master.port, "CONFIG", "SET", "auto-aof-rewrite-percentage", 0)
        idle = {"aof_rewrite_in_progress": "0", "aof_buffer_length": "0"}
        wait(lambda master=master, idle=idle: idle.items() <= client.info(master.port, "persistence").items(),
             "the AOF to be written")
    return _from_files(run, "the AOF", "appendonlydir", True, "--appendonly", "yes")


@contextlib.contextmanager
def _filled_by_tool(run, name, *arguments, **properties):
    node = _new_node(run, name)
    with _started(name, {0: node}, client.one_server(0), is_current=False, **properties) as copy:
        run_tool(*arguments, "--cluster", node.address)
        yield copy


def restored_backup(run, store):
    return _filled_by_tool(run, "a backup", "restore", store)


def imported_file(run, file):
    return _filled_by_tool(run, "an export", "import", file, is_atomic=False)


def _replay(run, paths):
    """Only a full deployment may refuse the files, or writes in them. It then leaves each transaction out whole."""
    status, output, errors = harness.run_binary("cluster", "rollback", "--json", "--replay", *paths,
                                                "--cluster", run.site.addresses(), *run.deployment.key_options)
    if run.scenario.full and "--allow-eviction" in errors:
        return
    assert output.startswith("{"), f"a rollback file cannot be replayed: {errors.strip()[-300:]}"
    summary = json.loads(output)
    failures = [message for message in summary["messages"] if message.startswith("Failed")]
    assert status == 0 or (run.scenario.full and failures and all("OOM" in message for message in failures)), (
        f"a rollback file's replay has failed: {(failures or [errors.strip()])[0][-300:]}")
    left_out = sum(summary[reason] for reason in ("failed", "expired", "duplicates", "slot_moves", "stream_state"))
    assert summary["applied"] + left_out == summary["total"], f"a rollback file's replay has skipped writes: {summary}"


def with_rollback_files(run):
    """The masters, once the lost writes are replayed. This changes the data, so it comes last."""
    for site in run.deployment.remaining():
        for node in site.nodes:
            names = [file["name"] for file in json.loads(client.ask(node.port, "SLOTWARD", "ROLLBACK", "LIST"))]
            if paths := [node.folder / "rollback" / name for name in names if name.endswith(".aof")]:
                _replay(run, paths)
                yield _reading("the masters after a rollback file's replay", run.site.slot_owners(), is_current=False)
