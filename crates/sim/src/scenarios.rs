//! Scripted scenarios that show why each rule is needed: the real state machines pass, and the
//! planted bug fails.
//!
//! A scenario drives one exact interleaving that random runs rarely reach. Bugs that random runs
//! find quickly are covered in `tests/lives.rs`.

use slotward_failover::{
    Entry, FailoverMode, FailoverRequest, NodeEvent, Outcome, Plant, Prepare, PromotionBasis,
    SentinelEvent, SentinelId, ToNode, plant,
};
use slotward_topology::{ShardId, Timing};
use slotward_types::Millis;

use crate::world::{Plan, Proc, World};

type ScenarioResult = Result<(), String>;

/// A scenario, the planted bug that it detects, and its name in docs/internals/failover.md.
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

/// All scenarios.
pub const SCENARIOS: &[Scenario] = &[
    with_three_nodes("volatile_revocation", Plant::RevocationNotDurable, volatile_revocation),
    with_three_nodes(
        "what_a_sentinel_revoked_it_remembers",
        Plant::AckRevoked,
        revoked_and_restarted,
    ),
    with_three_nodes(
        "older_than_revoked_is_revoked",
        Plant::NotEqualForGreater,
        older_than_revoked,
    ),
    with_three_nodes("lease_counted_from_receipt", Plant::LeaseFromReceipt, late_acknowledgement),
    with_three_nodes(
        "sentinel_restarts_without_waiting",
        Plant::SentinelStartsFree,
        sentinel_restarts,
    ),
    with_three_nodes(
        "replica_restarts_without_waiting",
        Plant::ReplicaStartsFree,
        replica_restarts,
    ),
    Scenario {
        name: "voters_change",
        bug: Plant::VotersChangeAtOnce,
        script: voters_change,
        plan: |seed| Plan { sentinels: 5, voters: 3, ..Plan::one_shard(seed, 3) },
    },
    with_three_nodes("acknowledgements_run_out_first", Plant::NoLeaseWait, forced_too_early),
    with_two_nodes("stale_decision", Plant::NoMembershipTest, stale_decision),
    with_two_nodes("set_changes_crossed", Plant::NoVersionTest, set_changes_crossed),
    with_three_nodes("empty_member_by_name", Plant::MemberByName, empty_member),
    with_three_nodes("confirmed_by_offset", Plant::ConfirmedByOffset, confirmed_by_offset),
    with_three_nodes("longest_is_not_newest", Plant::LongestWins, longest_is_not_newest),
    with_three_nodes("old_master_dropped_at_once", Plant::OldMasterDropped, old_master_dropped),
    with_three_nodes("own_promises_waited_out", Plant::NoPromiseWait, only_replicas_reach_master),
    with_three_nodes("older_promise_waived", Plant::OlderPromiseWaived, older_promise),
    with_three_nodes("prepared_for_ever", Plant::PreparedForEver, prepared_for_ever),
    with_three_nodes("consent_withdrawn", Plant::ConsentWithdrawn, consent_withdrawn),
    with_three_nodes("inherited_high_water", Plant::InheritedHighWater, inherited_high_water),
    with_three_nodes("copy_dropped_first", Plant::CopyDroppedFirst, copy_dropped_first),
    with_three_nodes("check_freeze_reply", Plant::ReplyWithoutTest, check_freeze_reply),
    Scenario {
        name: "lease_outlives_stream",
        bug: Plant::LeaseOutlivesStream,
        script: lease_outlives_stream,
        plan: |seed| Plan {
            timing: Timing { lease: Millis(3000), down_after: Millis(3400), ..Timing::default() },
            ..Plan::one_shard(seed, 3)
        },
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
            return Err(format!("no shard forms:\n{}", world.dump_state()));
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

/// The leader, and the other two.
fn sentinels(world: &World) -> (Proc, Proc, Proc) {
    let leader = world.leader();
    (leader, (leader + 1) % 3, (leader + 2) % 3)
}

fn shard(world: &World) -> ShardId {
    *world.topology().shards.keys().next().expect("the shard has formed")
}

fn expect(holds: bool, what: &str) -> ScenarioResult {
    if holds { Ok(()) } else { Err(what.to_owned()) }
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
    let known = topology.shards.values().next().expect("the shard has formed");
    let to = world.member_of(to);
    world.append(&Entry::Promote { shard: known.id, epoch: known.epoch, to, basis, cut: None })
}

// --- rule 1

/// Two sentinels revoke and vote; one restarts; the master's heartbeat reaches it and the third;
/// the leader still holds its vote.
fn volatile_revocation(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let (leader, a, b) = sentinels(world);
    for replica in replicas(world, m) {
        world.partition(m, replica);
        world.cut(replica, leader);
    }
    world.partition(m, leader);
    world.partition(m, a);
    // With a slow disk, the buggy sentinel votes before the write completes.
    world.faults.disk_max = 1;
    world.stall_disk(a, 4_000);
    world.run_for(2_500);
    expect(world.master(0).is_none(), "one sentinel cannot grant a lease")?;
    world.kill(a);
    world.start(a);
    world.rejoin(a);
    world.run_for(200);
    // Delay the master's notification.
    [a, b].into_iter().for_each(|sentinel| world.slow(sentinel, m, 600));
    for replica in replicas(world, m) {
        world.uncut(replica, leader);
    }
    world.run_for(1_500);
    heal_and_converge(world)
}

/// Sentinels that revoked an epoch restart and reach its master, but not yet each other.
fn revoked_and_restarted(world: &mut World) -> ScenarioResult {
    let m = master(world);
    replicas(world, m).into_iter().for_each(|replica| world.freeze(replica));
    world.sentinels().for_each(|sentinel| world.partition(m, sentinel));
    world.run_for(2_000);
    expect(world.master(0).is_none(), "the lease is not renewed")?;
    for sentinel in world.sentinels() {
        world.kill(sentinel);
        world.start(sentinel);
        world.uncut(m, sentinel);
        world.uncut(sentinel, m);
        world.sentinels().filter(|&other| other != sentinel).for_each(|o| world.cut(sentinel, o));
    }
    world.run_for(2_000);
    expect(world.master(0).is_none(), "it resumes in a revoked epoch")?;
    heal_and_converge(world)?;
    let confirmed =
        world.promotions().iter().any(|(_, _, basis)| *basis == PromotionBasis::Confirmed);
    expect(confirmed, "the master is never confirmed")
}

/// A master of epoch 1 returns to sentinels that have revoked epoch 2 but not applied the latest
/// log entries.
fn older_than_revoked(world: &mut World) -> ScenarioResult {
    let m = master(world);
    world.isolate(m);
    world.run_until(6_000, |world| world.master(0).is_some_and(|now| now != m));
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
        world.uncut(m, sentinel);
        world.uncut(sentinel, m);
    }
    world.run_for(1_000);
    heal_and_converge(world)
}

// --- rule 2

/// The acknowledgement of an old heartbeat arrives late.
fn late_acknowledgement(world: &mut World) -> ScenarioResult {
    let m = master(world);
    replicas(world, m).into_iter().for_each(|node| world.cut(node, m));
    world.sentinels().for_each(|sentinel| world.slow(sentinel, m, 300));
    world.run_for(290);
    world.freeze(m);
    world.run_until(6_000, |world| world.master(0).is_some_and(|now| now != m));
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
    world.slow(b, m, 1_000);
    let (shard, epoch) = (shard(world), world.epoch(0));
    let request = FailoverRequest { shard, epoch, to: None, mode: FailoverMode::Force };
    world.send_to_sentinel(leader, SentinelEvent::FailoverRequested(request));
    world.run_for(1_500);
    heal_and_converge(world)
}

/// A replica that has promised a master to wait restarts, joins the next master's set, and is
/// promoted by the fast path while the first one's lease still runs.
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
    let (shard, epoch) = (shard(world), world.epoch(0));
    let request = FailoverRequest { shard, epoch, to: None, mode: FailoverMode::Force };
    // Delay the master's notification.
    world.sentinels().for_each(|sentinel| world.slow(sentinel, m, 600));
    world.send_to_sentinel(leader, SentinelEvent::FailoverRequested(request));
    world.run_for(4_000);
    heal_and_converge(world)
}

