//! Readiness conditions that must hold once after startup.
//!
//! They pace a rolling update. If they applied later too, one failure would make healthy nodes
//! unready.

use std::sync::atomic::{AtomicBool, Ordering};

use slotward_cluster::control;
use slotward_engine::Node;
use slotward_topology::{Liveness, Member};

#[derive(Default)]
pub(super) struct StartupChecks {
    was_reachable: AtomicBool,
    was_indexed: AtomicBool,
    was_redundant: AtomicBool,
}

impl StartupChecks {
    /// Returns the first unmet condition.
    pub(super) fn check(&self, node: &Node, needs_redundancy: bool) -> Result<(), String> {
        if !self.was_reachable.load(Ordering::Relaxed) && node.cluster.directory.awaits_dns() {
            return Err("DNS does not return this node's address yet".to_owned());
        }
        self.was_reachable.store(true, Ordering::Relaxed);
        // Covers the indexes that the AOF or the sentinels define.
        if !self.was_indexed.load(Ordering::Relaxed) && node.is_indexing() {
            return Err(super::health::INDEXING.to_owned());
        }
        self.was_indexed.store(true, Ordering::Relaxed);
        if needs_redundancy && !self.was_redundant.load(Ordering::Relaxed) {
            check_redundancy(node)?;
            self.was_redundant.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Checks that any other node could stop now. Serving masters are exempt, so that clients always
/// find a node.
fn check_redundancy(node: &Node) -> Result<(), String> {
    let role = node.role.load();
    if !role.is_managed() || (role.is_master() && node.role.holds_lease(role)) {
        return Ok(());
    }
    if !node.replication.is_link_up() {
        return Err("neither a serving master nor connected to one".to_owned());
    }
    let map = node.cluster.slot_map.load();
    let health = control::health(node);
    let is_live = |member: &&Member| {
        map.topology().nodes.get(&member.node).is_some_and(|known| known.member() == **member)
            && health.of(member.node).liveness == Liveness::Online
    };
    for shard in map.topology().shards.values() {
        let live =
            Vec::from_iter(shard.in_sync.members.iter().filter(is_live).map(|member| member.node));
        let me = map.me().filter(|me| shard.members.contains(me));
        if me.is_some_and(|me| !live.contains(&me)) {
            return Err("not in the in-sync set yet".to_owned());
        }
        if !shard.slots.is_empty() && live.len() < shard.members.len().min(2) {
            return Err(format!("{} cannot lose another node", shard.name));
        }
    }
    Ok(())
}
