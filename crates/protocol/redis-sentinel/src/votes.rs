//! Failover leader election: one vote per master and epoch.

use std::collections::BTreeMap;

use slotward_types::{Millis, NodeId};

use crate::group::Group;
use crate::monitor::{Monitor, MonitorShared};
use crate::{Address, Notice, Subject};

/// The reply to `SENTINEL IS-MASTER-DOWN-BY-ADDR`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MasterDownReply {
    /// Whether this sentinel considers the master down.
    pub is_down: bool,
    /// The sentinel's last vote and the vote's epoch, if a vote was requested.
    pub vote: Option<(NodeId, u64)>,
}

impl Monitor {
    /// Handles a peer's query about the master at this address, with an optional vote request. Send
    /// the reply only after executing the effects.
    pub fn is_master_down_by_addr(
        &mut self,
        now: Millis,
        master: &Address,
        epoch: u64,
        candidate: Option<NodeId>,
    ) -> MasterDownReply {
        self.shared.now = now;
        let has_master = |group: &&mut Group| group.servers[&group.master].has_address(master);
        let Some(group) = self.groups.values_mut().find(has_master) else {
            return MasterDownReply { is_down: false, vote: None };
        };
        let down = group.servers[&group.master].down_since.is_some();
        let vote = candidate.and_then(|candidate| {
            group.vote_for(&mut self.shared, candidate, epoch);
            group.vote
        });
        MasterDownReply { is_down: down && self.shared.tilt_since.is_none(), vote }
    }
}

impl Group {
    /// Votes if `epoch` is newer than both our last vote and the master's config epoch.
    pub(crate) fn vote_for(&mut self, shared: &mut MonitorShared, candidate: NodeId, epoch: u64) {
        shared.raise_epoch(&self.name, epoch);
        let newest = self.vote.map_or(0, |(_, epoch)| epoch).max(self.config_epoch);
        if epoch <= newest || self.suspended {
            return;
        }
        self.vote = Some((candidate, epoch));
        shared.persist();
        let notice = Notice::new("+vote-for-leader", &self.name, Subject::Nothing);
        shared.publish(notice.with_details(format!("{candidate} {epoch}")));
        if candidate != shared.me.id {
            // Give the candidate time to finish.
            self.next_attempt_at = shared.now + self.retry_delay(shared);
        }
    }

    pub(crate) fn retry_delay(&self, shared: &mut MonitorShared) -> Millis {
        Millis(self.settings.failover_timeout.0 * 2) + shared.jitter(Millis(1000))
    }

    /// Returns the winner of `epoch`, who needs a majority of all sentinels and at least the
    /// quorum.
    pub(crate) fn election_winner(&self, epoch: u64) -> Option<NodeId> {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        let votes = self.sentinels.values().map(|other| other.vote).chain([self.vote]);
        for (leader, _) in votes.flatten().filter(|(_, vote_epoch)| *vote_epoch == epoch) {
            *counts.entry(leader).or_default() += 1;
        }
        let majority = self.sentinels.len().div_ceil(2) + 1;
        let needed = majority.max(self.settings.quorum as usize);
        counts.into_iter().find(|(_, count)| *count >= needed).map(|(leader, _)| leader)
    }
}
