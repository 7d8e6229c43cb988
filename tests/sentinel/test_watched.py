"""Groups of real Redis servers, watched and failed over by sentinels that stand in for Redis's."""

import pathlib
import stat

import pytest
import redis
import redis.sentinel

from support import harness, timing
from support.harness import HOST, eventually


class Watchers:
    """Sentinels, ours or Redis's, each with a configuration file and a folder of its own."""

    def __init__(self, folder, port, count=3, quorum=2, lines=()):
        self.folder = pathlib.Path(folder)
        self.lines = [f"sentinel monitor mymaster {HOST} {port} {quorum}",
                      f"sentinel down-after-milliseconds mymaster {timing.down_after_ms(1000)}",
                      "sentinel failover-timeout mymaster 20000", *lines]
        self.ports = harness.free_ports(count)
        for sentinel_port in self.ports:
            where = self.folder / f"watcher-{sentinel_port}"
            where.mkdir()
            own = [f"port {sentinel_port}", f"bind {HOST}", f"dir {where}"]
            self.file(sentinel_port).write_text("\n".join([*own, *self.lines, ""]))
        self.processes = {}

    def file(self, port):
        return self.folder / f"watcher-{port}" / "sentinel.conf"

    def start(self, port, program=None):
        """Starts ours at this port, or another program with the same file."""
        command = [program or harness.BINARY, self.file(port), "--sentinel"]
        if not program:
            command = [harness.BINARY, "sentinel", self.file(port)]
        process = harness.Process(command, port, self.folder / f"watcher-{port}")
        self.processes[port] = process.start()
        return process

    def start_all(self):
        for port in self.ports:
            self.start(port)

    def masters(self):
        ask = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        return [tuple(p.call(*ask) or ()) for p in self.processes.values() if p.alive()]

    def all_know(self, others, replicas):
        """Everybody has found the others and the replicas."""
        for process in self.processes.values():
            fields = process.call("SENTINEL", "MASTER", "mymaster")
            fields = dict(zip(fields[::2], fields[1::2])) if isinstance(fields, list) else fields
            assert fields["flags"] == "master", fields
            assert int(fields["num-other-sentinels"]) == others, fields
            assert int(fields["num-slaves"]) == replicas, fields
        return True

    def kill(self):
        for process in self.processes.values():
            process.kill()


@pytest.fixture
def servers(start_redis):
    """A master of Redis and two replicas."""
    master = start_redis()
    return [master, *(start_redis("--replicaof", HOST, master.port) for _ in range(2))]


@pytest.fixture
def watch(folder):
    """Makes watchers; kills them at the end."""
    made = []

    def make(port, **options):
        made.append(Watchers(folder, port, **options))
        return made[-1]

    yield make
    for one in made:
        one.kill()
        harness.assert_no_panic(list(one.processes.values()))


def new_master(watchers, old):
    """The port on which all agree, once that is not the old one any more."""
    def agreed():
        masters = set(watchers.masters())
        return masters if len(masters) == 1 and (HOST, str(old)) not in masters else None
    return int(next(iter(eventually(agreed, "all to agree on another master")))[1])


def test_a_client_finds_the_new_master(servers, watch):
    watchers = watch(servers[0].port)
    before = {port: watchers.file(port).read_text() for port in watchers.ports}
    watchers.start_all()
    eventually(lambda: watchers.all_know(2, 2), "the sentinels to know everybody")
    finder = redis.sentinel.Sentinel([(HOST, port) for port in watchers.ports], socket_timeout=10)
    client = finder.master_for("mymaster", retry_on_error=[redis.ConnectionError], retry=redis.retry.Retry(
        redis.backoff.ConstantBackoff(0.05), 200))
    client.set("from", "before")
    eventually(lambda: client.wait(2, 500) == 2, "the replicas to have it")
    servers[0].kill()
    port = new_master(watchers, servers[0].port)
    assert client.get("from") == b"before"
    client.set("from", "after")
    servers[0].start()
    def follows():
        info = servers[0].info("replication")
        return (info["role"], info.get("master_port")) == ("slave", port)
    eventually(follows, "the old master to follow the new one")
    # Nobody has ordered a change of the settings.
    assert before == {port: watchers.file(port).read_text() for port in watchers.ports}
    # What was learned outlasts the processes, whatever the files say.
    watchers.kill()
    watchers.start_all()
    assert set(watchers.masters()) == {(HOST, str(port))}


