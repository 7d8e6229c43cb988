"""`slotward migrate`: types, definitions, refusals and interruptions."""

import signal
import time

import pytest

from support import harness, values
from support.command_table import DEBUG, Client, scripts, split
from support.harness import eventually
from support.proxy import fails
from support.resp import Connection


def run(node, lines):
    client = Client(node)
    return [client.check(*split(line)) for line in lines.split("; ")][-1]


def wait_equal(source, target):
    eventually(lambda: source.call("DEBUG", "DIGEST") == target.call("DEBUG", "DIGEST"), "equal digests")


@pytest.fixture
def pair(start_node):
    return start_node(*DEBUG), start_node(*DEBUG)


@pytest.mark.parametrize("route", ["snapshot", "stream"])
def test_every_type_arrives(pair, migration, route):
    running = migration(*pair).follow() if route == "stream" else migration(*pair)
    reads = values.fill(Client(pair[0]))
    if route == "stream":
        wait_equal(*pair)
    running.run("--cutover")
    for command, *replies in zip(reads, *(values.answers(node, reads, values.VOLATILE_FIELDS) for node in pair)):
        assert replies[0] == replies[1], command
    assert fails(Client(pair[0]).call("SET", "late", 1), "NOREPLICAS")


def test_every_write_to_a_large_key_arrives(pair, migration):
    client, by_type = Client(pair[0]), {}
    for line in values.large_values():
        client.check(*split(line))
    padding = "x" * 40000
    run(pair[0], f"SADD set {padding}; HSET hash {padding} 1; ZADD zset 0 {padding}; XADD stream * f {padding}")
    large = {client.call("TYPE", key): key for key in b"string list set hash zset stream wide".split()}
    for script in scripts(b"%d:"):
        for command in script:
            client.run(command)
            if "write" in command.row.flags and len(command.keys) == 1:
                by_type.setdefault(client.call("TYPE", command.keys[0]), {})[command.row.name] = command
    cases = [(key, command.with_keys(lambda _: key + command.row.name.encode()))
             for kind, key in large.items() for command in by_type[kind].values()]
    migration(*pair).follow()
    client.pipeline([["COPY", key, command.keys[0]] for key, command in cases])
    wait_equal(*pair)
    for _, command in cases:
        client.run(command)
    wait_equal(*pair)
    assert {"cmdstat_rpush", "cmdstat_zadd", "cmdstat_hset"} <= set(pair[1].info("commandstats"))


def test_commands_across_keys_and_databases(pair, migration):
    migration(*pair).follow()
    for lines in ["MSET a 1 b 2; RENAME a c; MOVE b 3; COPY c d DB 4", "SWAPDB 0 3", "SELECT 4; FLUSHDB",
                  f"RPUSH q a b c {'x' * 50000}", "LMOVE q w LEFT RIGHT; PEXPIRE q 1", "FLUSHALL; SET e 1"]:
        run(pair[0], lines)
        wait_equal(*pair)


def test_definitions_follow_the_source(pair, migration):
    source, target = pair
    run(source, "FT.CREATE a SCHEMA f TAG; FT.CREATE b SCHEMA f TAG; FT.ALIASADD all a; ACL SETUSER old; HSET h g x")
    running = migration(*pair).follow()
    run(source, "FT.ALTER a SCHEMA ADD g TAG; FT.DROPINDEX b; ACL DELUSER old; ACL SETUSER new on >pw")
    source.call("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('one', function() return 1 end)")
    assert "Not migrated: user default" in running.run("--cutover")
    for line in ["FT._LIST", "FT.SEARCH all @g:{x}", "ACL LIST", "FUNCTION LIST"]:
        assert run(target, line) == run(source, line)


def test_the_cutover_repairs_the_target_and_cannot_be_repeated(pair, migration):
    source, target = pair
    run(source, "MSET a 1 b 2 c 3")
    running, client = migration(*pair).follow(), Connection(source.port)
    assert "already running" in running.run(status=1)
    run(target, "SET a 9; DEL b; EXPIRE c 1000; SELECT 5; SET extra 1")
    running.run("--cutover", "--on-cutover", f"redis-cli -p {target.port} SET switched 1")
    assert client.file.read() == b"" and running.process.wait(30) == 0
    assert "already been cut over" in running.run("--replace", status=1)
    assert target.call("DEL", "switched") and source.call("DEBUG", "DIGEST") == target.call("DEBUG", "DIGEST")


def test_a_failed_cutover_leaves_the_source_writable(pair, migration):
    running = migration(*pair).follow()
    assert "no cutover" in running.run("--cutover", "--max-pause-ms", 1, status=1)
    run(pair[0], "SET later 1")
    wait_equal(*pair)


def test_it_resumes_without_a_snapshot(pair, migration):
    run(pair[0], "SELECT 2; MSET a 1 b 2")
    running = migration(*pair).follow()
    running.signal(signal.SIGINT)
    assert running.process.wait(30) == 0
    run(pair[0], "SELECT 2; INCR a; DEL b")
    running.follow()
    run(pair[0], "SELECT 2; INCR a")
    wait_equal(*pair)
    assert pair[0].info("stats")["sync_full"] == 1


