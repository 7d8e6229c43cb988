//! Promotions of a replica outside the in-sync set, while the master is cut off and still serves.

use slotward_failover::{FailoverMode, NodeEvent};

use super::{ScenarioResult, expect, heal_and_converge, master, replicas};
use crate::world::{Proc, World};

/// Lets a replica fall out of the in-sync set, and keeps it out.
fn make_stale(world: &mut World, master: Proc, replica: Proc) -> ScenarioResult {
    world.partition(master, replica);
    expect(
        world.run_until(5_000, |world| !world.is_in_sync(replica)),
        "the replica leaves the set",
    )?;
    world.run_for(500);
    Ok(())
}

fn cut_from_sentinels(world: &mut World, node: Proc) {
    world.sentinels().for_each(|sentinel| world.partition(node, sentinel));
}

fn take_over(world: &mut World, node: Proc) {
    world.send_to_node(node, NodeEvent::FailoverRequested(FailoverMode::Takeover));
}

/// The master is cut off together with its in-sync replica, which renews its lease.
pub(super) fn takeover_across_a_partition(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let [in_sync, stale] = replicas(world, m)[..] else { unreachable!("three nodes") };
    make_stale(world, m, stale)?;
    cut_from_sentinels(world, m);
    cut_from_sentinels(world, in_sync);
    world.run_for(2_000);
    take_over(world, stale);
    world.run_for(12_000);
    expect(world.topology_master(0) == m, "the takeover is refused")?;
    heal_and_converge(world)
}

/// The prepare reaches the only in-sync replica late. Until then, that replica renews the lease.
pub(super) fn takeover_with_a_late_prepare(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let [in_sync, stale] = replicas(world, m)[..] else { unreachable!("three nodes") };
    make_stale(world, m, stale)?;
    cut_from_sentinels(world, m);
    world.sentinels().for_each(|sentinel| world.delay_link(sentinel, in_sync, 1_800));
    take_over(world, stale);
    world.run_for(6_000);
    expect(world.topology_master(0) == stale, "the takeover succeeds")?;
    heal_and_converge(world)
}

/// Only the replica has `stale-replica-failover`.
pub(super) fn stale_failover_on_one_node(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let replica = replicas(world, m)[0];
    world.stale_failover.insert(replica);
    make_stale(world, m, replica)?;
    cut_from_sentinels(world, m);
    world.run_for(6_000);
    expect(world.master(0) == Some(replica), "the replica takes over")?;
    // The new master has no in-sync replica, and does not hear that the other one gets the setting.
    world.stale_failover.clear();
    world.run_for(1_000);
    cut_from_sentinels(world, replica);
    world.sentinels().for_each(|sentinel| {
        world.restore_link(m, sentinel);
        world.restore_link(sentinel, m);
    });
    world.stale_failover.insert(m);
    world.run_for(6_000);
    expect(world.topology_master(0) == replica, "a master that has not been told is kept")?;
    heal_and_converge(world)
}

/// All nodes have `stale-replica-failover`, and a replica joins while its master is cut off.
pub(super) fn lone_master_misses_a_replica(world: &mut World) -> ScenarioResult {
    let m = master(world);
    let replica = replicas(world, m)[0];
    world.stale_failover.extend([m, replica]);
    world.kill(replica);
    let (by, node) = (world.member_of(m).node, world.member_of(replica).node);
    world.run_for(2_000);
    world.append(&slotward_failover::Entry::Forget { by, node });
    world.run_for(2_000);
    world.isolate(m);
    world.start(replica);
    world.run_for(8_000);
    expect(world.topology_master(0) == m, "the master is kept")?;
    heal_and_converge(world)
}
