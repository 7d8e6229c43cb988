//! Plans for clusters of many shapes.

use proptest::prelude::*;
use slotward_types::Slot;

use super::*;

const SLOTS: usize = Slot::COUNT as usize;

fn owner(address: &str, weight: f64, slots: impl IntoIterator<Item = u16>) -> Owner {
    let slots = slots.into_iter().collect();
    Owner { address: address.to_owned(), weight, slots, can_donate: true, can_receive: true }
}

fn moved(steps: &[Step]) -> Vec<String> {
    steps.iter().map(Step::to_string).collect()
}

#[test]
fn a_new_master_gets_its_share_in_whole_ranges() {
    let mut owners = [
        owner("a", 1.0, 0..5461),
        owner("b", 1.0, 5461..10922),
        owner("c", 1.0, 10922..16384),
        owner("d", 1.0, []),
    ];
    assert_eq!(format!("{:.0}", owners[3].load(&[1.0; SLOTS])), "0", "as printed in the plan");
    let steps = balance(&mut owners, &[1.0; SLOTS], 0.02).unwrap();
    assert_eq!(
        moved(&steps),
        [
            "1365 slots go from a to d: 4096-5460",
            "1365 slots go from b to d: 9557-10921",
            "1366 slots go from c to d: 15018-16383",
        ]
    );
    assert_eq!(balance(&mut owners, &[1.0; SLOTS], 0.02).unwrap(), []);
}

#[test]
fn one_hot_slot_moves_alone() {
    let mut loads = [0.0; SLOTS];
    (loads[5], loads[100], loads[9000]) = (60.0, 50.0, 10.0);
    let mut owners = [owner("a", 1.0, 0..8192), owner("b", 1.0, 8192..16384)];
    let steps = balance(&mut owners, &loads, 0.02).unwrap();
    assert_eq!(moved(&steps), ["1 slot goes from a to b: 100"]);
}

