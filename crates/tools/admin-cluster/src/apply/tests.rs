//! Runs the planner against predicted states.

use proptest::prelude::*;

use super::plan::{Action, next_action};
use super::preview::predict;
use super::{DesiredState, Sharding};
use crate::status::Report;

fn desired(first: usize, masters: usize, replicas: usize) -> DesiredState {
    DesiredState {
        nodes: (first..first + masters * (1 + replicas))
            .map(|index| format!("n{index}:1"))
            .collect(),
        sharding: Sharding::Cluster(masters),
        sentinels: Vec::new(),
        before_scale_in: false,
        keep_slots: false,
        discard_stale_keys: false,
        allow_eviction: false,
    }
}

fn cluster(masters: usize, replicas: usize) -> Report {
    let mut report = Report { slots_assigned: 16384, ..Report::default() };
    predict(&mut report, Action::Meet("n0:1".to_owned()));
    let node = report.unassigned[0].clone();
    report.shard_of(&node).slots = vec![(0, 16383)];
    assert!(run(&mut report, &desired(0, masters, replicas), 500));
    report
}

/// Takes up to `steps` actions. Returns whether the cluster has converged.
fn run(report: &mut Report, desired: &DesiredState, steps: usize) -> bool {
    for _ in 0..steps {
        let Some(action) = next_action(report, desired) else { return true };
        assert!(predict(report, action.clone()), "stuck: {action}");
        assert_eq!(
            report.shards.iter().map(|shard| shard.slot_count()).sum::<usize>(),
            16384,
            "{action}"
        );
        assert!(report.shards.iter().all(|shard| shard.members[0].role == "master"), "{action}");
    }
    false
}

fn range_count(report: &Report) -> usize {
    report.shards.iter().map(|shard| shard.slots.len()).sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn converges_after_any_interrupted_changes(
        changes in prop::collection::vec((0..5usize, 1..6usize, 0..3usize, 0..25usize), 1..5),
    ) {
        let mut report = cluster(3, 1);
        for (first, masters, replicas, steps) in &changes {
            run(&mut report, &desired(*first, *masters, *replicas), *steps);
        }
        let (first, masters, replicas, _) = changes[changes.len() - 1];
        let goal = desired(first, masters, replicas);
        prop_assert!(run(&mut report, &goal, 500));
        prop_assert_eq!(report.shards.len(), masters);
        for shard in &report.shards {
            prop_assert_eq!(shard.members.len(), 1 + replicas);
            prop_assert!(shard.members.iter().all(|node| goal.nodes.contains(&node.address)));
            prop_assert!(shard.slot_count().abs_diff(16384 / masters) <= 170 / masters);
        }
    }
}

#[test]
fn scaling_out_and_in_does_not_fragment_the_slots() {
    let mut report = cluster(3, 1);
    for masters in [4, 3, 4, 3, 4, 3] {
        assert!(run(&mut report, &desired(0, masters, 1), 500));
        assert!(range_count(&report) <= if masters == 3 { 3 } else { 6 }, "{:?}", report.shards);
    }
    for masters in [5, 2, 7, 4, 6, 3].repeat(4) {
        assert!(run(&mut report, &desired(0, masters, 1), 500));
        assert!(
            range_count(&report) <= 3 * masters,
            "{} ranges for {masters}",
            range_count(&report)
        );
    }
}

#[test]
fn a_scale_in_waits_for_a_stopped_shard_that_owns_slots() {
    let mut report = cluster(4, 0);
    let shard = report.shards.iter_mut().find(|shard| shard.name == "n3:1").unwrap();
    (shard.state, shard.members[0].state) = ("down".to_owned(), "failed".to_owned());
    let before = |masters| DesiredState { before_scale_in: true, ..desired(0, masters, 0) };
    assert!(matches!(next_action(&report, &before(3)), Some(Action::Blocked(_))));
    assert!(next_action(&report, &before(4)).is_none());
    assert!(next_action(&report, &before(5)).is_none());
    assert!(next_action(&Report::default(), &before(3)).is_some(), "nothing is known");
}
