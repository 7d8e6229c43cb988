"""Our sentinel beside Redis's: the command table, replies, and the fields and events of the same story."""

import contextlib
import re
import tempfile

import pytest

from support import harness
from support.harness import HOST, eventually
from support.resp import Connection, Tagged
from support.sentinel_events import Subscriber, adopt, fields, lone_sentinel, wait_adopted

NEWEST = harness.newest_redis()


@contextlib.contextmanager
def running(*processes):
    with contextlib.ExitStack() as stack:
        for process in processes:
            stack.callback(process.start(wait=False).kill)
        for process in processes:
            process.wait_ready()
        yield
    harness.assert_no_panic(processes)


@pytest.fixture(scope="module")
def idle():
    """{name: sentinel} of sentinels whose master is absent."""
    monitor = f"sentinel monitor m {HOST} {harness.free_port()} 2"
    programs = {"ours": None} | {name: harness.peers()[name] for name in ("redis-7.0", NEWEST)}
    with tempfile.TemporaryDirectory() as folder:
        made = {name: lone_sentinel(folder, monitor, "sentinel down-after-milliseconds m 900000", program=program)
                for name, program in programs.items()}
        with running(*made.values()):
            eventually(lambda: made["ours"].call("SENTINEL", "MASTER", "m"), "the master to be monitored")
            yield made


def command_table(sentinel):
    with contextlib.closing(Connection(sentinel.port)) as connection:
        rows = [row for command in connection.call("COMMAND") for row in (command, *command[9])]
    # The other flags are about a data set.
    meaningful = {b"admin", b"pubsub", b"fast", b"no_auth"}
    return {row[0].decode(): {"arity": row[1], "flags": set(map(bytes, row[2])) & meaningful, "categories": set(row[6])}
            for row in rows}


def test_it_has_every_command_of_redis_sentinel(idle):
    ours = command_table(idle["ours"])
    assert set(command_table(idle["redis-7.0"])) - set(ours) == set()
    theirs = command_table(idle[NEWEST])
    # It also takes Valkey's COORDINATED.
    theirs["sentinel|failover"]["arity"] = -3
    assert {name: ours.get(name) for name in theirs} == theirs


SAME_REPLIES = """
CLIENT GETREDIR; CLIENT TRACKINGINFO; CLIENT CACHING YES; CLIENT TRACKING MAYBE; CLIENT TRACKING ON PREFIX a
CLIENT TRACKING ON OPTIN OPTOUT; CLIENT TRACKING ON BCAST OPTIN; CLIENT TRACKING ON REDIRECT 999999
CLIENT TRACKING ON REDIRECT x; CLIENT TRACKING ON REDIRECT; CLIENT TRACKING ON OPTIN NOLOOP; CLIENT GETREDIR
CLIENT CACHING NO; CLIENT CACHING X; CLIENT CACHING YES; CLIENT TRACKINGINFO; PING; CLIENT TRACKINGINFO
CLIENT TRACKING ON OPTOUT; CLIENT TRACKING ON BCAST; CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST PREFIX b PREFIX a
CLIENT TRACKING ON BCAST PREFIX ab; CLIENT TRACKING ON BCAST PREFIX c; CLIENT TRACKINGINFO; CLIENT TRACKING OFF
CLIENT NO-EVICT ON; CLIENT NO-EVICT X; CLIENT NO-EVICT OFF; CLIENT REPLY X; CLIENT REPLY ON
CLIENT UNBLOCK 1; CLIENT UNBLOCK x; CLIENT UNBLOCK 1 ERROR; CLIENT UNBLOCK 1 X
CLIENT PAUSE x; CLIENT PAUSE -1; CLIENT PAUSE 1 X; CLIENT PAUSE 900000 WRITE; PING; CLIENT UNPAUSE; CLIENT PAUSE 1; PING
CLIENT LIST TYPE pubsub; CLIENT LIST TYPE master; CLIENT LIST TYPE x; CLIENT LIST ID 999999; CLIENT LIST ID x
CLIENT LIST X; CLIENT KILL LADDR a:1; CLIENT KILL MAXAGE 999999; CLIENT KILL MAXAGE 0; CLIENT KILL TYPE replica
CLIENT KILL ID 0; CLIENT KILL a:1
COMMAND GETKEYS ping a; COMMAND GETKEYS get a; COMMAND GETKEYSANDFLAGS ping a
ACL GETUSER nobody; ACL SETUSER app on >secret &a +@connection +subscribe; ACL GETUSER app; ACL DRYRUN app ping
ACL DRYRUN app client id; ACL DRYRUN app info; ACL DRYRUN app subscribe b; ACL DRYRUN app get a; ACL DRYRUN x ping
ACL DRYRUN app subscribe; ACL DELUSER app; ACL GENPASS 0; ACL GENPASS x; ACL GENPASS 1 2; ACL LOG RESET; ACL LOG
ACL LOG x; SENTINEL INFO-CACHE m other; SENTINEL PENDING-SCRIPTS; SENTINEL FAILOVER m; SENTINEL REPLICAS m
SENTINEL DEBUG SCRIPT-MAX-RUNTIME 5000 SCRIPT-RETRY-DELAY 2000; ROLE
"""


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_redis_sentinel(idle, protocol):
    def replies(sentinel):
        with contextlib.closing(Connection(sentinel.port)) as connection:
            connection.call("HELLO", protocol)
            commands = [command.split() for command in re.split("; |\n", SAME_REPLIES.strip())]
            return [(command, connection.call(*command)) for command in commands]
    pairs = zip(replies(idle["ours"]), replies(idle[NEWEST]))
    assert [(ours, theirs) for ours, theirs in pairs if ours != theirs] == []


