//! Command execution, from admission to propagation.

pub(crate) mod acl;
mod active;
pub(crate) mod admission;
pub(crate) mod apply;
pub(crate) mod audit;
pub(crate) mod backpressure;
pub(crate) mod batch;
pub(crate) mod blocking;
pub(crate) mod call;
pub(crate) mod command_table;
pub(crate) mod conn;
pub(crate) mod context;
pub(crate) mod defrag;
mod dispatch;
pub(crate) mod eviction;
pub(crate) mod expiry;
mod holds;
pub(crate) mod in_sync;
pub(crate) mod locking;
pub(crate) mod memory_limits;
mod node_command;
mod observe;
pub(crate) mod output_buffer;
pub(crate) mod parked;
pub(crate) mod pending_effects;
pub(crate) mod pending_replies;
pub(crate) mod pipeline;
pub(crate) mod prepare;
mod propagation;
pub(crate) mod pubsub;
mod region_role;
pub(crate) mod relocation;
pub(crate) mod renamed;
pub(crate) mod replayed;
pub(crate) mod replica_expiry;
mod replica_lag;
mod replies;
mod routing;
pub(crate) mod rows;
pub(crate) mod script;
mod settle;
mod slot_waiters;
mod snapshot_refs;
mod speculation;
pub(crate) mod successor_lag;
pub(crate) mod tier;
pub(crate) mod tracking;
pub(crate) mod transaction;
pub(crate) mod undo;
pub(crate) mod wait_acks;
pub(crate) mod watched;
pub(crate) mod worker;
pub(crate) mod write_batch;
pub(crate) mod writing;

use crate::node::Node;

/// Call after the served slots change. Notifies affected blocked, tracking and subscribed clients.
pub(crate) fn on_slots_changed(node: &Node) {
    node.cluster.maintenance.on_topology(&node.pubsub, &node.maintenance_context());
    blocking::on_slots_changed(node);
    node.tracking.on_slots_changed(|slot| node.may_read(slot));
    node.pubsub.on_slots_changed(&node.cluster.slot_map.load());
}
