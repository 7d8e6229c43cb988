//! End-to-end failover tests: fixed scenarios and random faults.

mod world;

use slotward_types::Millis;

use crate::{Address, Event, FailoverRefused, Monitor, PersistedGroup};
use world::World;

const GROUP: &str = "mymaster";

fn event_count(world: &World, channel: &str) -> usize {
    world.emitted.iter().filter(|(_, event_count, _)| *event_count == channel).count()
}

#[test]
fn failover_promotes_replica_with_highest_offset() {
    let mut world = World::new(1, 3, 3);
    world.run(Millis(5000));
    assert_eq!(world.agreed_master(), Some(0));
    world.servers[2].behind = 500;
    world.run(Millis(1000));
    world.kill_server(0);
    let died = world.now;
    while world.agreed_master() != Some(1) {
        world.run(Millis(10));
        assert!(world.now.since(died) < Millis(2000), "{:?}", world.emitted);
    }
    // Failure detection takes a second; the failover takes milliseconds.
    assert!(world.now.since(died) < Millis(1500), "{:?}", world.now.since(died));
    assert_eq!(
        (event_count(&world, "+elected-leader"), event_count(&world, "+promoted-slave")),
        (1, 1)
    );
    world.start_server(0);
    world.run(Millis(10_000));
    assert!(world.has_converged(), "the old master follows the new one");
}

#[test]
fn a_reset_in_the_middle_of_a_failover_keeps_the_new_master() {
    let mut world = World::new(6, 3, 3);
    world.run(Millis(5000));
    let now = world.now;
    assert_eq!(world.with_monitor(0, |monitor| monitor.fail_over(now, GROUP)), Ok(()));
    while event_count(&world, "+promoted-slave") == 0 {
        world.run(Millis(1));
    }
    assert_eq!(
        event_count(&world, "+failover-end"),
        0,
        "the replicas have not been reconfigured yet"
    );
    let now = world.now;
    world.with_monitor(0, |monitor| monitor.reset(now, GROUP.as_bytes()));
    world.kill_server(0);
    world.run(Millis(10_000));
    assert!(world.agreed_master().is_some_and(|master| master != 0), "{:?}", world.emitted);
}

#[test]
fn a_reset_keeps_replicas_not_yet_reconfigured() {
    let mut world = World::new(8, 3, 5);
    world.run(Millis(5000));
    let now = world.now;
    assert_eq!(world.with_monitor(0, |monitor| monitor.fail_over(now, GROUP)), Ok(()));
    while event_count(&world, "+promoted-slave") == 0 {
        world.run(Millis(1));
    }
    let now = world.now;
    for sentinel in 0..3 {
        world.with_monitor(sentinel, |monitor| monitor.reset(now, GROUP.as_bytes()));
    }
    world.run(Millis(20_000));
    assert!(world.has_converged(), "{:?}", world.emitted);
}

#[test]
fn time_without_groups_does_not_trigger_tilt() {
    let mut world = World::new(5, 3, 3);
    world.run(Millis(1000));
    let later = Millis(world.now.0 + 60_000);
    let monitor = world.sentinels[0].monitor();
    assert!(monitor.remove(GROUP));
    let known = PersistedGroup::from_master(Address::new("s0", 1));
    monitor.watch(later, GROUP, world::settings(), known);
    monitor.step(Millis(later.0 + 100), Event::Tick);
    assert_eq!(monitor.tilt_elapsed(later), None);
}

#[test]
fn failover_requires_quorum_and_majority() {
    let mut world = World::new(2, 3, 3);
    world.run(Millis(5000));
    for sentinel in &mut world.sentinels {
        let mut settings = world::settings();
        settings.quorum = 4;
        sentinel.monitor().set_settings(GROUP, settings);
    }
    world.kill_server(0);
    world.run(Millis(30_000));
    assert_eq!((event_count(&world, "+odown"), event_count(&world, "+try-failover")), (0, 0));
    for sentinel in &mut world.sentinels {
        sentinel.monitor().set_settings(GROUP, world::Settings { quorum: 1, ..world::settings() });
    }
    world.kill_sentinel(1);
    world.kill_sentinel(2);
    world.run(Millis(30_000));
    assert!(event_count(&world, "+try-failover") > 0);
    assert_eq!(event_count(&world, "+elected-leader"), 0);
    let quorum = world.sentinels[0].monitor().quorum(GROUP).unwrap();
    assert_eq!((quorum.usable, quorum.can_agree, quorum.can_elect), (1, true, false));
}

