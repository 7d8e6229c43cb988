//! Scripted scenarios that show why each rule is needed: the real state machines pass, and the
//! planted bug fails.
//!
//! A scenario drives one exact interleaving that random runs rarely reach. Bugs that random runs
//! find quickly are covered by the randomized tests in `tests/`.

mod forced;

use slotward_failover::{
    Entry, FailoverMode, FailoverRequest, NodeEvent, Outcome, PeerMessage, Plant, Prepare,
    PromotionBasis, SentinelEvent, SentinelId, ToNode, plant,
};
use slotward_topology::{ShardId, Timing};
use slotward_types::Millis;

use crate::world::{Plan, Proc, World};

type ScenarioResult = Result<(), String>;

/// A scenario, and the planted bug that it detects.
pub struct Scenario {
    /// The scenario's name.
    pub name: &'static str,
    /// The planted bug.
    pub bug: Plant,
    /// The steps to run.
    pub script: fn(&mut World) -> ScenarioResult,
    /// Builds the world's configuration from a seed.
    pub plan: fn(u64) -> Plan,
}

const fn with_three_nodes(
    name: &'static str,
    bug: Plant,
    script: fn(&mut World) -> ScenarioResult,
) -> Scenario {
    Scenario { name, bug, script, plan: |seed| Plan::one_shard(seed, 3) }
}

const fn with_two_nodes(
    name: &'static str,
    bug: Plant,
    script: fn(&mut World) -> ScenarioResult,
) -> Scenario {
    Scenario { name, bug, script, plan: |seed| Plan::one_shard(seed, 2) }
}

fn with_lifelines(seed: u64, nodes: usize) -> Plan {
    Plan { has_lifelines: true, ..Plan::one_shard(seed, nodes) }
}

/// All scenarios.
pub const SCENARIOS: &[Scenario] = &[
    with_three_nodes("volatile_revocation", Plant::RevocationNotDurable, volatile_revocation),
    with_three_nodes("revocation_survives_restart", Plant::AckRevoked, revocation_survives_restart),
    with_three_nodes(
        "revocation_covers_older_epochs",
        Plant::RevokesExactEpochOnly,
        revocation_covers_older_epochs,
    ),
    with_three_nodes("lease_counted_from_receipt", Plant::LeaseFromReceipt, late_acknowledgement),
    with_three_nodes(
        "sentinel_restarts_without_waiting",
        Plant::SentinelSkipsStartupWait,
        sentinel_restarts,
    ),
    with_three_nodes(
        "replica_restarts_without_waiting",
        Plant::ReplicaSkipsStartupWait,
        replica_restarts,
    ),
    Scenario {
        name: "voters_change",
        bug: Plant::NoVoterChangeWait,
        script: voters_change,
        plan: |seed| Plan { sentinels: 5, voters: 3, ..Plan::one_shard(seed, 3) },
    },
    with_three_nodes("forced_failover_waits_for_lease", Plant::NoLeaseWait, forced_too_early),
    Scenario {
        name: "takeover_with_a_late_prepare",
        bug: Plant::ForcedWaitFromStart,
        script: forced::takeover_with_a_late_prepare,
        plan: |seed| with_lifelines(seed, 3),
    },
    Scenario {
        name: "takeover_across_a_partition",
        bug: Plant::ForcedWithoutFence,
        script: forced::takeover_across_a_partition,
        plan: |seed| with_lifelines(seed, 3),
    },
    Scenario {
        name: "stale_failover_on_one_node",
        bug: Plant::ForcedWithoutFence,
        script: forced::stale_failover_on_one_node,
        plan: |seed| with_lifelines(seed, 2),
    },
    Scenario {
        name: "lone_master_misses_a_replica",
        bug: Plant::ForcedWithoutFence,
        script: forced::lone_master_misses_a_replica,
        plan: |seed| with_lifelines(seed, 2),
    },
    with_two_nodes("stale_decision", Plant::NoMembershipCheck, stale_decision),
    with_two_nodes("in_sync_updates_reordered", Plant::NoVersionCheck, in_sync_updates_reordered),
    with_three_nodes(
        "restarted_replica_is_not_in_sync",
        Plant::IgnoresIncarnation,
        replica_restarts_empty,
    ),
    with_three_nodes("confirmed_by_offset", Plant::ConfirmedByOffset, confirmed_by_offset),
    with_three_nodes("longest_is_not_newest", Plant::HighestOffsetWins, longest_is_not_newest),
    with_three_nodes("old_master_dropped_at_once", Plant::OldMasterDropped, old_master_dropped),
    with_three_nodes(
        "candidate_waits_for_promise_expiry",
        Plant::NoPromiseWait,
        only_replicas_reach_master,
    ),
    with_three_nodes("older_promise_waived", Plant::OlderPromiseWaived, older_promise),
    with_three_nodes("abandoned_prepare", Plant::PrepareNeverResolved, abandoned_prepare),
    with_three_nodes("consent_withdrawn", Plant::ConsentWithdrawn, consent_withdrawn),
    with_three_nodes("inherited_high_water", Plant::InheritedHighWater, inherited_high_water),
    with_three_nodes("flush_before_full_sync", Plant::FlushBeforeFullSync, flush_before_full_sync),
    with_three_nodes(
        "frozen_master_rechecks_lease",
        Plant::ReplyWithoutLeaseCheck,
        frozen_master_rechecks_lease,
    ),
    Scenario {
        name: "lease_outlives_stream",
        bug: Plant::LeaseOutlivesStream,
        script: lease_outlives_stream,
        plan: |seed| Plan {
            timing: Timing { lease: Millis(3000), down_after: Millis(3400), ..Timing::default() },
            ..Plan::one_shard(seed, 3)
        },
    },
    Scenario {
        name: "proxy_closes_one_side",
        bug: Plant::ProxyTakenForDirect,
        script: proxy_closes_one_side,
        plan: |seed| Plan { has_proxies: true, ..with_lifelines(seed, 3) },
    },
];