@pytest.mark.parametrize("name", ["ours", NEWEST])
def test_replies_can_be_skipped_and_denials_are_logged(idle, name):
    with contextlib.closing(Connection(idle[name].port)) as connection:
        batch = "CLIENT REPLY SKIP; PING a; PING b; CLIENT REPLY OFF; PING c; NONSENSE; CLIENT REPLY ON; PING d"
        connection.send_all(command.split() for command in batch.split("; "))
        assert [bytes(connection.read()) for _ in range(3)] == [b"b", b"OK", b"d"]
        assert len(connection.call("ACL", "GENPASS", 20)) == 5
        assert len(connection.call("SENTINEL", "DEBUG")) == 26
        connection.call("ACL", "SETUSER", "limited", "on", ">secret", "+acl")
        connection.call("AUTH", "limited", "wrong")
        connection.call("AUTH", "limited", "secret")
        connection.call("ROLE")
        log = [fields(entry) for entry in connection.call("ACL", "LOG", 2)]
        assert [(one[b"reason"], one[b"object"], one[b"username"]) for one in log] == [
            (b"command", b"role", b"limited"), (b"auth", b"AUTH", b"limited")]
        connection.call("HELLO", 3)
        assert isinstance(connection.call("ACL", "LOG")[0], Tagged)


@pytest.mark.parametrize("name", ["ours", NEWEST])
def test_a_pause_holds_a_publish_until_it_ends(idle, name):
    with contextlib.closing(Connection(idle[name].port)) as paused:
        paused.send_all([("CLIENT", "PAUSE", 900000, "WRITE"), ("PUBLISH", "__sentinel__:hello", "x"),
                         ("ACL", "SETUSER", "after-the-pause")])
        assert bytes(paused.read()) == b"OK"
        assert "after-the-pause" not in idle[name].call("ACL", "USERS")
        idle[name].call("CLIENT", "UNPAUSE")
        assert (paused.read(), bytes(paused.read())) == (1, b"OK")


# Steps of the Redis Sentinel protocol that a managed failover does not have.
NOT_MANAGED = ("+vote-for-leader", "+failover-state-send-slaveof-noone", "+failover-state-wait-promotion",
               "-role-change")
# The fields whose values do not depend on time or on the process.
STABLE_FIELDS = ("name", "ip", "port", "flags", "role-reported", "num-slaves", "num-other-sentinels", "quorum",
                 "master-link-status", "master-host", "master-port", "slave-priority", "replica-announced")


