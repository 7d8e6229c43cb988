"""A restore brings back the whole cluster, or changes nothing and says why."""

import json
import re
import subprocess
import time

import pytest
import redis

from support import harness
from support.command_table import DEBUG, Client, split
from support.following import Following, utc
from support.harness import HOST, eventually
from support.values import SLOT, VOLATILE_FIELDS, answers, fill, fill_megabytes
from tools.test_backup import Journal, keys_of, slotward

LIBRARY = "#!lua name=kept\nredis.register_function('f', function() return 1 end)"
DEFINITIONS = [
    "FT.CREATE cars PREFIX 1 car: SKIPINITIALSCAN STOPWORDS 1 the SCHEMA title TEXT WEIGHT 2 year NUMERIC SORTABLE",
    "FT.CREATE docs ON JSON PREFIX 1 doc: SCHEMA $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    "FT.ALIASADD shop cars", "FT.SYNUPDATE cars g auto car", "FT.DICTADD words roadster",
    "ACL SETUSER app on >pw ~app:* +@read (~other:* +set)", "SLOTWARD SETTINGS SET slowlog-max-len 77",
]
QUERIES = [
    "FT._LIST", "FT.SEARCH shop auto SORTBY year LIMIT 0 99", "FT.AGGREGATE cars * GROUPBY 0 REDUCE SUM 1 @year",
    "FT.SEARCH docs '*=>[KNN 3 @v $q AS d]' PARAMS 2 q AAAA SORTBY d NOCONTENT DIALECT 2", "FT.SYNDUMP cars",
    "FT.DICTDUMP words", "FUNCTION LIST WITHCODE", "ACL GETUSER app", "CONFIG GET slowlog-max-len",
]


class Masters(list):
    def __init__(self, start_node, count):
        super().__init__(start_node("--cluster-enabled", "yes", *DEBUG) for _ in range(count))
        self.where = ("--cluster", self[0].address)
        slotward("cluster", "create", "--masters", count, *(node.address for node in self))

    def client(self):
        return redis.RedisCluster(HOST, self[0].port, decode_responses=True)


def documented_user(nodes, name):
    """Creates the user of docs/operate/backup.md. Returns the options to log in as it."""
    page = (harness.ROOT / "docs/operate/backup.md").read_text()
    Client(nodes[0]).check(*re.search(rf"^ACL SETUSER {name} .*(\n  .*)*", page, re.M)[0].split())
    eventually(lambda: all(name in node.call("ACL", "USERS") for node in nodes), "all nodes to have the user")
    return "--user", name, "--pass", "PASSWORD"


def keygen(path):
    subprocess.run(["age-keygen", "-o", path], check=True, capture_output=True)
    return re.search(r"age1\w+", path.read_text())[0]


