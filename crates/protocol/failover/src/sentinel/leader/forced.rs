//! Promotes a member outside the in-sync set.
//!
//! The master's lease from its replicas does not depend on such a member, and a master without an
//! in-sync replica needs no lease at all. Waiting therefore does not stop it: the leader needs a
//! fence, or an operator who accepts that two masters may serve.

use slotward_topology::{Member, Shard};
use slotward_types::{Millis, NodeId, ReplOffset};

use super::{Decision, Failover, LeaderView, Reason, acks_expired};
use crate::entry::PromotionBasis;
use crate::message::{Prepared, ReplPosition};
use crate::plant::{Plant, planted};

/// Whether the master of a shard could be stopped for a forced promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fencing {
    /// It has stopped, or the sentinels can stop it.
    Possible,
    /// The sentinels cannot stop it, and have no sign that it runs.
    Unknown,
    /// The sentinels cannot stop it, and have not seen it exit.
    Impossible,
}

impl Fencing {
    /// The name in the cluster's status.
    pub fn name(self) -> &'static str {
        match self {
            Fencing::Possible => "possible",
            Fencing::Unknown => "unknown",
            Fencing::Impossible => "impossible",
        }
    }
}

impl LeaderView<'_> {
    /// What a forced promotion would find now.
    pub(in crate::sentinel) fn fencing(&self, now: Millis, shard: &Shard) -> Fencing {
        let would_reply = |member: &Member| {
            self.member_of(member.node).is_some_and(|current| self.is_reachable(now, current))
        };
        if shard.in_sync.members.iter().any(would_reply)
            || self.has_master_exited(now, shard)
            || self.topology.master_needs_sentinels(shard)
        {
            return Fencing::Possible;
        }
        // A port that refuses connections may be the proxy's, with the master running behind it.
        let master = self.nodes.get(&shard.master.node);
        let may_run = master.is_some_and(|it| it.is_connected() || it.is_direct() == Some(false));
        if may_run || self.topology.timing.fencing_strict {
            Fencing::Impossible
        } else {
            Fencing::Unknown
        }
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|watched| watched.is_connected())
    }

    /// Whether the master's process has ended: a majority saw that, or another one has its place.
    fn has_master_exited(&self, now: Millis, shard: &Shard) -> bool {
        let master = shard.master.node;
        let was_seen = self.count_votes(shard, |vote| vote.gone) >= self.majority();
        (was_seen && !self.topology.timing.fencing_strict)
            || self.member_of(master) != Some(shard.master)
            || (self.is_replaced(now, master) && !self.is_connected(master))
    }
}

impl Failover {
    /// Selects the operator's choice or, after a delay, a member with the most data or with
    /// `stale-replica-failover`.
    pub(super) fn choose_forced(
        &self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
    ) -> Decision {
        let timing = &view.topology.timing;
        let may_be_forced = |reply: &Prepared| {
            let node = reply.from.node;
            let beat = view.nodes.get(&node).and_then(|watched| watched.heartbeat.as_ref());
            let accepts_loss = beat.is_some_and(|beat| beat.stale_failover);
            view.priority(node) > 0 && (accepts_loss || self.has_most_data(now, view, shard, reply))
        };
        let (wait, requested_node) = match self.reason {
            Reason::Takeover { to, .. } => (timing.promise(), Some(to)),
            // A member with more data may be about to return.
            Reason::Down => (timing.down_after + timing.down_after, None),
            _ => return Decision::Wait,
        };
        let is_eligible = |reply: &&Prepared| {
            requested_node.map_or_else(|| may_be_forced(reply), |to| reply.from.node == to)
        };
        let candidates: Vec<Prepared> =
            self.valid_replies(view, shard).filter(is_eligible).copied().collect();
        let has_waited = self.has_master_halted(shard) || now.since(self.started_at) >= wait;
        let is_ready = !candidates.is_empty() && has_waited && acks_expired(view, shard);
        match self.fence(now, view, shard).filter(|_| is_ready) {
            Some(basis) => {
                Decision::Commit(self.best_candidate(view, shard, &candidates).from, basis)
            }
            None => Decision::Wait,
        }
    }

    fn has_master_halted(&self, shard: &Shard) -> bool {
        self.replies.get(&shard.master.node).is_some_and(|old| old.from == shard.master)
    }

    /// Why the master cannot serve once its lease from the sentinels has expired.
    pub(super) fn fence(
        &self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
    ) -> Option<PromotionBasis> {
        let is_accepted = matches!(self.reason, Reason::Takeover { accepts_split_brain: true, .. });
        if self.has_master_halted(shard)
            || view.has_master_exited(now, shard)
            || is_accepted
            || planted(Plant::ForcedWithoutFence)
        {
            return Some(PromotionBasis::Forced);
        }
        if view.topology.master_needs_sentinels(shard) {
            return Some(PromotionBasis::FencedBySentinels);
        }
        // The master needs the acknowledgements of every member (rule 3). One that has replied gives
        // no more, and its last one is older than its reply.
        let has_expired = |member: &Member| {
            let replied_at = self.replied_at.get(&member.node).copied();
            let from = replied_at
                .map(|at| if planted(Plant::ForcedWaitFromStart) { self.started_at } else { at });
            from.is_some_and(|from| now.since(from) >= view.topology.timing.promise())
        };
        let basis = PromotionBasis::FencedByMember { in_sync_version: shard.in_sync.version };
        shard.in_sync.members.iter().any(has_expired).then_some(basis)
    }

    /// Whether a restarted in-sync member has all surviving data: no other member has reported a
    /// later write, and every in-sync member has replied or lost its directory.
    fn has_most_data(
        &self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
        candidate: &Prepared,
    ) -> bool {
        let in_sync = &shard.in_sync.members;
        let replies = || self.valid_replies(view, shard);
        let is_accounted_for = |member: &Member| {
            replies().any(|reply| reply.from.node == member.node)
                || view.is_replaced(now, member.node)
        };
        // The AOF omits the pings at the end of the stream.
        let last_write = |reply: &Prepared| {
            let beat =
                view.nodes.get(&reply.from.node).and_then(|watched| watched.heartbeat.as_ref());
            let beat =
                beat.filter(|beat| in_sync.contains(&beat.from) && beat.history == reply.history);
            beat.map_or(reply.history, |beat| ReplPosition { offset: beat.written, ..beat.history })
        };
        in_sync.iter().any(|member| member.node == candidate.from.node)
            && candidate.history.offset > ReplOffset(0)
            && in_sync.iter().all(is_accounted_for)
            && replies().all(|reply| last_write(reply) <= candidate.history)
    }
}
