"""What needs the sentinels' majority does no harm without it, even if it was lost a moment ago."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor

from support.harness import eventually, redis_cli
from support.shards import SLOT, count, hand_over, replica_of, write


def leader_and_followers(cluster):
    leader = next(one for one in cluster.sentinels if one.log.rfind("now leads") > one.log.rfind("now follows"))
    return leader, [one for one in cluster.sentinels if one is not leader]


def freeze_followers(cluster):
    """Leaves a leader that does not know yet that it is alone. Returns it and the others."""
    leader, followers = leader_and_followers(cluster)
    for follower in followers:
        follower.signal(signal.SIGSTOP)
    return leader, followers


def test_failovers_are_refused_and_a_slot_move_waits_while_writes_go_on(start):
    cluster = start("--slot-migration-bytes-per-second", "1kb", masters=2)
    source, target = cluster.master_of("{b}"), cluster.master_of("{a}")
    replica = replica_of(cluster, source)
    name, = (name for name, master in cluster.sentinels[0].client().sentinel_masters().items()
             if master["port"] == source.port)
    write(source, "old", 1000, "x" * 100)
    source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target.call("CLUSTER", "MYID"))
    eventually(lambda: target.call("CLUSTER", "GETSLOTMIGRATIONS"), "the move to begin")

    leader, followers = freeze_followers(cluster)
    source.call("CONFIG", "SET", "slot-migration-bytes-per-second", 0)
    requests = [(leader.port, "SENTINEL", "FAILOVER", name), (replica.port, "CLUSTER", "FAILOVER"),
                (replica.port, "CLUSTER", "FAILOVER", "FORCE")]
    with ThreadPoolExecutor() as pool:
        replies = list(pool.map(lambda request: redis_cli("-p", *request), requests))
    assert all("NOQUORUM" in reply for reply in replies), replies
    eventually(lambda: target.call("DBSIZE") == 1000, "the copy")
    write(source, "new")

    for follower in followers:
        follower.signal(signal.SIGCONT)
    eventually(lambda: count(target, "new") == 100, "the move to finish")
    assert source.info("replication")["role"] == "master"
    hand_over(cluster, replica)


def test_a_leader_without_a_majority_stops_no_master(start):
    """A stopping master asks for a handover without a check of its own."""
    group = start(plain=1)
    master = group.wait_settled()
    replica = replica_of(group, master)
    leader, _ = freeze_followers(group)
    master.signal(signal.SIGTERM)
    eventually(lambda: "-failover-abort-not-elected" in leader.log or "+selected-slave" in leader.log, "a decision")
    assert "+selected-slave" not in leader.log
    assert replica.info("replication")["role"] == "slave"


def test_a_sentinel_keeps_its_vote_while_the_majority_needs_it(start):
    group = start(plain=0)
    leader, (frozen, retiring) = leader_and_followers(group)

    def voters():
        return sum(one["voter"] for one in json.loads(leader.call("SENTINEL", "SLOTWARD-STATUS"))["sentinels"])

    frozen.signal(signal.SIGSTOP)
    # The sentinel refuses this itself only if it has already noticed the failure.
    if "NOQUORUM" not in redis_cli("-p", retiring.port, "SENTINEL", "SLOTWARD-VOTER", "NO"):
        eventually(lambda: "no majority of the new voters" in retiring.log, "the leader's refusal")
    eventually(lambda: group.nodes[0].call("SLOTWARD", "SETTINGS", "SET", "timeout", 100), "a commit")
    assert voters() == 3
    frozen.signal(signal.SIGCONT)
    eventually(lambda: retiring.call("SENTINEL", "SLOTWARD-VOTER", "NO") and voters() == 2, "the retirement")
