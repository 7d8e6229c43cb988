"""What each released version has stored opens whole: data folders, the sentinels' log, backups, exports, regions."""

import json
import pathlib
import re
import shutil
import tarfile
from collections.abc import Callable, Iterator

import pytest

from persistence import released_active, released_encrypted, released_grown, released_modules, released_regions
from persistence.released import FOLDER
from persistence.released_cluster import NODE_PORTS, processes
from persistence.released_regions import JOURNALS, append, start, status, tool, wait_following, wait_journals
from persistence.released_values import TAGS, ask, recorded_replies, slotward
from persistence.test_encryption import refusal
from support import harness
from support.certificates import Authority
from support.encryption import PLAINTEXT, KeyFile, assert_encrypted
from support.harness import ROOT, eventually

VERSIONS = re.findall(r"^## (\d+\.\d+\.\d+)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)

Regions = tuple[harness.Group, harness.Group]


def since(*first: int) -> pytest.MarkDecorator:
    """Chooses by version and not by content, so that an archive which lacks a part fails."""
    chosen = [version for version in VERSIONS if tuple(map(int, version.split("."))) >= first]
    return pytest.mark.parametrize("version", chosen)


every_release, since_0_3, since_0_4, since_0_5 = since(0, 1), since(0, 3), since(0, 4), since(0, 5)


@pytest.fixture
def stored(version: str, tmp_path: pathlib.Path) -> pathlib.Path:
    with tarfile.open(FOLDER / f"{version}.tar.gz") as archive:
        # Debian 12's Python has no extraction filters, and ignores the attribute.
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    return tmp_path


@pytest.fixture
def regions(stored: pathlib.Path) -> Iterator[Regions]:
    """The primary east and its follower west, not started."""
    east, west = released_regions.processes(stored / "regions", Authority(stored / "authority"))
    yield east, west
    for region in (east, west):
        region.kill()
    harness.assert_no_panic(east.nodes + east.sentinels + west.nodes + west.sentinels)


def rollback_files(stored: pathlib.Path) -> list[pathlib.Path]:
    files = list(stored.glob("regions/west/node-*/rollback/*.aof"))
    assert files
    return files


def assert_same(port: int, stored: pathlib.Path, part: str) -> None:
    replies = recorded_replies(stored, part)
    assert replies
    for command, reply in replies:
        eventually(lambda: ask(port, command) == reply, f"{command} to give {reply!r}")


def assert_same_state(region: harness.Group) -> None:
    """The role, the term, the peer and the rest. Later versions may add fields."""
    archived = json.loads((region.folder.parent / "states.json").read_text())[region.folder.name]
    state = eventually(lambda: status(region)["region"], f"the role of {region.folder.name}")
    assert {field: state[field] for field in archived} == archived


def encrypt_in_place(group: harness.Group, keys: KeyFile) -> None:
    """Stops the group. It can then start only if none of its files is plaintext."""
    keys.write(keys.lines[0], PLAINTEXT)
    slotward("cluster", "rekey", "--cluster", group.nodes[0].address, "--set-key-file", keys.path)
    keys.keep_first()
    for process in group.nodes + group.sentinels:
        process.command += keys.options
    group.kill()
    assert_encrypted(group.nodes + group.sentinels)


@every_release
def test_a_cluster_goes_on_in_its_folders_and_is_encrypted_in_place(stored: pathlib.Path) -> None:
    group = processes(stored)
    try:
        eventually(group.start().promotable, "the cluster")
        assert_same(NODE_PORTS[0], stored, "keys")
        assert_same(NODE_PORTS[0], stored, "shared")
        encrypt_in_place(group, KeyFile(stored))
        eventually(group.start().promotable, "the encrypted cluster")
        assert_same(NODE_PORTS[0], stored, "keys")
        assert_same(NODE_PORTS[0], stored, "shared")
        assert ask(NODE_PORTS[0], ["INCR", "number"]) == "8\n"
    finally:
        group.kill()
    harness.assert_no_panic(group.nodes + group.sentinels)


@every_release
def test_a_backup_is_restored(stored: pathlib.Path, small_cluster: harness.Cluster) -> None:
    slotward("check", "backup", stored / "backup")
    slotward("restore", stored / "backup", "--cluster", small_cluster.nodes[0].address)
    assert_same(small_cluster.nodes[0].port, stored, "keys")
    for command, reply in recorded_replies(stored, "shared"):
        if command[0] in ("FUNCTION", "FT.SEARCH"):
            eventually(lambda: ask(small_cluster.nodes[0].port, command) == reply, f"{command} to give {reply!r}")


@since_0_3
@pytest.mark.parametrize("name", ["backup", "continuous-backup"])
def test_a_backup_restores_users_and_settings_too(stored: pathlib.Path, start_node: Callable, name: str) -> None:
    node = start_node()
    slotward("restore", stored / name, "--cluster", node.address, "--users", "--settings")
    assert_same(node.port, stored, "keys")
    assert_same(node.port, stored, "shared")


@since_0_3
def test_an_export_is_imported(stored: pathlib.Path, start_node: Callable) -> None:
    node = start_node()
    slotward("import", stored / "export.jsonl", "--cluster", node.address)
    assert_same(node.port, stored, "keys")


@since_0_3
def test_a_follower_keeps_its_role_and_files_without_its_primary(stored: pathlib.Path, regions: Regions) -> None:
    _, west = regions
    port = west.nodes[0].port
    rollback_names = [file.name for file in rollback_files(stored)]
    start(west)
    assert_same_state(west)
    assert_same(port, stored / "regions", "keys")
    assert_same(port, stored / "regions", "shared")
    wait_journals(west, "first", "crossed")
    for key in JOURNALS:
        reply = ask(port, ["RPUSH", key, "refused"])
        assert reply.startswith("READONLY") and "east" in reply, reply
    for node in west.nodes:
        eventually(lambda: node.info("regions")["region_log_bytes"], f"the region log of {node.address}")
    listing = tool(west, "rollback")
    assert all(name in listing for name in rollback_names), listing

    encrypt_in_place(west, KeyFile(stored))
    start(west)
    assert_same_state(west)
    wait_journals(west, "first", "crossed")
    assert "lost" in tool(west, "rollback", "--show", rollback_names[0])


@since_0_3
def test_a_follower_resumes_without_a_copy_and_takes_over(stored: pathlib.Path, regions: Regions) -> None:
    east, west = regions
    start(east, west)
    assert_same_state(east)
    append(east, "new")
    journal = ["first", "crossed", "indexed", "last", "new"]
    wait_journals(west, *journal)
    wait_following(west)

    assert "No write was lost" in tool(west, "switch")
    append(west, "switched")
    wait_journals(east, *journal, "switched")
    assert ask(east.nodes[0].port, ["RPUSH", JOURNALS[0], "refused"]).startswith("READONLY")
    for region in (east, west):
        assert_same(region.nodes[0].port, stored / "regions", "keys")
        assert_same(region.nodes[0].port, stored / "regions", "shared")
        for node in region.nodes:
            assert node.info("regions")["region_slots_copied"] == 0, f"{node.address} needed a copy"


@since_0_3
def test_rollback_files_are_replayed(stored: pathlib.Path, start_node: Callable, tmp_path: pathlib.Path) -> None:
    node, files = start_node(), rollback_files(stored)
    # The marks in the files let a write run only once, however many files have it.
    copies = [shutil.copy(file, tmp_path) for file in files]
    slotward("cluster", "rollback", "--cluster", node.address, "--replay", *files, *copies)
    for key in JOURNALS:
        assert node.call("LRANGE", key, 0, -1) == ["lost"]


@since_0_4
def test_active_regions_merge_their_unsent_changes_without_a_copy(stored: pathlib.Path) -> None:
    east, west = released_active.processes(stored / "active", Authority(stored / "authority"))
    try:
        start(east, west)
        released_active.wait_settled(east, west)
        for region in (east, west):
            assert_same(region.nodes[0].port, stored / "active", "merged")
        for region in (east, west):
            released_active.wait_writable(region)
            region.nodes[0].call("INCRBY", "counter-base", 1000)
        for region in (east, west):
            eventually(lambda: region.nodes[0].call("GET", "counter-base") == "2111", "the new increments to cross")
        released_active.wait_settled(east, west)
        tool(east, "verify")
        for region in (east, west):
            assert region.nodes[0].info("regions")["region_slots_copied"] == 0, f"{region.folder.name} needed a copy"
    finally:
        east.kill()
        west.kill()
    harness.assert_no_panic(east.nodes + east.sentinels + west.nodes + west.sentinels)


@since_0_4
def test_an_encrypted_cluster_opens_only_with_its_key(stored: pathlib.Path) -> None:
    keys = KeyFile(stored)
    group = released_encrypted.processes(stored / "encrypted", keys)
    port = group.nodes[0].port
    try:
        for process in group.nodes + group.sentinels:
            assert "is encrypted with key" in refusal(process)
        keys.write(released_encrypted.KEY)
        eventually(group.start().promotable, "the cluster")
        assert_same(port, stored / "encrypted", "keys")
        assert_same(port, stored / "encrypted", "shared")
        for tag in TAGS:
            assert ask(port, ["INCR", "number" + tag]) == "8\n"
    finally:
        group.kill()
    assert_encrypted(group.nodes + group.sentinels)
    harness.assert_no_panic(group.nodes + group.sentinels)


@since_0_4
def test_an_encrypted_backup_is_restored_only_with_its_key(stored: pathlib.Path, start_node: Callable) -> None:
    node, identity = start_node(), stored / "identity"
    restore = ("restore", stored / "encrypted/backup", "--cluster", node.address, "--users", "--settings")
    exit_status, _, error = harness.run_binary(*restore)
    assert exit_status != 0 and "--identity" in error, error
    identity.write_text(released_encrypted.AGE_IDENTITY + "\n")
    slotward(*restore, "--identity", identity, "--allow-plaintext")
    assert_same(node.port, stored / "encrypted", "keys")
    assert_same(node.port, stored / "encrypted", "shared")


@since_0_4
@pytest.mark.parametrize("storage", released_modules.PORTS)
def test_values_of_a_module_load_only_with_the_module(stored: pathlib.Path, storage: str) -> None:
    node = released_modules.bare_node(stored / "modules", storage)
    try:
        assert "probeblob" in refusal(node)
        released_modules.with_module(node).start()
        assert_same(node.port, node.folder, "keys")
    finally:
        node.kill()
    harness.assert_no_panic([node])


@since_0_5
def test_a_grown_cluster_keeps_its_vector_graphs_and_filters(stored: pathlib.Path) -> None:
    group = released_grown.processes(stored / "grown")
    try:
        group.start()
        assert_same(group.nodes[0].port, stored / "grown", "keys")
        for node in group.nodes:
            eventually(lambda: re.search(r"restored the vector graph.*unlinked_vectors=0", node.log), "the saved graph")
    finally:
        group.kill()
    harness.assert_no_panic(group.nodes + group.sentinels)


@since_0_5
def test_a_backup_that_adds_a_shard_is_restored(stored: pathlib.Path, start_node: Callable) -> None:
    node = start_node()
    slotward("check", "backup", stored / "grown/backup")
    slotward("restore", stored / "grown/backup", "--cluster", node.address)
    assert_same(node.port, stored / "grown", "keys")
