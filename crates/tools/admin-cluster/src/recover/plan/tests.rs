//! Plans for fixed surveys.

use super::super::survey::StoredTopology;
use super::*;

/// A node at `ID:1`: connected if it has an offset, else failed.
fn node(id: &str, offset: Option<u64>) -> Node {
    Node {
        id: id.to_owned(),
        address: format!("{id}:1"),
        met: true,
        state: if offset.is_some() { "online" } else { "failed" }.to_owned(),
        connected: offset.is_some(),
        history_epoch: Some(1),
        offset: offset.or(Some(100)),
        ..Node::default()
    }
}

fn shard(slots: (u16, u16), members: Vec<Node>) -> Shard {
    let master = members[0].id.clone();
    let state = if members[0].connected { "ok" } else { "down" }.to_owned();
    Shard { name: master.clone(), state, slots: vec![slots], master, members, ..Shard::default() }
}

fn stored(address: &str, version: u64, ahead: bool, quorum: bool) -> (String, StoredTopology) {
    (address.to_owned(), StoredTopology { version, ahead, quorum, nodes: Vec::new() })
}

/// Two healthy shards, and one with these members and the slots 0 to 99.
fn survey(members: Vec<Node>) -> Survey {
    let shards = vec![
        shard((0, 99), members),
        shard((100, 199), vec![node("x", Some(1))]),
        shard((200, 16383), vec![node("y", Some(1)), node("z", None)]),
    ];
    let status = Some(Status { version: 9, shards, ..Status::default() });
    Survey { topologies: vec![stored("x:1", 9, false, true)], status, ..Survey::default() }
}

fn lost() -> Survey {
    survey(vec![node("a", None), node("b", None)])
}

fn add_probe(survey: &mut Survey, address: &str, id: &str, empty: bool) {
    let probe = Probe { id: Some(id.to_owned()), loading: false, empty, alone: true };
    survey.probes.insert(address.to_owned(), probe);
}

fn only_recreation(survey: &Survey) -> Recreation {
    match &plan(survey).steps[..] {
        [Step { action: Action::Recreate(recreation), .. }] => recreation.clone(),
        steps => panic!("{steps:?}"),
    }
}

fn new_owners(recreation: &Recreation) -> Vec<(&str, Ranges)> {
    recreation.heirs.iter().map(|heir| (heir.node.id.as_str(), heir.slots.clone())).collect()
}

fn ids(nodes: &[Target]) -> Vec<&str> {
    nodes.iter().map(|node| node.id.as_str()).collect()
}

#[test]
fn a_dead_replica_needs_no_recovery() {
    assert!(plan(&survey(vec![node("a", Some(5)), node("b", None)])).is_empty());
}

#[test]
fn the_group_is_rebuilt_from_the_newest_topology_before_anything_else() {
    let mut survey = lost();
    let mut rebuilt_from = |stored| {
        survey.topologies = stored;
        match &plan(&survey).steps[..] {
            [Step { action: Action::Rebuild { node, .. }, .. }] => Some(node.clone()),
            _ => None,
        }
    };
    let no_quorum = vec![stored("x:1", 7, false, false), stored("y:1", 8, false, false)];
    assert_eq!(rebuilt_from(no_quorum).as_deref(), Some("y:1"));
    let ahead = vec![stored("new:1", 9, false, true), stored("y:1", 8, true, true)];
    assert_eq!(rebuilt_from(ahead).as_deref(), Some("y:1"));
    let one_is_cut_off = vec![stored("x:1", 9, false, true), stored("y:1", 8, false, false)];
    assert_eq!(rebuilt_from(one_is_cut_off), None);
}

#[test]
fn an_outdated_status_is_not_acted_on() {
    let mut survey = lost();
    survey.topologies = vec![stored("x:1", 10, false, true)];
    let found = plan(&survey);
    assert!(found.steps.is_empty() && found.in_flux && !found.is_empty());
}

#[test]
fn the_newest_connected_copy_is_promoted() {
    let older_history = Node { history_epoch: Some(0), ..node("d", Some(500)) };
    let members = vec![node("a", None), node("b", Some(40)), node("c", Some(70)), older_history];
    let found = plan(&survey(members));
    assert_eq!(found.steps.len(), 1);
    assert_eq!(
        found.steps[0].to_string(),
        "Promote c:1 to master of a.\n   At least 30 bytes of writes are lost."
    );
}