def test_an_empty_restart_is_repaired_at_the_target_and_not_copied_from_the_source(pair, migration):
    run(pair[0], "MSET a 1 b 2")
    running = migration(*pair).follow()
    for node in reversed(pair):
        wait_equal(*pair)
        node.kill()
        node.start()
    assert running.process.wait(30) == 1 and "lacks 2 of 2 keys" in running.log
    assert pair[1].call("DBSIZE") == 2


@pytest.mark.parametrize("fault", ["refill", "failover"])
def test_a_master_with_other_keys_stops_the_migration(pair, start_node, migration, fault):
    source, target = pair
    run(source, "MSET a 1 b 2")
    running = migration(*pair).follow()
    running.signal(signal.SIGSTOP)
    source.kill()
    source.start()
    if fault == "failover":
        run(source, f"REPLICAOF {harness.HOST} {start_node().port}")
    else:
        run(source, "MSET c 1 d 2 e 3")
    running.signal(signal.SIGCONT)
    assert running.process.wait(30) == 1 and "lacks 2 of 2" in running.log
    assert target.call("MGET", "a", "b") == ["1", "2"]


@pytest.mark.parametrize("write, message", [
    ("SET late 1", "lacks 1 of 5001 keys"), ("SET key:7 new", "lacks 1 of 5000 keys"),
    ("ACL SETUSER app", "lacks 1 of its users"),
])
def test_a_small_loss_is_copied_only_on_request(pair, migration, write, message):
    source, target = pair
    run(source, "DEBUG POPULATE 5000; SAVE; " + write)
    running, digest = migration(*pair).follow(), source.call("DEBUG", "DIGEST")
    source.kill()
    source.start()
    assert running.process.wait(30) == 1 and message in running.log
    assert target.call("DEBUG", "DIGEST") == digest
    running.run("--accept-source-loss", "--cutover")
    wait_equal(*pair)


@pytest.mark.parametrize("product", ["slotward", "redis"])
def test_the_write_block_outlasts_a_restart(pair, start_redis, migration, tmp_path, product):
    source = pair[0]
    if product == "redis":
        (source := start_redis("--repl-diskless-sync-delay", 0)).kill()
        (tmp_path / "redis.conf").touch()
        source.command.insert(1, str(tmp_path / "redis.conf"))
        source.start()
    assert "Warning" not in migration(source, pair[1]).run("--cutover")
    source.kill()
    source.start()
    assert Connection(source.port).call("SET", "late", 1).startswith(b"NOREPLICAS")
    if product == "slotward":
        source.call("CONFIG", "SET", "min-replicas-to-write", 0)
        source.kill()
        assert source.start().call("SET", "late", 1)


def test_repeating_a_command_with_replace_does_not_delete_the_only_copy(pair, migration):
    run(pair[0], "MSET a 1 b 2")
    (stopped := migration(*pair, "--replace").follow()).kill()
    pair[0].kill()
    pair[0].start()
    assert "start again, remove" in stopped.run("--cutover", status=1)
    assert pair[1].call("DBSIZE") == 2


def test_a_stopped_migration_does_not_undo_the_cutover_of_another(pair, migration):
    run(pair[0], "SET a 1")
    (stopped := migration(*pair).follow()).kill()
    migration(f"localhost:{pair[0].port}", pair[1]).run("--replace", "--cutover")
    run(pair[1], "SET a 2")
    assert "already been cut over" in stopped.run("--cutover", status=1)
    assert pair[1].call("GET", "a") == "2" and fails(Client(pair[0]).call("SET", "late", 1), "NOREPLICAS")


def test_only_a_real_way_back_lifts_the_fence_and_it_restores_the_settings(pair, migration):
    run(pair[0], "CONFIG SET min-replicas-max-lag 0 min-replicas-to-write 1; SET a 1")
    settings = pair[0].client().config_get("min-replicas-*")
    migration(*pair).run("--cutover")
    back = migration(*reversed(pair), "--replace")
    assert "would have to lift" in back.run("--dry-run", status=1)
    back.run("--cutover")
    assert pair[0].client().config_get("min-replicas-*") == settings


def test_a_cutover_ends_if_its_comparison_keeps_restarting(pair, migration):
    run(pair[0], "DEBUG POPULATE 20000")
    running, client = migration(*pair, "--cutover").start(wait=False), Client(pair[0])
    # At a fixed pace, because `eventually` slows down until a whole comparison fits between two swaps.
    deadline = time.monotonic() + 120
    while running.alive():
        assert time.monotonic() < deadline
        client.check("SWAPDB", 8, 9)
        time.sleep(0.01)
    assert "keeps restarting" in running.log and client.check("SET", "later", 1)


