//! Role changes of a node without sentinels, as `REPLICAOF` and `FAILOVER` request them.

use slotward_node_base::services::release_marker;

use super::link::ReplicationTarget;
use super::{NO_EPOCH, Replication};
use crate::execution::blocking;
use crate::execution::conn::ReplicaOf;
use crate::node::Node;

/// The value of the `replicaof` setting on a master.
pub(super) const NO_MASTER: &str = "";

impl Replication {
    /// Applies `REPLICAOF`. Returns `false` if the node already replicates from that master.
    pub async fn apply_replicaof(&self, node: &Node, target: ReplicaOf) -> bool {
        match target {
            ReplicaOf::NoOne => {
                become_master(node).await;
                true
            }
            ReplicaOf::Master(host, port) => replicate_from(node, host, port).await,
        }
    }
}

/// Makes an unmanaged node a replica. Returns `false` if it already replicates from that master.
pub(crate) async fn replicate_from(node: &Node, host: String, port: u16) -> bool {
    let target = ReplicationTarget { host, port, members: None };
    let replication = &node.replication;
    let _guard = replication.role_change_lock.lock().await;
    if replication.link.target().is_some_and(|current| *current == target) {
        return false;
    }
    record_master(node, &format!("{} {}", target.host, target.port));
    // Writes are refused before they stop being logged. In the other order, one could be
    // acknowledged and never replicated.
    node.role.set_role(false, NO_EPOCH);
    blocking::on_role_changed(node);
    replication.begin_following(node, target).await;
    true
}

/// Promotes an unmanaged node to master. Does nothing on a master.
pub async fn become_master(node: &Node) {
    let _guard = node.replication.role_change_lock.lock().await;
    if node.replication.is_following() {
        record_master(node, NO_MASTER);
        // The reverse order: writes are logged, under a new replication ID, before any is accepted.
        node.replication.end_following(node).await;
        node.role.set_role(true, NO_EPOCH);
        tracing::info!("this server is a master now");
    }
}

/// Updates the `replicaof` setting for `CONFIG GET` and `CONFIG REWRITE`.
pub(super) fn record_master(node: &Node, master: &str) {
    release_marker::persist_master(&node.live.load().settings, master);
    if let Err(error) = node.config.current.lock().force_set("replicaof", master) {
        tracing::warn!(master, "cannot store the master's address in the configuration: {error}");
    }
}
