//! The tasks that serve the node's replicas and follow its master. The log is in `state`.
//!
//! The protocol logic is in `slotward_replication`; this module adds sockets and timers. The node's
//! master is set by `REPLICAOF`, or by the control plane if sentinels manage it.
//!
//! **Invariants:** a replica's log contains only its master's bytes; switches between master and
//! replica happen inside the worker barrier; during a full sync, a member of the in-sync set keeps its
//! old data set until it has all of the new one, in memory or in a file.

mod backoff;
mod bulk;
pub(crate) mod copy;
mod divergence;
mod drain;
mod follower;
mod full_sync;
pub mod handover;
mod info;
mod load;
mod load_plan;
mod output;
mod pacing;
pub mod refusal;
pub mod session;
mod snapshot;
mod stream;
pub mod verify;
mod wire;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_node_base::platform::random::random_id;
use slotward_replication::{Identities, Member};
use slotward_types::{Epoch, ReplOffset};

use crate::execution::replicaof;
use crate::node::Node;
use crate::state::aof::Phase;
use crate::state::master_link::ReplicationTarget;
use crate::state::replication::{Replication, SlotOffsets};

pub use drain::{cancel_drain, drain_around_script, drain_for_shutdown, report_lag};
pub use info::{info, role};

/// An empty line, which either side of a link sends while it is busy and the other side skips.
const KEEPALIVE: &[u8] = b"\n";
/// The option in `REPLCONF ACK <offset> INDEXING 1`, by which a replica reports that it is building
/// search indexes. It applies to the acknowledgement that follows, and is a command of its own
/// because version 0.2 ignores a whole command with an unknown option. Redis ignores the option.
const INDEXING_OPTION: &[u8] = b"INDEXING";

/// The control plane's instruction to replicate from a master.
#[derive(Debug, Clone)]
pub(crate) struct FollowOrder {
    /// The epoch of the shard.
    pub(crate) epoch: Epoch,
    /// The master.
    pub(crate) master: slotward_topology::Member,
    /// This node.
    pub(crate) identity: slotward_topology::Member,
    /// The master's host.
    pub(crate) host: String,
    /// The master's port.
    pub(crate) port: u16,
}

impl Replication {
    /// Puts the node's role under the sentinels' control.
    pub(crate) async fn enter_managed_mode(&self, node: &Node) {
        let new_id = random_id();
        node.barrier
            .run(|| {
                self.log.activate(new_id);
                self.is_propagating.store(!self.is_following(), Ordering::SeqCst);
                // An adopted master is a replica until it is confirmed, but has the group's data.
                if !node.is_cluster() && !self.is_following() && node.keyspace.total_keys() > 0 {
                    self.was_current.store(true, Ordering::Relaxed);
                }
                node.role.enter_managed_mode();
            })
            .await;
    }

    /// Leaves the sentinels' control, as a master or as a replica of `master`. All replies must
    /// have been sent, and no command may be running.
    pub(crate) async fn leave_managed_mode(&self, node: &Node, master: Option<(String, u16)>) {
        *self.identity.lock() = None;
        *self.event_sink.write() = None;
        self.set_shard_epoch(None);
        match master {
            Some((host, port)) => {
                node.barrier.run(|| node.role.leave_managed_mode(false)).await;
                replicaof::replicate_from(node, host, port).await;
            }
            None => {
                // Do this before allowing writes, so that they are logged.
                self.promote(node).await;
                replicaof::record_master(node, replicaof::NO_MASTER);
                node.barrier.run(|| node.role.leave_managed_mode(true)).await;
            }
        }
    }

    /// Replicates from the master of a managed shard. Returns the offset at which local appends
    /// stopped.
    pub(crate) async fn follow_master(&self, node: &Node, order: FollowOrder) -> ReplOffset {
        let member = |member: slotward_topology::Member| Member {
            node: member.node,
            incarnation: member.incarnation,
            epoch: order.epoch,
        };
        *self.identity.lock() = Some(member(order.identity));
        let members =
            Some(Identities { replica: member(order.identity), master: member(order.master) });
        self.begin_following(
            node,
            ReplicationTarget { host: order.host, port: order.port, members },
        )
        .await
    }

    /// Stops replicating, after applying the data received. On a master, waits for running
    /// commands; the caller prevents new ones. Replicas stay connected.
    pub(crate) async fn stop_replicating(&self, node: &Node) {
        self.link.halt().await;
        node.barrier.run(|| ()).await;
    }

    /// Promotes this node in a new epoch, and closes links of older epochs.
    pub(crate) async fn become_master(
        &self,
        node: &Node,
        identity: slotward_topology::Member,
        epoch: Epoch,
    ) {
        let identity = Member { node: identity.node, incarnation: identity.incarnation, epoch };
        *self.identity.lock() = Some(identity);
        self.promote(node).await;
        self.was_current.store(true, Ordering::Relaxed);
        // Other members may lack the existing data.
        let end = self.offset();
        self.slot_offsets.get_or_init(|| SlotOffsets::new(end)).record(None, end);
        // A link is bound to the epoch of its handshake (rule 8). Even a master that is only
        // confirmed needs new links, or no acknowledgement would count in its new epoch.
        self.replicas.disconnect_all();
    }

    /// Stops following, for a role that has been decided already and cannot be refused.
    async fn promote(&self, node: &Node) {
        self.link.halt().await;
        let settings = node.live.load().settings.clone();
        let has_files = settings.appendonly || !settings.save.is_empty();
        if has_files && node.persistence.loading.is_data_dropped() {
            // An empty master would overwrite its files, and empty its replicas.
            tracing::error!(
                "exiting instead of becoming a master without data: the full sync has failed. A \
                 restart loads the files from before it"
            );
            std::process::exit(1);
        }
        self.end_following(node).await;
    }

    /// Leaves the shard and becomes an unassigned master.
    pub(crate) async fn leave_shard(&self, node: &Node) {
        *self.identity.lock() = None;
        self.end_following(node).await;
        self.was_current.store(false, Ordering::Relaxed);
        self.replicas.disconnect_all();
    }

    /// Frees the backlog after `repl-backlog-ttl`, if only replicas needed the log.
    async fn free_backlog(&self, node: &Node) {
        let is_for_replicas = || {
            !self.is_following()
                && self.log.is_active()
                && self.replicas.all().is_empty()
                && node.persistence.aof.phase() == Phase::Off
                && !node.is_cluster()
                && !node.role.load().is_managed()
        };
        if !is_for_replicas() {
            return;
        }
        // Checked again in the barrier, because a replica may have connected in the meantime.
        let stop = || {
            if is_for_replicas() {
                self.is_propagating.store(false, Ordering::SeqCst);
                self.log.deactivate();
            }
        };
        node.barrier.run(stop).await;
        tracing::info!("Replication backlog freed: no replicas for repl-backlog-ttl seconds.");
    }
}

/// Starts the background tasks: the link to the master, and replica pings.
pub fn start(node: &Arc<Node>) {
    node.spawn_on_applier(follower::run_link);
    node.spawn_on_applier(session::keep_alive);
    let settings = node.live.load().settings.clone();
    if let Some(master) = settings.replicaof.clone().filter(|_| !node.role.load().is_managed()) {
        let task_node = node.clone();
        node.spawn_on_applier(move |_| async move {
            replicaof::replicate_from(&task_node, master.host, master.port).await;
        });
    }
}