impl Scenario {
    /// Runs the scenario, with or without its bug.
    ///
    /// # Errors
    /// The violation or failed expectation.
    pub fn run(&self, seed: u64, with_bug: bool, tracer: Option<fn(&str)>) -> Result<(), String> {
        plant(with_bug.then_some(self.bug));
        let mut world = World::new((self.plan)(seed));
        if let Some(tracer) = tracer {
            world.set_tracer(tracer);
        }
        if !world.converges_within(20_000) {
            plant(None);
            return Err(format!("shard did not form:\n{}", world.dump_state()));
        }
        world.run_for(1_000);
        let result = (self.script)(&mut world);
        world.check_registers();
        plant(None);
        match world.violation() {
            Some(violation) => Err(violation.to_owned()),
            None => result,
        }
    }
}

// --- helpers

fn master(world: &World) -> Proc {
    world.master(0).expect("the shard has formed")
}

fn replicas(world: &World, master: Proc) -> Vec<Proc> {
    world.nodes().filter(|&node| node != master).collect()
}

/// Returns the leader and the two followers.
fn sentinels(world: &World) -> (Proc, Proc, Proc) {
    let leader = world.leader();
    (leader, (leader + 1) % 3, (leader + 2) % 3)
}

fn shard(world: &World) -> ShardId {
    *world.topology().shards.keys().next().expect("the shard has formed")
}

fn expect(holds: bool, expectation: &str) -> ScenarioResult {
    if holds { Ok(()) } else { Err(expectation.to_owned()) }
}

/// Heals all faults and checks for convergence.
fn heal_and_converge(world: &mut World) -> ScenarioResult {
    world.heal();
    let converged = world.converges_within(30_000);
    if converged { Ok(()) } else { Err(format!("does not converge:\n{}", world.dump_state())) }
}

fn prepare(world: &mut World, from: Proc, node: Proc) {
    let prepare = Prepare { shard: shard(world), epoch: world.epoch(0).next(), catch_up: None };
    let from = SentinelId(from as u64);
    world.send_to_node(node, NodeEvent::FromSentinel(from, ToNode::Prepare(prepare)));
}

fn promote(world: &mut World, to: Proc, basis: PromotionBasis) -> Outcome {
    let topology = world.topology().clone();
    let current = topology.shards.values().next().expect("the shard has formed");
    let to = world.member_of(to);
    world.append(&Entry::Promote { shard: current.id, epoch: current.epoch, to, basis, cut: None })
}

