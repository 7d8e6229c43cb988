//! The state of each deployment: its creation, its changes by members, and its end.

use std::collections::BTreeMap;

use slotward_topology::{
    Deployment, DeploymentState, OwnedState, SharedState, SharedStateKind, Sharing, Topology,
};
use slotward_types::NodeId;

use super::{ApplyResult, common, refused, registered_node};
use crate::entry::{Change, Proposer, Rejected, StateEdit};

/// Gives each cluster and group a copy of the state that they have shared.
pub(super) fn separate(topology: &mut Topology) -> Vec<Change> {
    if topology.is_separated() {
        return Vec::new();
    }
    let common = topology.take_state();
    let mut states = BTreeMap::new();
    if !common.is_empty() {
        for deployment in topology.nodes.keys().filter_map(|node| topology.deployment_of(*node)) {
            states.entry(deployment).or_insert_with(|| match deployment {
                // The log does not say whether this node is new or was removed.
                Deployment::Node(_) => DeploymentState::new(),
                Deployment::Cluster | Deployment::Group(_) => common.clone(),
            });
        }
    }
    topology.sharing = Sharing::Separate(states);
    SharedStateKind::PER_DEPLOYMENT.map(Change::Common).into()
}

/// Applies a node's change to the state of its own deployment.
pub(super) fn change(
    topology: &mut Topology,
    by: Proposer,
    kind: SharedStateKind,
    version: u64,
    edit: &StateEdit,
) -> ApplyResult {
    registered_node(topology, by.member)?;
    let source = topology.source_for(by.member.node).unwrap_or(by.deployment);
    let old = topology.state_of(source, kind);
    let stale = Rejected::StaleCommon { kind, version: old.version };
    // The node has joined or left since. It edits the state that it has now, and tries again.
    if topology.deployment_of(by.member.node) != Some(by.deployment) {
        return Err(stale);
    }
    let payload = match edit {
        StateEdit::Restore(payload) if version > old.version => payload.clone(),
        StateEdit::Replace(payload) if version == old.version => payload.clone(),
        StateEdit::Patch { prefix, suffix, middle } if version == old.version => {
            common::patched(kind, &old.payload, *prefix, *suffix, middle)?
        }
        _ => return Err(stale),
    };
    let is_recovering = matches!(edit, StateEdit::Restore(_));
    if is_recovering && !topology.is_recovering(by.deployment, kind) {
        return Err(stale);
    }
    if !kind.is_per_deployment() {
        return match by.deployment {
            Deployment::Node(_) => {
                refused("this node is not in the cluster: send the command to a member")
            }
            _ => common::set(topology, kind, version, &payload),
        };
    }
    common::check_size(kind, &payload)?;
    let Sharing::Separate(states) = &mut topology.sharing else { return Err(stale) };
    if source != by.deployment {
        // A new node has used the cluster's state so far, and continues with a copy.
        let copy = states.get(&source).cloned().unwrap_or_default();
        states.insert(by.deployment, copy);
    }
    let version = if is_recovering { version } else { version + 1 };
    let owned = OwnedState { state: SharedState { version, payload }, is_recovering };
    states.entry(by.deployment).or_default().insert(kind, owned);
    Ok(vec![Change::Common(kind)])
}

/// Runs an entry that may remove `node`. If it does, the node stops receiving the cluster's state.
pub(super) fn remove_node(
    topology: &mut Topology,
    node: NodeId,
    remove: impl FnOnce(&mut Topology) -> ApplyResult,
) -> ApplyResult {
    let was_member = topology.membership(node) == Some(Deployment::Cluster);
    let changes = remove(topology)?;
    let is_registered = topology.nodes.contains_key(&node);
    if let Sharing::Separate(states) = &mut topology.sharing {
        if was_member {
            states.insert(Deployment::Node(node), DeploymentState::new());
        } else if !is_registered {
            states.entry(Deployment::Node(node)).and_modify(DeploymentState::clear);
        }
    }
    Ok(changes)
}

/// Drops the state of groups that have ended, and of nodes that have joined.
pub(super) fn prune(topology: &mut Topology) {
    let Sharing::Separate(states) = &topology.sharing else { return };
    let has_ended = |deployment: &Deployment| match *deployment {
        Deployment::Cluster => false,
        Deployment::Group(shard) => !topology.shards.contains_key(&shard),
        Deployment::Node(node) => topology.membership(node).is_some(),
    };
    let ended: Vec<_> = states.keys().copied().filter(has_ended).collect();
    if let Sharing::Separate(states) = &mut topology.sharing {
        states.retain(|deployment, _| !ended.contains(deployment));
    }
}

#[cfg(test)]
mod tests;
