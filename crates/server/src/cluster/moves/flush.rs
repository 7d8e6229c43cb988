//! Makes an incoming copy durable on the target before the commit, after which the source deletes
//! its keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_types::{ReplOffset, Slot};

use crate::node::Node;
use crate::persistence::{aof, saves};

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

/// Returns `MoveOffsets::saved` and `MoveOffsets::fsynced` for a log that ends at `end`.
pub(super) fn durable_offsets(node: &Node, end: ReplOffset) -> (ReplOffset, ReplOffset) {
    let synced = node.persistence.aof.durable_offset().unwrap_or(end);
    let saved = needs_snapshot(node)
        .then(|| ReplOffset(node.cluster.moves.saved_offset.load(Ordering::Acquire)));
    (saved.unwrap_or(synced), synced)
}

/// Executes `MoveEffect::Flush`. Returns false on a disk error.
pub(super) async fn flush(node: &Arc<Node>, wants_snapshot: bool) -> bool {
    if !node.persistence.aof.is_off() {
        return node.persistence.aof.phase() == aof::Phase::Starting || aof::flush(node).await;
    }
    let role = node.role.load();
    let target = node.replication.offset();
    // Concurrent moves share a snapshot.
    while wants_snapshot
        && node.role.load() == role
        && durable_offsets(node, target).0 < target
        && needs_snapshot(node)
    {
        if node.persistence.saves.state().running.is_some() {
            tokio::time::sleep(SAVE_RETRY).await;
            continue;
        }
        let at = node.replication.offset();
        let is_saved = match saves::begin_for_client(node).await {
            Ok(result_rx) => matches!(result_rx.await, Ok(Ok(()))),
            Err(_) => false,
        };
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
pub(crate) async fn confirm_removals(node: &Arc<Node>, slot: Slot) -> bool {
    let (slots, end) =
        (node.cluster.moves.unconfirmed_removals.lock().clone(), node.replication.offset());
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