// --- rule 1

/// Two sentinels revoke the epoch and vote. One restarts, and then it and the third sentinel
/// receive the master's heartbeat while the leader still counts the old vote.
fn volatile_revocation(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let (leader, a, b) = sentinels(world);
    for replica in replicas(world, m) {
        world.partition(m, replica);
        world.cut_link(replica, leader);
    }
    world.partition(m, leader);
    world.partition(m, a);
    // With a slow disk, the buggy sentinel votes before the write completes.
    world.faults.disk_max_us = 1;
    world.stall_disk(a, 4_000);
    world.run_for(2_500);
    expect(world.master(0).is_none(), "one sentinel cannot grant a lease")?;
    world.kill(a);
    world.start(a);
    world.rejoin(a);
    world.run_for(200);
    // Delay the master's notification.
    [a, b].into_iter().for_each(|sentinel| world.delay_link(sentinel, m, 600));
    for replica in replicas(world, m) {
        world.restore_link(replica, leader);
    }
    world.run_for(1_500);
    heal_and_converge(world)
}

/// Sentinels that revoked an epoch restart and reach its master, but not yet each other.
fn revocation_survives_restart(world: &mut World) -> ScenarioResult {
    let m = master(world);
    replicas(world, m).into_iter().for_each(|replica| world.freeze(replica));
    world.sentinels().for_each(|sentinel| world.partition(m, sentinel));
    world.run_for(2_000);
    expect(world.master(0).is_none(), "the lease is not renewed")?;
    for sentinel in world.sentinels() {
        world.kill(sentinel);
        world.start(sentinel);
        world.restore_link(m, sentinel);
        world.restore_link(sentinel, m);
        world
            .sentinels()
            .filter(|&other| other != sentinel)
            .for_each(|o| world.cut_link(sentinel, o));
    }
    world.run_for(2_000);
    expect(world.master(0).is_none(), "master must not resume in a revoked epoch")?;
    heal_and_converge(world)?;
    let confirmed =
        world.promotions().iter().any(|(_, _, basis)| *basis == PromotionBasis::Confirmed);
    expect(confirmed, "the master must be reconfirmed")
}

/// A master of epoch 1 returns to sentinels that have revoked epoch 2 but not applied the latest
/// log entries.
fn revocation_covers_older_epochs(world: &mut World) -> ScenarioResult {
    let m = master(world);
    world.isolate(m);
    world.run_until(6_000, |world| world.master(0).is_some_and(|current| current != m));
    let new = master(world);
    world.run_for(500);
    world.freeze(new);
    replicas(world, m).into_iter().for_each(|node| world.freeze(node));
    world.run_for(2_000);
    for one in world.sentinels() {
        world.kill(one);
        for other in world.sentinels() {
            world.partition(one, other);
        }
    }
    for sentinel in world.sentinels() {
        world.start_behind(sentinel, 3);
        world.restore_link(m, sentinel);
        world.restore_link(sentinel, m);
    }
    world.run_for(1_000);
    heal_and_converge(world)
}

// --- rule 2

/// The acknowledgement of an old heartbeat arrives late.
fn late_acknowledgement(world: &mut World) -> ScenarioResult {
    let m = master(world);
    replicas(world, m).into_iter().for_each(|node| world.cut_link(node, m));
    world.sentinels().for_each(|sentinel| world.delay_link(sentinel, m, 300));
    world.run_for(290);
    world.freeze(m);
    world.run_until(6_000, |world| world.master(0).is_some_and(|current| current != m));
    world.thaw(m);
    world.run_for(50);
    heal_and_converge(world)
}

/// A sentinel restarts while a master relies on its acknowledgement, and a failover is forced.
fn sentinel_restarts(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let (leader, a, b) = sentinels(world);
    world.partition(m, leader);
    replicas(world, m).into_iter().for_each(|node| world.partition(m, node));
    world.run_for(1_500);
    expect(world.master(0) == Some(m), "two sentinels still acknowledge")?;
    world.partition(m, a);
    world.power_off(a);
    world.start(a);
    world.run_for(5);
    world.delay_link(b, m, 1_000);
    let shard = shard(world);
    let epoch = world.epoch(0);
    let request = FailoverRequest { shard, epoch, to: None, mode: FailoverMode::Force };
    world.send_to_sentinel(leader, SentinelEvent::FailoverRequested(request));
    world.run_for(1_500);
    heal_and_converge(world)
}

