//! Putting an incoming copy on the target's disk before the commit: the source removes its keys afterwards.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_types::{ReplOffset, Slot};

use crate::node::Node;
use crate::persistence::{aof, saves};

/// Between two looks whether another snapshot has ended.
const SAVE_RETRY: Duration = Duration::from_millis(20);

/// How long the in-sync set may take to confirm removals. A replica that hangs leaves the set before that.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether snapshots are what the node restarts from, and moves wait for them.
fn needs_snapshot(node: &Node) -> bool {
    let settings = &node.live.load().settings;
    node.aof.is_off() && !settings.save.is_empty() && settings.slot_migration_save
}

/// `MoveData::saved` and `MoveData::synced` of a log that ends at `end`.
pub(super) fn on_disk(node: &Node, end: ReplOffset) -> (ReplOffset, ReplOffset) {
    let synced = node.aof.durable().unwrap_or(end);
    let saved = needs_snapshot(node).then(|| ReplOffset(node.moves.saved.load(Ordering::Acquire)));
    (saved.unwrap_or(synced), synced)
}

/// Carries out `MoveEffect::Flush`. False if the disk has failed.
pub(super) async fn flush(node: &Arc<Node>, whole: bool) -> bool {
    if !node.aof.is_off() {
        return node.aof.phase() == aof::Phase::Starting || aof::flush(node).await;
    }
    let (role, wanted) = (node.role.load(), node.replication.offset());
    // Moves that run side by side share a snapshot.
    while whole
        && node.role.load() == role
        && on_disk(node, wanted).0 < wanted
        && needs_snapshot(node)
    {
        if node.saves.state().running.is_some() {
            tokio::time::sleep(SAVE_RETRY).await;
            continue;
        }
        let at = node.replication.offset();
        let is_saved = match saves::begin_for_client(node).await {
            Ok(ended) => matches!(ended.await, Ok(Ok(()))),
            Err(_) => false,
        };
        if is_saved && node.role.load() == role {
            node.moves.saved.fetch_max(at.0, Ordering::AcqRel);
        } else if node.saves.has_failed() {
            return false;
        } else {
            tokio::time::sleep(SAVE_RETRY).await;
        }
    }
    true
}

/// Waits until neither the disk nor an in-sync replica has old keys of a slot that is about to be imported key by key:
/// the next master would take them for imported ones. False if that cannot be confirmed.
pub(crate) async fn confirm_removals(node: &Arc<Node>, slot: Slot) -> bool {
    let (slots, end) = (node.moves.removed.lock().clone(), node.replication.offset());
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
    node.moves.removed.lock().remove(&slots);
    true
}
