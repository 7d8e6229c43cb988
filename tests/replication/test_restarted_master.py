"""What survives the restart of a master without sentinels."""

import shutil

from support.harness import HOST, eventually


def test_a_replica_saves_its_keys_before_an_empty_master_replaces_them(start_node):
    """A master without persistence expects no files, so it serves its replicas."""
    master = start_node("--save", "")
    replica = start_node("--replicaof", HOST, master.port)
    master.wait_replicated(1)
    master.call("SET", "precious", "data")
    master.wait_replicated(1)
    master.kill()
    shutil.rmtree(master.folder)
    master.folder.mkdir()
    master.start()
    eventually(lambda: replica.call("DBSIZE") == 0, "the full sync")
    (saved,) = replica.folder.glob("rollback/*.rdb")
    master.kill()
    shutil.copy(saved, master.folder / "dump.rdb")
    assert master.start().call("GET", "precious") == "data"
    eventually(lambda: replica.call("GET", "precious") == "data", "the next full sync")


def test_a_crashed_replica_saves_its_keys_before_a_master_with_old_files_replaces_them(start_node):
    master = start_node()
    replica = start_node("--replicaof", HOST, master.port, "--appendonly", "yes", "--appendfsync", "always")
    master.wait_replicated(1)
    master.call("SAVE")
    master.call("SET", "precious", "data")
    assert master.client().pipeline(transaction=False).set("last", 1).waitaof(0, 1, 0).execute()[1][1] == 1
    master.kill()
    replica.kill()
    master.start().call("SET", "longer", "x" * 1000)
    replica.start()
    eventually(lambda: replica.call("EXISTS", "longer"), "the full sync")
    (saved,) = replica.folder.glob("rollback/*.rdb")
    assert b"precious" in saved.read_bytes()