def ask(node, lines=QUERIES):
    client = Client(node)
    return [client.check(*split(line)) for line in lines]


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_everything_returns_in_another_layout(start_node, tmp_path, is_encrypted):
    source, target, store = Masters(start_node, 2), Masters(start_node, 3), tmp_path / "store"
    encrypt = ("--recipient", keygen(tmp_path / "key")) if is_encrypted else ()
    decrypt = ("--identity", tmp_path / "key") if is_encrypted else ()
    reads, client = fill(Client(source[0])), source.client()
    Client(source[0]).pipeline([read.words for read in reads if read.row.name == "pfcount"])
    with Following(store, source[0], *encrypt, *documented_user(source, "backup")) as following:
        following.catch_up()
        ask(source[0], DEFINITIONS)
        source[0].call("FUNCTION", "LOAD", LIBRARY)
        for n in range(30):
            client.hset(f"car:{n}", mapping={"title": "the red car", "year": n})
            client.json().set(f"doc:{n}", "$", {"v": [n]})
        before, found = list(answers(source[0], reads, VOLATILE_FIELDS)), ask(source[0])
        source[0].call("CONFIG", "SET", "slot-migration-bytes-per-second", "100kb")
        source[0].call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, SLOT, "NODE", source[1].call("CLUSTER", "MYID"))
        during = following.catch_up()
        assert "migrating" in str(source[0].call("CLUSTER", "GETSLOTMIGRATIONS"))
        source[0].call("CONFIG", "SET", "slot-migration-bytes-per-second", 0)
        eventually(lambda: source[1].call("EXISTS", "{b}large:raw"), "the move")
        after = following.catch_up()
        ask(source[0], ["FT.DROPINDEX cars DD", "ACL DELUSER app", "FUNCTION FLUSH"])
        assert following.stop() == 0 and "Warning" not in following.output
    slotward("check", "backup", store, *decrypt)
    restore = ("restore", store, *target.where, *decrypt, *documented_user(target, "restore"), "--replace")
    for second in (during, after):
        text = slotward(*restore, "--users", "--settings", "--to-time", utc(second))
        assert "Not restored: user default" in text and "Warning" not in text, text
        assert list(answers(target[0], reads, VOLATILE_FIELDS)) == before
        eventually(lambda: ask(target[2]) == found, "the same answers")
    assert "Not restored: users (--users" in slotward(*restore) and target[0].call("FT._LIST") == ["docs"]
    assert not any(Client(node).check("ACL", "LOG") for node in source + target)
    slotward("restore", store, "--folders", tmp_path / "one", *decrypt, "--to-time", utc(after))
    alone = start_node("--dir", tmp_path / "one")

    def has_the_same_answers():
        assert ask(alone, QUERIES[:-2]) == found[:-2]
        return True

    eventually(has_the_same_answers, "the same answers of one node")
    assert any(b"roadster" in path.read_bytes() for path in store.glob("*/*")) != is_encrypted


