"""Looking at a node while it works, and what happens when there is too much of something."""

import itertools
import signal
import socket
import subprocess
import threading

import pytest
import redis

from support.harness import HOST, eventually, free_port, redis_cli, sentinels
from support.resp import Connection, Error, Status, encode


@pytest.fixture(autouse=True)
def empty(shared_node):
    shared_node.call("FLUSHALL")
    shared_node.call("CONFIG", "RESETSTAT")


def first_lines(node, *arguments, count=3):
    """What redis-cli prints first in a mode that never ends."""
    command = ["redis-cli", "-p", str(node.port), *arguments]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    timer = threading.Timer(30, process.kill)
    timer.start()
    try:
        return [process.stdout.readline() for _ in range(count)]
    finally:
        timer.cancel()
        process.send_signal(signal.SIGKILL)
        process.wait()


def test_the_modes_of_redis_cli_work(shared_node, tmp_path):
    client = shared_node.client()
    port = shared_node.port
    client.mset({f"key:{number}": "x" * number for number in range(1, 51)})
    client.rpush("list", *range(100))
    assert "list" in redis_cli("-p", port, "--bigkeys")
    assert "Biggest string found" in redis_cli("-p", port, "--memkeys")
    client.config_set("maxmemory-policy", "allkeys-lfu")
    assert "hot key" in redis_cli("-p", port, "--hotkeys")
    client.config_set("maxmemory-policy", "noeviction")
    assert len(redis_cli("-p", port, "--scan", "--pattern", "key:*").split()) == 50
    commands = "".join(f"SET piped:{number} 1\r\n" for number in range(1000))
    assert "errors: 0, replies: 1000" in redis_cli("-p", port, "--pipe", input=commands)
    for mode, magic in [("--rdb", b"REDIS"), ("--functions-rdb", b"REDIS")]:
        path = tmp_path / "dump.rdb"
        redis_cli("-p", port, mode, path)
        assert path.read_bytes().startswith(magic), mode
    # Without a terminal it measures for a second: least, most, average, samples.
    assert len(redis_cli("-p", port, "--latency").split()) == 4
    assert "latency" in redis_cli("--intrinsic-latency", "1")
    assert "keys" in "".join(first_lines(shared_node, "--stat", "-i", "0.01"))
    assert first_lines(shared_node, "--latency-history", "-i", "0.1", count=1)[0]
    assert first_lines(shared_node, "--latency-dist", "-i", "0.1", count=1)[0]


def test_monitor_shows_commands_without_secrets(shared_node):
    watcher, other = Connection(shared_node.port), Connection(shared_node.port)
    assert watcher.call("MONITOR") == Status(b"OK")
    other.call("SET", "a b", "\r\n\xff")
    other.call("AUTH", "hunter2")
    other.call("EVAL", "return redis.call('GET', KEYS[1])", "1", "a b")
    other.call("CONFIG", "GET", "port")
    other.call("MULTI")
    other.call("GET", "x")
    other.call("EXEC")
    lines = [watcher.read().decode() for _ in range(7)]
    assert lines[0].endswith('"SET" "a b" "\\r\\n\\xc3\\xbf"') and f"[0 {HOST}:" in lines[0]
    assert lines[1].endswith('"AUTH" "(redacted)"')
    assert '"EVAL"' in lines[2] and lines[3].endswith('[0 lua] "GET" "a b"')
    # What is for operators is not shown.
    assert [line.split('"')[1].upper() for line in lines[4:]] == ["MULTI", "GET", "EXEC"]
    assert watcher.call("RESET") == Status(b"RESET")
    other.call("GET", "x")
    assert watcher.call("PING") == Status(b"PONG")
    watcher.close()
    other.close()


def test_monitor_shows_a_blocked_command_once(shared_node):
    watcher, reader, writer = (Connection(shared_node.port) for _ in range(3))
    assert watcher.call("MONITOR") == Status(b"OK")
    reader.send_all([("BLPOP", "jobs", 0)])
    assert b'"BLPOP"' in watcher.read()
    writer.call("LPUSH", "jobs", "job")
    assert reader.read() == [b"jobs", b"job"]
    reader.call("LLEN", "jobs")
    assert [watcher.read().split(b'"')[1] for _ in range(2)] == [b"LPUSH", b"LLEN"]
    for connection in (watcher, reader, writer):
        connection.close()


