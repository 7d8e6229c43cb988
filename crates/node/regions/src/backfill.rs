//! Finds past units in the region logs of this region's nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_engine::Node;
use slotward_engine::state::regions::segments;
use slotward_regions::{Backfill, Block};
use tokio::sync::mpsc;

use super::protocol::Request;
use super::{RETRY_DELAY, dial, members};

/// The time for which an unreachable node is tried before its units count as missing.
const UNREACHABLE_GRACE: Duration = Duration::from_secs(10);

/// Passes the wanted units to `emit`, as far as any node has them.
///
/// Units stay in the logs of the shard that executed them, also when their slot moves. Any node may
/// be asked, even a deposed master, because [`Backfill::select`] accepts only units whose era is in
/// the slot's lineage.
pub(super) async fn search(
    node: &Arc<Node>,
    wanted: &mut Backfill,
    emit: &mut impl AsyncFnMut(Block) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let me = node.cluster.slot_map.load().me();
    let mut progress_at = Instant::now();
    // A slot that has moved back and forth needs several passes.
    while !wanted.is_done() {
        let before = wanted.remaining();
        let mut has_asked_all = true;
        search_own_log(node, wanted, emit).await?;
        let mut others = members::all(node);
        others.sort_by_key(|other| !other.is_master);
        for other in others.iter().filter(|other| Some(other.id) != me) {
            if wanted.is_done() {
                break;
            }
            let Ok(mut connection) = dial::member(node, other.id).await else {
                has_asked_all = false;
                continue;
            };
            has_asked_all &= connection.send(&Request::Search(wanted.clone())).await.is_ok();
            while let Ok(Some(block)) =
                connection.receive_reply().await.inspect_err(|_| has_asked_all = false)
            {
                emit(wanted.select(&block)).await?;
            }
        }
        if wanted.remaining() < before {
            progress_at = Instant::now();
        } else if has_asked_all || progress_at.elapsed() > UNREACHABLE_GRACE {
            break;
        } else {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    Ok(())
}

/// Passes the wanted units to `emit`, as far as this node has them.
pub(super) async fn search_own_log(
    node: &Arc<Node>,
    wanted: &mut Backfill,
    emit: &mut impl AsyncFnMut(Block) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    node.count_units();
    let recent = node.regions.log.recent();
    let settings = node.live.load().settings.clone();
    let mut remaining = wanted.clone();
    let (sender, mut blocks) = mpsc::channel(2);
    let reading = slotward_tasks::spawn_blocking(move || {
        let send = |block: Block| {
            if block.is_empty() { !sender.is_closed() } else { sender.blocking_send(block).is_ok() }
        };
        // Units must be sent in order, so the files come first. A trial on a copy shows whether
        // they are needed at all.
        let mut trial = remaining.clone();
        recent.iter().for_each(|logged| drop(trial.select(&logged.block)));
        if !trial.is_done() {
            segments::search(&settings, &mut remaining, send);
        }
        recent.iter().all(|logged| send(remaining.select(&logged.block))).then_some(remaining)
    });
    while let Some(block) = blocks.recv().await {
        emit(block).await?;
    }
    *wanted = reading.await?.expect("all blocks were received");
    Ok(())
}
