//! Status reports for current and recent slot moves.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_topology::{MoveId, SlotRanges, Topology};
use slotward_types::{NodeId, UnixMillis};

use crate::state::snapshot_size::SnapshotSize;

/// A current or past move involving this node's shard.
#[derive(Debug, Clone)]
pub struct Report {
    /// The move.
    pub id: MoveId,
    /// The slots being moved.
    pub slots: SlotRanges,
    /// The source's master when the move began.
    pub source: NodeId,
    /// The target's master.
    pub target: NodeId,
    /// Whether this shard is the source.
    pub is_outgoing: bool,
    /// When this node learned of the move.
    pub started_at: UnixMillis,
    /// When this node learned that the move ended.
    pub ended_at: Option<UnixMillis>,
    /// Whether the move was committed.
    pub is_committed: bool,
    /// Why the last attempt has failed on this node, unless the move was committed.
    pub error: String,
    /// The progress of the latest copy. Tracked only on the source's master.
    pub progress: Arc<Progress>,
}

/// A copy's progress.
#[derive(Debug, Default)]
pub struct Progress {
    /// Keys copied so far.
    pub keys_copied: AtomicU64,
    /// The key count just before the copy started.
    keys_total: u64,
    /// The size of the snapshot.
    pub size: SnapshotSize,
}

impl Progress {
    /// Returns (copied, total).
    pub fn keys(&self) -> (u64, u64) {
        let keys_copied = self.keys_copied.load(Ordering::Relaxed);
        (keys_copied, self.keys_total.max(keys_copied))
    }
}

/// Move reports, oldest first.
#[derive(Debug, Default)]
pub struct Reports(Mutex<VecDeque<Report>>);

impl Reports {
    /// Returns all retained reports.
    pub fn all(&self) -> Vec<Report> {
        self.0.lock().iter().cloned().collect()
    }

    /// Starts tracking a copy of `total` keys, replacing any earlier attempt.
    pub fn begin_copy(&self, id: MoveId, total: u64) -> Arc<Progress> {
        let progress = Arc::new(Progress { keys_total: total, ..Progress::default() });
        if let Some(report) = self.0.lock().iter_mut().rfind(|report| report.id == id) {
            report.progress = progress.clone();
        }
        progress
    }

    /// Records why an attempt has failed.
    pub fn on_error(&self, id: MoveId, error: String) {
        if let Some(report) = self.0.lock().iter_mut().rfind(|report| report.id == id) {
            report.error = error;
        }
    }

    /// Updates the reports from a newer topology, keeping the newest `reports_max`.
    pub fn on_topology(
        &self,
        now: UnixMillis,
        reports_max: usize,
        me: NodeId,
        before: &Topology,
        topology: &Topology,
    ) {
        let mut reports = self.0.lock();
        let running = &topology.moves.running;
        let ended =
            |report: &&mut Report| report.ended_at.is_none() && !running.contains_key(&report.id);
        for report in reports.iter_mut().filter(ended) {
            report.ended_at = Some(now);
            let target = before.moves.running.get(&report.id).map(|slot_move| slot_move.target);
            let was_received = |target| topology.moves.received_slots(report.id, target).is_some();
            report.is_committed = target.is_some_and(was_received);
            if report.is_committed {
                report.error.clear();
            }
        }
        let Some(my_shard) = topology.shard_of(me).map(|shard| shard.id) else { return };
        let new = |id: &MoveId| !before.moves.running.contains_key(id);
        for (&id, slot_move) in running.iter().filter(|(id, _)| new(id)) {
            let master_of = |shard| topology.shards.get(&shard).map(|shard| shard.master.node);
            let source = master_of(slot_move.source);
            let target = master_of(slot_move.target);
            if let (Some(source), Some(target)) = (source, target)
                && (slot_move.source == my_shard || slot_move.target == my_shard)
            {
                let slots = slot_move.slots.clone();
                let is_outgoing = slot_move.source == my_shard;
                let report = Report {
                    id,
                    slots,
                    source,
                    target,
                    is_outgoing,
                    started_at: now,
                    ended_at: None,
                    is_committed: false,
                    error: String::new(),
                    progress: Arc::default(),
                };
                reports.push_back(report);
            }
        }
        let excess = reports.len().saturating_sub(reports_max);
        reports.drain(..excess);
    }
}
