//! Reports the node's shard settings to the log, and whether it needs the sentinels' lease.
//!
//! With `stale-replica-failover`, a replica outside the in-sync set is a possible successor. The
//! replicas' lease does not depend on it, so the master must not use that lease. The sentinels
//! count on this only once the log says so: the master may not know of the replica or its setting.
//!
//! **Invariant:** the master needs the sentinels' lease as soon as it proposes to say so, and until
//! it learns that the opposite is committed (rule 3).

use slotward_topology::SafetyReport;
use slotward_types::Millis;

use super::{NodeMachine, RoleState};
use crate::entry::Entry;
use crate::node::{DataPlane, NodeEffect, ProposalId};

/// The heartbeats between two proposals for the same version.
const RETRY_HEARTBEATS: u64 = 3;

/// The proposals for one version of the report. Any of them may be applied.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProposedReport {
    version: u64,
    needs_sentinels: bool,
    proposed_at: Millis,
}

impl NodeMachine {
    fn committed_report(&self) -> SafetyReport {
        let node = self.topology.as_ref().and_then(|topology| topology.nodes.get(&self.me()));
        node.map(|node| node.safety).unwrap_or_default()
    }

    fn undecided_report(&self) -> Option<ProposedReport> {
        // After a rebuild of the log, the committed version may be lower than before.
        let next_version = self.committed_report().version + 1;
        self.proposed_report.filter(|proposed| proposed.version == next_version)
    }

    /// Whether a replica outside the in-sync set may replace this master without an operator.
    fn has_stale_successor(&self, data: DataPlane) -> bool {
        let (RoleState::Master(_), Some(topology), Some(shard)) =
            (&self.role_state, &self.topology, self.shard())
        else {
            return false;
        };
        let is_in_sync = |node| shard.in_sync.members.iter().any(|member| member.node == node);
        !shard.replicas().all(is_in_sync)
            && data.settings.union(topology.inherited_settings(self.me())).stale_failover
    }

    /// Whether only the sentinels' lease lets this node serve.
    pub(super) fn needs_sentinels(&self, data: DataPlane) -> bool {
        self.has_stale_successor(data)
            || self.committed_report().needs_sentinels
            || self.undecided_report().is_some_and(|proposed| proposed.needs_sentinels)
    }

    /// Proposes a report until the log has the current one.
    pub(super) fn report_safety(
        &mut self,
        now: Millis,
        data: DataPlane,
        effects: &mut Vec<NodeEffect>,
    ) {
        if !self.is_registered || self.sentinels.is_empty() {
            return;
        }
        let committed = self.committed_report();
        let needs_sentinels = self.has_stale_successor(data);
        let current = SafetyReport { settings: data.settings, needs_sentinels, ..committed };
        let undecided = self.undecided_report();
        let retry_after = Millis(self.timing.heartbeat.0 * RETRY_HEARTBEATS);
        let is_due = match undecided {
            // Even an unchanged report, so that no earlier proposal can be applied later.
            Some(proposed) => now.since(proposed.proposed_at) >= retry_after,
            None => current != committed,
        };
        if !is_due {
            return;
        }
        let report = SafetyReport { version: committed.version + 1, ..current };
        self.proposed_report = Some(ProposedReport {
            version: report.version,
            needs_sentinels: needs_sentinels || undecided.is_some_and(|it| it.needs_sentinels),
            proposed_at: now,
        });
        let id = ProposalId(self.next_id());
        effects.push(NodeEffect::Propose(id, Entry::ReportSafety { by: self.member(), report }));
    }
}