def test_the_log_says_who_did_what(start_node):
    node = start_node()
    operator = node.client(client_name="night-job")
    operator.execute_command("ACL", "SETUSER", "bob", "on", ">hidden", "~*", "+@all")
    operator.config_set("masterauth", "hidden")
    with pytest.raises(redis.ResponseError):
        operator.config_set("maxmemory", "plenty")
    with operator.pipeline() as transaction:
        transaction.flushdb().set("a", 1).execute()
    bob = node.client(username="bob", password="hidden")
    bob.eval("return redis.call('FLUSHALL')", 0)
    for _ in range(100):
        operator.config_set("timeout", 0)
    operator.config_get("*")
    with pytest.raises(redis.ConnectionError):
        bob.execute_command("SHUTDOWN", "NOSAVE")
    node.process.wait(30)
    assert "hidden" not in node.log
    lines = [line.split(" audit ", 1)[1] for line in node.log.splitlines() if " audit " in line]
    assert all(' client=' in line and ' address="127.0.0.1:' in line for line in lines), lines
    assert all(('user="default"' in line) == ('name="night-job"' in line) for line in lines), lines
    commands = [line.split('command="')[1].split('"')[0] for line in lines]
    assert commands.count("config set timeout 0") == 100
    assert [command for command in commands if "timeout" not in command] == [
        "acl setuser bob (redacted) (redacted) (redacted) (redacted)", "config set masterauth (redacted)",
        "config set maxmemory plenty", "flushdb", "flushall", "shutdown NOSAVE"]
    assert ['user="bob"' in line for line in lines if "flushall" in line or "shutdown" in line] == [True, True]
    assert [line for line in lines if "error=" in line] == [line for line in lines if "plenty" in line]


def test_the_log_says_what_a_transaction_did_to_the_cluster(start_node):
    node = start_node("--cluster-enabled", "yes")
    client = Connection(node.port)
    for words in (["MULTI"], ["CLUSTER", "ADDSLOTS", "1"], ["CLUSTER", "ADDSLOTS", "1"]):
        client.call(*words)
    first, second = client.call("EXEC")
    assert first == Status(b"OK") and isinstance(second, Error), (first, second)
    lines = [line for line in node.log.splitlines() if 'command="cluster addslots 1"' in line]
    assert ["error=" in line for line in lines] == [False, True], node.log


def test_a_flood_of_commands_neither_fills_the_log_nor_hides_one(start_node):
    node = start_node()
    node.call("ACL", "SETUSER", "bob", "on", "nopass", "+@all")
    with node.client(client_name="x" * 10_000).pipeline(transaction=False) as flood:
        for number in range(1000):
            flood.script_flush().execute_command("SCRIPT", "FLUSH", f"never{number}")
        flood.script_flush("ASYNC").execute(raise_on_error=False)
    node.client(username="bob", password="any").script_flush()
    eventually(lambda: 'command="script flush" user="bob"' in node.log, "another user's command")
    assert 'command="script flush ASYNC"' in node.log
    assert node.log.count(" audit ") < 1010 and "x" * 1000 not in node.log


def test_the_log_of_a_sentinel_says_it_too(folder):
    sentinel, = sentinels(folder, 1)
    sentinel.start()
    client = sentinel.client(client_name="night-job")
    for command in ("ACL SETUSER carol on >hidden", "SENTINEL MONITOR mine 127.0.0.1 1 1",
                    "SENTINEL SET mine auth-user me auth-pass hidden", "SENTINEL CONFIG GET *",
                    "SENTINEL REMOVE mine", *["ACL DELUSER carol"] * 40):
        client.execute_command(*command.split())
    log = sentinel.log
    sentinel.kill()
    lines = [line for line in log.splitlines() if " audit " in line]
    assert "hidden" not in log and all('user="default"' in line and 'name="night-job"' in line for line in lines), log
    assert [line.split('command="')[1].split('"')[0] for line in lines] == [
        "acl setuser carol (redacted) (redacted)", "sentinel monitor mine 127.0.0.1 1 1",
        "sentinel set mine auth-user me auth-pass (redacted)", "sentinel remove mine",
        *["acl deluser carol"] * 40]


