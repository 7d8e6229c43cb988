//! Chooses how a replica loads a full sync, so that two data sets never exceed its memory.

use slotward_engine::node::Node;
use slotward_keyspace::DbIndex;
use slotward_storage::load::swap_ceiling;
use slotward_storage::spool::free_disk_bytes;

/// What happens to the old data while the new data load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OldData {
    /// They are served until the swap.
    Keep,
    /// They are dropped once memory use is above this many bytes, or the disk for values is full.
    DropAbove(u64),
}

/// How to load one full sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LoadPlan {
    /// Whether all of the snapshot is received into a file, and checked, before it is loaded.
    pub(super) uses_file: bool,
    pub(super) old_data: OldData,
}

impl LoadPlan {
    const SWAP: LoadPlan = LoadPlan { uses_file: false, old_data: OldData::Keep };

    /// Applies `repl-diskless-load`. The disk is skipped if it has just failed to take a snapshot.
    pub(super) async fn choose(node: &Node, has_spool_failed: bool) -> LoadPlan {
        let live = node.live.load_full();
        let old_bytes = node.data_bytes();
        let ceiling = swap_ceiling(&live);
        // The size of the new data is known only at the end.
        let expected_bytes = if live.maxmemory > 0 { live.maxmemory } else { 2 * old_bytes };
        let may_swap = match live.settings.repl_diskless_load {
            "flushdb" | "flush-before-load" => {
                return LoadPlan { uses_file: false, old_data: OldData::DropAbove(0) };
            }
            "swapdb" => true,
            "disabled" => false,
            "on-empty-db" => {
                (0..node.keyspace.databases()).all(|db| node.keyspace.dbsize(DbIndex(db)) == 0)
            }
            _ => old_bytes + expected_bytes <= ceiling,
        };
        // A module may keep state by key, which freeing the old value would take from the new one.
        let must_drop = slotward_modules::has_data_types();
        if may_swap && !must_drop {
            return LoadPlan::SWAP;
        }
        LoadPlan {
            uses_file: !has_spool_failed && has_disk_for(node, old_bytes).await,
            old_data: OldData::DropAbove(if must_drop { 0 } else { ceiling }),
        }
    }
}

/// Whether the data directory is likely to have room for a snapshot of data of this size.
async fn has_disk_for(node: &Node, data_bytes: u64) -> bool {
    let live = node.live.load_full();
    let free_bytes = slotward_tasks::spawn_blocking(move || free_disk_bytes(&live)).await;
    // A snapshot is usually smaller than its data.
    free_bytes.is_ok_and(|free_bytes| free_bytes > data_bytes / 2)
}
