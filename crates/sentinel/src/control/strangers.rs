//! Nodes of a cluster that were taken out of it, or were never in it, and have ended: the log forgets them.

use std::time::Duration;

use slotward_failover::Entry;
use slotward_types::NodeId;

use super::{Control, SentinelView};

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// How long such a node may be silent: it may only be starting again.
const PATIENCE_MS: u64 = 10_000;
/// How many are forgotten at a time.
const AT_ONCE: usize = 100;

/// Sees to it for as long as the sentinel runs; does something only while it leads.
pub(crate) async fn forget_strangers(control: Control) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(view) = control.view().await else { return };
        for (by, node) in gone(&view).into_iter().take(AT_ONCE) {
            // If it is refused, the next look tells whether that is still to be.
            let _refused = control.propose(Entry::Forget { by, node }).await;
        }
    }
}

/// Who is to be forgotten, each with another node in whose name that happens.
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
