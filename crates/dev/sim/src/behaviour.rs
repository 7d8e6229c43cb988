//! Tests of user-visible failover behaviour: that it happens, how fast, and without side effects.

use slotward_failover::{
    DiskStatus, Entry, FailoverMode, FailoverRequest, NodeEvent, PromotionBasis, SentinelEvent,
};
use slotward_topology::Timing;
use slotward_types::Millis;

use crate::world::{Plan, Proc, World};

fn start_shard_with(plan: Plan) -> (World, Proc) {
    let mut world = World::new(plan);
    assert!(world.converges_within(20_000), "shard did not form:\n{}", world.dump_state());
    world.run_for(1_000);
    let master = world.master(0).expect("the shard has a master");
    (world, master)
}

fn start_shard(seed: u64, nodes: usize) -> (World, Proc) {
    start_shard_with(Plan::one_shard(seed, nodes))
}

/// Returns the milliseconds until a node other than `old` accepts writes.
fn time_to_failover(world: &mut World, old: Proc) -> u64 {
    let start_ms = world.now_ms();
    let has_new_master = |world: &World| world.master(0).is_some_and(|master| master != old);
    assert!(
        world.run_until(10_000, has_new_master),
        "no replica was promoted:\n{}",
        world.dump_state()
    );
    world.now_ms() - start_ms
}

fn promoted_by(world: &World, basis: PromotionBasis) -> bool {
    world.promotions().iter().any(|&(_, _, used)| used == basis)
}

fn assert_converges(world: &mut World) {
    let converged = world.converges_within(30_000);
    assert_eq!(world.violation(), None);
    assert!(converged, "cluster did not converge:\n{}", world.dump_state());
}

fn request(world: &World, mode: FailoverMode) -> FailoverRequest {
    let shard = *world.topology().shards.keys().next().expect("the shard has formed");
    FailoverRequest { shard, epoch: world.epoch(0), to: None, mode }
}

#[test]
fn a_killed_master_fails_over_quickly() {
    for seed in 0..10 {
        let (mut world, master) = start_shard(seed, 3);
        world.kill(master);
        let took = time_to_failover(&mut world, master);
        assert!(took <= 200 && promoted_by(&world, PromotionBasis::Gone), "seed {seed}: {took} ms");
        assert_converges(&mut world);
    }
}

#[test]
fn a_hung_master_fails_over_after_its_lease() {
    let (mut world, master) = start_shard(1, 3);
    world.freeze(master);
    let took = time_to_failover(&mut world, master);
    assert!(
        (1_000..2_800).contains(&took) && promoted_by(&world, PromotionBasis::RanOut),
        "{took} ms"
    );
    world.thaw(master);
    assert_converges(&mut world);
}

#[test]
fn strict_fencing_waits_even_for_a_dead_master() {
    let timing = Timing { fencing_strict: true, ..Timing::default() };
    let (mut world, master) = start_shard_with(Plan { timing, ..Plan::one_shard(3, 3) });
    world.kill(master);
    let took = time_to_failover(&mut world, master);
    assert!(took >= 900 && promoted_by(&world, PromotionBasis::RanOut), "{took} ms");
    assert_converges(&mut world);
}

#[test]
fn a_shard_recovers_from_a_full_restart() {
    let (mut world, _) = start_shard(5, 3);
    world.nodes().for_each(|node| world.kill(node));
    world.run_for(500);
    assert_converges(&mut world);
    assert!(promoted_by(&world, PromotionBasis::AllRestarted), "{:?}", world.promotions());
}

