"""What survives the restart of a master without sentinels."""

import shutil

from support.harness import HOST, eventually


def test_a_replica_saves_its_keys_before_an_empty_master_replaces_them(start_node):
    master = start_node()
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