@pytest.mark.parametrize("way", ["whole", "key by key"])
def test_every_second_of_a_reshard_under_writes(start_node, tmp_path, way):
    source, target = Masters(start_node, 2), start_node()
    ids = [node.call("CLUSTER", "MYID") for node in source]
    with Journal(source, writers=1, pause_s=0.002) as journal, Following(tmp_path, source[0]) as following:
        first, moves = following.catch_up(), 0
        # At least there and back, however long a move takes.
        while moves < 2 or time.time() < first + 5:
            moves += 1
            turn = moves % 2
            if way == "whole":
                slotward("cluster", "reshard", *source.where, "--to", ids[turn], "--slots", 3000)
            else:
                words = f"--cluster-from {ids[1 - turn]} --cluster-to {ids[turn]} --cluster-slots 40 --cluster-yes"
                subprocess.run(["redis-cli", "--cluster", "reshard", source[0].address, *words.split()],
                               capture_output=True, check=False)
        last = following.catch_up()
        assert following.stop() == 0 and "Warning" not in following.output and "DEL of" not in following.output
    increments = [json.loads(path.read_text()) for path in tmp_path.glob("*/0*.json")]
    assert sum(len(one["shards"][0].get("claims", [])) for one in increments) > 1
    # On a busy machine the moves take much longer; about ten restores are enough.
    for second in range(first, last + 1, max(1, (last - first) // 8)):
        slotward("restore", tmp_path, "--cluster", target.address, "--replace", "--to-time", utc(second))
        journal.check_second(keys_of(target.client()), second)


def test_the_owners_values_count_inside_a_move(start_node, tmp_path):
    source, target = Masters(start_node, 2), start_node()
    source[1].call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", source[0].call("CLUSTER", "MYID"))
    source[0].call("MSET", "{b}both", "owner", "{b}moved", "owner")
    source[0].call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", source[1].call("CLUSTER", "MYID"))
    source[0].call("MIGRATE", HOST, source[1].port, "{b}moved", 0, 9000)
    Client(source[1]).pipeline([["ASKING"], ["SET", "{b}both", "stale"]])
    slotward("backup", tmp_path, *source.where)
    slotward("restore", tmp_path, "--cluster", target.address)
    assert target.call("MGET", "{b}both", "{b}moved") == ["owner", "owner"]
    assert "migrating a slot" in slotward("restore", tmp_path, *source.where, "--replace", fails=True)
    source[0].kill()
    assert "older data" in slotward("restore", tmp_path, "--folders", source[0].folder, "--replace", fails=True)


def test_every_second_while_a_shard_is_added_and_the_first_is_removed(start_node, tmp_path):
    source, new, target = Masters(start_node, 2), start_node("--cluster-enabled", "yes"), start_node()
    user = documented_user(source, "backup")
    with Following(tmp_path, source[0], *user) as following:
        with Journal(source, writers=1, pause_s=0.002) as journal:
            first = following.catch_up()
            slotward("cluster", "add", new.address, "--master", *source.where)
            slotward("cluster", "rebalance", "--weight", f"{source[0].address}=0", *source.where)
            journal.wait(20)
        slotward("cluster", "remove", source[0].address, "--cluster", source[1].address)
        source[0].kill()
        last = following.catch_up()
        assert following.stop() == 0 and "starting a new backup" not in following.output
    assert new.call("DBSIZE")
    for second in {*range(first, last, max(1, (last - first) // 4)), last}:
        slotward("restore", tmp_path, "--cluster", target.address, "--replace", "--to-time", utc(second))
        journal.check_second(keys_of(target.client()), second)
    slotward("check", "backup", tmp_path, "--quick")


def test_a_backup_leaves_the_pause_of_another_client(start_node, tmp_path):
    node = start_node()
    node.call("CLIENT", "PAUSE", 300_000, "WRITE")
    slotward("backup", tmp_path, "--cluster", node.address)
    assert node.info("clients")["paused_actions"] == "write"


def test_following_outlasts_two_failovers_between_its_polls(replicated_cluster, tmp_path):
    cluster = replicated_cluster

    def set_user(*rules):
        cluster.master_of("a").call("ACL", "SETUSER", "backup", *rules)
        wanted = cluster.master_of("a").call("ACL", "LIST")
        eventually(lambda: all(node.call("ACL", "LIST") == wanted for node in cluster.nodes), "the user")

    def links():
        return {(node.port, client["id"]) for node in cluster.nodes
                for client in node.client().client_list("replica") if client["user"] == "backup"}

    set_user("on", ">secret", "~*", "+@all")
    with Following(tmp_path, cluster.nodes[0], "--user", "backup", "--pass", "secret") as following:
        following.catch_up()
        # Without the topology, the backup cannot poll the masters. It still follows their logs.
        set_user("-cluster|nodes")
        for _ in range(2):
            before = links()
            slotward("cluster", "failover", cluster.master_of("a").address, "--cluster", cluster.nodes[0].address)
            eventually(lambda: links() - before, "the backup to continue with the new replication id")
            cluster.wait_healthy()
        set_user("+cluster|nodes")
        following.catch_up()
        assert "starting a new backup" not in following.output


def test_following_outlasts_a_new_password_and_a_restart(start_node, tmp_path):
    node, store, password = start_node("--requirepass", "old", "--save", ""), tmp_path / "store", tmp_path / "password"
    password.write_text("old\r\n")
    with Following(store, node, "--pass-file", password, "--keep", "1") as following:
        following.catch_up()
        node.call("CONFIG", "SET", "requirepass", "new", password="old")
        following.catch_up()
        password.write_text("new\n")
        node.call("CLIENT", "KILL", "USER", "default", password="new")
        node.call("SET", "k", "v", password="new")
        second = following.catch_up()
        assert "Warning" not in following.output
        node.stop()
        node.start().client_options["password"] = "old"
        assert node.info("persistence")["slotward_last_backup_time"] >= second - 1
        password.write_text("old\n")
        following.catch_up()
    assert "1 keys" in slotward("restore", store, "--folders", tmp_path / "new", "--to-time", utc(second))


@pytest.mark.parametrize("setup, options, error", [
    ("SETRANGE big 30000000 x", ["--maxmemory", "20mb"], "MB of maxmemory"),
    ("EVAL 'redis.call(\"RPUSH\", \"big\", (\"x\"):rep(2000000))' 0", ["--proto-max-bulk-len", "1mb"],
     "raise proto-max-bulk-len"),
    ("SETRANGE big 2000000 x", split("--proto-max-bulk-len 1mb --user default on nopass ~* +@all -restore-piece"),
     "raise proto-max-bulk-len"),
    ("MOVE k 9", ["--databases", "4"], "database 9"),
    ("PING", split("--user default on nopass ~* +@all -restore"), "NOPERM"),
    ("PING", split("--user default on nopass ~mine +@all"), "the key k"),
    ("FT.CREATE i SCHEMA t TAG", split("--user default on nopass ~* +@all -ft.create"), "--skip-indexes"),
    ("JSON.SET j $ 1", None, "ReJSON"), ("FT.CREATE i SCHEMA t TAG", None, "--skip-indexes"),
])
def test_a_target_that_cannot_take_it_stays_as_it_is(start_node, start_redis, tmp_path, setup, options, error):
    words = [word.decode() if isinstance(word, bytes) else word for word in options or []]
    source, target = start_node(), start_node(*words) if options else start_redis()
    ask(source, ["SET k v", setup])
    target.call("SET", "mine", 1)
    slotward("backup", tmp_path, "--cluster", source.address)
    text = slotward("restore", tmp_path, "--cluster", target.address, "--replace", fails=True)
    assert error in text and "nothing was changed" in text and target.call("KEYS", "*") == ["mine"], text


def test_values_of_every_type_exceed_the_targets_request_limit(start_node, tmp_path):
    source = start_node(*DEBUG)
    target = start_node(*DEBUG, "--proto-max-bulk-len", "1mb", "--client-query-buffer-limit", "1mb")
    keys = fill_megabytes(Client(source))
    slotward("backup", tmp_path, "--cluster", source.address)
    slotward("restore", tmp_path, "--cluster", target.address, *documented_user([target], "restore"))
    assert target.call("DEBUG", "DIGEST-VALUE", *keys) == source.call("DEBUG", "DIGEST-VALUE", *keys)
    assert [target.call("PEXPIRETIME", key) for key in keys] == [source.call("PEXPIRETIME", key) for key in keys]


def test_field_ttls_reach_valkey(start_node, folder, tmp_path):
    source, valkey = start_node(), harness.real_redis(folder)
    valkey.command[0] = str(harness.peers()["valkey-9.1"])
    ask(source, ["HSET h a 1 b 2", "HEXPIREAT h 33177117420 FIELDS 1 a"])
    slotward("backup", tmp_path, "--cluster", source.address)
    slotward("restore", tmp_path, "--cluster", valkey.start().address)
    assert ask(valkey, ["HEXPIRETIME h FIELDS 2 a b"]) == [[33177117420, -1]]
    valkey.kill()


def test_an_interrupted_restore_resumes_without_fetching_again(start_node, tmp_path):
    source, target, store = start_node(*DEBUG), start_node(*DEBUG, "--maxmemory", "20mb"), tmp_path / "store"
    source.call("DEBUG", "POPULATE", 300, "k", 100_000)
    slotward("backup", store, "--cluster", source.address, "--name", "b")
    restore = ("restore", store, "--cluster", target.address, "--scratch", tmp_path / "scratch")
    assert "--resume" in slotward(*restore, "--allow-eviction", fails=True)
    target.call("CONFIG", "SET", "maxmemory", 0)
    assert "holds keys" in slotward(*restore, fails=True)
    slotward(*restore, "--resume", "--dry-run")
    (store / "b/shard-1.rdb").unlink()
    slotward(*restore, "--resume", "--cluster", f"localhost:{target.port}")
    assert target.call("DEBUG", "DIGEST") == source.call("DEBUG", "DIGEST") and not [*(tmp_path / "scratch").iterdir()]


def test_age_opens_the_files_and_wrong_keys_are_named(start_node, tmp_path):
    node, store, key, other = start_node(), tmp_path / "store", tmp_path / "key", tmp_path / "other"
    keygen(other)
    assert "age1bad" in slotward("backup", store, "--cluster", node.address, "--recipient", "age1bad", fails=True)
    slotward("backup", store, "--cluster", node.address, "--recipient", keygen(key), "--name", "b")
    assert subprocess.check_output(["age", "-d", "-i", key, store / "b/shard-1.rdb.age"]).startswith(b"REDIS")
    slotward("check", "backup", store, "--quick")
    subprocess.check_output(["script", "-qec", f"age -p -a -o {key}.age {key}", "/dev/null"], input=b"right\nright\n")
    restore, phrase = ("restore", store, "--folders", tmp_path / "new"), tmp_path / "phrase"
    locked = ("--identity", f"{key}.age", "--passphrase-file", phrase)
    phrase.write_text("wrong\n")
    for options, error in [((), "--identity"), (("--identity", other), str(other)), (locked[:2], "--passphrase-file"),
                           (("--identity", "absent"), "absent"), (locked, f"{phrase} is wrong")]:
        assert error in slotward(*restore, *options, fails=True) and not (tmp_path / "new").exists()
    phrase.write_text("right\n")
    slotward(*restore, *locked)


def test_unusual_definitions_return_and_the_targets_functions_stay(start_node, tmp_path):
    source, target = start_node(), start_node()
    ask(source, ["FT.DICTADD d w", "FT.DICTDEL d w", "FT.CREATE i SCHEMA t TEXT", "FT.ALIASADD a i",
                 "FT.CREATE a SCHEMA t TEXT", "FT.SYNUPDATE i g zoo skipinitialscan"])
    target.call("FUNCTION", "LOAD", LIBRARY)
    slotward("backup", tmp_path, "--cluster", source.address)
    slotward("restore", tmp_path, "--cluster", target.address)
    lines = ["FT._LIST", "FT.SYNDUMP i"]
    assert ask(target, lines) == ask(source, lines) and target.call("FCALL", "f", 0) == 1


def test_the_folder_of_a_running_node_is_refused(start_node, tmp_path):
    node = start_node("--appendonly", "yes")
    slotward("backup", tmp_path, "--cluster", node.address)
    assert "is running" in slotward("restore", tmp_path, "--folders", node.folder, "--replace", fails=True)
    assert (node.folder / "appendonlydir").exists()


def test_a_setting_that_would_block_writes_is_left_out(start_node, tmp_path):
    source, target = Masters(start_node, 2), start_node()
    ask(source[0], ["SET b v", "SLOTWARD SETTINGS SET min-replicas-to-write 1 slowlog-max-len 77"])
    slotward("backup", tmp_path, *source.where)
    assert "Not restored: min-replicas" in slotward("restore", tmp_path, "--cluster", target.address, "--settings")
    assert target.call("APPEND", "b", "v") == 2


def test_a_backup_time_in_the_future_does_not_stick(start_node):
    node = start_node()
    node.call("SLOTWARD", "BACKUP", int(time.time()) + 10**7)
    assert 0 < node.info("everything")["slotward_last_backup_time"] <= time.time()


def test_a_signal_ends_a_restore_that_waits_for_a_node(start_node, tmp_path):
    source, target = start_node(), start_node()
    source.call("SET", "k", "v")
    slotward("backup", tmp_path / "store", "--cluster", source.address)
    target.call("CLIENT", "PAUSE", 200_000, "WRITE")
    words = ["restore", tmp_path / "store", "--cluster", target.address, "--scratch", tmp_path]
    with subprocess.Popen([harness.BINARY, *words]) as restore:
        eventually(lambda: target.info("clients")["blocked_clients"], "the restore to wait")
        restore.terminate()
        assert restore.wait(60) == 130