/// A replica outside the in-sync set has more data than the restarted members recovered.
#[test]
fn after_a_full_restart_the_node_with_most_data_is_promoted() {
    let (mut world, master) = start_shard(6, 3);
    let replica = world.nodes().rfind(|&node| node != master).expect("a replica");
    world.kill(replica);
    world.run_for(100);
    world.start(replica);
    assert!(world.run_until(2_000, |world| world.is_linked(replica)));
    assert!(!world.is_in_sync(replica), "a newly connected replica must not be in sync");
    let len_before = world.data_len(replica);
    for node in world.nodes().filter(|&node| node != replica) {
        world.kill(node);
        world.start(node);
    }
    assert!(world.run_until(8_000, |world| world.master(0).is_some()), "{}", world.dump_state());
    assert!(promoted_by(&world, PromotionBasis::AllRestarted), "{:?}", world.promotions());
    assert!(
        world.data_len(world.master(0).expect("the shard has a master")) >= len_before,
        "the new master must have the replica's data"
    );
    assert_converges(&mut world);
}

#[test]
fn a_manual_failover_loses_nothing_and_is_quick() {
    let (mut world, master) = start_shard(6, 3);
    let to = world.nodes().find(|&node| node != master).expect("a replica");
    let before = world.data_len(master);
    world.send_to_node(to, NodeEvent::FailoverRequested(FailoverMode::HandOver));
    let took = time_to_failover(&mut world, master);
    assert!(
        took < 200 && world.master(0) == Some(to) && promoted_by(&world, PromotionBasis::Consent),
        "{took} ms"
    );
    assert!(world.data_len(to) >= before);
    assert_converges(&mut world);
}

#[test]
fn a_forced_failover_needs_no_consent() {
    let (mut world, master) = start_shard(7, 3);
    let to = world.nodes().find(|&node| node != master).expect("a replica");
    world.send_to_node(to, NodeEvent::FailoverRequested(FailoverMode::Force));
    time_to_failover(&mut world, master);
    assert_eq!(world.master(0), Some(to));
    assert_converges(&mut world);
}

#[test]
fn a_sentinel_accepts_a_manual_failover() {
    let (mut world, master) = start_shard(8, 3);
    let follower = (world.leader() + 1) % 3;
    let request = request(&world, FailoverMode::HandOver);
    world.send_to_sentinel(follower, SentinelEvent::FailoverRequested(request));
    let took = time_to_failover(&mut world, master);
    assert!(took < 200, "{took} ms");
    world.run_for(500);
    let channels = &world.published;
    for channel in ["+try-failover", "+selected-slave", "+promoted-slave"] {
        assert!(channels.contains(&channel), "{channel} is not among {channels:?}");
    }
}

#[test]
fn a_manual_failover_survives_an_election() {
    for seed in 0..10 {
        let (mut world, master) = start_shard(seed, 3);
        let to = world.nodes().find(|&node| node != master).expect("a replica");
        world.kill(world.leader());
        world.send_to_node(to, NodeEvent::FailoverRequested(FailoverMode::HandOver));
        time_to_failover(&mut world, master);
        assert_eq!(world.master(0), Some(to), "seed {seed}");
    }
}

#[test]
fn a_graceful_stop_hands_over_first() {
    let (mut world, master) = start_shard(9, 3);
    world.send_to_node(master, NodeEvent::StopRequested);
    let took = time_to_failover(&mut world, master);
    world.run_for(200);
    assert!(
        took < 200
            && world.is_ready_to_exit(master)
            && promoted_by(&world, PromotionBasis::Consent),
        "{took} ms"
    );
    assert_converges(&mut world);
}

#[test]
fn a_failed_handover_reconfirms_the_master_in_a_new_epoch() {
    let (mut world, master) = start_shard(10, 2);
    let to = world.nodes().find(|&node| node != master).expect("a replica");
    let epoch = world.epoch(0);
    world.send_to_node(to, NodeEvent::FailoverRequested(FailoverMode::HandOver));
    world.run_for(4);
    world.power_off(to);
    assert!(world.run_until(9_000, |world| world.epoch(0) > epoch));
    world.run_for(500);
    assert_eq!(world.master(0), Some(master), "{:?}", world.promotions());
    assert_converges(&mut world);
}

