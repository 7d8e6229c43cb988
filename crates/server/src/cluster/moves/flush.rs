//! Putting an incoming copy on the target's disk before the commit: the source removes its keys afterwards.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_types::ReplOffset;

use crate::durability::{aof, saves};
use crate::node::Node;

/// Between two looks whether another snapshot has ended.
const SAVE_RETRY: Duration = Duration::from_millis(20);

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