#[test]
fn running_or_loading_member_is_not_abandoned() {
    let mut running = lost();
    add_probe(&mut running, "b:1", "b", false);
    let mut loading = survey(vec![node("a", None), node("b", Some(1))]);
    loading.probes.insert("a:1".to_owned(), Probe { loading: true, ..Probe::default() });
    let suspected = survey(vec![Node { state: "suspected".to_owned(), ..node("a", None) }]);
    for survey in [running, loading, suspected] {
        let found = plan(&survey);
        assert!(found.steps.is_empty() && found.blocked.len() == 1, "{found:?}");
    }
}

#[test]
fn a_lost_shard_goes_to_the_spare_at_its_masters_address() {
    let mut survey = lost();
    add_probe(&mut survey, "0:1", "elsewhere", true);
    add_probe(&mut survey, "a:1", "new-a", true);
    add_probe(&mut survey, "b:1", "has-keys", false);
    add_probe(&mut survey, "z:1", "new-z", true);
    let found = only_recreation(&survey);
    assert_eq!(new_owners(&found), [("new-a", vec![(0, 99)])]);
    assert_eq!(ids(&found.replicas), ["elsewhere"]);
    assert_eq!(ids(&found.forget), ["b", "a"]);
}

#[test]
fn without_spares_its_slots_are_spread() {
    let mut survey = lost();
    let wanted = [("x", vec![(0, 49)]), ("y", vec![(50, 99)])];
    assert_eq!(new_owners(&only_recreation(&survey)), wanted);
    survey.status.as_mut().unwrap().shards[0].slots.clear();
    assert_eq!(new_owners(&only_recreation(&survey)), wanted, "after an interrupted run");
}

#[test]
fn a_plain_group_without_nodes_is_reported() {
    let mut survey = survey(vec![Node { met: false, ..node("a", None) }]);
    survey.status.as_mut().unwrap().shards.iter_mut().for_each(|shard| shard.slots.clear());
    assert_eq!(plan(&survey).blocked, ["a: no node of this group runs: start one"]);
}

#[test]
fn a_node_that_hangs_is_not_promoted() {
    let mut survey = lost();
    survey.status.as_mut().unwrap().shards[0].members[0].connected = true;
    assert_eq!(ids(&only_recreation(&survey).forget), ["b", "a"]);
    assert!(plan(&survey).steps[0].loses.contains("a:1 may only hang"));
}

#[test]
fn a_slot_that_was_half_moved_goes_to_its_target() {
    let mut survey = lost();
    add_probe(&mut survey, "a:1", "new", true);
    survey.status.as_mut().unwrap().shards[2].importing = vec![0, 150];
    assert_eq!(
        new_owners(&only_recreation(&survey)),
        [("new", vec![(1, 99)]), ("y", vec![(0, 0)])]
    );
}

#[test]
fn slots_without_an_owner_are_reported() {
    let mut survey = survey(vec![node("a", Some(5))]);
    survey.status.as_mut().unwrap().shards[0].slots = vec![(2, 99)];
    assert!(plan(&survey).blocked[0].starts_with("2 slots have no owner"));
}

#[test]
fn a_rebuild_promises_nothing_about_nodes_that_did_not_reply() {
    let mut survey = lost();
    survey.topologies = vec![stored("x:1", 9, false, false)];
    assert!(plan(&survey).steps[0].loses.contains("x:1, y:1"));
    survey.topologies[0].1.nodes = vec![node("x", None), node("y", None)];
    assert!(plan(&survey).steps[0].loses.contains("No keys are lost."));
    survey.unreachable.push(Unreachable { address: "a:1".to_owned(), error: String::new() });
    assert_eq!(
        plan(&survey).unfenced,
        ["a:1"],
        "it may be cut off with a majority of the sentinels"
    );
    let loses = &plan(&survey).steps[0].loses;
    assert!(loses.contains("(a:1)") && !loses.contains("No keys are lost"), "{loses}");
}

#[test]
fn a_master_with_an_unhealthy_disk_is_reported_and_loses_a_tie() {
    let hung = || Node { disk: Some("hung".to_owned()), ..node("a", Some(5)) };
    let serving = plan(&survey(vec![hung(), node("b", None)]));
    assert!(serving.blocked[0].contains("is hung: repair it"), "{:?}", serving.blocked);
    let mut survey = survey(vec![hung(), node("b", Some(5))]);
    survey.status.as_mut().unwrap().shards[0].state = "waiting".to_owned();
    assert!(
        matches!(&plan(&survey).steps[0].action, Action::Promote { node, .. } if node.id == "b")
    );
}
