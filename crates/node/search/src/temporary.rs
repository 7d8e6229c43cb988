//! Drops `TEMPORARY` indexes after their idle timeout.
//!
//! A master decides for its replicas. In a cluster, every query reaches every master, so the master
//! of the first shard with slots decides for all nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_cluster::control::{self, update_shared_state};
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_indexer::stored::Change;
use slotward_keyspace::DbIndex;
use slotward_resp::OwnedArgs;
use slotward_runtime::clock;
use slotward_topology::SharedStateKind;

/// Call periodically.
pub(crate) async fn drop_idle_indexes(node: &Arc<Node>) {
    let now = clock::boot_now().0;
    // A timer starts once the index is built and this node sees all of its uses.
    let is_responsible = is_responsible(node);
    for index in node.search.all() {
        if !is_responsible || node.search.is_scanning(&index) {
            index.used_at.store(now, Ordering::Relaxed);
        }
    }
    if !is_responsible {
        return;
    }
    let expired = node.search.expired_indexes(now);
    if control::shares_functions(node) {
        if !expired.is_empty() {
            node.spawn_on(0, |worker| async move { drop_from_cluster(&worker.node).await });
        }
        return;
    }
    for name in expired {
        node.barrier
            .run(|| {
                let command: OwnedArgs = [&b"FT._DROPINDEXIFX"[..], &name].into_iter().collect();
                // The index may have been dropped meanwhile.
                if node.regions.gate().is_writable()
                    && node.search.change(&Change::Remove(&name)).is_ok()
                {
                    node.replication.append(None, &[(DbIndex(0), command.as_args())]);
                }
            })
            .await;
    }
}

fn is_responsible(node: &Node) -> bool {
    let role = node.role.load();
    let map = node.cluster.slot_map.load();
    let first = map.topology().shards.values().find(|shard| !shard.slots.is_empty());
    role.is_master()
        && node.role.holds_lease(role)
        && node.regions.gate().is_writable()
        && (!control::shares_functions(node) || first.map(|shard| shard.master.node) == map.me())
}

/// Drops expired indexes until none is left or a change fails.
async fn drop_from_cluster(node: &Node) {
    let drop_one = || {
        let version = node.search.cluster_version();
        let name = node.search.expired_indexes(clock::boot_now().0).pop();
        let name = name.ok_or(CmdError::text("ERR No index has expired"))?;
        Ok((version, node.search.payload_with_change(&Change::Remove(&name)).1, ()))
    };
    while update_shared_state(node, String::new(), SharedStateKind::Indexes, drop_one).await.is_ok()
    {
    }
}
