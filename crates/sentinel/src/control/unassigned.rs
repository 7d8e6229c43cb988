//! Removes stopped, unassigned nodes from the topology: nodes that left the cluster or never joined
//! it.

use std::time::Duration;

use slotward_failover::Entry;
use slotward_types::NodeId;

use super::{Control, SentinelView};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Grace period for an unreachable node, which may only be restarting.
const GRACE_PERIOD_MS: u64 = 10_000;
/// Maximum number of nodes removed per pass.
const BATCH_MAX: usize = 100;

/// Runs for the sentinel's lifetime. Acts only on the leader.
pub(crate) async fn forget_unassigned_nodes(control: Control) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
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
    let is_stale = |node: &&slotward_topology::Node| {
        let status = view.nodes.get(&node.id);
        node.is_cluster()
            && !node.met
            && view.topology.shard_of(node.id).is_none()
            && status
                .is_some_and(|seen| !seen.connected && seen.since_heartbeat.0 >= GRACE_PERIOD_MS)
    };
    let other = |node: NodeId| view.topology.nodes.keys().find(|other| **other != node).copied();
    let unassigned = view.topology.nodes.values().filter(is_stale);
    unassigned.filter_map(|node| Some((other(node.id)?, node.id))).collect()
}
