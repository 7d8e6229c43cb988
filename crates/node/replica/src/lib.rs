//! The tasks that serve the node's replicas and follow its master. The engine has the log.
//!
//! The protocol logic is in `slotward_replication`; this module adds sockets and timers. The node's
//! master is set by `REPLICAOF`, or by the control plane if sentinels manage it.
//!
//! **Invariants:** a replica's log contains only its master's bytes; switches between master and
//! replica happen inside the worker barrier; during a full sync, a member of the in-sync set keeps its
//! old data set until it has all of the new one, in memory or in a file.

mod backoff;
mod bulk;
mod commands;
pub mod copy;
mod divergence;
mod drain;
mod full_sync;
pub mod handover;
mod handover_state;
mod info;
mod link_to_master;
mod load;
mod load_plan;
mod output;
mod pacing;
pub mod refusal;
pub mod session;
mod snapshot;
mod snapshot_queue;
mod stream;
pub mod verification;
pub mod verify;
mod wire;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_engine::apply::replicaof;
use slotward_engine::commands::call::NodeCommand;
use slotward_engine::node::Node;
use slotward_engine::node::subsystem::Subsystem;
use slotward_engine::state::aof::Phase;
use slotward_engine::state::master_link::ReplicationTarget;
use slotward_engine::state::replication::SlotOffsets;
use slotward_replication::{Identities, Member};
use slotward_runtime::random::random_id;
use slotward_types::{Epoch, ReplOffset};

use crate::verification::Verification;

pub use drain::{cancel_drain, drain_around_script, drain_for_shutdown, report_lag};
pub use info::{info, role};

/// An empty line, which either side of a link sends while it is busy and the other side skips.
const KEEPALIVE: &[u8] = b"\n";
/// The option in `REPLCONF ACK <offset> INDEXING 1`, by which a replica reports that it is building
/// search indexes. It applies to the acknowledgement that follows, and is a command of its own
/// because version 0.2 ignores a whole command with an unknown option. Redis ignores the option.
const INDEXING_OPTION: &[u8] = b"INDEXING";

/// The replication subsystem.
#[derive(Default)]
pub struct ReplicaSubsystem {
    full_syncs: snapshot_queue::FullSyncs,
    handover: handover_state::Handover,
    /// The jobs of `slotward cluster verify`.
    pub verification: Verification,
}

impl Subsystem for ReplicaSubsystem {
    fn commands(&self) -> Vec<NodeCommand> {
        commands::COMMANDS.to_vec()
    }

    fn info(&self, node: &Node, section: &str, out: &mut String) {
        if section == "replication" {
            info(node, out);
        }
    }
}

/// The control plane's instruction to replicate from a master.
#[derive(Debug, Clone)]
pub struct FollowOrder {
    /// The epoch of the shard.
    pub epoch: Epoch,
    /// The master.
    pub master: slotward_topology::Member,
    /// This node.
    pub identity: slotward_topology::Member,
    /// The master's host.
    pub host: String,
    /// The master's port.
    pub port: u16,
}

/// Puts the node's role under the sentinels' control.
pub async fn enter_managed_mode(node: &Node) {
    let replication = &node.replication;
    let new_id = random_id();
    node.barrier
        .run(|| {
            replication.log.activate(new_id);
            replication.is_propagating.store(!replication.is_following(), Ordering::SeqCst);
            // An adopted master is a replica until it is confirmed, but has the group's data.
            if !node.is_cluster() && !replication.is_following() && node.keyspace.total_keys() > 0 {
                replication.was_current.store(true, Ordering::Relaxed);
            }
            node.role.enter_managed_mode();
        })
        .await;
}

/// Leaves the sentinels' control, as a master or as a replica of `master`. All replies must
/// have been sent, and no command may be running.
pub async fn leave_managed_mode(node: &Node, master: Option<(String, u16)>) {
    let replication = &node.replication;
    *replication.identity.lock() = None;
    *replication.event_sink.write() = None;
    replication.set_shard_epoch(None);
    match master {
        Some((host, port)) => {
            node.barrier.run(|| node.role.leave_managed_mode(false)).await;
            replicaof::replicate_from(node, host, port).await;
        }
        None => {
            // Do this before allowing writes, so that they are logged.
            promote(node).await;
            replicaof::record_master(node, replicaof::NO_MASTER);
            node.barrier.run(|| node.role.leave_managed_mode(true)).await;
        }
    }
}

/// Replicates from the master of a managed shard. Returns the offset at which local appends
/// stopped.
pub async fn follow_master(node: &Node, order: FollowOrder) -> ReplOffset {
    let replication = &node.replication;
    let member = |member: slotward_topology::Member| Member {
        node: member.node,
        incarnation: member.incarnation,
        epoch: order.epoch,
    };
    *replication.identity.lock() = Some(member(order.identity));
    let members =
        Some(Identities { replica: member(order.identity), master: member(order.master) });
    replication
        .begin_following(node, ReplicationTarget { host: order.host, port: order.port, members })
        .await
}

/// Stops replicating, after applying the data received. On a master, waits for running
/// commands; the caller prevents new ones. Replicas stay connected.
pub async fn stop_replicating(node: &Node) {
    let replication = &node.replication;
    replication.link.halt().await;
    node.barrier.run(|| ()).await;
}

/// Promotes this node in a new epoch, and closes links of older epochs.
pub async fn become_master(node: &Node, identity: slotward_topology::Member, epoch: Epoch) {
    let replication = &node.replication;
    let identity = Member { node: identity.node, incarnation: identity.incarnation, epoch };
    *replication.identity.lock() = Some(identity);
    promote(node).await;
    replication.was_current.store(true, Ordering::Relaxed);
    // Other members may lack the existing data.
    let end = replication.offset();
    replication.slot_offsets.get_or_init(|| SlotOffsets::new(end)).record(None, end);
    // A link is bound to the epoch of its handshake. Even a master that is only confirmed needs new
    // links, or no acknowledgement would count in its new epoch.
    replication.replicas.disconnect_all();
}

/// Stops following, for a role that has been decided already and cannot be refused.
async fn promote(node: &Node) {
    let replication = &node.replication;
    replication.link.halt().await;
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
    replication.end_following(node).await;
}

/// Leaves the shard and becomes an unassigned master.
pub async fn leave_shard(node: &Node) {
    let replication = &node.replication;
    *replication.identity.lock() = None;
    replication.end_following(node).await;
    replication.was_current.store(false, Ordering::Relaxed);
    replication.replicas.disconnect_all();
}

/// Frees the backlog after `repl-backlog-ttl`, if only replicas needed the log.
async fn free_backlog(node: &Node) {
    let replication = &node.replication;
    let is_for_replicas = || {
        !replication.is_following()
            && replication.log.is_active()
            && replication.replicas.all().is_empty()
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
            replication.is_propagating.store(false, Ordering::SeqCst);
            replication.log.deactivate();
        }
    };
    node.barrier.run(stop).await;
    tracing::info!("Replication backlog freed: no replicas for repl-backlog-ttl seconds.");
}

/// Starts the background tasks: the link to the master, and replica pings.
pub fn start(node: &Arc<Node>) {
    node.spawn_on_applier(link_to_master::run_link);
    node.spawn_on_applier(session::keep_alive);
    let settings = node.live.load().settings.clone();
    if let Some(master) = settings.replicaof.clone().filter(|_| !node.role.load().is_managed()) {
        let task_node = node.clone();
        node.spawn_on_applier(move |_| async move {
            replicaof::replicate_from(&task_node, master.host, master.port).await;
        });
    }
}