def test_they_take_the_places_of_the_sentinels_of_redis(servers, watch):
    """One after the other, each with its predecessor's file, while the rest watches on."""
    watchers = watch(servers[0].port)
    for port in watchers.ports:
        watchers.start(port, "redis-server")
    eventually(lambda: watchers.all_know(2, 2), "the sentinels of Redis to know everybody")
    ids = {port: p.call("SENTINEL", "MYID") for port, p in watchers.processes.items()}
    for port in watchers.ports:
        watchers.processes[port].kill()
        watchers.start(port)
        assert watchers.processes[port].call("SENTINEL", "MYID") == ids[port]
        eventually(lambda: watchers.all_know(2, 2), "the group to be whole again")
        # Whoever of them leads, the others vote and follow.
        old = int(watchers.masters()[0][1])
        server = next(server for server in servers if server.port == old)
        server.kill()
        assert new_master(watchers, old) != old
        server.start()
        eventually(lambda: watchers.all_know(2, 2), "the group to be whole again")


def test_scripts_hear_of_it(servers, watch, folder):
    heard = pathlib.Path(folder) / "heard"
    script = pathlib.Path(folder) / "script.sh"
    script.write_text(f'#!/bin/sh\necho "$@" >> {heard}\n')
    script.chmod(script.stat().st_mode | stat.S_IXUSR)
    lines = [f"sentinel notification-script mymaster {script}",
             f"sentinel client-reconfig-script mymaster {script}"]
    watchers = watch(servers[0].port, count=1, quorum=1, lines=lines)
    watchers.start_all()
    eventually(lambda: watchers.all_know(0, 2), "the sentinel to know everybody")
    sentinel, = watchers.processes.values()
    eventually(lambda: sentinel.call("SENTINEL", "FAILOVER", "mymaster"), "a replica to be fit")
    port = new_master(watchers, servers[0].port)
    told = f"mymaster leader start {HOST} {servers[0].port} {HOST} {port}"
    def both():
        text = heard.read_text() if heard.exists() else ""
        return told in text and f"+switch-master mymaster {HOST}" in text
    eventually(both, "the scripts to hear of the new master")
    reply = "Reconfiguration of scripts path is denied"
    with pytest.raises(redis.ResponseError, match=reply):
        sentinel.client().execute_command("SENTINEL", "SET", "mymaster", "notification-script", "")


def test_what_a_client_changes_is_in_the_file(servers, watch):
    watchers = watch(servers[0].port, count=1, quorum=1, lines=["# ours"])
    port, = watchers.ports
    sentinel = watchers.start(port)
    eventually(lambda: watchers.all_know(0, 2), "the sentinel to know everybody")
    sentinel.call("SENTINEL", "SET", "mymaster", "auth-pass", "x y\nsentinel monitor evil 1.1.1.1 1 1")
    sentinel.call("SENTINEL", "MONITOR", "second", HOST, servers[1].port, 1)
    text = watchers.file(port).read_text()
    assert "# ours" in text and f"sentinel monitor second {HOST} {servers[1].port} 1" in text
    assert '"x y\\nsentinel monitor evil' in text
    watchers.kill()
    sentinel = watchers.start(port)
    masters = sentinel.client().execute_command("SENTINEL", "MASTERS")
    assert [master[1] for master in masters] == ["mymaster", "second"]
    assert sentinel.call("SENTINEL", "REMOVE", "second")
    assert "monitor second" not in watchers.file(port).read_text()
