"""What a command says is done survives that everybody is killed; what does not is reported."""

import pathlib
import time
from collections.abc import Iterator

import pytest
import redis

from support import harness
from support.harness import HOST, Group, eventually, run_binary


def slotward(*arguments: object, fails: bool = False) -> str:
    status, out, err = run_binary(*arguments)
    assert (status != 0) == fails, f"{arguments}: {status}\n{out}{err}"
    return out + err


@pytest.fixture
def group(folder: str) -> Iterator[Group]:
    """A master that saves snapshots, its replica, a master with a log, and one sentinel."""
    group = Group(pathlib.Path(folder) / "target", sentinel_count=1)
    group.add_node("--cluster-enabled", "yes")
    group.add_node("--cluster-enabled", "yes", "--appendonly", "yes")
    group.add_node("--cluster-enabled", "yes")
    group.start()
    slotward("cluster", "form", *(node.address for node in group.nodes), "--masters", 2,
             "--sentinels", group.sentinels[0].address)
    yield group
    group.kill()
    harness.assert_no_panic(group.nodes + group.sentinels)


def count(group: Group) -> int:
    return sum(node.call("DBSIZE") for node in group.nodes if node.info("replication")["role"] == "master")


def restart(group: Group) -> str:
    """Kills everybody at once and starts them again. What the sentinels say then."""
    group.kill()
    group.start()
    address = group.sentinels[0].address
    eventually(lambda: all("cluster_state:ok" in node.call("CLUSTER", "INFO") for node in group.nodes), "the cluster")

    def is_up() -> bool:
        lines = slotward("cluster", "status", "--sentinels", address).splitlines()
        return "(" not in "\n".join(line for line in lines if "the loss of" not in line).split("sentinels")[0]

    eventually(is_up, "it")
    return slotward("cluster", "status", "--sentinels", address)


def test_restored_data_survive_a_kill_of_all_processes(group: Group, folder: str, start_node) -> None:
    source = start_node("--enable-debug-command", "yes")
    source.call("DEBUG", "POPULATE", 3000)
    store = pathlib.Path(folder) / "store"
    slotward("backup", store, "--cluster", source.address)
    text = slotward("restore", store, "--cluster", group.nodes[0].address)
    assert "3000 keys were restored. The data are on disk at 3 nodes." in text, text
    status = restart(group)
    assert count(group) == 3000, status
    assert status.count("nothing known to be lost") == 2 and "lost at least" not in status, status

    # What comes afterwards is on no disk, and the sentinels know that it was there.
    client = redis.RedisCluster(HOST, group.nodes[0].port)
    since, remembered = time.time(), group.sentinels[0].folder / "reached"
    written = iter(range(1_000_000))

    def write() -> bool:
        client.set(f"late:{next(written)}", "x" * 100)
        return remembered.stat().st_mtime > since + 0.5

    eventually(write, "the sentinel to write down how far the masters are")
    status = restart(group)
    assert 3000 <= count(group) < 3000 + next(written)
    assert "restarted as a whole" in status or "last failover" in status, status
    assert status.count("lost at least") == 1, f"one of two masters has a log:\n{status}"


def test_nothing_is_dropped_for_a_backup_that_cannot_be_read(folder: str, start_node) -> None:
    node = start_node()
    node.call("SET", "kept", "yes")
    store = pathlib.Path(folder) / "store"
    slotward("backup", store, "--cluster", node.address, "--name", "b")
    file = store / "b/shard-1.rdb"
    intact = file.read_bytes()
    file.write_bytes(intact[:-1] + bytes([intact[-1] ^ 1]))
    text = slotward("restore", store, "--cluster", node.address, "--replace", fails=True)
    assert "shard-1.rdb is damaged" in text, text
    assert node.call("GET", "kept") == "yes"


def test_a_node_that_saves_nothing_is_named(folder: str, start_node) -> None:
    node = start_node("--save", "")
    node.call("SET", "a", 1)
    store = pathlib.Path(folder) / "store"
    slotward("backup", store, "--cluster", node.address)
    text = slotward("restore", store, "--cluster", node.address, "--replace")
    assert f"Not on disk, because `save` and `appendonly` are off: {node.address}" in text, text


def test_flushed_keys_do_not_return_after_a_restart(start_node) -> None:
    node = start_node("--enable-debug-command", "yes")
    node.call("DEBUG", "POPULATE", 1000)
    node.call("SAVE")
    node.call("FLUSHALL")
    node.kill()
    node.start()
    assert node.call("DBSIZE") == 0