#[test]
fn draining_moves_even_oversized_slots() {
    let mut loads = [1.0; SLOTS];
    loads[7] = 1e9;
    let mut owners = [owner("a", 0.0, 0..8), owner("b", 1.0, 8..9), owner("c", 1.0, 9..16384)];
    let steps = balance(&mut owners, &loads, 0.02).unwrap();
    assert!(owners[0].slots.is_empty());
    let slots = |step: &Step| matches!(step, Step::Move { from, slots, .. } if from == "a" && !slots.is_empty());
    assert!(steps.iter().any(slots));
    assert!(balance(&mut [owner("a", 0.0, 0..8)], &loads, 0.02).is_err());
    let mut non_receiver = owner("b", 1.0, 8..9);
    non_receiver.can_receive = false;
    assert!(balance(&mut [owner("a", 0.0, 0..8), non_receiver], &loads, 0.02).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn slots_are_balanced_by_weight(
        cuts in proptest::collection::vec(0..Slot::COUNT, 1..12),
        weights in proptest::collection::vec(0..4u8, 13),
    ) {
        let mut cuts = cuts;
        cuts.extend([0, Slot::COUNT]);
        cuts.sort_unstable();
        let mut owners: Vec<Owner> = cuts
            .windows(2)
            .zip(&weights)
            .map(|(cut, weight)| owner(&cut[0].to_string(), f64::from(*weight), cut[0]..cut[1]))
            .collect();
        let sum: f64 = owners.iter().map(|owner| owner.weight).sum();
        prop_assume!(sum > 0.0);
        let before = owners.clone();
        let steps = balance(&mut owners, &[1.0; SLOTS], 0.0).unwrap();
        for owner in &owners {
            let share = SLOTS as f64 * owner.weight / sum;
            prop_assert!((owner.slots.len() as f64 - share).abs() < 1.5, "{}: {share}", owner.slots.len());
        }
        let mut all: Vec<u16> = owners.iter().flat_map(|owner| owner.slots.clone()).collect();
        all.sort_unstable();
        prop_assert_eq!(all, (0..Slot::COUNT).collect::<Vec<_>>());
        for step in &steps {
            let Step::Move { from, slots, .. } = step else { panic!("{step}") };
            let giver = before.iter().find(|owner| owner.address == *from && !owner.slots.is_empty()).unwrap();
            let ends = (slots[0].0, slots[slots.len() - 1].1);
            prop_assert!(giver.slots[0] <= ends.0 && ends.1 <= giver.slots[giver.slots.len() - 1]);
        }
    }
}

/// Three masters, and replicas of two of them.
fn cluster() -> Vec<NodeLine> {
    slotward_topology::cluster_nodes::parse(
        "aa h:1@1 master - 0 0 1 connected 0-5460\n\
         bb h:2@1 master - 0 0 1 connected 5461-10922\n\
         cc h:3@1 master - 0 0 1 connected 10923-16383\n\
         dd h:4@1 slave aa 0 0 1 connected\n\
         ee h:5@1 slave bb 0 0 1 connected\n",
    )
}

#[test]
fn slots_are_taken_in_proportion_or_by_name() {
    let owners: Vec<Owner> = masters(&cluster()).map(Owner::new).collect();
    let steps = move_count(&owners[..2], "h:3", 100).unwrap();
    assert_eq!(
        moved(&steps),
        ["49 slots go from h:1 to h:3: 5412-5460", "51 slots go from h:2 to h:3: 10872-10922"]
    );
    assert!(move_count(&owners[..1], "h:3", 5462).is_err());
    let steps = move_slots(&owners, "h:1", &[5460, 5461, 5462]).unwrap();
    assert_eq!(moved(&steps), ["2 slots go from h:2 to h:1: 5461-5462"]);
    assert!(move_slots(&owners[..1], "h:1", &[5461]).is_err());
}

#[test]
fn replicas_go_to_masters_lacking_them() {
    let lines = cluster();
    let nowhere = |_: &NodeLine| String::new();
    let steps = add_replica(&lines, "h:6", None, nowhere).unwrap();
    assert_eq!(moved(&steps), ["h:6 joins the cluster", "h:6 follows h:3"]);
    assert_eq!(
        moved(&add_replica(&lines, "h:5", Some(&lines[2]), nowhere).unwrap()),
        ["h:5 follows h:3"]
    );
    assert!(add_replica(&lines, "h:1", None, nowhere).is_err());
    let steps = remove(&lines, &lines[0], Vec::new(), nowhere).unwrap();
    assert_eq!(moved(&steps), ["h:4 follows h:3", "h:1 leaves the cluster"]);
}

#[test]
fn a_dead_replica_protects_nobody_and_is_not_waited_for() {
    let mut lines = cluster();
    lines[4].flags.push("fail".to_owned());
    lines.remove(2);
    let nowhere = |_: &NodeLine| String::new();
    assert_eq!(moved(&add_replica(&lines, "h:6", None, nowhere).unwrap())[1], "h:6 follows h:2");
    let steps = remove(&lines, &lines[1], Vec::new(), nowhere).unwrap();
    assert_eq!(moved(&steps), ["h:5 leaves the cluster", "h:2 leaves the cluster"]);
}

#[test]
fn masters_are_upgraded_after_failover() {
    let mut lines = cluster();
    assert!(upgrade(&lines, "", false).is_err(), "h:3 has no replica");
    lines.remove(2);
    let steps = upgrade(&lines, "ssh {host} restart {port}", false).unwrap();
    assert_eq!(
        moved(&steps),
        [
            "h:4 is restarted: ssh h restart 4",
            "h:5 is restarted: ssh h restart 5",
            "h:4 takes over from h:1",
            "h:1 is restarted: ssh h restart 1",
            "h:5 takes over from h:2",
            "h:2 is restarted: ssh h restart 2",
        ]
    );
}
