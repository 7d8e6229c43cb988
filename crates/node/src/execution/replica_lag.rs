//! Holds back the replies to writes while a replica is too far behind.
//!
//! Each link sets a limit that slows writers to its replica's speed (`repl-throttle`). With sentinels,
//! a stricter rule backs this up. Readers never wait.
//!
//! **Invariant:** a managed master acknowledges a write only if each possible successor has it, or has
//! all writes that are older than `repl-max-lag`.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_types::ReplOffset;

use crate::execution::conn::Conn;
use crate::node::Node;

/// Changes of the role, of the in-sync set and of a replica's liveness send no notification.
const RECHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The longest delay for a replica that has gone silent.
const SILENT_REPLICA_WAIT: Duration = Duration::from_millis(250);

/// Whether [`wait`] may have to hold back a write that ends at this offset.
#[inline]
pub(super) fn may_wait(node: &Node, offset: ReplOffset) -> bool {
    node.replication.replicas.may_hold_back(offset) || exceeds_lag_max(node, offset)
}

#[inline]
fn exceeds_lag_max(node: &Node, offset: ReplOffset) -> bool {
    let successors = &node.in_sync.successors;
    node.role.load().is_managed()
        && successors.is_behind(offset)
        && node.live.load().lag_max().is_some_and(|lag_max| successors.lag() > lag_max)
}

/// Waits until the connection's last write may be acknowledged, or its reply will be dropped.
pub(super) async fn wait(node: &Node, conn: &Conn) {
    let replicas = &node.replication.replicas;
    let role = node.role.load();
    // The write may be from before a full sync, which has restarted the offsets.
    let offset = conn.last_write.min(node.replication.offset());
    let started_at = Instant::now();
    let mut has_waited = false;
    while role.is_master()
        && node.role.load() == role
        && node.role.holds_lease(role)
        && !conn.client.is_killed()
    {
        let mut changed = pin!(replicas.write_limit_notify().notified());
        changed.as_mut().enable();
        // A handover or a shutdown has paused new writes, and needs the last replies sent.
        let is_paced = !node.role.is_draining()
            && !node.process.shutdown.is_requested()
            && replicas.holds_back(offset, started_at.elapsed() >= SILENT_REPLICA_WAIT);
        if !is_paced && !exceeds_lag_max(node, offset) {
            break;
        }
        has_waited = true;
        let _timed_out = tokio::time::timeout(RECHECK_INTERVAL, changed).await;
    }
    if has_waited {
        node.stats.shared.repl_throttled_writes.fetch_add(1, Ordering::Relaxed);
        let waited_ms = started_at.elapsed().as_millis() as u64;
        node.observe.record_latency(&node.live.load().settings, "replica-lag", waited_ms);
    }
}