class Story:
    """A new replica, a manual failover and the group's removal, under one sentinel."""

    def __init__(self, folder, server, program=None, is_managed=False):
        options = ["--repl-diskless-sync-delay", 0]
        self.old = server(folder, *options)
        options += ["--replicaof", HOST, self.old.port]
        self.new = server(folder, *options, "--replica-priority", 10)
        self.added = server(folder, *options)
        self.is_managed = is_managed
        lines = [f"sentinel monitor m {HOST} {self.old.port} 1", *(["sentinel adopt m no"] if is_managed else [])]
        self.sentinel = lone_sentinel(folder, *lines, program=program)

    def anonymous(self, text):
        for name in ("old", "new", "added"):
            text = re.sub(rf"\b{getattr(self, name).port}\b", name, text)
        text = re.sub(r"^(\+new-epoch|\+vote-for-leader) .*", r"\1", text)
        # A managed replica is seen following only after the switch, so these name the new master.
        return re.sub(r"^(\+slave-reconf-(inprog|done) .* @ m) .*", r"\1", text)

    def describe(self):
        """The master and the replicas, once all are linked: all field names, and the stable values."""
        entries = [self.sentinel.call("SENTINEL", "MASTER", "m"), *self.sentinel.call("SENTINEL", "REPLICAS", "m")]
        master, *replicas = map(fields, entries)
        assert master["flags"] == master["role-reported"] == "master" and len(replicas) == 2, entries
        for one in replicas:
            assert (one["flags"], one["master-link-status"], one["master-port"]) == ("slave", "ok", master["port"]), one
        return sorted([(name, self.anonymous(value) if name in STABLE_FIELDS else "") for name, value in one.items()]
                      for one in (master, *replicas))

    def run(self):
        """Returns the descriptions before and after the failover, and the events."""
        sentinel = self.sentinel
        with contextlib.ExitStack() as stack:
            stack.enter_context(running(self.old, self.new, sentinel))
            sentinel.call("SENTINEL", "DEBUG", "INFO-PERIOD", 100, "PUBLISH-PERIOD", 100, "TILT-TRIGGER", 900000)
            if self.is_managed:
                adopt(sentinel, 2)
            eventually(lambda: sentinel.call("SENTINEL", "REPLICAS", "m"), "the first replica")
            subscriber = stack.enter_context(Subscriber(sentinel.client()))
            stack.enter_context(running(self.added))
            before = eventually(self.describe, "the new replica")
            if self.is_managed:
                wait_adopted(sentinel, 3)
            eventually(lambda: sentinel.call("SENTINEL", "FAILOVER", "m"), "the failover to start")
            subscriber.wait(f"+switch-master m {HOST} {self.old.port} {HOST} {self.new.port}")
            done = f"+slave-reconf-done slave {self.added.address} "
            eventually(lambda: any(event.startswith(done) for event in subscriber.events()), done)
            after = eventually(self.describe, "the replicas to follow")
            sentinel.call("SENTINEL", "SET", "m", "parallel-syncs", 2)
            sentinel.call("SENTINEL", "RESET", "m")
            sentinel.call("SENTINEL", "REMOVE", "m")
            subscriber.wait(f"-monitor master m {HOST} {self.new.port}")
            return before, after, {self.anonymous(event) for event in subscriber.events()}


@pytest.fixture(scope="module")
def story_of_redis():
    with tempfile.TemporaryDirectory() as folder:
        return Story(folder, harness.real_redis, program=harness.peers()[NEWEST]).run()


@pytest.mark.parametrize("mode", ["managed", "watched"])
def test_a_story_has_the_fields_and_events_of_redis_sentinel(story_of_redis, folder, mode):
    is_managed = mode == "managed"
    *descriptions, events = Story(folder, harness.node if is_managed else harness.real_redis, None, is_managed).run()
    *their_descriptions, their_events = story_of_redis
    assert descriptions == their_descriptions
    # A watched master is demoted during the failover, and not found to be a second master after it.
    omitted = NOT_MANAGED if is_managed else ("-role-change", "+convert-to-slave", "+role-change")
    assert {event for event in their_events - events if not event.startswith(omitted)} == set()