#[test]
fn manual_failover_demotes_the_old_master_immediately() {
    let mut world = World::new(3, 3, 3);
    world.run(Millis(5000));
    let now = world.now;
    let fail_over = |monitor: &mut Monitor| monitor.fail_over(now, GROUP);
    assert_eq!(world.with_monitor(0, fail_over), Ok(()));
    assert_eq!(world.with_monitor(0, fail_over), Err(FailoverRefused::InProgress));
    world.run(Millis(1000));
    assert!(world.has_converged(), "{:?}", world.emitted);
    assert_ne!(world.agreed_master(), Some(0));
    // It was the only replica that may be promoted.
    let mut world = World::new(4, 3, 2);
    world.servers[1].priority = 0;
    world.run(Millis(5000));
    let now = world.now;
    let refused = world.with_monitor(0, |monitor| monitor.fail_over(now, GROUP));
    assert_eq!(refused, Err(FailoverRefused::NoReplica));
}

#[test]
fn a_failed_handover_does_not_delay_the_next_failover() {
    let mut world = World::new(3, 3, 3);
    world.run(Millis(5000));
    let now = world.now;
    // The simulated servers ignore `FAILOVER`.
    assert_eq!(world.with_monitor(0, |monitor| monitor.fail_over_coordinated(now, GROUP)), Ok(()));
    world.run(Millis(3000));
    assert_eq!(event_count(&world, "-failover-abort-master-timeout"), 1);
    world.kill_server(0);
    world.run(Millis(3000));
    assert!(world.agreed_master().is_some_and(|master| master != 0), "{:?}", world.emitted);
}

#[test]
fn sentinel_votes_once_per_epoch_across_restarts() {
    let mut world = World::new(5, 3, 2);
    world.run(Millis(3000));
    let (master, now) = (Address::new("s0", 1), world.now);
    let [first, second] = [world.sentinels[1].id(), world.sentinels[2].id()];
    let ask = |world: &mut World, epoch, who| {
        world
            .with_monitor(0, |monitor| {
                monitor.is_master_down_by_addr(now, &master, epoch, Some(who))
            })
            .vote
    };
    assert_eq!(ask(&mut world, 7, first), Some((first, 7)));
    assert_eq!(ask(&mut world, 7, second), Some((first, 7)));
    world.kill_sentinel(0);
    world.start_sentinel(0);
    assert_eq!(ask(&mut world, 7, second), Some((first, 7)));
    assert_eq!(ask(&mut world, 6, second), Some((first, 7)));
    assert_eq!(ask(&mut world, 8, second), Some((second, 8)));
}

#[test]
fn re_adding_a_group_allows_no_second_vote() {
    let mut world = World::new(8, 3, 2);
    world.run(Millis(3000));
    let (master, now) = (Address::new("s0", 1), world.now);
    let [first, second] = [world.sentinels[1].id(), world.sentinels[2].id()];
    world.with_monitor(0, |monitor| {
        assert_eq!(
            monitor.is_master_down_by_addr(now, &master, 7, Some(first)).vote,
            Some((first, 7))
        );
        assert!(monitor.remove(GROUP));
        monitor.watch(now, GROUP, world::settings(), PersistedGroup::from_master(master.clone()));
        assert_ne!(
            monitor.is_master_down_by_addr(now, &master, 7, Some(second)).vote,
            Some((second, 7))
        );
        assert_eq!(
            monitor.is_master_down_by_addr(now, &master, 8, Some(second)).vote,
            Some((second, 8))
        );
    });
}

#[test]
fn a_suspended_group_fails_over_only_after_resuming() {
    let mut world = World::new(11, 3, 3);
    world.run(Millis(5000));
    let hold = |world: &mut World, held| {
        let now = world.now;
        for sentinel in 0..3 {
            world.with_monitor(sentinel, |monitor| monitor.set_suspended(now, GROUP, held));
        }
    };
    let now = world.now;
    assert!(world.with_monitor(0, |monitor| monitor.survey(now, GROUP)).unwrap().is_stable);
    hold(&mut world, true);
    assert_eq!(
        world.with_monitor(1, |monitor| monitor.fail_over(now, GROUP)),
        Err(FailoverRefused::InProgress)
    );
    world.kill_server(0);
    world.run(Millis(20_000));
    assert_eq!(
        (event_count(&world, "+odown") > 0, event_count(&world, "+promoted-slave")),
        (true, 0)
    );
    hold(&mut world, false);
    world.run(Millis(3000));
    assert_eq!(event_count(&world, "+promoted-slave"), 1, "there was no second promotion");
}

