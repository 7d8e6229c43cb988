//! Graceful shutdown of a shard member.

use slotward_topology::ShardId;
use slotward_types::{Epoch, Millis};

use super::{NodeMachine, RoleState};
use crate::entry::Entry;
use crate::message::{FailoverMode, FailoverRequest, ToSentinel};
use crate::node::{NodeEffect, ProposalId};

/// Maximum time that a stopping replica waits to be removed from the in-sync set.
const LEAVE_IN_SYNC_TIMEOUT: Millis = Millis(1000);

/// A graceful shutdown in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct GracefulStop {
    pub(super) started_at: Millis,
    /// The last request sent to the sentinels, and its time.
    pub(super) last_request: Option<(StopPrecondition, Millis)>,
}

/// Whether the data plane has been told to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunState {
    Running,
    Stopped,
    /// The shutdown was aborted. No lease is announced yet, because the stop may still drop it.
    Resuming,
}

/// The step that must complete before the node can stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopPrecondition {
    /// The node can stop now.
    Nothing,
    /// Promotion of a successor. The node is a master, or has just consented to the handover.
    HandOver(ShardId, Epoch),
    /// Removal from the in-sync set.
    LeaveInSyncSet,
}

impl NodeMachine {
    /// Drives a graceful shutdown: a master with a successor hands over, and a replica leaves the
    /// in-sync set. The process may exit after that, or on timeout.
    pub(super) fn stop(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let (Some(stopping), RunState::Running) = (self.stopping, self.run_state) else { return };
        let retry_interval = Millis(self.timing.heartbeat.0 * 5);
        let precondition = self.stop_precondition(now, stopping);
        let is_recent = |(what, at)| what == precondition && now.since(at) < retry_interval;
        let effect = match precondition {
            StopPrecondition::Nothing => {
                // Stop announcing leases. The data plane gives up its current lease as part of
                // stopping.
                self.announced_lease = None;
                self.run_state = RunState::Stopped;
                effects.push(NodeEffect::Stop);
                return;
            }
            _ if stopping.last_request.is_some_and(is_recent) => return,
            StopPrecondition::HandOver(shard, epoch) => {
                let mode = FailoverMode::HandOver;
                let request = FailoverRequest { shard, epoch, to: None, mode };
                NodeEffect::Broadcast(ToSentinel::Failover(request))
            }
            StopPrecondition::LeaveInSyncSet => {
                let id = ProposalId(self.next_id());
                NodeEffect::Propose(id, Entry::StepBack { node: self.member() })
            }
        };
        self.stopping = Some(GracefulStop { last_request: Some((precondition, now)), ..stopping });
        effects.push(effect);
    }

    /// Aborts the shutdown at any step. It can still fail at the last one, the final snapshot.
    pub(super) fn cancel_stop(&mut self, effects: &mut Vec<NodeEffect>) {
        self.stopping = None;
        if self.run_state == RunState::Stopped {
            self.run_state = RunState::Resuming;
            effects.push(NodeEffect::Resume);
        }
    }

    fn stop_precondition(&self, now: Millis, stopping: GracefulStop) -> StopPrecondition {
        let elapsed = now.since(stopping.started_at);
        let Some((topology, shard)) = self.topology.as_ref().zip(self.shard()) else {
            return StopPrecondition::Nothing;
        };
        if shard.master != self.member() {
            let is_in_sync = shard.in_sync.members.contains(&self.member());
            let reachable = !self.sentinels.is_empty() && elapsed < LEAVE_IN_SYNC_TIMEOUT;
            return if is_in_sync && reachable {
                StopPrecondition::LeaveInSyncSet
            } else {
                StopPrecondition::Nothing
            };
        }
        let can_hand_over = match &self.role_state {
            // A promotion requires a majority of sentinels.
            RoleState::Master(master) => {
                self.sentinels.len() >= self.majority()
                    && master.has_successor(now, topology, shard)
            }
            // The master has consented and is waiting for the promotion to commit.
            RoleState::Halted { .. } => true,
            RoleState::Replica { .. } | RoleState::Unassigned | RoleState::Released => false,
        };
        if can_hand_over && elapsed < self.config.handover_timeout {
            StopPrecondition::HandOver(shard.id, shard.epoch)
        } else {
            StopPrecondition::Nothing
        }
    }
}
