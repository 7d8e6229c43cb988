//! Publishes how far writers may run ahead of each replica, and for how long that holds.
//!
//! A limit counts only while its replica makes progress, so a dead replica cannot stop the master.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_engine::node::Node;
use slotward_engine::state::replicas::{IGNORED_AFTER, NO_LIMIT, Replica};
use slotward_replication::{Pacer, PacerLimits, SyncPacer, SyncState};
use slotward_runtime::clock;
use slotward_types::ReplOffset;

use crate::copy::BacklogStatus;

/// The changes of a full sync may take this much disk, or twice the size of the data. They exceed that
/// only if writers are faster than the link, and the replica would then need ever longer to catch up.
const SYNC_DISK_BYTES_MIN: u64 = 4 << 30;

/// Publishes the limits for clients and for bulk writers. None slows down for a backup or a migration.
fn publish(node: &Node, replica: &Replica, limit: ReplOffset, bulk_limit: ReplOffset) {
    if !replica.is_follower {
        return;
    }
    let limit = if node.live.load().settings.repl_throttle { limit.0 } else { NO_LIMIT };
    replica.write_limit.offset.store(limit, Ordering::Relaxed);
    replica.write_limit.bulk_offset.store(bulk_limit.0, Ordering::Relaxed);
    node.replication.replicas.on_write_limit(replica.write_limit.get(clock::boot_now(), false));
}

/// Paces writers while a replica receives and loads a snapshot.
pub(super) struct FullSyncPacer(SyncPacer);

impl FullSyncPacer {
    /// Starts with a snapshot that was taken at `start`.
    pub(super) fn new(start: ReplOffset) -> FullSyncPacer {
        FullSyncPacer(SyncPacer::new(clock::boot_now(), start))
    }

    pub(super) fn update(
        &mut self,
        node: &Node,
        replica: &Replica,
        backlog: &BacklogStatus,
        time_left: Option<Duration>,
    ) {
        let now = clock::boot_now();
        let end = node.replication.offset();
        if replica.write_limit.silence(now) >= IGNORED_AFTER {
            self.0.resume(end);
        }
        let room_bytes = room_bytes(node, backlog, end);
        let limit = self.0.update(now, SyncState { end, room_bytes, time_left });
        let margin = (room_bytes / 8).min(node.live.load().pacer_limits().window_bytes / 8);
        publish(node, replica, limit, ReplOffset(limit.0.saturating_sub(margin)));
    }
}

/// How many more bytes of changes can wait for a replica.
fn room_bytes(node: &Node, backlog: &BacklogStatus, end: ReplOffset) -> u64 {
    let live = node.live.load();
    let unread_bytes = end.0.saturating_sub(backlog.position.load(Ordering::Relaxed));
    let held_bytes = unread_bytes + node.replication.spool_memory_bytes.load(Ordering::Relaxed);
    let memory_room = live.sync_memory_bytes().saturating_sub(held_bytes);
    // A disk that is slower than the writers, or hangs, has no room that they could use.
    if unread_bytes > live.pacer_limits().window_bytes / 2 {
        return memory_room;
    }
    let disk_max = SYNC_DISK_BYTES_MIN.max(2 * node.data_bytes());
    let unused = disk_max.saturating_sub(backlog.disk_bytes.load(Ordering::Relaxed));
    memory_room + unused.min(backlog.disk_room_bytes.load(Ordering::Relaxed))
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
    pub(super) fn new(
        node: Arc<Node>,
        replica: Arc<Replica>,
        position: ReplOffset,
        is_full_sync: bool,
    ) -> StreamPacer {
        let end = node.replication.offset();
        let limits = node.live.load().pacer_limits();
        let pacer = if is_full_sync {
            Pacer::after_full_sync(position, end, &limits)
        } else {
            Pacer::new(position, end)
        };
        replica.write_limit.record_progress();
        let stream_pacer = StreamPacer { node, replica, pacer, limits };
        stream_pacer.publish();
        stream_pacer
    }

    fn publish(&self) {
        let StreamPacer { node, replica, pacer, limits } = self;
        publish(node, replica, pacer.limit(limits), pacer.bulk_limit(limits));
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
        self.pacer.on_sent(clock::boot_now(), position, end, &self.limits);
        self.publish();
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
        self.publish();
    }
}
