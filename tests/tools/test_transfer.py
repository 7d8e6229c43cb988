"""`slotward export` and `slotward import`. The route matrix checks every type."""

import binascii
import concurrent.futures
import functools
import json
import os
import re
import subprocess
import threading
import time

import pytest
import redis

from support.harness import BINARY, HOST, ROOT, eventually, free_port, join, run_binary
from support.resp import Connection

KEYS = int(os.environ.get("KEYS", "2000"))
EXAMPLE = re.search(r"```json\n(.*?)```", (ROOT / "docs/operate/export.md").read_text(), re.DOTALL)[1]


def tool(node, *words, status=0, **options):
    actual, out, error = run_binary(*words, "--cluster", node.address, **options)
    assert actual == status, error
    return out, error


def strings(count, value="v"):
    return "".join(json.dumps({"key": f"k{n}", "type": "string", "value": value}) + "\n" for n in range(count))


def records(export):
    header, *lines, trailer = export.splitlines()
    assert (header, trailer) == ('{"export":"begin"}', '{"export":"end"}')
    return lines


def names(export):
    return {json.loads(line)["key"] for line in records(export)}


def test_documented_lines_round_trip_in_another_database(start_node):
    node = start_node()
    assert "Imported 7 keys" in tool(node, "import", "-", "--db", 3, input=EXAMPLE)[1]
    assert sorted(records(tool(node, "export", "--db", 3)[0])) == sorted(EXAMPLE.splitlines())
    assert names(tool(node, "export", "--db", 3, "--type", "string", "--pattern", "*t*")[0]) == {"motd"}
    assert "Other databases" in tool(node, "export")[1]


def test_redis_accepts_and_returns_the_same_lines(start_redis):
    server, lines = start_redis(), [*EXAMPLE.splitlines()[:5], '{"key":"h","type":"hash","value":{"a":"b"}}']
    tool(server, "import", "-", input="\n".join(lines))
    assert sorted(records(tool(server, "export")[0])) == sorted(lines)


def test_existing_keys_are_kept_unless_replaced(start_node):
    node = start_node()
    node.call("MSET", "motd", "old", "jobs", "old")
    assert "Kept 2 keys" in tool(node, "import", "-", input=EXAMPLE)[1]
    assert node.call("MGET", "motd", "jobs") == ["old", "old"]
    expired = EXAMPLE.replace("4102444800000", "1", 1)
    assert "Skipped 1 key" in tool(node, "import", "-", "--replace", input=expired)[1]
    assert (node.call("GET", "motd"), node.call("LLEN", "jobs")) == ("old", 2)


def test_failures_report_the_line_and_what_was_imported(start_node, tmp_path):
    node, path = start_node("--proto-max-bulk-len", "1mb"), tmp_path / "keys.jsonl"
    path.write_text(strings(1500) + '\n{"key":"cut')
    assert "nothing was imported: line 1502" in tool(node, "import", path, status=1)[1]
    assert node.call("DBSIZE") == 0
    error = tool(node, "import", "-", input=path.read_text(), status=1)[1]
    assert "Imported 1,500 keys" in error and "line 1502" in error
    assert "proto-max-bulk-len" in tool(node, "import", "-", input=strings(1, "x" * 2**21), status=1)[1]
    assert "line 1" in tool(node, "import", "/dev/zero", status=1)[1]

    node.call("FLUSHALL")
    node.call("CONFIG", "SET", "maxmemory", node.info("memory")["used_memory"] + 2**21)
    error = tool(node, "import", "-", input=strings(900, "x" * 9000), status=1)[1]
    assert f"Imported {node.call('DBSIZE')} keys" in error and "OOM" in error
    node.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    assert "evicted" in tool(node, "import", "-", "--allow-eviction", input=strings(900, "x" * 9000))[1]


def test_an_import_that_does_not_fit_evicts_nothing(start_node, tmp_path):
    node, path = start_node("--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru"), tmp_path / "keys.jsonl"
    node.call("SET", "mine", 1)
    path.write_text(strings(2000, "x" * 9000))
    error = tool(node, "import", path, status=1)[1]
    assert "nothing was imported" in error and "--allow-eviction" in error and node.call("DBSIZE") == 1
    path.write_text(strings(700, "x" * 9000))
    tool(node, "import", path)
    # Keys that exist need no memory.
    assert "Kept 700 keys" in tool(node, "import", path)[1]
    assert "Imported 700 keys" in tool(node, "import", path, "--replace")[1]
    assert "--allow-eviction" in tool(node, "import", "-", input=strings(2000, "x" * 9000), status=1)[1]
    assert node.info("stats")["evicted_keys"] == 0