#[test]
fn the_data_plane_runs_without_sentinels() {
    let (mut world, master) = start_shard(11, 3);
    let epoch = world.epoch(0);
    world.sentinels().for_each(|sentinel| world.kill(sentinel));
    world.run_for(60_000);
    assert_eq!(world.master(0), Some(master), "replicas must renew the master's lease");
    world.sentinels().for_each(|sentinel| world.start(sentinel));
    world.run_for(3_000);
    assert_eq!((world.master(0), world.epoch(0)), (Some(master), epoch), "expected no failover");
    assert_converges(&mut world);
}

#[test]
fn one_partitioned_sentinel_causes_no_failover() {
    let (mut world, master) = start_shard(12, 3);
    let partitioned = (world.leader() + 1) % 3;
    world.cut_link(master, partitioned);
    world.run_for(5_000);
    assert_eq!(world.master(0), Some(master), "two sentinels still acknowledge");
    world.restore_link(master, partitioned);
    assert_converges(&mut world);
    assert_eq!(world.master(0), Some(master));
    assert!(
        !promoted_by(&world, PromotionBasis::RanOut) && !promoted_by(&world, PromotionBasis::Gone),
        "{:?}",
        world.promotions()
    );
}

#[test]
fn failover_survives_a_leader_crash() {
    for after in [20, 55, 60, 65, 80] {
        let (mut world, master) = start_shard(13 + after, 3);
        world.kill(master);
        world.run_for(after);
        world.kill(world.leader());
        let took = time_to_failover(&mut world, master);
        assert!(took < 3_000, "after {after} ms: {took} ms");
        world.heal();
        assert_converges(&mut world);
    }
}

/// A replica is promotable as soon as it has caught up.
#[test]
fn a_caught_up_replica_joins_the_in_sync_set_promptly() {
    let (mut world, master) = start_shard(14, 2);
    let replica = world.nodes().find(|&node| node != master).expect("a replica");
    world.kill(replica);
    world.run_for(2_000);
    world.start(replica);
    assert!(world.run_until(3_000, |world| world.is_linked(replica)));
    assert!(world.run_until(130, |world| world.is_in_sync(replica)), "{}", world.dump_state());
}

#[test]
fn a_dead_master_leaves_the_in_sync_set_immediately() {
    let (mut world, master) = start_shard(1, 3);
    world.kill(master);
    time_to_failover(&mut world, master);
    let is_removed = world.run_until(100, |world| !world.is_in_sync(master));
    assert!(is_removed, "the dead master must leave the in-sync set:\n{}", world.dump_state());
    assert_converges(&mut world);
}

#[test]
fn a_takeover_promotes_a_replica_outside_the_in_sync_set() {
    for seed in 0..10 {
        let (mut world, master) = start_shard(seed, 2);
        let replica = world.nodes().find(|node| *node != master).expect("a replica");
        world.freeze(replica);
        world.run_for(3_000);
        world.kill(master);
        world.thaw(replica);
        world.run_for(5_000);
        assert_eq!(world.master(0), None, "seed {seed}: promoted without a request");
        world.send_to_node(replica, NodeEvent::FailoverRequested(FailoverMode::Takeover));
        time_to_failover(&mut world, master);
        assert!(promoted_by(&world, PromotionBasis::Forced), "{:?}", world.promotions());
        world.heal();
        assert_converges(&mut world);
    }
}

#[test]
fn restarted_sentinels_keep_a_master_that_reconnects_just_after_its_replica() {
    for seed in 0..40 {
        let (mut world, master) = start_shard(seed, 2);
        let nodes: Vec<_> = world.nodes().collect();
        for sentinel in world.sentinels() {
            world.kill(sentinel);
            world.run_for(50);
            nodes.iter().for_each(|&node| world.partition(node, sentinel));
        }
        world.sentinels().for_each(|sentinel| world.start(sentinel));
        world.run_for(3_000);
        let replica = *nodes.iter().find(|node| **node != master).expect("a replica");
        for node in [replica, master] {
            for sentinel in world.sentinels() {
                world.restore_link(node, sentinel);
                world.restore_link(sentinel, node);
            }
            world.reconnect(node);
            world.run_for(300);
        }
        assert_converges(&mut world);
        assert_eq!(world.master(0), Some(master), "seed {seed}");
    }
}

