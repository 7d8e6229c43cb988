//! The restrictions that replication between regions puts on other entries.
//!
//! Rule numbers in this module refer to docs/internals/cross-region.md.

use slotward_regions::{Region, Regions};
use slotward_topology::{Deployment, NodeKind, SharedStateKind, Topology};

use super::{ApplyResult, refused};
use crate::entry::{Change, Entry, Rejected, StateEdit};

const SWITCHING: &str = "a switch between regions is in progress: try again";

/// Rejects entries that a region's role rules out.
///
/// Rule 18 is enforced here, in the log, because masters apply the role at different times. The log
/// orders every move and definition either before `Yielding` or after it.
pub(super) fn check(topology: &Topology, entry: &Entry) -> Result<(), Rejected> {
    let regions = Regions::of(topology);
    let is_switching =
        regions.pairs.get(&NodeKind::Cluster).is_some_and(|region| !region.allows_changes());
    match entry {
        Entry::BeginMove { .. } if is_switching => refused(SWITCHING),
        Entry::SetCommon { kind, .. } | Entry::PatchCommon { kind, .. } => match kind {
            SharedStateKind::Functions | SharedStateKind::Indexes if is_switching => {
                refused(SWITCHING)
            }
            SharedStateKind::Users
                if regions
                    .pairs
                    .values()
                    .any(|region| region.with_users && !region.allows_changes()) =>
            {
                refused(SWITCHING)
            }
            _ => Ok(()),
        },
        Entry::ChangeState { by, kind, edit, .. } if !matches!(edit, StateEdit::Restore(_)) => {
            let node = topology.nodes.get(&by.member.node);
            let node = node.filter(|_| !matches!(by.deployment, Deployment::Node(_)));
            let region = node.and_then(|node| regions.pairs.get(&node.kind));
            match region
                .filter(|region| !region.allows_changes())
                .map(|region| (kind, region.with_users))
            {
                Some(
                    (SharedStateKind::Functions | SharedStateKind::Indexes, _)
                    | (SharedStateKind::Users, true),
                ) => refused(SWITCHING),
                _ => Ok(()),
            }
        }
        // `MIGRATE` logs a deletion, which the follower would apply.
        Entry::SetOpenSlot { open: Some(_), .. } if regions.contains(&NodeKind::Cluster) => {
            refused(
                "slots cannot move key by key in a cluster with regions: use slotward cluster reshard",
            )
        }
        Entry::Release { group, .. }
            if regions.contains(&NodeKind::Plain { group: group.clone() }) =>
        {
            refused("the group has a second region: run slotward cluster unfollow or leave first")
        }
        _ => Ok(()),
    }
}

/// Cancels the running moves when a cluster gains or loses its second region, or yields.
///
/// Refusing new moves is not enough for rule 18: one that began earlier could still commit during
/// the switch.
pub(super) fn prepare_change(topology: &mut Topology, payload: &[u8]) -> ApplyResult {
    // `None` is a cluster without a second region.
    let allows_changes = |regions: Regions| {
        let paired = regions.pairs.get(&NodeKind::Cluster).map(Region::allows_changes);
        paired.or(regions.active.get(&NodeKind::Cluster).map(|own| own.phase.is_writable()))
    };
    let old = allows_changes(Regions::of(topology));
    let new = allows_changes(Regions::decode(payload).unwrap_or_default());
    if old == new {
        return Ok(Vec::new());
    }
    if let Some((_, slot)) = topology.moves.open.keys().next().filter(|_| old.is_none()) {
        return refused(&format!(
            "Slot {slot} is being moved key by key: finish that with redis-cli --cluster fix"
        ));
    }
    Ok(std::mem::take(&mut topology.moves.running).into_keys().map(Change::MoveCancelled).collect())
}