/// A replica restarts with an outstanding lease promise, joins the new master's in-sync set, and is
/// promoted by the fast path while the old master's lease is still valid.
fn replica_restarts(world: &mut World) -> ScenarioResult {
    let m = master(world);
    world.sentinels().for_each(|sentinel| world.partition(m, sentinel));
    let old_epoch = world.epoch(0);
    world.run_until(4_000, |world| world.epoch(0) > old_epoch);
    let b = world.topology_master(0);
    let c = world.nodes().find(|&node| node != b && node != m).expect("three nodes");
    world.kill(c);
    world.start(c);
    world.run_until(800, |world| world.is_in_sync(c) && world.is_linked(c));
    world.kill(b);
    world.run_for(400);
    heal_and_converge(world)
}

/// The replicas' promises have expired, and two sentinels keep renewing the lease until a failover
/// is forced.
fn forced_too_early(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let leader = world.leader();
    replicas(world, m).into_iter().for_each(|node| world.partition(m, node));
    world.partition(m, leader);
    world.run_for(1_500);
    expect(world.master(0) == Some(m), "two sentinels still acknowledge")?;
    let shard = shard(world);
    let epoch = world.epoch(0);
    let request = FailoverRequest { shard, epoch, to: None, mode: FailoverMode::Force };
    // Delay the master's notification.
    world.sentinels().for_each(|sentinel| world.delay_link(sentinel, m, 600));
    world.send_to_sentinel(leader, SentinelEvent::FailoverRequested(request));
    world.run_for(4_000);
    heal_and_converge(world)
}

/// Two of three voters renew the master's lease. Then two voters are added, which form a majority
/// with the third, and are told to revoke the epoch before they would time out.
fn voters_change(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let leader = world.leader();
    expect(leader == 0, "sentinel 0 is the leader")?;
    for partitioned in [0, 3, 4] {
        world.partition(m, partitioned);
    }
    replicas(world, m).into_iter().for_each(|replica| world.partition(m, replica));
    world.run_for(2_500);
    expect(world.master(0) == Some(m), "two of three voters still acknowledge")?;
    world.set_voters(5);
    [0, 3, 4].into_iter().for_each(|sentinel| world.notify_membership(sentinel));
    [1, 2].into_iter().for_each(|sentinel| world.delay_link(sentinel, m, 700));
    let revoke = PeerMessage::Revoke { shard: shard(world), epoch: world.epoch(0) };
    for added in [3, 4] {
        world.send_to_sentinel(added, SentinelEvent::FromPeer(SentinelId(0), revoke.clone()));
    }
    world.run_for(500);
    world.sentinels().for_each(|sentinel| world.notify_membership(sentinel));
    world.run_for(2_000);
    heal_and_converge(world)
}

// --- rule 3

/// The leader selects the replica for promotion. Before that entry is appended, the replica leaves
/// the in-sync set and the master acknowledges unreplicated writes.
fn stale_decision(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let replica = replicas(world, m)[0];
    world.partition(m, replica);
    world.run_until(4_000, |world| !world.is_in_sync(replica));
    world.run_for(300);
    promote(world, replica, PromotionBasis::RanOut);
    world.run_for(1_000);
    heal_and_converge(world)
}

/// A stale entry that adds the replica to the in-sync set is appended after the entry that removes
/// it. The master is then partitioned, having acknowledged unreplicated writes.
fn in_sync_updates_reordered(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let replica = replicas(world, m)[0];
    let before = world.topology().shards.values().next().expect("the shard has formed").clone();
    world.partition(m, replica);
    world.run_until(4_000, |world| !world.is_in_sync(replica));
    world.run_for(500);
    world.append(&Entry::SetInSync {
        shard: before.id,
        epoch: before.epoch,
        version: before.in_sync.version,
        by: before.master,
        members: before.in_sync.members,
    });
    world.isolate(m);
    world.run_for(4_000);
    heal_and_converge(world)
}

