"""Subscribers and scripts learn of every change, with the addresses that they can use."""

import contextlib
import json
import pathlib
import select
import signal

import pytest
import redis

from support import harness
from support.certificates import Authority
from support.harness import HOST, eventually
from support.resp import Connection, encode
from support.sentinel_events import Subscriber, adopt, fields, lone_sentinel, wait_adopted


@pytest.fixture
def stack():
    with contextlib.ExitStack() as exits:
        yield exits


def start(stack, process):
    stack.callback(harness.assert_no_panic, [process])
    stack.callback(process.kill)
    return process.start()


def replica_event(channel, replica, master):
    return f"{channel} slave {HOST}:{replica} {HOST} {replica} @ m {HOST} {master}"


def test_each_subscriber_gets_the_ports_of_its_protocol(folder, stack):
    authority = Authority(pathlib.Path(folder) / "authority")
    tls = [*authority.server_options(), "--tls-auth-clients", "no"]
    group = harness.PlainGroup(folder, nodes=2, options=tls, sentinel_options=tls, sentinel_count=2)
    for process in group.sentinels + group.nodes:
        process.command += ["--tls-port", str(process.port + 400)]
    stack.callback(group.kill)
    old = group.start().wait_settled()
    (new,) = (node for node in group.nodes if node is not old)
    sentinel, other = group.sentinels
    secure = redis.Redis(HOST, sentinel.port + 400, protocol=2, decode_responses=True, **authority.client_options())
    clients = {0: sentinel.client(), 400: secure}
    subscribers = {offset: stack.enter_context(Subscriber(client)) for offset, client in clients.items()}
    eventually(lambda: sentinel.call("SENTINEL", "FAILOVER", "mymaster", "COORDINATED"), "the failover to start")

    late = harness.sentinels(folder, 1, *tls)[0]
    late.command[late.command.index("--peers") + 1] = harness.sentinel_list(group.sentinels)
    late.command += ["--tls-port", str(late.port + 400)]
    late_id = start(stack, late).call("SENTINEL", "MYID")
    for offset, client in clients.items():
        master = f"{HOST} {new.port + offset}"
        subscribers[offset].wait(f"+switch-master mymaster {HOST} {old.port + offset} {master}")
        joined = f"+sentinel sentinel {late_id} {HOST} {late.port + offset} @ mymaster "
        eventually(lambda: any(event.startswith(joined) for event in subscribers[offset].events()), joined)
        assert " ".join(client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")) == master
        others = client.execute_command("SENTINEL", "SENTINELS", "mymaster")
        assert {int(fields(entry)["port"]) for entry in others} == {other.port + offset, late.port + offset}


def test_subscribers_and_scripts_follow_a_managed_group(folder, start_node, stack):
    heard, script = pathlib.Path(folder) / "heard", pathlib.Path(folder) / "script"
    script.write_text(f'#!/bin/sh\necho "$@" >> {heard}\n')
    script.chmod(0o755)
    old = start_node()
    old.call("SET", "key", "old")
    scripts = [f"sentinel {kind}-script m {script}" for kind in ("notification", "client-reconfig")]
    monitor = [f"sentinel monitor m {HOST} {old.port} 1", "sentinel adopt m no"]
    sentinel = start(stack, lone_sentinel(folder, *monitor, *scripts))
    adopt(sentinel, 1)
    assert fields(sentinel.call("SENTINEL", "MASTER", "m"))["client-reconfig-script"] == str(script)
    subscriber = stack.enter_context(Subscriber(sentinel.client()))

    def replica_state():
        replica = fields(sentinel.call("SENTINEL", "REPLICAS", "m")[0])
        return replica["master-link-status"], "s_down" in replica["flags"]

    # A replica is announced when it joins, and again when it has the data.
    old.call("CONFIG", "SET", "repl-diskless-sync-delay", 900)
    new = start_node("--sentinels", sentinel.address, "--shard-name", "m", "--appendonly", "yes")
    joined = replica_event("+slave", new.port, old.port)
    subscriber.wait(joined)
    assert replica_state() == ("err", True)
    subscriber.seen.clear()
    old.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
    old.call("CLIENT", "KILL", "TYPE", "replica")
    subscriber.wait(joined)
    eventually(lambda: replica_state() == ("ok", False), "the link")

    wait_adopted(sentinel, 2)
    old.kill()
    switch = f"{HOST} {old.port} {HOST} {new.port}"
    subscriber.wait(f"+sdown master m {HOST} {old.port}", f"+odown master m {HOST} {old.port} #quorum 1/1",
                    replica_event("+selected-slave", new.port, old.port), f"+switch-master m {switch}",
                    replica_event("+sdown", old.port, new.port))
    calls = {f"m leader start {switch}", f"+switch-master m {switch}", f"+sdown master m {HOST} {old.port}"}
    eventually(lambda: calls <= set(heard.read_text().splitlines()), "both scripts")

    # The same master at a new address.
    eventually(lambda: new.call("SET", "key", "value"), "the new master to serve")
    new.kill()
    before, new.port = new.port, harness.free_port()
    new.command[new.command.index("--port") + 1] = str(new.port)
    new.start(wait=False)
    move = f"{HOST} {before} {HOST} {new.port}"
    subscriber.wait(f"+switch-master m {move}")
    eventually(lambda: f"m leader start {move}" in heard.read_text(), "the script")

    # A restarted sentinel replays these changes, and must not move a floating address back.
    eventually(lambda: not sentinel.call("SENTINEL", "PENDING-SCRIPTS"), "the scripts to end")
    sentinel.kill()
    sentinel.start()
    eventually(lambda: sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m")[1] == str(new.port), "the replay")
    eventually(lambda: not sentinel.call("SENTINEL", "PENDING-SCRIPTS"), "the scripts to end")
    assert heard.read_text().count(" start ") == 2


def test_an_adoption_changes_nothing_for_clients(folder, start_node, stack):
    """The nodes announce a name, for which clients are to get the address."""
    named = ["--replica-announce-ip", "localhost"]
    old = start_node(*named, "--repl-diskless-sync-delay", 0)
    new = start_node(*named, "--replicaof", HOST, old.port)
    old.call("SET", "key", "value")
    old.wait_replicated(1)
    monitor = [f"sentinel monitor m {HOST} {old.port} 1", "sentinel adopt m no", "sentinel resolve-hostnames yes"]
    sentinel = start(stack, lone_sentinel(folder, *monitor))

    def replicas():
        return [fields(entry)["name"] for entry in sentinel.call("SENTINEL", "REPLICAS", "m")]

    eventually(lambda: replicas() == [new.address], "the replica")
    subscriber = stack.enter_context(Subscriber(sentinel.client()))
    reader = Connection(new.port)
    reader.send(encode(["XREAD", "BLOCK", 0, "STREAMS", "stream", 0]))
    eventually(lambda: new.info("clients")["blocked_clients"], "the reader")

    # A stopped replica cannot join the shard.
    new.signal(signal.SIGSTOP)
    sentinel.call("SENTINEL", "SET", "m", "adopt", "yes")
    eventually(lambda: json.loads(sentinel.call("SENTINEL", "SLOTWARD-STATUS"))["shards"], "the master to join")
    assert replicas() == [new.address]
    new.signal(signal.SIGCONT)
    wait_adopted(sentinel, 2)
    eventually(lambda: replicas() == [new.address], "the adopted replica")
    assert not select.select([reader.socket], [], [], 0)[0]
    assert sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m") == [HOST, str(old.port)]

    eventually(lambda: sentinel.call("SENTINEL", "FAILOVER", "m"), "the failover to start")
    switch = f"+switch-master m {HOST} {old.port} {HOST} {new.port}"
    subscriber.wait(switch)
    assert [event for event in subscriber.seen if event.startswith("+switch-master")] == [switch]


def test_a_replica_announces_the_port_that_it_replicates_over(folder, start_node, stack):
    tls = [*Authority(pathlib.Path(folder) / "authority").server_options(), "--tls-replication", "yes"]
    sentinel = lone_sentinel(folder)
    sentinel.command += tls
    start(stack, sentinel)
    port = harness.free_port()
    node = start_node(*tls, "--tls-port", port, "--replica-announce-port", port, "--sentinels", sentinel.address)
    address = eventually(lambda: sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"), "the master")
    assert address == [HOST, str(node.port)]


def test_a_name_that_returns_with_another_master_is_announced(folder, stack):
    first, second = harness.free_ports(2)
    sentinel = start(stack, lone_sentinel(folder))
    sentinel.call("SENTINEL", "MONITOR", "m", HOST, first, 1)
    subscriber = stack.enter_context(Subscriber(sentinel.client()))
    sentinel.call("SENTINEL", "REMOVE", "m")
    sentinel.call("SENTINEL", "MONITOR", "m", HOST, second, 1)
    subscriber.wait(f"+switch-master m {HOST} {first} {HOST} {second}")


def test_a_watched_master_hands_over_in_a_coordinated_failover(folder, start_node, stack):
    old = start_node("--repl-diskless-sync-delay", 0)
    new = start_node("--replicaof", HOST, old.port)
    old.call("SET", "key", "value")
    old.wait_replicated(1)
    sentinel = start(stack, lone_sentinel(folder, f"sentinel monitor m {HOST} {old.port} 1", "sentinel adopt m no"))
    subscriber = stack.enter_context(Subscriber(sentinel.client()))
    with pytest.raises(redis.ResponseError, match="Unknown failover option"):
        sentinel.call("SENTINEL", "FAILOVER", "m", "GENTLY")
    eventually(lambda: sentinel.call("SENTINEL", "FAILOVER", "m", "COORDINATED"), "the failover to start")
    subscriber.wait(f"+switch-master m {HOST} {old.port} {HOST} {new.port}")
    assert eventually(lambda: old.info("commandstats"), "its statistics")["cmdstat_failover"]["calls"] == 1
    eventually(lambda: new.call("SET", "key", "new") and old.call("GET", "key") == "new", "the old master to follow")
    # It would wait if the old master were still paused.
    with pytest.raises(redis.ReadOnlyError):
        old.call("SET", "key", "old", socket_timeout=20)
