"""The data tools lose, leak and omit nothing unless an option asks for it."""

import concurrent.futures
import json
import pathlib
import random
import shutil

from persistence.released_encrypted import AGE_IDENTITY, AGE_RECIPIENT
from support.command_table import Client
from support.encryption import KeyFile
from support.harness import Group, eventually, run_binary


def tool(*words, status=0, **options):
    actual, out, error = run_binary(*words, **options)
    assert actual == status, out + error
    return out + error


def back_up(store, node, name, *options, status=0):
    return tool("backup", store, "--cluster", node.address, "--name", name, *options, status=status)


def names(store):
    return {path.name for path in store.iterdir()}


def test_servers_that_share_a_store_keep_their_own_backups(start_node, tmp_path):
    orders, cache = start_node(), start_node()
    back_up(tmp_path, orders, "orders-1")
    back_up(tmp_path, cache, "cache-1")
    cache.stop()
    cache.start()
    assert "orders-1" not in back_up(tmp_path, cache, "cache-2", "--keep", 1, "--dry-run")
    back_up(tmp_path, cache, "cache-2", "--keep", 1)
    assert names(tmp_path) == {"orders-1", "cache-2"}

    restore = ("restore", tmp_path, "--cluster", cache.address)
    refusal = tool(*restore, status=1)
    assert "--name orders-1" in refusal and "--name cache-2" in refusal
    tool(*restore, "--name", "orders-1")
    back_up(tmp_path, cache, "cache-3", "--keep", 1)
    assert names(tmp_path) == {"orders-1", "cache-3"}
    back_up(tmp_path, start_node(), "payroll-1")
    assert "no complete backup named typo" in back_up(tmp_path, cache, "cache-4", "--adopt", "typo", status=1)
    back_up(tmp_path, cache, "cache-4", "--keep", 1, "--adopt", "orders-1")
    assert names(tmp_path) == {"payroll-1", "cache-4"}


def test_a_copy_of_a_data_directory_is_another_server(start_node, tmp_path):
    node = start_node()
    back_up(tmp_path, node, "original")
    node.stop()
    shutil.copytree(node.folder.rename(f"{node.folder}.original"), node.folder)
    back_up(tmp_path, node.start(), "copy", "--keep", 1)
    assert names(tmp_path) == {"original", "copy"}


def test_a_promoted_replica_owns_only_the_backups_from_before(start_node, tmp_path):
    master = start_node()
    replica = start_node("--replicaof", *master.address.split(":"))
    master.wait_replicated(1)
    back_up(tmp_path, master, "shared")
    replica.call("REPLICAOF", "NO", "ONE")
    back_up(tmp_path, master, "master")
    back_up(tmp_path, replica, "replica", "--keep", 1)
    assert names(tmp_path) == {"master", "replica"}


def test_a_group_keeps_its_identity_on_new_machines(folder, tmp_path):
    group = Group(pathlib.Path(folder), sentinel_count=1)
    old, other = group.add_node(), group.add_node("--shard-name", "other")
    try:
        eventually(group.start().promotable, "both groups")
        back_up(tmp_path, other, "other")
        back_up(tmp_path, old, "old")
        new = group.add_node().start()
        eventually(lambda: group.promotable() and old.info("replication")["connected_slaves"], "the replica")
        old.kill()
        eventually(lambda: new.call("SET", "k", 1), "the failover")
        back_up(tmp_path, new, "new", "--keep", 1)
    finally:
        group.kill()
    assert names(tmp_path) == {"other", "new"}


def test_backups_without_an_identity_are_restored_but_not_pruned(start_node, tmp_path):
    node = start_node()
    back_up(tmp_path, node, "old")
    path = tmp_path / "old/manifest.json"
    manifest = json.loads(path.read_text())
    manifest.pop("origin", None)
    manifest["shards"][0]["history"] = "0" * 40
    path.write_text(json.dumps(manifest))
    back_up(tmp_path, node, "new", "--keep", 1)
    assert names(tmp_path) == {"old", "new"}
    assert "Restoring new" in tool("restore", tmp_path, "--cluster", node.address)


