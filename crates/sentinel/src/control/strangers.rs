//! Removes stopped, unassigned nodes from the topology: nodes that left the cluster or never joined
//! it.

use std::time::Duration;

use slotward_failover::Entry;
use slotward_types::NodeId;

use super::{Control, SentinelView};

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Grace period for an unreachable node, which may only be restarting.
const PATIENCE_MS: u64 = 10_000;
/// Maximum number of nodes removed per pass.
const AT_ONCE: usize = 100;

/// Runs for the sentinel's lifetime. Acts only on the leader.
pub(crate) async fn forget_strangers(control: Control) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(view) = control.view().await else { return };
        for (by, node) in gone(&view).into_iter().take(AT_ONCE) {
            // If rejected, the next pass retries if needed.
            let _refused = control.propose(Entry::Forget { by, node }).await;
        }
    }
}

/// Returns the nodes to remove, each preceded by another node on whose behalf it is removed.
fn gone(view: &SentinelView) -> Vec<(NodeId, NodeId)> {
    if !view.group.leading {
        return Vec::new();
    }
    let is_gone = |node: &&slotward_topology::Node| {
        let status = view.nodes.get(&node.id);
        node.is_cluster()
            && !node.met
            && view.topology.shard_of(node.id).is_none()
            && status.is_some_and(|seen| !seen.connected && seen.silence.0 >= PATIENCE_MS)
    };
    let other = |node: NodeId| view.topology.nodes.keys().find(|other| **other != node).copied();
    let strangers = view.topology.nodes.values().filter(is_gone);
    strangers.filter_map(|node| Some((other(node.id)?, node.id))).collect()
}