def test_what_holds_clients_up_are_events(start_node):
    node = start_node("--latency-monitor-threshold", 1, "--busy-reply-threshold", 60_000)
    client = node.client()
    events = lambda: {event[0] for event in node.call("LATENCY", "LATEST")}  # noqa: E731
    busy = "for i = 1, 300000 do redis.call('GET', KEYS[1]) end"

    def held_up():
        script = threading.Thread(target=node.call, args=("EVAL", busy, 1, "hot"))
        script.start()
        while script.is_alive():
            client.get("hot")
        return {"script", "slot-wait"} <= events()

    eventually(held_up, "a script, and who waits for its key")
    client.set("large", "x" * 10_000_000)
    silent = Connection(node.port)
    silent.send(encode(("GET", "large")) * 3)
    eventually(lambda: "client-output" in events(), "a client that does not read")
    silent.close()
    client.delete("large")

    numbers = itertools.count()

    def many(**options):
        for _ in range(15):
            with client.pipeline(transaction=False) as pipeline:
                for number in itertools.islice(numbers, 1000):
                    pipeline.set(number, "x" * 100, **options)
                pipeline.execute()
        return events()

    eventually(lambda: "expire-storm" in many(px=1), "many keys that end")
    client.config_set("maxmemory-policy", "allkeys-random")

    def evicts():
        # What was freed in the background may have made room since.
        client.config_set("maxmemory", node.info("memory")["used_memory"] + 1_000_000)
        return "eviction-storm" in many()

    eventually(evicts, "many keys that have to go")
    for advice in ("SLOWLOG", "HOTKEYS", "CLIENT LIST", "maxmemory"):
        assert advice in node.call("LATENCY", "DOCTOR")


def test_costly_commands_are_logged(shared_node):
    client = shared_node.client()
    client.config_set("commandlog-request-larger-than", "5000")
    client.config_set("commandlog-reply-larger-than", "5000")
    client.set("large", "x" * 6000)
    client.get("large")
    [request] = client.execute_command("COMMANDLOG", "GET", "-1", "large-request")
    assert request[2] > 6000 and request[3][:2] == ["SET", "large"]
    [reply] = client.execute_command("COMMANDLOG", "GET", "-1", "large-reply")
    assert reply[2] > 6000 and reply[3] == ["GET", "large"]
    client.execute_command("COMMANDLOG", "RESET", "large-reply")
    assert client.execute_command("COMMANDLOG", "LEN", "large-reply") == 0
    client.config_set("commandlog-request-larger-than", "-1")
    client.config_set("commandlog-reply-larger-than", "-1")


def test_hot_keys_are_found(shared_node):
    client = shared_node.client()
    assert client.execute_command("HOTKEYS", "GET") is None
    client.execute_command("HOTKEYS", "START", "METRICS", "2", "CPU", "NET", "COUNT", "2")
    pipe = client.pipeline(transaction=False)
    for number in range(300):
        pipe.set("hot", number)
        pipe.get(f"cold:{number}")
    pipe.execute()
    assert client.execute_command("HOTKEYS", "STOP") == "OK"
    [fields] = client.execute_command("HOTKEYS", "GET")
    found = dict(zip(fields[::2], fields[1::2]))
    assert found["by-net-bytes"][0] == "hot" and len(found["by-cpu-time-us"]) == 4
    assert found["tracking-active"] == 0 and found["selected-slots"] == [[0, 16383]]
    client.execute_command("HOTKEYS", "RESET")


def test_who_reads_no_replies_before_he_has_asked_everything_gets_them_all(shared_node):
    """Many clients send a whole pipeline before they read: neither side may wait for the other."""
    client = Connection(shared_node.port)
    # More than all buffers of the system take, in both directions.
    count, text = 50_000, "x" * 1000
    client.send(encode(["ECHO", text]) * count)
    assert all(client.read() == text.encode() for _ in range(count))
    client.close()


def test_the_largest_client_goes_first(shared_node):
    client = shared_node.client()
    client.config_set("maxmemory-clients", "3mb")
    small, large = Connection(shared_node.port), Connection(shared_node.port)
    assert small.call("CLIENT", "SETNAME", "small") == Status(b"OK")
    small.send(b"*1\r\n$9000000\r\n" + b"x" * 1000)
    with pytest.raises(OSError):
        large.send(b"*1\r\n$9000000\r\n" + b"x" * 4_000_000)
        large.read()
    eventually(lambda: client.info("stats")["evicted_clients"] == 1, "the large client to go")
    assert [each["name"] for each in client.client_list() if each["name"]] == ["small"]
    client.config_set("maxmemory-clients", "0")
    small.close()


