//! Measures slots, to decide whether a copy fits in the follower.
//!
//! Neither the size of a copy nor an average per slot would do. Commands can be several times as
//! large as their data, and one hash tag can hold most of a node's keys.

use slotward_cluster::moves::measure;
use slotward_engine::Node;
use slotward_topology::SlotRanges;
use tokio::sync::oneshot;

/// The memory that the keys of these slots take.
pub(super) async fn of_slots(node: &Node, slots: &SlotRanges) -> u64 {
    if !node.is_cluster() {
        return node.keyspace.memory_used();
    }
    let slots = slots.clone();
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        let _cancelled = sender.send(measure::slots(&worker, &slots).await.bytes);
    });
    // The job is dropped at shutdown.
    receiver.await.unwrap_or(0)
}