#[test]
fn a_clone_is_refused_only_while_the_original_runs() {
    let (mut world, master) = start_shard(1, 2);
    assert!(world.refuses_clone_of(master));
    world.power_off(master);
    world.run_for(500);
    assert!(!world.refuses_clone_of(master), "a restart after power loss must be accepted");
}

/// Longer than any test here.
const LASTING_MS: u64 = 100_000;

#[test]
fn a_master_with_an_unhealthy_disk_hands_over_and_follows() {
    for status in [DiskStatus::Hung, DiskStatus::Failing, DiskStatus::ReadOnly, DiskStatus::Full] {
        let (mut world, master) = start_shard(1, 2);
        world.break_disk(master, status, LASTING_MS);
        let took = time_to_failover(&mut world, master);
        assert!((2_000..4_500).contains(&took), "{status:?}: {took} ms");
        assert!(promoted_by(&world, PromotionBasis::Consent), "{:?}", world.promotions());
        let epoch = world.epoch(0);
        world.run_for(20_000);
        assert!(world.is_linked(master) && world.is_in_sync(master), "{}", world.dump_state());
        assert_eq!((world.epoch(0), world.violation()), (epoch, None));
    }
}

#[test]
fn a_brief_or_shared_disk_fault_causes_no_failover() {
    let (mut world, master) = start_shard(2, 3);
    let epoch = world.epoch(0);
    world.break_disk(master, DiskStatus::Failing, 1_500);
    world.run_for(5_000);
    world.nodes().for_each(|node| world.break_disk(node, DiskStatus::Hung, LASTING_MS));
    world.run_for(30_000);
    assert_eq!((world.master(0), world.epoch(0)), (Some(master), epoch));
}

#[test]
fn a_master_is_confirmed_without_its_disk() {
    let (mut world, master) = start_shard(3, 2);
    world.nodes().for_each(|node| world.break_disk(node, DiskStatus::Failing, LASTING_MS));
    let epoch = world.epoch(0);
    let sentinel = (world.leader() + 1) % 3;
    world.cut_link(master, sentinel);
    world.run_for(3_000);
    world.restore_link(master, sentinel);
    world.run_for(3_000);
    assert!(world.epoch(0) > epoch, "the sentinel has revoked the epoch");
    assert_eq!((world.master(0), world.violation()), (Some(master), None));
}

#[test]
fn the_replica_with_the_healthy_disk_ends_up_as_master() {
    for seed in 0..10 {
        let (mut world, master) = start_shard(seed, 3);
        let mut replicas = Vec::from_iter(world.nodes().filter(|&node| node != master));
        replicas.rotate_left(seed as usize % 2);
        world.break_disk(replicas[0], DiskStatus::Failing, LASTING_MS);
        world.run_for(3_000);
        world.kill(master);
        world.run_for(2_000);
        assert_eq!((world.master(0), world.violation()), (Some(replicas[1]), None), "seed {seed}");
    }
}

#[test]
fn a_restarted_master_waits_again_when_the_lease_is_raised() {
    let (mut world, _) = start_shard(3, 2);
    world.nodes().for_each(|node| world.kill(node));
    world.nodes().for_each(|node| world.start(node));
    assert!(world.run_until(10_000, |world| world.master(0).is_some()), "{}", world.dump_state());
    let timing = Timing { lease: Millis(8_000), down_after: Millis(10_000), ..Timing::default() };
    world.append(&Entry::SetTiming(timing));
    world.run_for(2_000);
    assert_converges(&mut world);
}