def test_clients_are_found_by_what_they_are(shared_node):
    client = shared_node.client(client_name="me", db=3)
    other = Connection(shared_node.port)

    def found(*filters):
        return client.execute_command("CLIENT", "LIST", *filters).splitlines()

    other_id = other.call("CLIENT", "ID")
    other.call("MULTI")
    assert [line.split()[0] for line in found("FLAGS", "x")] == [f"id={other_id}"]
    for filters, count in [
        (["NAME", "me"], 1), (["DB", "3"], 1), (["NOT-DB", "0"], 1), (["IP", HOST, "SKIPME", "yes"], 1),
        (["ID", other_id, "12345678"], 1), (["NOT-ID", other_id, "DB", "0"], 0), (["MAXAGE", "1000"], 0),
        (["TYPE", "normal", "USER", "default", "NOT-FLAGS", "x", "LIB-NAME", "nothing"], 0),
    ]:
        eventually(lambda: len(found(*filters)) == count, f"{count} clients with {filters}")
    assert client.execute_command("CLIENT", "KILL", "NOT-ID", client.client_id()) >= 1
    with pytest.raises(ConnectionError):
        other.call("PING")


def test_port_and_address_change_while_it_runs(start_node):
    node = start_node()
    client = node.client()
    client.ping()
    taken = socket.create_server((HOST, 0))
    with pytest.raises(redis.ResponseError, match="'port'.*Unable to listen on this port"):
        client.execute_command("CONFIG", "SET", "timeout", "5", "port", taken.getsockname()[1])
    taken.close()
    assert client.config_get("timeout") == {"timeout": "0"}
    assert node.call("PING"), "the old port is served again"
    port = free_port()
    client.config_set("port", port)
    with pytest.raises(redis.ConnectionError):
        node.call("PING")
    assert redis.Redis(HOST, port).ping() and client.ping()


def test_slots_tell_what_they_hold_and_what_their_commands_cost(start_node):
    node = start_node("--cluster-enabled", "yes", "--cluster-slot-stats-enabled", "yes")
    node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    eventually(lambda: node.call("CLUSTER", "INFO").startswith("cluster_state:ok"), "all slots to be served")

    def stats(*arguments):
        lines = node.call("CLUSTER", "SLOT-STATS", *arguments)
        return {slot: dict(zip(pairs[::2], pairs[1::2])) for slot, pairs in lines}

    slot = node.call("CLUSTER", "KEYSLOT", "key")
    resp = Connection(node.port)
    # 33 bytes: *3 $3 SET $3 key $5 value; 5 bytes: +OK.
    resp.call("SET", "key", "value")
    resp.call("INFO")
    seen = stats("SLOTSRANGE", slot, slot + 1)
    assert list(seen) == [slot, slot + 1]
    assert [seen[slot][metric] for metric in ("key-count", "network-bytes-in", "network-bytes-out")] == [1, 33, 5]
    assert set(seen[slot + 1].values()) == {0}
    for number in range(1500):
        resp.call("SET", f"{{big}}{number}", "x" * 1000)
    big = node.call("CLUSTER", "KEYSLOT", "big")
    top = stats("ORDERBY", "memory-bytes", "LIMIT", 2)
    assert list(top) == [big, slot]
    assert 1_500_000 < top[big]["memory-bytes"] < 2_000_000
    assert top[slot]["memory-bytes"] > 8 and top[big]["cpu-usec"] > 0
    assert list(stats("ORDERBY", "cpu-usec", "LIMIT", 1)) == [big]

    node.call("CLUSTER", "DELSLOTS", slot)
    assert stats("SLOTSRANGE", slot, slot) == {}
    node.call("CONFIG", "RESETSTAT")
    assert stats("SLOTSRANGE", big, big)[big]["network-bytes-in"] == 0
    node.call("CONFIG", "SET", "cluster-slot-stats-enabled", "no")
    assert stats("ORDERBY", "key-count", "LIMIT", 1) == {big: {"key-count": 1500}}
    assert list(stats("ORDERBY", "memory-bytes", "LIMIT", 1)[big]) == ["key-count", "memory-bytes"]
    with pytest.raises(redis.ResponseError, match="Unrecognized sort metric"):
        stats("ORDERBY", "cpu-usec")
