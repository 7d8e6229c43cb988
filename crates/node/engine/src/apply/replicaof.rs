//! Starts and stops following a master, as `REPLICAOF`, `FAILOVER` or the sentinels request it.

use std::sync::atomic::Ordering;

use slotward_runtime::random::random_id;
use slotward_types::ReplOffset;

use crate::blocking;
use crate::node::Node;
use crate::state::aof::Phase;
use crate::state::master_link::ReplicationTarget;
use crate::state::release_marker;
use crate::state::replication::{NO_EPOCH, Replication};
use crate::unit::ReplicaOf;

/// The value of the `replicaof` setting on a master.
pub const NO_MASTER: &str = "";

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

    /// Makes the log follow `target`. Returns the offset at which local appends stopped.
    pub async fn begin_following(&self, node: &Node, target: ReplicationTarget) -> ReplOffset {
        self.following.store(true, Ordering::Release);
        self.lacks_files.store(false, Ordering::Relaxed);
        // In the barrier, no command is between its change and its append. The log ends for good at
        // this offset, before the link can add the master's bytes to it.
        let stop_appends = || {
            self.is_propagating.store(false, Ordering::SeqCst);
            self.log.end()
        };
        let end = node.barrier.run(stop_appends).await;
        // In a managed shard, replicas must handshake again in the new epoch.
        if target.members.is_some() {
            self.replicas.disconnect_all();
        }
        self.link.follow(target);
        end
    }

    /// Stops following, and starts a new history if the node was a replica.
    pub async fn end_following(&self, node: &Node) {
        // The link stops first. A byte of the old master that was appended after the promotion
        // would count under the new replication ID.
        self.link.halt().await;
        let new_id = random_id();
        node.barrier
            .run(|| {
                let was_following = self.following.swap(false, Ordering::AcqRel);
                if node.persistence.loading.is_data_dropped() {
                    tracing::warn!("this node has no data: its full sync has failed");
                    node.persistence.loading.end();
                }
                if was_following {
                    self.log.promote(new_id);
                    // There is no better copy now.
                    self.is_unverified.store(false, Ordering::Relaxed);
                    // Replicas reconnect with the old ID and learn the new one before anything is
                    // written.
                    self.replicas.disconnect_all();
                }
                if node.persistence.aof.phase() != Phase::Off {
                    self.log.activate(new_id);
                }
                self.is_propagating.store(self.log.is_active(), Ordering::SeqCst);
            })
            .await;
    }
}

/// Makes an unmanaged node a replica. Returns `false` if it already replicates from that master.
pub async fn replicate_from(node: &Node, host: String, port: u16) -> bool {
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

/// Promotes an unmanaged node to master. Does nothing on a master, or on a replica that has dropped
/// its data for a full sync and cannot complete it.
pub async fn become_master(node: &Node) {
    let _guard = node.replication.role_change_lock.lock().await;
    if node.replication.is_following() {
        let link = &node.replication.link;
        let target = link.target();
        // This completes a load from a file. Afterwards, nothing can drop the data.
        link.halt().await;
        if let Some(target) = target.filter(|_| node.persistence.loading.is_data_dropped()) {
            tracing::warn!("this node stays a replica: it has no data until a full sync succeeds");
            link.follow(ReplicationTarget::clone(&target));
            return;
        }
        record_master(node, NO_MASTER);
        // The reverse order: writes are logged, under a new replication ID, before any is accepted.
        node.replication.end_following(node).await;
        node.role.set_role(true, NO_EPOCH);
        node.replication.was_current.store(false, Ordering::Relaxed);
        tracing::info!("this server is a master now");
    }
}

/// Updates the `replicaof` setting for `CONFIG GET` and `CONFIG REWRITE`.
pub fn record_master(node: &Node, master: &str) {
    release_marker::persist_master(&node.live.load().settings, master);
    if let Err(error) = node.config.current.lock().force_set("replicaof", master) {
        tracing::warn!(master, "cannot store the master's address in the configuration: {error}");
    }
}