/// Two of three voters acknowledge the master; then the third and two new ones are a majority.
fn voters_change(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let leader = world.leader();
    expect(leader == 0, "the first leads")?;
    for partitioned in [0, 3, 4] {
        world.partition(m, partitioned);
    }
    replicas(world, m).into_iter().for_each(|replica| world.partition(m, replica));
    world.run_for(2_500);
    expect(world.master(0) == Some(m), "two of three voters still acknowledge")?;
    world.set_voters(5);
    [0, 3, 4].into_iter().for_each(|sentinel| world.notify_membership(sentinel));
    [1, 2].into_iter().for_each(|sentinel| world.slow(sentinel, m, 700));
    world.run_for(500);
    world.sentinels().for_each(|sentinel| world.notify_membership(sentinel));
    world.run_for(2_000);
    heal_and_converge(world)
}

// --- rule 3

/// The leader decides for the replica; "remove the replica" is appended first and the master
/// acknowledges alone; then the promotion is appended.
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

/// "Add the replica" was proposed before "remove it" and is appended after it; then the master is
/// cut off, with writes that it acknowledged alone.
fn set_changes_crossed(world: &mut World) -> ScenarioResult {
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

/// A replica of the set restarts empty, and is the only one that can be reached.
fn empty_member(world: &mut World) -> ScenarioResult {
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
    world.start_with(m, (len - 40) * 1000 / len);
    world.run_for(4_000);
    heal_and_converge(world)
}

// --- rule 5

/// All in-sync members restart with their data. A non-member has a longer log from an older epoch.
fn longest_is_not_newest(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let nodes = replicas(world, m);
    let (b, c) = (nodes[0], nodes[1]);
    world.idle = true;
    world.run_for(200);
    for cut_off in [m, c] {
        world.partition(cut_off, b);
        world.sentinels().for_each(|sentinel| world.partition(cut_off, sentinel));
    }
    world.idle = false;
    world.run_for(900);
    world.idle = true;
    let alone =
        |world: &World| world.master(0) == Some(b) && !world.is_in_sync(c) && !world.is_in_sync(m);
    expect(world.run_until(8_000, alone), "the reachable one is promoted")?;
    world.idle = false;
    world.run_for(150);
    world.idle = true;
    world.run_for(200);
    let acknowledged = world.checker.acknowledged(0);
    expect(world.history_includes(b, acknowledged), "it has what it acknowledged")?;
    expect(world.data_len(c) > world.data_len(b), "the older log is longer")?;
    world.kill(b);
    world.sentinels().for_each(|sentinel| {
        world.uncut(c, sentinel);
        world.uncut(sentinel, c);
    });
    world.run_for(500);
    world.start_with(b, 1000);
    expect(world.run_until(8_000, |world| world.master(0).is_some()), "a master serves again")?;
    let serving = master(world);
    expect(world.history_includes(serving, acknowledged), "the last acknowledged writes are lost")?;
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
        "the old master has all data, but no node serves",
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

/// The successor dies while it still waits; the next one has promised the first master, too.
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
fn prepared_for_ever(world: &mut World) -> ScenarioResult {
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
    world.sentinels().for_each(|sentinel| world.cut(sentinel, m));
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
fn copy_dropped_first(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let nodes = replicas(world, m);
    let (b, c) = (nodes[0], nodes[1]);
    for cut_off in [m, c] {
        world.partition(cut_off, b);
        world.sentinels().for_each(|sentinel| world.partition(cut_off, sentinel));
    }
    expect(world.run_until(8_000, |world| world.master(0) == Some(b)), "b is promoted")?;
    world.rejoin(c);
    world.isolate(m);
    expect(world.run_until(1_000, |world| world.is_syncing(c)), "c needs a copy")?;
    world.run_for(20);
    expect(world.is_in_sync(c), "c is still in the in-sync set")?;
    world.power_off(b);
    world.run_for(5_000);
    heal_and_converge(world)
}

// --- rule 10

/// The master executes a command and freezes. Another is promoted and serves. The old one resumes
/// and would reply OK.
fn check_freeze_reply(world: &mut World) -> ScenarioResult {
    expect(
        world.run_until(2_000, World::has_op_awaiting_lease_check),
        "an operation is in progress",
    )?;
    let m = master(world);
    world.freeze(m);
    let has_new_master = |world: &World| world.master(0).is_some_and(|now| now != m);
    expect(world.run_until(6_000, has_new_master), "another is promoted")?;
    world.thaw(m);
    world.run_for(50);
    heal_and_converge(world)
}

/// A master that receives no traffic closes its streams and links while its lease is valid. To the
/// others this looks like a crash.
fn lease_outlives_stream(world: &mut World) -> ScenarioResult {
    let m = master(world);
    for other in world.procs().filter(|&other| other != m) {
        world.cut(other, m);
    }
    world.run_for(1_500);
    for replica in replicas(world, m) {
        world.close_link_to(m, replica);
    }
    world.run_for(2_000);
    heal_and_converge(world)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_passes_and_detects_its_bug() {
        for scenario in SCENARIOS {
            for seed in 0..5 {
                if let Err(with_bug) = scenario.run(seed, false, None) {
                    panic!("{} (seed {seed}): {with_bug}", scenario.name);
                }
            }
            let found = (0..5).any(|seed| {
                crate::random_run::catch_panic(|| scenario.run(seed, true, None)).is_err()
            });
            assert!(found, "{:?} goes unnoticed in {}", scenario.bug, scenario.name);
        }
    }
}
