//! Predicts the effect of actions on the status, for `--dry-run`.

use super::DesiredState;
use super::plan::{Action, next_action};
use crate::capacity::PlannedMove;
use crate::status::{NodeReport, Report};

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
        Action::Meet(address) => report.meet(&address),
        Action::Follow { node, master } => report.follow(node, &master),
        Action::Move { from, to, range } => report.move_slots(&from, &to, &[range]),
        Action::HandOver { to } => report.hand_over(to),
        Action::Reset(node) => {
            report.sentinels.iter_mut().for_each(|one| one.voter &= one.address != node.address);
            report.remove(&node);
            report.unassigned.push(NodeReport { met: false, ..node });
        }
        Action::Forget(node) => report.remove(&node),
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
