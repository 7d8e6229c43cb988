"""The history checker: a short run under faults, and for each check a planted bug that fails only that check."""

import contextlib
import signal

import pytest

from long.consistency import proxies
from long.consistency.checks import verify
from long.consistency.client import OK, REFUSED, UNKNOWN, Client
from long.consistency.cluster import Cluster, Settings
from long.consistency.partitions import SHAPES
from long.consistency.runner import run
from long.consistency.workload import KINDS, Workload
from support import seeds, switchboard
from support.harness import eventually

# The verdict of the independent checker, which covers several of our checks.
ILLEGAL = "not-linearizable"


@pytest.mark.parametrize(("proxy", "encrypted"), [(False, True), (True, False)])
@pytest.mark.real_timing
def test_faults_during_slot_moves_violate_nothing(tmp_path, proxy, encrypted):
    settings = Settings("separate", "insync", "always", proxy, encrypted)
    result = run(tmp_path, settings, seed=seeds.seed(1), duration_s=12)
    assert not result.violations, f"logs and history are in {tmp_path}"
    assert result.rounds > 0
    assert {operation.kind for operation in result.history if operation.outcome == OK} == set(KINDS)


@pytest.mark.privileged
@pytest.mark.skipif(switchboard.why_not() is not None, reason=str(switchboard.why_not()))
@pytest.mark.real_timing
def test_a_proxy_that_closes_one_side_makes_no_second_master(tmp_path):
    assert proxies.run(tmp_path, "socat", [("node-both-ways", "loss-first")]) == {}


@pytest.mark.privileged
@pytest.mark.skipif(switchboard.why_not() is not None, reason=str(switchboard.why_not()))
@pytest.mark.real_timing
def test_partitions_during_slot_moves_violate_nothing(tmp_path):
    result = run(tmp_path, Settings("separate", "insync", "none", partitions=True), seeds.seed(1), 8, SHAPES)
    assert not result.violations, f"logs and history are in {tmp_path}"
    assert result.rounds > 0


@pytest.fixture(scope="module")
def small_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("plants"), Settings("separate", "insync", "none"), shard_count=1) as cluster:
        yield cluster


@pytest.fixture
def workload(small_cluster, request):
    """A workload with keys of its own, on the shared cluster."""
    small_cluster.wait_healthy()
    workload = Workload([node.port for node in small_cluster.nodes], request.node.name, old_slots=2)
    workload.write_old_keys()
    return workload


def exercise(workload, client_class=Client):
    """Every kind of operation succeeds three times, one after the other."""
    with contextlib.closing(client_class(workload.ports)) as client:
        for kind in KINDS * 3:
            eventually(lambda: workload.perform(client, kind, 0).outcome == OK, f"a successful {kind}")


def unrecorded(workload, command, key, *arguments):
    with contextlib.closing(Client(workload.ports)) as client:
        client.call(key, (command, key, *arguments))


def remove_first_append(workload):
    write = next(operation for operation in workload.history if operation.kind == "append" and operation.outcome == OK)
    unrecorded(workload, "LREM", write.key, 0, write.value)
    return write


class RepeatsWrites(Client):
    def request(self, key, commands):
        reply = super().request(key, commands)
        if reply.outcome == OK and commands[0][0] == "RPUSH":
            with contextlib.closing(Client(self.ports)) as retrying:
                retrying.call(key, *commands)
        return reply


class MisreportsOneWrite(Client):
    outcome = REFUSED
    done = False

    def request(self, key, commands):
        reply = super().request(key, commands)
        if reply.outcome == OK and commands[0][0] == "RPUSH" and not self.done:
            self.done = True
            return reply._replace(outcome=self.outcome, value="planted error")
        return reply


class LosesOneReply(MisreportsOneWrite):
    outcome = UNKNOWN


class CachesReads(Client):
    cached = None

    def request(self, key, commands):
        reply = super().request(key, commands)
        if reply.outcome == OK and commands[0][0] == "LRANGE":
            self.cached = reply = self.cached or reply
        return reply


class ReversesReads(Client):
    def request(self, key, commands):
        reply = super().request(key, commands)
        if reply.outcome == OK and commands[0][0] == "LRANGE":
            reply.value.reverse()
        return reply


class ReversesPipelines(Client):
    def pipeline(self, key, commands):
        return super().pipeline(key, commands[::-1])[::-1]


class DropsPartOfTransactions(Client):
    def request(self, key, commands):
        return super().request(key, [command for command in commands if command[0] != "INCR"])


@pytest.mark.parametrize(("client_class", "failing"), [
    (Client, set()),
    (LosesOneReply, set()),
    (RepeatsWrites, {"duplicate-write", ILLEGAL}),
    (MisreportsOneWrite, {"refused-but-executed", ILLEGAL}),
    (CachesReads, {"stale-read", ILLEGAL}),
    (ReversesReads, {"stale-read", ILLEGAL}),
    (ReversesPipelines, {"reordered-pipeline"}),
    (DropsPartOfTransactions, {"torn-transaction"}),
])
def test_bug_between_client_and_server(small_cluster, workload, client_class, failing):
    exercise(workload, client_class)
    assert set(verify(small_cluster, workload)) == failing


def test_deleted_value_is_a_lost_write_outside_of_a_loss_window(small_cluster, workload):
    exercise(workload)
    write = remove_first_append(workload)
    end = workload.history[-1].end
    assert set(verify(small_cluster, workload)) == {"lost-write", ILLEGAL}
    assert set(verify(small_cluster, workload, [(workload.history[-1].start, end)])) == {"lost-write", ILLEGAL}
    assert not verify(small_cluster, workload, [(write.start, end)])


def test_deleted_old_key(small_cluster, workload):
    exercise(workload)
    unrecorded(workload, "DEL", workload.old_keys[0][0])
    assert set(verify(small_cluster, workload)) == {"old-key-missing"}


def test_write_to_a_replica(small_cluster, workload):
    exercise(workload)
    (shard,) = small_cluster.wait_healthy()
    shard.replica.call("CONFIG", "SET", "replica-read-only", "no")
    try:
        shard.replica.call("DEBUG", "POPULATE", 1, "planted")
        assert set(verify(small_cluster, workload)) == {"replica-differs"}
    finally:
        shard.replica.call("CONFIG", "SET", "replica-read-only", "yes")
        # Replication overwrites the planted key.
        unrecorded(workload, "SET", "planted:0", "repaired")


def test_process_that_stays_paused(small_cluster, workload):
    exercise(workload)
    node = small_cluster.nodes[-1]
    node.signal(signal.SIGSTOP)
    try:
        assert set(verify(small_cluster, workload, timeout_s=1)) == {"no-recovery"}
    finally:
        node.signal(signal.SIGCONT)


def test_unexpected_exit(small_cluster, workload):
    exercise(workload)
    small_cluster.sentinels[0].kill()
    assert set(verify(small_cluster, workload)) == {"crash"}


def test_panic_in_a_log(small_cluster, workload):
    exercise(workload)
    with open(small_cluster.nodes[0].log_path, "a") as log:
        log.write("thread 'worker' panicked at planted.rs:1:1\n")
    assert set(verify(small_cluster, workload)) == {"crash"}
