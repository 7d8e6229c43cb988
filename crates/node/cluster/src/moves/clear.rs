//! Deletes the keys of slots that moved away or whose import was cancelled.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_engine::node::Node;
use slotward_engine::output::replica_lag;
use slotward_engine::worker::Worker;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_resp::OwnedArgs;
use slotward_runtime::clock;
use slotward_storage::rollback;
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use super::pacer::Pacer;
use crate::control;

/// The polling interval while waiting for a lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The retry interval for writing a rollback file.
const ROLLBACK_RETRY: Duration = Duration::from_secs(5);
/// Keys deleted per acquisition of a slot's lock.
const KEYS_PER_LOCK: usize = 64;
/// Batches deleted between two yields.
const BATCHES_PER_YIELD: usize = 32;

/// Background task that clears slots that moved away, one at a time, concurrently with other moves.
pub(super) async fn run(worker: Rc<Worker>) {
    let moves = &worker.node.cluster.moves;
    let mut removals = 0;
    let mut pacer = Pacer::default();
    loop {
        moves.clear_wakeup.notified().await;
        let stranded = moves.unserved.lock().to_save.clone();
        if !stranded.is_empty() {
            match rollback::save_slots(&worker.node, &stranded).await {
                Ok(()) => {
                    let mut unserved = moves.unserved.lock();
                    let saved = unserved.to_save.intersection(&stranded);
                    unserved.to_save.remove(&saved);
                    unserved.to_clear.extend(&saved);
                }
                // The keys stay, hidden, because this may be their only copy.
                Err(error) => {
                    tracing::error!("cannot remove keys of slots owned by other shards: {error:#}");
                    tokio::time::sleep(ROLLBACK_RETRY).await;
                    moves.clear_wakeup.notify_one();
                }
            }
        }
        let first = || moves.unserved.lock().to_clear.slots().next();
        while let Some(slot) = first() {
            let keyspace = worker.node.keyspace;
            for db in (0..keyspace.databases()).map(DbIndex) {
                while keyspace.is_slot_used(db, slot) && remove_batch(&worker, db, slot).await {
                    removals += 1;
                    if removals % BATCHES_PER_YIELD == 0 {
                        replica_lag::wait_for_followers(&worker.node).await;
                        pacer.after_batch(&worker.node).await;
                    }
                }
            }
            moves.unserved.lock().to_clear.remove(&SlotRanges::from_iter([slot]));
        }
        worker.node.replication.wake();
        control::republish(&worker.node);
    }
}

/// Returns the subset of `slots` that has keys and is not migrating key by key.
pub(super) fn slots_with_keys(node: &Node, slots: &SlotRanges) -> SlotRanges {
    let databases = (0..node.keyspace.databases()).map(DbIndex);
    let used = databases.flat_map(|db| node.keyspace.used_slots(db));
    used.filter(|slot| slots.contains(*slot) && !node.cluster.open_slots.is_open(*slot)).collect()
}

/// Deletes a batch of a slot's keys. Returns false if the slot is empty or must not be cleared.
async fn remove_batch(worker: &Worker, db: DbIndex, slot: Slot) -> bool {
    let node = &worker.node;
    if !may_append(node).await {
        return false;
    }
    let (_barrier_guard, guard) = worker.lock(slot).await;
    // Checked under the lock, for every batch: the slot may have returned during the waits above,
    // and its keys would then be live data.
    if node.cluster.served_slots.contains(slot)
        || node.cluster.open_slots.is_open(slot)
        || !node.cluster.moves.unserved.lock().to_clear.contains(slot)
    {
        return false;
    }
    let mut locked = Locked::from(guard);
    let live = node.live.load();
    let now = clock::unix_now();
    let limits = &live.data.limits;
    let mut view = Db::new(node.keyspace, &mut locked, db, now, ExpiryPolicy::Ignore, limits);
    let mut names: Vec<Vec<u8>> = Vec::new();
    let mut cursor = 0;
    loop {
        cursor = view.scan_keys(slot, cursor, &mut |entry| names.push(entry.key.to_vec()));
        if cursor == 0 || names.len() >= KEYS_PER_LOCK {
            break;
        }
    }
    if names.is_empty() {
        return false;
    }
    for name in &names {
        view.remove(&node.keyspace.key(name));
    }
    node.free_removed_values();
    // Replicas and the AOF know nothing of moves, so they get the deletion as an ordinary command.
    let keys = names.iter().map(Vec::as_slice);
    let command: OwnedArgs = [b"UNLINK".as_slice()].into_iter().chain(keys).collect();
    node.replication.append_timestamp(now);
    node.replication.mark_slot_removal();
    node.replication.append(Some(slot), &[(db, command.as_args())]);
    node.cluster.moves.record_removal(slot);
    node.tracking.flush();
    true
}

/// Whether this node may still append to its log; waits while it has no lease.
///
/// Without a lease, a new master may already be writing from this offset.
pub(super) async fn may_append(node: &Node) -> bool {
    loop {
        let role = node.role.load();
        if !role.is_master() || node.cluster.moves.stepping_down.load(Ordering::SeqCst) {
            return false;
        }
        if node.role.holds_lease(role) {
            return true;
        }
        tokio::time::sleep(LEASE_POLL_INTERVAL).await;
    }
}