def test_encrypted_data_becomes_plaintext_only_on_request(start_node, tmp_path):
    keys, store = KeyFile(tmp_path), tmp_path / "store"
    source, plain = start_node(*keys.options), start_node()
    source.call("SET", "k", 1)
    source.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
    assert "--recipient" in back_up(store, source, "b", status=1)
    back_up(store, source, "b", "--recipient", AGE_RECIPIENT)
    identity = {"BACKUP_IDENTITY": AGE_IDENTITY}
    for words in [
        ("backup", tmp_path / "plain", "--cluster", source.address),
        ("export", "--cluster", source.address, "--user", "reader", "--pass", "secret"),
        ("migrate", "--from", source.address, "--to", plain.address, "--dry-run", "--scratch", tmp_path),
        ("restore", store, "--cluster", plain.address),
        ("restore", store, "--folders", tmp_path / "restored"),
    ]:
        assert "--allow-plaintext" in tool(*words, status=1, environment=identity)
        tool(*words, "--allow-plaintext", environment=identity)
    shutil.rmtree(tmp_path / "restored")
    tool("restore", store, "--folders", tmp_path / "restored", *keys.options, environment=identity)


def test_a_backup_omits_only_what_it_is_told_to(start_node, tmp_path):
    node = start_node()
    node.call("ACL", "SETUSER", "default", "-acl|list", "-slotward|export")
    assert "--skip-users" in back_up(tmp_path, node, "b", status=1)
    assert "--skip-settings" in back_up(tmp_path, node, "b", "--skip-users", status=1)
    assert not names(tmp_path)
    back_up(tmp_path, node, "b", "--skip-users", "--skip-settings")


def test_restored_users_survive_a_restart_without_sentinels(start_node, tmp_path):
    (users := tmp_path / "users.acl").touch()
    source, target = start_node(), start_node("--aclfile", users)
    source.call("ACL", "SETUSER", "app", "on", ">secret")
    back_up(tmp_path / "store", source, "b")
    tool("restore", tmp_path / "store", "--cluster", target.address, "--users")
    target.kill()
    assert "app" in target.start().call("ACL", "USERS")


def test_part_of_an_export_is_not_taken_for_all_of_it(start_node, tmp_path):
    node, path = start_node(), tmp_path / "keys.jsonl"
    node.call("MSET", "a", 1, "b", 2)
    whole = run_binary("export", "--cluster", node.address)[1]
    part = "".join(whole.splitlines(keepends=True)[:-1])
    node.call("FLUSHALL")
    path.write_text(part)
    assert "nothing was imported" in tool("import", path, "--cluster", node.address, status=1)
    assert node.call("DBSIZE") == 0
    for text, status in [("", 1), (part, 1), (part + whole, 1), (whole + whole, 0)]:
        tool("import", "-", "--cluster", node.address, input=text, status=status)


def test_a_key_is_deleted_only_while_it_has_the_selected_type(start_node):
    node, count = start_node(), 10_000
    client, converted = Client(node), []
    client.check("MSET", *(word for number in range(count) for word in (number, 1)))
    waiting = random.Random(1).sample(range(count), count)
    convert = "for _, key in ipairs(KEYS) do redis.call('DEL', key) redis.call('SADD', key, 1) end"
    with concurrent.futures.ThreadPoolExecutor() as pool:
        deletion = pool.submit(tool, "delete", "*", "--type", "string", "--yes", "--cluster", node.address)
        while waiting and not deletion.done():
            converted += [waiting.pop() for _ in range(10)]
            client.check("EVAL", convert, 10, *converted[-10:])
        deletion.result()
    assert client.check("DBSIZE") == len(converted)
