//! Randomized runs: no invariant is violated, and every planted bug is detected.

use slotward_failover::{Plant, plant};
use slotward_sim::{Report, SCENARIOS, simulate_seed};

/// Slot moves have their own simulation and planted bugs.
const SLOT_MOVE_RULE: u32 = 11;

#[test]
fn random_faults_cause_no_split_brain_and_converge() {
    let mut all = Report::default();
    for seed in 0..300 {
        match simulate_seed(seed) {
            Ok(report) => all.add(&report),
            Err(broken) => panic!("{broken}\nto see it: cargo xtask sim --seed {seed}"),
        }
    }
    let [gone, ran_out, consent, confirmed, restarted] = all.promotions;
    let least = [gone, ran_out, consent, confirmed, restarted].into_iter().min();
    assert!(least > Some(5) && all.syncs[0] > 100, "dull: {all:?}");
}

/// Covers the planted bugs that have no scripted scenario.
#[test]
fn random_runs_detect_bugs_without_a_scenario() {
    let has_scenario = |bug: &Plant| SCENARIOS.iter().any(|scenario| scenario.bug == *bug);
    let others = Plant::ALL.iter().filter(|bug| !has_scenario(bug) && bug.rule() != SLOT_MOVE_RULE);
    for &bug in others {
        plant(Some(bug));
        let found = (0..2_000).find_map(|seed| simulate_seed(seed).err());
        plant(None);
        assert!(found.is_some(), "{bug:?} goes unnoticed");
    }
}

#[test]
fn a_seed_reproduces_its_trace() {
    let events = |seed| simulate_seed(seed).map(|report| report.events);
    for seed in [3, 14, 159] {
        assert_eq!(events(seed), events(seed), "seed {seed}");
    }
}
