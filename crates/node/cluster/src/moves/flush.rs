//! Makes an incoming copy durable on the target before the commit, after which the source deletes
//! its keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_engine::node::Node;
use slotward_engine::state::aof::Phase;
use slotward_storage::{aof, saves};
use slotward_types::{ReplOffset, Slot};

/// The polling interval while another snapshot is running.
const SAVE_RETRY: Duration = Duration::from_millis(20);

/// Timeout for the in-sync set to acknowledge deletions. Longer than it takes to evict a hung
/// replica.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the node recovers from snapshots and moves must wait for a snapshot.
fn needs_snapshot(node: &Node) -> bool {
    let settings = &node.live.load().settings;
    node.persistence.aof.is_off() && !settings.save.is_empty() && settings.slot_migration_save
}

/// The fields of `MoveOffsets` that depend on the disk.
pub(super) struct DurableOffsets {
    /// Recoverable from a snapshot or the AOF.
    pub(super) saved: ReplOffset,
    /// Recoverable from the AOF.
    pub(super) fsynced: ReplOffset,
}

/// How much of a log that ends at `end` is on disk. Where the node has no file to wait for, all of
/// it counts, or no move could ever commit.
pub(super) fn durable_offsets(node: &Node, end: ReplOffset) -> DurableOffsets {
    let fsynced = node.persistence.aof.durable_offset().unwrap_or(end);
    let saved = if needs_snapshot(node) {
        ReplOffset(node.cluster.moves.saved_offset.load(Ordering::Acquire))
    } else {
        fsynced
    };
    DurableOffsets { saved, fsynced }
}

/// Executes `MoveEffect::Flush`. Returns false on a disk error.
pub(super) async fn flush(node: &Arc<Node>, wants_snapshot: bool) -> bool {
    if !node.persistence.aof.is_off() {
        // An AOF without its base cannot be flushed yet, which is no error. Its durable offset
        // stays 0 until it is complete, so the move waits.
        return node.persistence.aof.phase() == Phase::Starting || aof::flush(node).await;
    }
    let role = node.role.load();
    let target = node.replication.offset();
    // Concurrent moves share a snapshot.
    while wants_snapshot
        && node.role.load() == role
        && durable_offsets(node, target).saved < target
        && needs_snapshot(node)
    {
        if node.persistence.saves.state().running.is_some() {
            tokio::time::sleep(SAVE_RETRY).await;
            continue;
        }
        // Read before the snapshot begins, so that the snapshot has at least this much.
        let at = node.replication.offset();
        let is_saved = match saves::begin_for_client(node).await {
            Ok(result_rx) => matches!(result_rx.await, Ok(Ok(()))),
            Err(_) => false,
        };
        // After a role change, the offset may belong to a log that a full sync has replaced.
        if is_saved && node.role.load() == role {
            node.cluster.moves.saved_offset.fetch_max(at.0, Ordering::AcqRel);
        } else if node.persistence.saves.has_failed() {
            return false;
        } else {
            tokio::time::sleep(SAVE_RETRY).await;
        }
    }
    true
}

/// Waits until neither the disk nor an in-sync replica has stale keys of a slot that is about to be
/// imported key by key: the next master would mistake them for imported keys. Returns false if that
/// cannot be confirmed.
pub async fn confirm_removals(node: &Arc<Node>, slot: Slot) -> bool {
    // A deletion is logged before its slot is recorded, so in this order `end` covers all of them.
    let slots = node.cluster.moves.unconfirmed_removals.lock().clone();
    let end = node.replication.offset();
    if !slots.contains(slot) {
        return true;
    }
    if !flush(node, true).await {
        return false;
    }
    let deadline = Instant::now() + CONFIRM_TIMEOUT;
    while node.in_sync.status(end).0 < end {
        if Instant::now() > deadline {
            return false;
        }
        tokio::time::sleep(SAVE_RETRY).await;
    }
    node.cluster.moves.unconfirmed_removals.lock().remove(&slots);
    true
}
