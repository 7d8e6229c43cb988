//! Measures slots, to decide whether a copy fits in the follower.
//!
//! Neither the size of a copy nor an average per slot would do. Commands can be several times as
//! large as their data, and one hash tag can hold most of a node's keys.

use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_node::Node;
use slotward_node::execution::worker::Worker;
use slotward_node_base::platform::clock;
use slotward_topology::SlotRanges;
use tokio::sync::oneshot;

/// Entries measured per lock acquisition.
const ENTRIES_PER_LOCK: usize = 1024;

/// The memory that the keys of these slots take.
pub(super) async fn of_slots(node: &Node, slots: &SlotRanges) -> u64 {
    if !node.is_cluster() {
        return node.keyspace.memory_used();
    }
    let slots = slots.clone();
    let (sender, receiver) = oneshot::channel();
    node.spawn_on_applier(move |worker| async move {
        let _cancelled = sender.send(measure(&worker, &slots).await);
    });
    // The job is dropped at shutdown.
    receiver.await.unwrap_or(0)
}

async fn measure(worker: &Worker, slots: &SlotRanges) -> u64 {
    let keyspace = worker.node.keyspace;
    let live = worker.node.live.load_full();
    let now = clock::unix_now();
    let mut total = 0;
    for db in (0..keyspace.databases()).map(DbIndex) {
        for slot in slots.slots().filter(|slot| keyspace.is_slot_used(db, *slot)) {
            let mut next = Some(0);
            while let Some(cursor) = next {
                tokio::task::yield_now().await;
                let (_barrier, guard) = worker.lock(slot).await;
                let mut locked = Locked::from(guard);
                let mut view = Db::new(
                    keyspace,
                    &mut locked,
                    db,
                    now,
                    ExpiryPolicy::Ignore,
                    &live.data.limits,
                );
                let (bytes, cursor) = view.measure_slot(slot, cursor, ENTRIES_PER_LOCK);
                total += bytes as u64;
                next = (cursor != 0).then_some(cursor);
            }
        }
    }
    total
}