// --- rule 4

/// An in-sync replica restarts empty, and is the only reachable node.
fn replica_restarts_empty(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let nodes = replicas(world, m);
    world.isolate(m);
    world.isolate(nodes[1]);
    world.kill(nodes[0]);
    world.start(nodes[0]);
    world.run_for(5_000);
    heal_and_converge(world)
}

/// The master restarts without its last acknowledged writes, and the sentinels' view of the
/// replicas is older still.
fn confirmed_by_offset(world: &mut World) -> ScenarioResult {
    let m = master(world);
    for replica in replicas(world, m) {
        world.sentinels().for_each(|sentinel| world.partition(replica, sentinel));
    }
    world.run_for(1_000);
    world.isolate_all(&replicas(world, m));
    let len = world.data_len(m) as u64;
    world.kill(m);
    world.start_with_data_permille(m, (len - 40) * 1000 / len);
    world.run_for(4_000);
    heal_and_converge(world)
}

// --- rule 5

/// All in-sync members restart with their data. A non-member has a longer log from an older epoch.
fn longest_is_not_newest(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let nodes = replicas(world, m);
    let b = nodes[0];
    let c = nodes[1];
    world.clients_paused = true;
    world.run_for(200);
    for cut_off in [m, c] {
        world.partition(cut_off, b);
        world.sentinels().for_each(|sentinel| world.partition(cut_off, sentinel));
    }
    world.clients_paused = false;
    world.run_for(900);
    world.clients_paused = true;
    let only_b_in_sync =
        |world: &World| world.master(0) == Some(b) && !world.is_in_sync(c) && !world.is_in_sync(m);
    expect(world.run_until(8_000, only_b_in_sync), "b is promoted")?;
    world.clients_paused = false;
    world.run_for(150);
    world.clients_paused = true;
    world.run_for(200);
    let acknowledged = world.checker.acknowledged(0);
    expect(world.log_includes(b, acknowledged), "b has all acknowledged writes")?;
    expect(world.data_len(c) > world.data_len(b), "the older log is longer")?;
    world.kill(b);
    world.sentinels().for_each(|sentinel| {
        world.restore_link(c, sentinel);
        world.restore_link(sentinel, c);
    });
    world.run_for(500);
    world.start_with_data_permille(b, 1000);
    expect(world.run_until(8_000, |world| world.master(0).is_some()), "a master serves again")?;
    let serving = master(world);
    expect(world.log_includes(serving, acknowledged), "acknowledged writes must survive")?;
    heal_and_converge(world)
}

/// The candidate dies before it serves; the other replica has restarted.
fn old_master_dropped(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let old_epoch = world.epoch(0);
    world.sentinels().for_each(|sentinel| world.partition(m, sentinel));
    world.run_until(4_000, |world| world.epoch(0) > old_epoch);
    let b = world.topology_master(0);
    let c = world.nodes().find(|&node| node != b && node != m).expect("three nodes");
    world.power_off(b);
    world.kill(c);
    world.start(c);
    world.run_until(3_000, |world| world.master(0).is_none());
    world.rejoin(m);
    expect(
        world.run_until(8_000, |world| world.master(0) == Some(m)),
        "the old master has all data and must serve again",
    )?;
    heal_and_converge(world)
}

// --- rule 6

/// Only the replicas can reach the master, and they renew its lease.
fn only_replicas_reach_master(world: &mut World) -> ScenarioResult {
    let m = master(world);
    world.sentinels().for_each(|sentinel| world.partition(m, sentinel));
    world.run_for(5_000);
    heal_and_converge(world)
}

/// The new master dies before the old lease expires; the next candidate is bound by that lease too.
fn older_promise(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let old_epoch = world.epoch(0);
    world.sentinels().for_each(|sentinel| world.partition(m, sentinel));
    world.run_until(4_000, |world| world.epoch(0) > old_epoch);
    let b = world.topology_master(0);
    let c = world.nodes().find(|&node| node != b && node != m).expect("three nodes");
    world.run_until(400, |world| world.is_linked(c));
    world.run_for(20);
    world.kill(b);
    world.run_for(600);
    heal_and_converge(world)
}

