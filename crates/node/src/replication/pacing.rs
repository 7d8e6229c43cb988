//! Publishes how far writers may run ahead of each replica, and for how long that holds.
//!
//! A limit counts only while its replica makes progress, so a dead replica cannot stop the master.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_node_base::platform::clock;
use slotward_replication::{Pacer, PacerLimits};
use slotward_types::ReplOffset;

use crate::node::Node;
use crate::state::replicas::{IGNORED_AFTER, NO_LIMIT, Replica};

const SYNC_UPDATE_INTERVAL: Duration = Duration::from_millis(20);

/// Whether writers slow down for this replica. They never do for a backup or a migration.
fn is_paced(node: &Node, replica: &Replica) -> bool {
    replica.is_follower && node.live.load().settings.repl_throttle
}

fn publish(node: &Node, replica: &Replica, limit: ReplOffset) {
    let limit = if is_paced(node, replica) { limit.0 } else { NO_LIMIT };
    replica.write_limit.offset.store(limit, Ordering::Relaxed);
    node.replication.replicas.on_write_limit(replica.write_limit.get(clock::boot_now(), false));
}

/// Paces writers during a full sync whose snapshot was taken at `start`. Never returns.
pub(super) async fn pace_full_sync<T>(node: &Node, replica: &Replica, start: ReplOffset) -> T {
    let started_at = clock::boot_now();
    let mut base = start.0;
    loop {
        let now = clock::boot_now();
        let allowed = node.live.load().pacer_limits().sync_allowance(now.since(started_at));
        // What was written while the replica was ignored must not stop writers when it is back.
        if replica.write_limit.silence(now) >= IGNORED_AFTER {
            base = base.max(node.replication.offset().0.saturating_sub(allowed));
        }
        publish(node, replica, ReplOffset(base.saturating_add(allowed)));
        tokio::time::sleep(SYNC_UPDATE_INTERVAL).await;
    }
}

/// Paces writers while a replica streams the log.
pub(super) struct StreamPacer {
    node: Arc<Node>,
    replica: Arc<Replica>,
    pacer: Pacer,
    limits: PacerLimits,
}

impl StreamPacer {
    /// Starts with a replica that needs the log from `position`.
    pub(super) fn new(node: Arc<Node>, replica: Arc<Replica>, position: ReplOffset) -> StreamPacer {
        let pacer = Pacer::new(position, node.replication.offset());
        let limits = node.live.load().pacer_limits();
        replica.write_limit.record_progress();
        publish(&node, &replica, pacer.limit(&limits));
        StreamPacer { node, replica, pacer, limits }
    }

    /// Whether writers are being held to this replica's speed, so that its buffer cannot grow.
    pub(super) fn is_effective(&self) -> bool {
        self.replica.write_limit.get(clock::boot_now(), false) != NO_LIMIT
    }

    /// Whether the replica has `replica-priority 0`, so that the age of its data risks no writes.
    fn is_never_promoted(&self) -> bool {
        let map = self.node.cluster.slot_map.load();
        let record = self.replica.peer.member.and_then(|it| map.topology().nodes.get(&it.node));
        record.is_some_and(|record| record.priority == 0)
    }

    pub(super) fn on_sent(&mut self, position: ReplOffset) {
        let end = self.node.replication.offset();
        // This far behind, the socket is full, so the replica must have read from it. Redis may
        // acknowledge nothing for seconds while it does.
        if end.0.saturating_sub(position.0) > self.limits.window_bytes / 2 {
            if !self.is_effective() {
                self.pacer.resume(end);
            }
            self.replica.write_limit.record_progress();
        }
        self.pacer.on_sent(clock::boot_now(), position, end);
        publish(&self.node, &self.replica, self.pacer.limit(&self.limits));
    }

    pub(super) fn on_ack(&mut self, acked: ReplOffset) {
        let now = clock::boot_now();
        let end = self.node.replication.offset();
        self.limits = self.node.live.load().pacer_limits();
        if self.is_never_promoted() {
            self.limits.lag_max = None;
        }
        if !self.is_effective() {
            self.pacer.resume(end);
        }
        if self.pacer.on_ack(now, acked, end, &self.limits) {
            self.replica.write_limit.record_progress();
        }
        publish(&self.node, &self.replica, self.pacer.limit(&self.limits));
    }
}
