//! Holds back the replies to writes while a replica is too far behind.
//!
//! Each link sets a limit that slows writers to its replica's speed (`repl-throttle`). With sentinels,
//! a stricter rule backs this up. Readers never wait.
//!
//! Holding replies lets each client add one more request to the log. Where thousands of them would
//! overflow a replica's buffer, their requests wait too.
//!
//! **Invariant:** a managed master acknowledges a write only if each possible successor has it, or has
//! all writes that are older than `repl-max-lag`.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_types::ReplOffset;

use crate::connection::caller::Caller;
use crate::memory::backpressure;
use crate::node::Node;

/// Changes of the role, of the in-sync set and of a replica's liveness send no notification.
const RECHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The longest delay for a replica that has gone silent.
const SILENT_REPLICA_WAIT: Duration = Duration::from_millis(250);
/// Input from this size on is worth a look at the log before it is executed.
pub(crate) const LARGE_INPUT_BYTES: usize = 4 << 10;
/// The longest delay for a bulk writer, which thus finishes even if clients fill a replica's link.
const BULK_WAIT_MAX: Duration = Duration::from_secs(1);

/// Whether [`wait`] may have to hold back a write that ends at this offset.
#[inline]
pub(crate) fn may_wait(node: &Node, offset: ReplOffset) -> bool {
    node.replication.replicas.may_hold_back(offset) || exceeds_lag_max(node, offset)
}

#[inline]
fn exceeds_lag_max(node: &Node, offset: ReplOffset) -> bool {
    let successors = &node.in_sync.successors;
    node.role.load().is_in_shard()
        && successors.is_behind(offset)
        && node.live.load().lag_max().is_some_and(|lag_max| successors.lag() > lag_max)
}

/// Waits until the connection's last write may be acknowledged, or its reply will be dropped.
pub(crate) async fn wait(node: &Node, caller: &Caller) {
    // The write may be from before a full sync, which has restarted the offsets.
    let offset = caller.last_write.min(node.replication.offset());
    let is_held = |waited| is_paced(node, offset, waited) || exceeds_lag_max(node, offset);
    wait_while(node, caller, Instant::now(), is_held).await;
}

/// Whether the log is so far beyond a replica's limit that further writes must not execute.
pub(crate) fn is_overrun(node: &Node, waited: Duration) -> bool {
    let end = node.replication.offset();
    node.replication.replicas.may_hold_back(end) && {
        let slack_bytes = node.live.load().pacer_limits().window_bytes / 8;
        is_paced(node, ReplOffset(end.0.saturating_sub(slack_bytes)), waited)
    }
}

/// Waits until the connection may execute its writes. Writers go in the order of their arrival, so
/// that none starves, and only the first watches the limits.
pub(crate) async fn wait_for_turn(node: &Node, caller: &Caller) {
    let started_at = Instant::now();
    let _turn = node.replication.replicas.writers_turn.lock().await;
    wait_while(node, caller, started_at, |waited| is_overrun(node, waited)).await;
}

fn is_paced(node: &Node, offset: ReplOffset, waited: Duration) -> bool {
    // A handover or a shutdown has paused new writes, and needs the last replies sent.
    !node.role.is_draining()
        && !node.process.shutdown.is_requested()
        && node.replication.replicas.holds_back(offset, waited >= SILENT_REPLICA_WAIT)
}

/// `is_held` receives the time since `started_at`.
async fn wait_while(
    node: &Node,
    caller: &Caller,
    started_at: Instant,
    is_held: impl Fn(Duration) -> bool,
) {
    let role = node.role.load();
    let mut has_waited = false;
    while role.is_master()
        && node.role.load() == role
        && node.role.holds_lease(role)
        && !caller.client.is_killed()
    {
        let mut changed = pin!(node.replication.replicas.write_limit_notify().notified());
        changed.as_mut().enable();
        if !is_held(started_at.elapsed()) {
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

/// Lets replicas, the AOF and snapshots keep up with a bulk writer, such as the target of a slot move,
/// so that clients need not wait for them. Call it between batches, with no lock held.
pub async fn wait_for_followers(node: &Node) {
    let replicas = &node.replication.replicas;
    let started_at = Instant::now();
    node.replication.wake();
    loop {
        let mut changed = pin!(replicas.write_limit_notify().notified());
        changed.as_mut().enable();
        if !replicas.holds_back_bulk(node.replication.offset())
            || started_at.elapsed() >= BULK_WAIT_MAX
        {
            break;
        }
        let _timed_out = tokio::time::timeout(RECHECK_INTERVAL, changed).await;
    }
    backpressure::wait_for_disk(node).await;
}