// --- rule 7

/// All replicas have promised the next epoch to a former leader.
fn abandoned_prepare(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let leader = world.leader();
    for replica in replicas(world, m) {
        prepare(world, leader, replica);
    }
    world.run_for(3_000);
    heal_and_converge(world)
}

/// A master consents, and the promotion arrives after a delay.
fn consent_withdrawn(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let to = replicas(world, m)[0];
    let leader = world.leader();
    world.freeze(leader);
    prepare(world, leader, m);
    world.run_for(25);
    prepare(world, leader, to);
    world.run_for(5);
    world.sentinels().for_each(|sentinel| world.cut_link(sentinel, m));
    promote(world, to, PromotionBasis::Consent);
    world.run_for(900);
    heal_and_converge(world)
}

// --- rule 8

/// A new master whose replica is unreachable acknowledges unreplicated writes, then crashes.
fn inherited_high_water(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let nodes = replicas(world, m);
    world.partition(nodes[0], nodes[1]);
    world.kill(m);
    world.run_until(3_000, |world| world.master(0).is_some());
    world.run_for(500);
    let new = master(world);
    world.power_off(new);
    world.run_for(4_000);
    heal_and_converge(world)
}

// --- rule 9

/// An in-sync member starts a full sync, the new master crashes during it, and only that member is
/// left.
fn flush_before_full_sync(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let nodes = replicas(world, m);
    let b = nodes[0];
    let c = nodes[1];
    for cut_off in [m, c] {
        world.partition(cut_off, b);
        world.sentinels().for_each(|sentinel| world.partition(cut_off, sentinel));
    }
    expect(world.run_until(8_000, |world| world.master(0) == Some(b)), "b is promoted")?;
    world.rejoin(c);
    world.isolate(m);
    expect(world.run_until(1_000, |world| world.is_syncing(c)), "c starts a full sync")?;
    world.run_for(20);
    expect(world.is_in_sync(c), "c is still in the in-sync set")?;
    world.power_off(b);
    world.run_for(5_000);
    heal_and_converge(world)
}

// --- rule 10

/// The master executes a command and freezes. A replica is promoted. When the old master resumes,
/// it must not reply OK.
fn frozen_master_rechecks_lease(world: &mut World) -> ScenarioResult {
    expect(
        world.run_until(2_000, World::has_op_awaiting_lease_check),
        "an operation is in progress",
    )?;
    let m = master(world);
    world.freeze(m);
    let has_new_master = |world: &World| world.master(0).is_some_and(|current| current != m);
    expect(world.run_until(6_000, has_new_master), "a replica is promoted")?;
    world.thaw(m);
    world.run_for(50);
    heal_and_converge(world)
}

/// A master that receives no traffic closes its streams and links while its lease is valid. To the
/// others this looks like a crash.
fn lease_outlives_stream(world: &mut World) -> ScenarioResult {
    let m = master(world);
    for other in world.procs().filter(|&other| other != m) {
        world.cut_link(other, m);
    }
    world.run_for(1_500);
    for replica in replicas(world, m) {
        world.close_link_to(m, replica);
    }
    world.run_for(2_000);
    heal_and_converge(world)
}

/// The sentinels and the replicas see the master's connections close. The master sees nothing.
fn proxy_closes_one_side(world: &mut World) -> ScenarioResult {
    let m = master(world);
    world.fail_proxy(m);
    let is_replaced = |world: &World| world.master(0).is_some_and(|current| current != m);
    expect(world.run_until(3_000, is_replaced), "a replica takes over")?;
    heal_and_converge(world)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_passes_and_detects_its_bug() {
        for scenario in SCENARIOS {
            for seed in 0..5 {
                if let Err(error) = scenario.run(seed, false, None) {
                    panic!("{} (seed {seed}): {error}", scenario.name);
                }
            }
            let found = (0..5).any(|seed| {
                crate::random_run::catch_panic(|| scenario.run(seed, true, None)).is_err()
            });
            assert!(found, "{:?} goes unnoticed in {}", scenario.bug, scenario.name);
        }
    }
}