@pytest.mark.parametrize("product", ["slotward", "redis"])
def test_an_export_evicts_nothing_for_a_large_value(start_node, start_redis, product):
    node = (start_node if product == "slotward" else start_redis)()
    node.call("RPUSH", "large", *["x" * 4000] * 2000)
    limit = node.info("memory")["used_memory_dataset"] + 4 * 2**20
    eventually(lambda: node.info("memory")["used_memory"] < limit, "the request to be freed")
    node.call("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-lru")
    if product == "slotward":
        assert names(tool(node, "export")[0]) == {"large"}
    else:
        assert "--allow-eviction" in tool(node, "export", status=1)[1]
    assert node.call("DBSIZE") == 1


def test_omissions_are_reported(start_node):
    node = start_node()
    node.call("ACL", "SETUSER", "default", "-info")
    lines = [{"key": "h", "type": "hash", "value": {"a": 1}, "field_expires_at_ms": {"a": 1}},
             {"key": "a", "type": "compaction-rule",
              "value": {"destination": "b", "aggregation": "avg", "bucket_ms": 1}}]
    report = tool(node, "import", "-", input="\n".join(map(json.dumps, lines)))[1]
    assert all(text in report for text in ("Imported 0", "Skipped 1 key", "rules skipped", "+info")), report


def test_evictions_during_an_export_are_reported(start_node):
    node = start_node("--maxmemory-policy", "allkeys-lru")
    tool(node, "import", "-", input=strings(3000, "x" * 200))
    with start(node, "export", stdout=subprocess.PIPE, stderr=subprocess.PIPE) as exporting:
        exporting.stdout.readline()
        node.call("CONFIG", "SET", "maxmemory", 1)
        eventually(lambda: node.call("DBSIZE") == 0, "the evictions")
        assert "evicted 3,000 keys" in exporting.communicate()[1]


def test_a_set_whose_members_have_expired_replaces_nothing(start_node):
    node = start_node()
    node.call("SADDEX", "s", "PX", 3000, "MEMBERS", 1, "old")
    exported = tool(node, "export")[0]
    eventually(lambda: not node.call("EXISTS", "s"), "the member to expire")
    node.call("SADD", "s", "new")
    tool(node, "import", "-", "--replace", input=exported)
    assert node.call("SISMEMBER", "s", "new")


def test_a_hash_whose_fields_are_replaced_meanwhile_is_exported(start_node):
    node, stop = start_node(), threading.Event()
    node.call("HSET", "h", 0, "v")
    replace = """local old = redis.call('HKEYS', 'h')[1]
        redis.call('HSET', 'h', old + 1, 'v') redis.call('HDEL', 'h', old)"""

    def write(client):
        while not stop.is_set():
            client.send_all([["EVAL", replace, 0]] * 2000)
            assert not any(client.read() for _ in range(2000))

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writer = pool.submit(write, Connection(node.port))
        try:
            for _ in range(5):
                assert list(json.loads(*records(tool(node, "export")[0]))["value"].values()) == ["v"]
        finally:
            stop.set()
        writer.result()


def test_failed_export_leaves_the_previous_file(start_node, tmp_path):
    node, path = start_node(), tmp_path / "keys.jsonl"
    tool(node, "import", "-", input=EXAMPLE)
    path.write_text("previous")
    assert "--force" in tool(node, "export", path, status=1)[1]
    node.call("ACL", "SETUSER", "default", "-lrange")
    assert "lrange" in tool(node, "export", path, "--force", status=1)[1]
    assert [file.read_text() for file in tmp_path.iterdir()] == ["previous"]


def start(node, *words, **options):
    return subprocess.Popen([BINARY, *words, "--cluster", node.address], text=True, **options)