#[test]
fn a_reset_rediscovers_instances() {
    let mut world = World::new(6, 3, 3);
    world.run(Millis(5000));
    let now = world.now;
    world.with_monitor(0, |monitor| {
        assert_eq!(monitor.reset(now, b"other*"), 0);
        assert_eq!(monitor.reset(now, b"my*"), 1);
        assert_eq!(monitor.sentinels(now, GROUP).map(|all| all.len()), Some(0));
        assert_eq!(monitor.replicas(now, GROUP).map(|all| all.len()), Some(0));
    });
    world.run(Millis(5000));
    let monitor = world.sentinels[0].monitor();
    assert_eq!(monitor.sentinels(now, GROUP).map(|all| all.len()), Some(2));
    assert_eq!(monitor.replicas(now, GROUP).map(|all| all.len()), Some(2));
}

#[test]
fn misconfigured_servers_are_fixed() {
    let mut world = World::new(7, 3, 4);
    world.run(Millis(5000));
    world.servers[1].follows = None;
    world.servers[2].follows = Some(Address::new("elsewhere", 1));
    world.run(Millis(20_000));
    assert!(world.has_converged());
    assert!(
        event_count(&world, "+convert-to-slave") > 0
            && event_count(&world, "+fix-slave-config") > 0
    );
    assert_eq!(world.agreed_master(), Some(0));
}

#[test]
fn a_minority_that_missed_a_failover_keeps_the_new_master() {
    let mut world = World::new(7, 3, 3);
    world.run(Millis(5000));
    world.kill_sentinel(0);
    world.kill_server(0);
    world.run(Millis(20_000));
    let promoted = (1..3).find(|index| world.servers[*index].follows.is_none()).unwrap();
    (1..3).for_each(|index| world.kill_sentinel(index));
    world.start_server(0);
    world.start_sentinel(0);
    world.run(Millis(30_000));
    assert_eq!(world.servers[promoted].follows, None);
    assert_eq!(event_count(&world, "+fix-slave-config"), 0);
    (1..3).for_each(|index| world.start_sentinel(index));
    world.run(Millis(20_000));
    assert!(world.has_converged());
    assert_eq!(world.agreed_master(), Some(promoted));
}

#[test]
fn a_minority_that_saw_a_failover_demotes_the_old_master() {
    let mut world = World::new(7, 3, 3);
    world.run(Millis(5000));
    world.kill_server(0);
    world.run(Millis(20_000));
    (1..3).for_each(|index| world.kill_sentinel(index));
    world.start_server(0);
    world.run(Millis(20_000));
    assert!(world.servers[0].follows.is_some());
}

/// Runs with random crashes, restarts, partitions and manual failovers.
fn run_with_faults(seed: u64, votes_for_all: bool) -> World {
    let mut world = World::new(seed, 3 + 2 * (seed as usize % 2), 4);
    world.latency_max = 1 + 20 * (seed % 4);
    world.sentinels.iter_mut().for_each(|sentinel| sentinel.votes_for_all = votes_for_all);
    world.run(Millis(5000));
    for _ in 0..25 {
        world.inject_fault();
        world.run(Millis(3000));
    }
    world
}

/// At most one server is promoted per epoch, and the group converges once the faults stop.
#[test]
fn random_faults_converge_with_one_master_per_epoch() {
    let (mut promotions, mut elections) = (0, 0);
    for seed in 0..100 {
        let mut world = run_with_faults(seed, false);
        world.heal();
        let healed = world.now;
        while !world.has_converged() {
            world.run(Millis(500));
            let waited = world.now.since(healed);
            assert!(waited < Millis(120_000), "seed {seed}: {:#?}", world.recent_events());
        }
        promotions += event_count(&world, "+promoted-slave");
        elections += event_count(&world, "+elected-leader");
    }
    assert!(promotions > 200 && elections >= promotions, "{promotions} {elections}");
}

/// The simulation detects a violation of one vote per epoch.
#[test]
fn double_voting_is_detected() {
    let broken = |seed| std::panic::catch_unwind(|| run_with_faults(seed, true)).is_err();
    assert!((0..300).any(broken));
}
