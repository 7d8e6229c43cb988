//! Command execution, from admission to propagation.

pub mod acl;
mod active;
pub mod admission;
mod aof_release;
pub mod apply;
pub mod audit;
pub mod backpressure;
pub mod batch;
pub mod blocking;
pub mod call;
pub mod caller;
pub mod command_table;
pub mod conn;
pub(crate) mod context;
pub mod delay;
mod dispatch;
pub mod eviction;
pub mod expiry;
mod holds;
pub mod in_sync;
pub mod locking;
pub(crate) mod memory_limits;
mod node_command;
mod observe;
pub mod output;
pub mod output_buffer;
pub(crate) mod parked;
pub(crate) mod pending_effects;
pub(crate) mod pending_replies;
pub(crate) mod pipeline;
pub mod prepare;
mod propagation;
pub mod pubsub;
mod region_role;
pub mod relocation;
pub(crate) mod renamed;
pub mod replayed;
pub mod replica_expiry;
pub mod replica_lag;
mod replica_reads;
pub mod replicaof;
mod replies;
pub mod reserved;
mod routing;
pub mod rows;
pub mod script;
pub mod session;
mod settle;
mod slot_waiters;
mod snapshot_refs;
mod speculation;
pub(crate) mod successor_lag;
pub mod tier;
pub mod tracking;
pub mod transaction;
pub(crate) mod undo;
pub mod unit;
pub mod wait_acks;
pub mod watched;
pub mod worker;
pub(crate) mod write_batch;
pub mod writing;

use crate::node::Node;

/// Call after the served slots change. Notifies affected blocked, tracking and subscribed clients.
pub(crate) fn on_slots_changed(node: &Node) {
    node.cluster.maintenance.on_topology(&node.pubsub, &node.maintenance_context());
    blocking::on_slots_changed(node);
    node.tracking.on_slots_changed(|slot| node.may_track(slot));
    node.pubsub.on_slots_changed(&node.cluster.slot_map.load());
}
