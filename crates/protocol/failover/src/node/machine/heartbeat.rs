//! The heartbeats that a node sends to its sentinels and, as a master, to its replicas.

use slotward_topology::Features;
use slotward_types::{Epoch, Millis};

use super::{NodeMachine, RoleState, SentHeartbeat};
use crate::message::{Heartbeat, LeasePing, LinkState, ReplPosition, ToSentinel};
use crate::node::{DataPlane, NodeEffect};

/// Maximum number of sent heartbeats kept for matching acknowledgements.
const SENT_HEARTBEATS_MAX: usize = 256;

impl NodeMachine {
    /// Triggers a heartbeat on a new master's first write, so that the sentinels can timestamp it.
    pub(super) fn detect_first_write(&mut self, now: Millis, data: DataPlane) {
        if self
            .first_write
            .take_if(|first| {
                data.last_write_offset > first.last_write_offset || now >= first.deadline
            })
            .is_some()
        {
            self.heartbeat_due = true;
        }
    }

    pub(super) fn send_heartbeat(
        &mut self,
        now: Millis,
        data: DataPlane,
        effects: &mut Vec<NodeEffect>,
    ) {
        if now < self.next_heartbeat_at && !self.heartbeat_due {
            return;
        }
        self.heartbeat_due = false;
        let interval = self.timing.heartbeat.0;
        let late_by = (now.0 + interval - self.config.heartbeat_origin.0 % interval) % interval;
        self.next_heartbeat_at = now + Millis(interval - late_by);
        if let RoleState::Master(master) = &self.role_state {
            effects.push(NodeEffect::PingReplicas(LeasePing {
                from: self.member(),
                epoch: master.epoch,
                sent: now,
                lease: self.timing.lease,
            }));
        }
        if self.sentinels.is_empty() {
            return;
        }
        self.seq += 1;
        self.sent_heartbeats.push_back(SentHeartbeat {
            seq: self.seq,
            epoch: self.epoch(),
            at: now,
        });
        if self.sent_heartbeats.len() > SENT_HEARTBEATS_MAX {
            self.sent_heartbeats.pop_front();
        }
        effects.push(NodeEffect::Broadcast(ToSentinel::Heartbeat(self.heartbeat(now, data))));
    }

    fn heartbeat(&self, now: Millis, data: DataPlane) -> Heartbeat {
        let link = match (&self.role_state, &self.lost_link) {
            (RoleState::Replica { link, .. }, _) => *link,
            (RoleState::Halted { .. }, Some(loss)) if loss.master_exited => LinkState::Gone,
            _ => LinkState::None,
        };
        let shard = self.shard().map(|shard| shard.id);
        let promise = self.effective_state();
        let last_topology = self.topology.as_ref().or(self.config.last_topology.as_ref());
        Heartbeat {
            from: self.member(),
            seq: self.seq,
            shard,
            epoch: self.epoch(),
            promised: if promise.shard == shard { promise.epoch } else { Epoch(0) },
            role: self.role(),
            repl_id: data.repl_id,
            history: ReplPosition { epoch: self.history_epoch, offset: data.offset },
            written: data.last_write_offset,
            link,
            lease: self.timing.lease,
            serving: self.announced_lease.is_some(),
            features: Features::ALL,
            stale_failover: data.settings.stale_failover,
            rollback_files: data.rollback_files,
            indexing: data.indexing,
            disk: data.disk,
            ahead: self.is_ahead(now),
            sentinels: self.sentinels.iter().copied().collect(),
            last_topology: last_topology.map_or(0, |topology| topology.version),
            topology: self.topology.as_ref().map_or(0, |topology| topology.version),
        }
    }
}