def test_transfers_follow_slot_moves_and_failovers(replicated_cluster):
    cluster = replicated_cluster
    lines, first = strings(6000, "x" * 200), cluster.nodes[0]
    with start(first, "import", "-", stdin=subprocess.PIPE) as importing:
        importing.stdin.write(lines[:len(lines) // 2])
        tool(first, "cluster", "failover", cluster.master_of("a").address)
        importing.stdin.write(lines[len(lines) // 2:])
    assert importing.returncode == 0

    # The full pipe suspends the export, while slots move from the end of the scan to its start.
    with start(first, "export", stdout=subprocess.PIPE) as exporting:
        exported = exporting.stdout.readline()
        target = first.call("CLUSTER", "MYID")
        cluster.master_of("a").call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 15400, 15600, "NODE", target)
        eventually(lambda: cluster.master_of("a") is first, "the move")
        cluster.wait_healthy()
        cluster.master_of("c").kill()
        exported += exporting.stdout.read()
    assert exporting.returncode == 0 and names(exported) == {f"k{n}" for n in range(6000)}

    first.call("ACL", "SETUSER", "reader", "on", ">secret", "~k1??", "+@read")
    eventually(lambda: all("reader" in node.call("ACL", "USERS") for node in cluster.nodes if node.alive()), "the user")
    assert "grant it +cluster|nodes" in tool(first, "export", "--user", "reader", "--pass", "secret", status=1)[1]
    first.call("ACL", "SETUSER", "reader", "+cluster|nodes")
    eventually(lambda: all("cluster|nodes" in str(node.call("ACL", "LIST")) for node in cluster.nodes if node.alive()),
               "the permission")
    exported, report = tool(first, "export", "--user", "reader", "--pass", "secret")
    assert len(names(exported)) == 100 and "Skipped 5,900 keys" in report


def test_a_reader_notices_a_slot_that_moves_key_by_key(start_node):
    source, target = nodes = [start_node("--cluster-enabled", "yes") for _ in range(2)]
    join(nodes)
    eventually(lambda: source.call("MSET", "{b}stays", 1, "{b}moves", 1), "writes")
    source.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read")
    eventually(lambda: "reader" in target.call("ACL", "USERS"), "the user")
    export = ("export", "--user", "reader", "--pass", "secret")
    assert len(names(tool(source, *export)[0])) == 2

    target.call("CLUSTER", "SETSLOT", 3300, "IMPORTING", source.call("CLUSTER", "MYID"))
    source.call("CLUSTER", "SETSLOT", 3300, "MIGRATING", target.call("CLUSTER", "MYID"))
    source.call("MIGRATE", HOST, target.port, "{b}moves", 0, 30000)
    assert "slot 3300 is being moved key by key" in tool(source, *export, status=1)[1]
    source.call("CLUSTER", "SETSLOT", 3300, "STABLE")
    assert "slot 3300 is being moved key by key" in tool(source, "export", status=1)[1]


def test_a_slot_that_moves_key_by_key_during_an_export_is_complete(start_node):
    source, target = nodes = [start_node("--cluster-enabled", "yes") for _ in range(2)]
    join(nodes)
    # The tags "f", "b" and "c" belong to the slots 3168, 3300 and 7365. The full pipe suspends the export.
    # It reads up to five pages of 1,000 keys ahead.
    keys = [f"{{{tag}}}{n}" for tag in "fc" for n in range(8000)]
    for part in (keys[:8000], keys[8000:], ["{b}moves"]):
        words = [word for key in part for word in (key, "x" * 200)]
        eventually(functools.partial(source.call, "MSET", *words), "writes")
    with start(source, "export", stdout=subprocess.PIPE) as exporting:
        exported = exporting.stdout.readline()
        target.call("CLUSTER", "SETSLOT", 3300, "IMPORTING", source.call("CLUSTER", "MYID"))
        source.call("CLUSTER", "SETSLOT", 3300, "MIGRATING", target.call("CLUSTER", "MYID"))
        source.call("MIGRATE", HOST, target.port, "{b}moves", 0, 30000)
        while '"{c}' not in exported[-300:]:
            exported += exporting.stdout.readline() or pytest.fail("the export has ended early")
        for node in (target, source):
            node.call("CLUSTER", "SETSLOT", 3300, "NODE", target.call("CLUSTER", "MYID"))
        exported += exporting.stdout.read()
    assert exporting.returncode == 0 and '"{b}moves"' in exported


@pytest.mark.parametrize(("product", "rules"),
                         [("slotward", "+@all"), ("slotward", "+@read"), ("redis", "+@read +cluster|nodes")])
def test_a_slot_that_moves_away_and_back_during_an_export_is_noticed(start_node, start_redis, product, rules):
    if product == "slotward":
        home, away = nodes = [start_node("--cluster-enabled", "yes") for _ in range(2)]
        join(nodes)
    else:
        home, away = nodes = [start_redis("--cluster-enabled", "yes", "--cluster-port", free_port()) for _ in range(2)]
        for number, node in enumerate(nodes):
            node.call("CLUSTER", "SET-CONFIG-EPOCH", number + 1)
            node.call("CLUSTER", "ADDSLOTSRANGE", number * 8192, number * 8192 + 8191)
        home.call("CLUSTER", "MEET", HOST, away.port, away.command[-1])
        eventually(lambda: all("cluster_state:ok" in str(node.call("CLUSTER", "INFO")) for node in nodes), "writes")
    # The tags "f", "b" and "c" belong to the slots 3168, 3300 and 7365. The full pipe suspends the export.
    moving = [f"{{b}}{n}" for n in range(50)]
    for part in *([f"{{{tag}}}{n}" for n in range(8000)] for tag in "fc"), moving:
        words = [word for key in part for word in (key, "x" * 200)]
        eventually(functools.partial(home.call, "MSET", *words), "writes")

    def migrate(source, target):
        target.call("CLUSTER", "SETSLOT", 3300, "IMPORTING", source.call("CLUSTER", "MYID"))
        source.call("CLUSTER", "SETSLOT", 3300, "MIGRATING", target.call("CLUSTER", "MYID"))
        source.call("MIGRATE", HOST, target.port, "", 0, 30000, "KEYS", *moving)

    def assign(*nodes):
        for node in nodes:
            node.call("CLUSTER", "SETSLOT", 3300, "NODE", nodes[0].call("CLUSTER", "MYID"))

    for node in nodes:
        node.call("ACL", "SETUSER", "reader", "on", ">secret", "~*", *rules.split())
    with start(home, "export", "--user", "reader", "--pass", "secret", stdout=subprocess.PIPE) as exporting:
        exported = [exporting.stdout.readline()]
        migrate(home, away)
        exported += [exporting.stdout.readline() for _ in range(9000)]
        assign(away, home)
        migrate(away, home)
        assign(home, away)
        exported.append(exporting.stdout.read())
    assert exporting.returncode == (rules != "+@all")
    assert exporting.returncode or names("".join(exported)) >= set(moving)


def test_shards_of_uneven_size_are_exported_together_and_once(start_node):
    first, second = nodes = [start_node("--cluster-enabled", "yes") for _ in range(2)]
    join(nodes)
    eventually(lambda: second.call("SET", "a", 1), "writes")
    second.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 8192, 9000, "NODE", first.call("CLUSTER", "MYID"))
    eventually(lambda: first.call("CLUSTER", "SLOTS")[0][1] == 9000, "the move")
    assert "Imported 12,000 keys" in tool(first, "import", "-", input=strings(12_000))[1]
    keys = [json.loads(line)["key"] for line in records(tool(first, "export", "--pattern", "k*")[0])]
    assert sorted(keys) == sorted(f"k{n}" for n in range(12_000))
    slots = [binascii.crc_hqx(key.encode(), 0) % 16384 for key in keys]
    assert min(slots[:5000]) < 8192 and max(slots[:5000]) > 9000


def test_idle_shard_does_not_time_out(start_node):
    nodes = [start_node("--cluster-enabled", "yes") for _ in range(2)]
    join(nodes)
    nodes[0].call("CONFIG", "SET", "timeout", 3)
    with start(nodes[0], "import", "-", stdin=subprocess.PIPE) as importing:
        for _ in range(25):
            # A repeated key ends a batch. It belongs to the second node.
            print(json.dumps({"key": "a", "type": "string", "value": 1}), file=importing.stdin, flush=True)
            time.sleep(0.2)
    assert importing.returncode == 0


def test_a_reader_that_waits_for_its_turn_does_not_time_out(start_node):
    node = start_node("--enable-debug-command", "yes", "--timeout", 2)
    node.call("DEBUG", "POPULATE", 6000, "key", 500)
    with start(node, "export", stdout=subprocess.PIPE) as exporting:
        exported = ""
        # A page takes 1.7 s, so a reader's turn comes only after the timeout.
        for _ in range(35):
            exported += "".join(exporting.stdout.readline() for _ in range(60))
            time.sleep(0.1)
        exported += exporting.stdout.read()
    assert exporting.returncode == 0 and len(names(exported)) == 6000


def peak_mib(process):
    """The rusage of a child would include the memory of this process before the exec."""
    peak = 0
    while True:
        with open(f"/proc/{process.pid}/status") as status:
            peak = max([peak, *map(int, re.findall(r"RssAnon:\s*(\d+)", status.read()))])
        try:
            assert process.wait(0.005) == 0
            return peak / 1024
        except subprocess.TimeoutExpired:
            continue


@pytest.mark.parametrize(("count", "size"), [(KEYS, 100), (120, 400_000)])
def test_memory_does_not_grow_with_the_data(start_node, tmp_path, count, size):
    source, target = (start_node("--enable-debug-command", "yes") for _ in range(2))
    with redis.Redis(port=source.port).pipeline(transaction=False) as pipeline:
        for n in range(count):
            pipeline.set(n, "x" * size)
        pipeline.execute()
    peaks = [peak_mib(start(node, word, tmp_path / "keys")) for word, node in [("export", source), ("import", target)]]
    print(f"{count} keys: {peaks} MiB")
    assert max(peaks) < 32 and source.call("DEBUG", "DIGEST") == target.call("DEBUG", "DIGEST")
