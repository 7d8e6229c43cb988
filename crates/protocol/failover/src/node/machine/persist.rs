//! Persists the node's epoch, and decides when the node goes on without its disk.
//!
//! Going on is safe because a promise binds one incarnation (rule 4 in docs/internals/failover.md).
//! A node that restarts and has forgotten an epoch is neither master nor candidate, and learns the
//! epoch from the topology that registers it. Only its shard must be on disk: that makes the next
//! incarnation wait for the leases that this one acknowledged (rule 2).

use slotward_types::Millis;

use super::NodeMachine;
use crate::message::DiskStatus;
use crate::node::{NodeEffect, NodeState, PersistId};

/// Maximum time that a master waits for its disk. Its clients are paused meanwhile, and the disk
/// may be the reason why it is asked to hand over.
const MASTER_WAIT_MAX: Millis = Millis(500);

/// A write of the node's state that has not completed.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingPersist {
    id: PersistId,
    state: NodeState,
    started_at: Millis,
}

impl NodeMachine {
    /// The newest state that the node may act on.
    pub(super) fn effective_state(&self) -> NodeState {
        self.unsaved.unwrap_or(self.durable)
    }

    /// Requests a write of the desired state, unless that has been done.
    pub(super) fn persist(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let submitted = self.pending_persist.map_or(self.durable, |pending| pending.state);
        if self.desired != submitted {
            let id = PersistId(self.next_id());
            self.pending_persist =
                Some(PendingPersist { id, state: self.desired, started_at: now });
            effects.push(NodeEffect::Persist(id, self.desired));
        }
    }

    pub(super) fn on_persisted(&mut self, id: PersistId) {
        if let Some(pending) = self.pending_persist.take_if(|pending| pending.id == id) {
            self.durable = pending.state;
            self.unsaved = None;
        }
    }

    /// Lets the node act on a pending write if the disk is unhealthy. The write continues.
    ///
    /// A replica waits for a disk that is merely slow, so that one whose disk has just hung does not
    /// reply to a prepare, and is not promoted.
    pub(super) fn stop_waiting_for_disk(&mut self, now: Millis, disk: DiskStatus) {
        let Some(pending) = self.pending_persist else { return };
        if pending.state.shard != self.durable.shard {
            return;
        }
        let is_master = self.shard().is_some_and(|shard| shard.master == self.member());
        if !disk.is_healthy() || (is_master && now.since(pending.started_at) >= MASTER_WAIT_MAX) {
            self.unsaved = Some(pending.state);
        }
    }
}
