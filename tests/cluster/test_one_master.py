"""No command, setting or firewall gives a shard two masters, unless the operator accepts that by name."""

import contextlib
import signal

import pytest
import redis

from support import harness, history, switchboard
from support.harness import eventually
from support.recovery import report
from support.resp import Connection
from support.shards import in_sync_replicas, pair
from support.switchboard import REJECT, Switchboard


def leave_master_alone(group):
    """The master has no in-sync replica, and so needs no lease. The replica is stopped."""
    master, replica = sorted(group.nodes, key=lambda node: node.call("ROLE")[0])
    replica.kill()
    eventually(lambda: in_sync_replicas(master) == 0, "the replica to leave the set")
    return master, replica


def shard(node):
    return report(node)["shards"][0]


@pytest.mark.real_timing
def test_a_master_that_cannot_be_stopped_is_replaced_only_if_the_risk_is_accepted(start):
    master, replica = leave_master_alone(start(masters=1, sentinels=1))
    master.signal(signal.SIGSTOP)
    replica.start()
    eventually(lambda: shard(replica)["state"] != "ok", "the silence")
    with pytest.raises(redis.ResponseError, match=r"may still serve.*ACCEPT-SPLIT-BRAIN"):
        replica.call("CLUSTER", "FAILOVER", "TAKEOVER")
    assert replica.call("ROLE")[0] != "master"
    replica.call("SLOTWARD", "TAKEOVER", "ACCEPT-SPLIT-BRAIN")
    eventually(lambda: replica.call("SET", "key", 1), "the takeover")


@pytest.mark.real_timing
def test_a_master_that_crashed_before_the_sentinels_started_needs_no_acceptance(start):
    group = start(plain=1, sentinels=1)
    master, replica = leave_master_alone(group)
    group.kill()
    group.sentinels[0].start()
    replica.start()
    eventually(lambda: replica.call("SLOTWARD", "TAKEOVER"), "the request")
    eventually(lambda: replica.call("SET", "key", 1), "the takeover")
    assert not master.alive()


@pytest.mark.real_timing
def test_stale_replica_failover_on_the_replica_alone_stops_the_master(start):
    group = start(plain=1, sentinels=1)
    master, replica = pair(group)
    replica.call("CONFIG", "SET", "stale-replica-failover", "yes")
    eventually(lambda: shard(master)["settings"]["stale-replica-failover"], "the setting to reach the shard")
    leave_master_alone(group)
    group.sentinels[0].signal(signal.SIGSTOP)

    def is_fenced():
        with contextlib.suppress(redis.RedisError):
            return not master.call("SET", "key", 1, socket_timeout=1)
        return True
    eventually(is_fenced, "the master to stop without the sentinel's lease", 10)


def test_the_crash_of_a_directly_connected_master_is_proved(start):
    group = start(plain=1, sentinels=1)
    master, replica = pair(group)
    eventually(lambda: shard(replica)["crash_wait"]["reason"] == "direct", "the evidence")
    master.kill()
    eventually(lambda: replica.call("SET", "key", 1), "the failover")
    eventually(lambda: any(f"{master.address} has exited:" in event["text"]
                           for event in history.told(group.sentinels[0].address)), "the proof of the exit", 10)


def test_write_acks_of_any_member_apply_to_the_master(start):
    master, replica = pair(start(plain=1, sentinels=1))

    def waits_for_replica():
        replica.signal(signal.SIGSTOP)
        try:
            return not master.call("SET", "key", 1, socket_timeout=0.2)
        except redis.TimeoutError:
            return True
        finally:
            replica.signal(signal.SIGCONT)

    replica.call("CONFIG", "SET", "write-acks", "insync")
    eventually(waits_for_replica, "in-sync writes", 10)
    assert shard(master)["settings"]["write-acks"] == "insync"
    replica.call("CONFIG", "SET", "write-acks", "async")
    eventually(lambda: not waits_for_replica(), "asynchronous writes")


@pytest.mark.privileged
@pytest.mark.skipif(switchboard.why_not() is not None, reason=str(switchboard.why_not()))
def test_a_firewall_that_rejects_packets_to_the_master_is_not_taken_for_a_crash(folder):
    """The sentinel and the replica see their connections reset and refused. The master sees nothing."""
    with Switchboard() as network, contextlib.ExitStack() as stack:
        group = harness.PlainGroup(folder, 0, sentinel_count=1, sentinel_options=("--lease-ms", 4000,
                                                                                  "--down-after-ms", 4500))
        stack.callback(group.kill)
        (sentinel,) = group.sentinels
        places = {sentinel: network.house(sentinel)}
        sentinel.command[sentinel.command.index("--peers") + 1] = sentinel.address
        places.update((node, network.house(node)) for node in [group.add_node(), group.add_node()])
        group.start()
        eventually(group.promotable, "both nodes in the shard")
        master, replica = sorted(group.nodes, key=lambda node: node.call("ROLE")[0])
        client = stack.enter_context(contextlib.closing(Connection(master.port, master.host, timeout=1)))
        network.disturb([(places[other], places[master]) for other in (sentinel, replica)], REJECT)
        eventually(lambda: replica.call("SET", "key", "new"), "the failover")
        with contextlib.suppress(OSError):
            assert client.call("GET", "key") is not None, "the old master still serves"
