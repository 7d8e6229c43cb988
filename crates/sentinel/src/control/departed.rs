//! Removes members that have stopped for good: nodes outside the cluster, replaced replicas, and
//! retired sentinels.

use std::time::Duration;

use slotward_failover::Entry;
use slotward_tasks::Ticker;
use slotward_topology::Node;
use slotward_types::NodeId;

use super::{Control, PROPOSE_TIMEOUT, Peers, SentinelView};
use crate::raft::Group;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Grace period for an unreachable node, which may only be restarting.
const GRACE_PERIOD_MS: u64 = 10_000;
/// Maximum number of nodes removed per pass.
const BATCH_MAX: usize = 100;

/// Runs for the sentinel's lifetime. Acts only on the leader.
pub(crate) async fn forget_departed_nodes(control: Control) {
    let mut ticker = Ticker::new(CHECK_INTERVAL);
    loop {
        ticker.tick().await;
        let Some(view) = control.view().await else { return };
        for (by, node) in stale_nodes(&view).into_iter().take(BATCH_MAX) {
            // If rejected, the next pass retries if needed.
            let _result = control.propose(Entry::Forget { by, node }).await;
        }
    }
}

/// Returns `(requester, node)` for each node to remove. The requester is an arbitrary other node.
fn stale_nodes(view: &SentinelView) -> Vec<(NodeId, NodeId)> {
    if !view.group.is_leader {
        return Vec::new();
    }
    let is_stale = |node: &&Node| {
        let status = view.nodes.get(&node.id);
        let is_outside = !node.met && view.topology.shard_of(node.id).is_none();
        let has_left = (node.is_cluster() && is_outside) || is_replaced(view, node);
        has_left
            && status
                .is_some_and(|seen| !seen.connected && seen.since_heartbeat.0 >= GRACE_PERIOD_MS)
    };
    let other = |node: NodeId| view.topology.nodes.keys().find(|other| **other != node).copied();
    let departed = view.topology.nodes.values().filter(is_stale);
    departed.filter_map(|node| Some((other(node.id)?, node.id))).collect()
}

/// Whether another node at the same address has taken this one's place in the in-sync set.
fn is_replaced(view: &SentinelView, node: &Node) -> bool {
    let Some(shard) = view.topology.shard_of(node.id) else { return false };
    let in_sync =
        || shard.in_sync.members.iter().filter_map(|member| view.topology.nodes.get(&member.node));
    in_sync().all(|other| other.id != node.id)
        && in_sync().any(|other| (&other.host, other.port) == (&node.host, node.port))
}

/// Runs for the lifetime of a standalone sentinel. Acts only on the leader.
pub(crate) async fn forget_retired_sentinels(group: Group, peers: Peers) {
    let mut ticker = Ticker::new(CHECK_INTERVAL);
    loop {
        ticker.tick().await;
        let status = group.status();
        let learners = status.members.into_keys().filter(|id| !status.voters.contains(id));
        let stopped = learners
            .filter(|id| peers.liveness_of(*id).0 >= Duration::from_millis(GRACE_PERIOD_MS));
        if status.is_leader {
            // The next pass retries if needed.
            let _result =
                tokio::time::timeout(PROPOSE_TIMEOUT, group.remove_members(stopped.collect()))
                    .await;
        }
    }
}
