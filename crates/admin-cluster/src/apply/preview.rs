//! Predicts the effect of actions on the status, for `--dry-run`.

use slotward_topology::to_ranges;

use super::plan::{Action, next_action};
use super::{DesiredState, is_same_address};
use crate::capacity::PlannedMove;
use crate::status::{NodeReport, Report, ShardReport};

/// Describes the actions, up to the first whose effect cannot be predicted.
pub(super) fn lines(mut report: Report, desired: &DesiredState) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some(action) = next_action(&report, desired) {
        lines.push(action.to_string());
        if !predict(&mut report, action) {
            break;
        }
    }
    if lines.is_empty() { vec!["Nothing to do.".to_owned()] } else { lines }
}

/// The slot moves among those actions.
pub(super) fn moves(mut report: Report, desired: &DesiredState) -> Vec<PlannedMove> {
    let mut moves = Vec::new();
    while let Some(action) = next_action(&report, desired) {
        if let Action::Move { from, to, range } = &action {
            moves.push(PlannedMove {
                from: from.address.clone(),
                to: to.address.clone(),
                range: *range,
            });
        }
        if !predict(&mut report, action) {
            break;
        }
    }
    moves
}

/// Applies an action to the status. Returns `false` if its effect is unknown.
pub(super) fn predict(report: &mut Report, action: Action) -> bool {
    match action {
        Action::Meet(address) => meet(report, address),
        Action::Follow { node, master } => {
            // A master takes its replicas along.
            let led = report.shards.iter().find(|shard| shard.members[0].id == node.id);
            for node in led.map_or(vec![node], |shard| shard.members.clone()) {
                remove(report, &node);
                shard_of(report, &master).members.push(synced(node, "replica"));
            }
        }
        Action::Move { from, to, range: (first, last) } => {
            let slots = |shard: &ShardReport| {
                Vec::from_iter(shard.slots.iter().flat_map(|(first, last)| *first..=*last))
            };
            let source = shard_of(report, &from);
            source.slots =
                to_ranges(slots(source).into_iter().filter(|slot| !(first..=last).contains(slot)));
            let target = shard_of(report, &to);
            let mut owned = slots(target);
            let at = owned.partition_point(|slot| *slot < first);
            owned.splice(at..at, first..=last);
            target.slots = to_ranges(owned.into_iter());
        }
        Action::HandOver { to } => {
            let members = &mut shard_of(report, &to).members;
            members.retain(|node| node.id != to.id);
            members[0] = synced(members[0].clone(), "replica");
            members.insert(0, synced(to, "master"));
        }
        Action::Reset(node) => {
            report.sentinels.iter_mut().for_each(|one| one.voter &= one.address != node.address);
            remove(report, &node);
            report.unassigned.push(NodeReport { met: false, ..node });
        }
        Action::Forget(node) => remove(report, &node),
        Action::SetVoter(address, is_voter) => {
            report
                .sentinels
                .iter_mut()
                .filter(|one| one.address == address)
                .for_each(|one| one.voter = is_voter);
        }
        Action::ForgetSentinels(_) => report.sentinels.retain(|one| !one.down),
        Action::Form(_)
        | Action::Migrate { .. }
        | Action::Rebuild
        | Action::Wait(_)
        | Action::Blocked(_)
        | Action::Refuse(_) => return false,
    }
    true
}

fn meet(report: &mut Report, address: String) {
    let known =
        report.nodes().find(|node| node.is_online() && is_same_address(&node.address, &address));
    let new = NodeReport {
        id: address.clone(),
        address: address.clone(),
        state: "online".to_owned(),
        ..NodeReport::default()
    };
    let node = NodeReport { met: true, ..known.cloned().unwrap_or(new) };
    match report
        .shards
        .iter_mut()
        .flat_map(|shard| &mut shard.members)
        .find(|member| member.id == node.id)
    {
        Some(member) => *member = node,
        None => {
            remove(report, &node);
            report.unassigned.push(node);
        }
    }
}

fn synced(node: NodeReport, role: &str) -> NodeReport {
    NodeReport { role: role.to_owned(), link: Some("up".to_owned()), promotable: true, ..node }
}

fn remove(report: &mut Report, node: &NodeReport) {
    report.unassigned.retain(|other| other.id != node.id);
    report.shards.iter_mut().for_each(|shard| shard.members.retain(|other| other.id != node.id));
    report.shards.retain(|shard| !shard.members.is_empty());
}

/// Returns the node's shard, creating it if the node is unassigned.
pub(super) fn shard_of<'r>(report: &'r mut Report, node: &NodeReport) -> &'r mut ShardReport {
    let found = report
        .shards
        .iter()
        .position(|shard| shard.members.iter().any(|other| other.id == node.id));
    let index = found.unwrap_or_else(|| {
        remove(report, node);
        let name = node.address.clone();
        let members = vec![synced(node.clone(), "master")];
        report.shards.push(ShardReport {
            name,
            members,
            state: "ok".to_owned(),
            ..ShardReport::default()
        });
        report.shards.len() - 1
    });
    &mut report.shards[index]
}