def test_a_restarted_target_gets_its_indexes_again(pair, migration):
    run(pair[0], "FT.CREATE i SCHEMA f TAG; HSET h f x")
    running = migration(*pair).follow()
    pair[1].kill()
    pair[1].start()
    running.run("--cutover")
    assert pair[1].call("FT._LIST") == ["i"]


@pytest.mark.parametrize("side, message", [(0, "became writable"), (1, "has restarted. Keep the source")])
def test_a_restart_during_the_hook_is_reported(pair, start_redis, migration, side, message):
    # Without a configuration file, Redis forgets the write block.
    pair = start_redis("--repl-diskless-sync-delay", 0), pair[1]
    run(pair[0], "SET a 1")
    running = migration(*pair, "--cutover", "--max-pause-ms", 20000,
                        "--on-cutover", "timeout 60 sh -c 'until [ -e go ]; do sleep 0.1; done'").start(wait=False)
    eventually(lambda: "Cutover complete" in running.log, "the hook")
    pair[side].kill()
    pair[side].start()
    (running.folder / "go").touch()
    assert running.process.wait(30) == 1 and message in running.log
    assert Connection(pair[0].port).call("SET", "late", 1).startswith(b"NOREPLICAS")


def test_an_empty_restart_of_the_source_during_a_cutover_stops_the_migration(pair, migration):
    run(pair[0], "MSET a 1 b 2")
    running = migration(*pair).follow()
    pair[0].kill()
    request = migration(*pair, "--cutover").start(wait=False)
    eventually(lambda: "Cutover: comparing" in running.log, "the cutover")
    pair[0].start()
    assert request.process.wait(30) == 1
    eventually(lambda: not running.alive() or pair[1].call("DBSIZE") < 2, "the end")
    assert pair[1].call("DBSIZE") == 2 and "lacks 2 of 2 keys" in running.log


@pytest.mark.parametrize("lines, options, error", [
    ("ARSET new 0 x", (), "key new of type array"), ("ZADDEX z EX 999 MEMBERS 1 1 a", (), "key z of type zset"),
    ("SELECT 9; SET a 1", ("--databases", 2), "database 9"), ("FT.CREATE i SCHEMA f TAG", (), "--skip-indexes"),
    ("SETRANGE big 9000000 x", ("--maxmemory", "5mb"), "MB of maxmemory"),
    ("SET a 1", ("--rename-command", "DUMP", ""), "target refuses"),
])
def test_the_check_stops_before_anything_is_replaced(start_node, start_redis, migration, lines, options, error):
    source, target = start_node(), start_redis(*options)
    run(source, lines)
    run(target, "SET kept 1")
    assert "--replace" in migration(source, target).run(status=1)
    assert error in migration(source, target).run("--replace", status=1)
    assert target.call("KEYS", "*") == ["kept"]


def test_a_later_key_that_the_target_cannot_hold_stops_it(start_node, start_redis, migration):
    running = migration(source := start_node(), start_redis()).follow()
    run(source, "ARSET new 0 x")
    assert running.process.wait(30) == 1 and 'key "new" of type array' in running.log


def test_a_group_is_followed_through_its_sentinels(plain_group, start_node, migration):
    master, target = plain_group.wait_settled(), start_node("--requirepass", "p@ss")
    sentinels = ",".join(sentinel.address for sentinel in plain_group.sentinels)
    assert "same deployment" in migration(sentinels, master, "--replace").run(status=1)
    running = migration(sentinels, f"redis://:p%40ss@{target.address}").follow()
    master.kill()
    plain_group.wait_settled().call("SET", "after", 1)
    running.run("--cutover")
    assert target.call("GET", "after", password="p@ss") == "1"
    harness.assert_no_panic([running])


def test_conflicting_migrations_and_unrelated_seeds_are_refused(pair, migration):
    source, target = pair
    assert "another deployment" in migration(f"{source.address},{target.address}", target).run(status=1)
    running = migration(source, target).follow()
    for ends in [(target, source), (f"localhost:{source.port}", target)]:
        assert "another migration" in migration(*ends).run("--replace", "--cutover", status=1)
    source.call("CONFIG", "SET", "min-replicas-to-write", 1000000)
    assert running.process.wait(30) == 1 and "has cut the source over" in running.log


@pytest.mark.parametrize("side", [0, 1])
def test_a_cutover_waits_while_a_group_has_two_masters(pair, start_node, migration, side):
    replica = start_node("--replicaof", harness.HOST, pair[side].port)
    eventually(lambda: pair[side].info("replication")["slave0"]["state"] == "online", "the replica")
    running = migration(*pair).follow()
    replica.call("REPLICAOF", "NO", "ONE")
    cutover = migration(*pair, "--cutover", "--max-pause-ms", 20000).start(wait=False)
    eventually(lambda: "act as masters" in running.log, "the cutover to wait")
    replica.call("REPLICAOF", harness.HOST, pair[side].port)
    assert cutover.process.wait(60) == 0, running.log
