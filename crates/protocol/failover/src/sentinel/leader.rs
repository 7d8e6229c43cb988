//! Failover coordination on the Raft leader.
//!
//! A failover needs no durable state of its own: sentinels resend votes, nodes persist promises,
//! and the outcome is a log entry. A new leader starts over.

mod forced;

pub use forced::Fencing;

use std::collections::{BTreeMap, BTreeSet};

use slotward_topology::{DivergencePoint, Member, Phase, Shard, ShardId, Topology};
use slotward_types::{Epoch, Millis, NodeId, ReplOffset};

use super::announce::{publish, publish_failover_start};
use super::disks::DiskHandovers;
use super::watch::WatchedNode;
use super::{MasterOffsets, SentinelEffect};
use crate::entry::{Entry, PromotionBasis};
use crate::message::{
    FailoverMode, FailoverRequest, LinkState, PeerMessage, Prepare, Prepared, ReplPosition,
    SentinelId, ToNode, Vote,
};
use crate::node::{Outcome, ProposalId};
use crate::plant::{Plant, planted};

/// Time to wait for replies from other reachable members once there is a candidate.
const REPLIES_TIMEOUT: Millis = Millis(500);
/// Timeout of a manual failover, after which the old master is confirmed.
const HANDOVER_TIMEOUT: Millis = Millis(5_000);
/// Timeout of a forced failover.
const FORCE_TIMEOUT: Millis = Millis(10_000);
/// Timeout for a proposal's outcome.
const PROPOSAL_TIMEOUT: Millis = Millis(2_000);
/// The delay before a proposal is repeated.
const RETRY_DELAY: Millis = Millis(50);
/// Maximum time that a shard may lack a master before its slot moves are cancelled.
const STUCK_MOVE_TIMEOUT: Millis = Millis(5_000);
/// Maximum number of queued failover requests.
const REQUESTS_MAX: usize = 64;
/// The offset of a node that has data in its epoch, but does not know how much. An AOF written by
/// version 0.2 has no offset after a crash.
const UNKNOWN_OFFSET: ReplOffset = ReplOffset(0);

/// The inputs to the leader's decisions.
pub(super) struct LeaderView<'a> {
    pub(super) me: SentinelId,
    pub(super) topology: &'a Topology,
    pub(super) nodes: &'a BTreeMap<NodeId, WatchedNode>,
    pub(super) votes: &'a BTreeMap<ShardId, BTreeMap<SentinelId, Vote>>,
    pub(super) voters: &'a BTreeSet<SentinelId>,
    /// The last reported epoch and offset of each shard's master.
    pub(super) master_offsets: &'a MasterOffsets,
}

impl LeaderView<'_> {
    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Counts the votes that revoke the shard's epoch and match `predicate`.
    fn count_votes(&self, shard: &Shard, predicate: impl Fn(&Vote) -> bool) -> usize {
        let votes = self.votes.get(&shard.id).into_iter().flatten();
        votes
            .filter(|(from, vote)| {
                self.voters.contains(from) && vote.epoch == shard.epoch && predicate(vote)
            })
            .count()
    }

    /// Objectively down: a majority revoked the epoch and cannot reach the master.
    fn is_down(&self, shard: &Shard) -> bool {
        self.count_votes(shard, |vote| !vote.hears) >= self.majority()
    }

    /// Whether the master counts as down, but may only be slow to reach sentinels that have
    /// restarted: this one has never heard from it, or some already do.
    fn may_be_reconnecting(&self, shard: &Shard) -> bool {
        let master = self.nodes.get(&shard.master.node);
        let is_unheard = master.is_none_or(|watched| watched.heartbeat.is_none());
        self.is_down(shard)
            && (is_unheard || self.count_votes(shard, |vote| vote.hears) > 0)
            && self.member_of(shard.master.node) == Some(shard.master)
            && self.count_votes(shard, |vote| vote.gone) == 0
    }

    /// Whether this incarnation of the node is reachable from this sentinel.
    pub(super) fn is_reachable(&self, now: Millis, member: Member) -> bool {
        let timing = &self.topology.timing;
        self.nodes
            .get(&member.node)
            .is_some_and(|node| node.is_member_reachable(now, member, timing))
    }

    pub(super) fn has_healthy_disk(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|watched| watched.disk().is_healthy())
    }

    /// The node's registered incarnation.
    fn member_of(&self, node: NodeId) -> Option<Member> {
        self.topology.nodes.get(&node).map(|node| node.member())
    }

    /// Whether a new, empty node runs at this node's address, which means that its directory was
    /// lost.
    fn is_replaced(&self, now: Millis, node: NodeId) -> bool {
        let Some(old) = self.topology.nodes.get(&node) else { return false };
        let is_empty = |id| {
            let beat = self.nodes.get(id).and_then(|watched| watched.heartbeat.as_ref());
            beat.is_some_and(|beat| beat.history.epoch == Epoch(0))
        };
        !self.is_reachable(now, old.member())
            && self.topology.nodes.values().any(|new| {
                (&new.host, new.port) == (&old.host, old.port)
                    && self.is_reachable(now, new.member())
                    && is_empty(&new.id)
            })
    }

    fn priority(&self, node: NodeId) -> u32 {
        self.topology.nodes.get(&node).map_or(0, |node| node.priority)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// The master is objectively down.
    Down,
    /// A failover with the master's consent: on request, or because its disk is unhealthy.
    HandOver { to: NodeId },
    /// A manual failover without the master's consent.
    Forced { to: Option<NodeId> },
    /// An operator has named a member that is outside the in-sync set, or has priority 0.
    Takeover { to: NodeId, accepts_split_brain: bool },
    /// The same master continues: its epoch was revoked, or a newer one was promised (rule 7).
    Confirm,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Nothing irrevocable has happened yet: see [`Failover::check`].
    Checking {
        not_before: Millis,
        no_op: Option<ProposalId>,
    },
    Preparing {
        not_before: Millis,
    },
    Proposed {
        id: ProposalId,
        at: Millis,
    },
}

#[derive(Debug)]
struct Failover {
    /// The outgoing epoch.
    epoch: Epoch,
    reason: Reason,
    started_at: Millis,
    stage: Stage,
    prepare_sent_at: Option<Millis>,
    replies: BTreeMap<NodeId, Prepared>,
    /// The time of each node's first reply.
    replied_at: BTreeMap<NodeId, Millis>,
    /// The time a candidate first became available.
    candidate_since: Option<Millis>,
}

impl Reason {
    /// Whether the sentinels must revoke the epoch even if the master is reachable.
    fn is_forced(self) -> bool {
        matches!(self, Reason::Forced { .. } | Reason::Takeover { .. })
    }

    /// The successor, if it is chosen in advance.
    fn successor(self) -> Option<NodeId> {
        match self {
            Reason::HandOver { to } | Reason::Takeover { to, .. } => Some(to),
            Reason::Forced { to } => to,
            Reason::Down | Reason::Confirm => None,
        }
    }
}

impl Failover {
    fn new(now: Millis, epoch: Epoch, reason: Reason) -> Self {
        let stage = match reason {
            Reason::Down | Reason::Confirm => Stage::Preparing { not_before: now },
            _ => Stage::Checking { not_before: now, no_op: None },
        };
        Failover {
            epoch,
            reason,
            started_at: now,
            stage,
            prepare_sent_at: None,
            replies: BTreeMap::new(),
            replied_at: BTreeMap::new(),
            candidate_since: None,
        }
    }

    /// The proposal whose outcome is awaited.
    fn proposal(&self) -> Option<ProposalId> {
        match self.stage {
            Stage::Checking { no_op, .. } => no_op,
            Stage::Preparing { .. } => None,
            Stage::Proposed { id, .. } => Some(id),
        }
    }

    /// Ends the check. Timeouts and the wait for the replicas' lease count from the first prepare.
    fn begin_preparing(&mut self, now: Millis) {
        self.started_at = now;
        self.stage = Stage::Preparing { not_before: now };
    }
}

/// State kept only by the leader.
#[derive(Debug)]
pub(super) struct LeaderState {
    failovers: BTreeMap<ShardId, Failover>,
    requests: Vec<FailoverRequest>,
    /// The last request for each shard, to drop the duplicates forwarded by other sentinels.
    last_requests: BTreeMap<ShardId, FailoverRequest>,
    /// When slot moves of shards without a master were last cancelled.
    moves_cancelled_at: Millis,
    disk_handovers: DiskHandovers,
}

/// The nodes that a failover may promote without force.
#[derive(Default)]
struct Candidates {
    replies: Vec<Prepared>,
    /// Whether they qualify only because the whole in-sync set has restarted.
    all_restarted: bool,
}

/// A failover's next action.
enum Decision {
    Wait,
    CheckMajority,
    Commit(Member, PromotionBasis),
    GiveUp,
}

impl LeaderState {
    pub(super) fn new() -> Self {
        LeaderState {
            failovers: BTreeMap::new(),
            requests: Vec::new(),
            last_requests: BTreeMap::new(),
            moves_cancelled_at: Millis(0),
            disk_handovers: DiskHandovers::default(),
        }
    }

    /// Whether a failover of the shard is in progress.
    pub(super) fn is_busy(&self, shard: ShardId) -> bool {
        self.failovers.contains_key(&shard)
    }

    /// Whether any failover is in progress or queued.
    pub(super) fn has_work(&self) -> bool {
        !self.failovers.is_empty() || !self.requests.is_empty()
    }

    /// Queues a request. Returns whether it is new.
    pub(super) fn on_request(&mut self, request: FailoverRequest) -> bool {
        if self.requests.len() >= REQUESTS_MAX || self.requests.contains(&request) {
            return false;
        }
        self.requests.push(request);
        self.last_requests.insert(request.shard, request) != Some(request)
    }

    pub(super) fn on_prepared(&mut self, now: Millis, prepared: Prepared) {
        if let Some(failover) = self.failovers.get_mut(&prepared.shard)
            && prepared.epoch == failover.epoch.next()
        {
            failover.replies.insert(prepared.from.node, prepared);
            failover.replied_at.entry(prepared.from.node).or_insert(now);
        }
    }

    pub(super) fn on_proposed(&mut self, now: Millis, id: ProposalId, outcome: &Outcome) {
        let found = self.failovers.iter_mut().find(|(_, failover)| failover.proposal() == Some(id));
        let Some((&shard, failover)) = found else { return };
        let is_checking = matches!(failover.stage, Stage::Checking { .. });
        match outcome {
            Outcome::Unknown if is_checking => {
                failover.stage = Stage::Checking { not_before: now + RETRY_DELAY, no_op: None };
            }
            _ if is_checking => failover.begin_preparing(now),
            // The topology with the new epoch ends the failover.
            Outcome::Applied => {}
            Outcome::Rejected(_) | Outcome::Unknown if failover.reason == Reason::Confirm => {
                self.failovers.remove(&shard);
            }
            // Entries are conditional, so retrying is safe.
            Outcome::Rejected(_) | Outcome::Unknown => {
                failover.stage = Stage::Preparing { not_before: now + RETRY_DELAY };
            }
        }
    }

    /// Advances all failovers. Returns the epochs that this sentinel must revoke itself.
    pub(super) fn step(
        &mut self,
        now: Millis,
        view: &LeaderView<'_>,
        last_id: &mut u64,
        effects: &mut Vec<SentinelEffect>,
    ) -> Vec<(ShardId, Epoch)> {
        let shards = &view.topology.shards;
        self.failovers
            .retain(|id, failover| shards.get(id).is_some_and(|s| s.epoch == failover.epoch));
        for request in std::mem::take(&mut self.requests) {
            self.begin_requested(now, view, request, effects);
        }
        self.last_requests.retain(|id, _| shards.contains_key(id));
        self.cancel_stuck_moves(now, view, last_id, effects);
        let mut revoke = Vec::new();
        for shard in shards.values() {
            self.begin_if_needed(now, view, shard, effects);
            let Some(failover) = self.failovers.get_mut(&shard.id) else { continue };
            let decision = failover.advance(now, view, shard, effects);
            if failover.reason.is_forced() && !matches!(failover.stage, Stage::Checking { .. }) {
                revoke.push((shard.id, shard.epoch));
            }
            match decision {
                Decision::Wait => {}
                Decision::CheckMajority => {
                    *last_id += 1;
                    let id = ProposalId(*last_id);
                    failover.stage = Stage::Checking { not_before: now, no_op: Some(id) };
                    effects.push(SentinelEffect::Propose(id, Entry::no_op()));
                }
                Decision::GiveUp => {
                    self.failovers.remove(&shard.id);
                }
                Decision::Commit(to, basis) => {
                    *last_id += 1;
                    let id = ProposalId(*last_id);
                    failover.stage = Stage::Proposed { id, at: now };
                    failover.commit(id, view, shard, to, basis, effects);
                }
            }
        }
        revoke
    }

    /// Cancels the moves of shards stuck in failover. A new epoch would cancel them, but a shard
    /// without a successor never reaches a new epoch.
    fn cancel_stuck_moves(
        &mut self,
        now: Millis,
        view: &LeaderView<'_>,
        last_id: &mut u64,
        effects: &mut Vec<SentinelEffect>,
    ) {
        if now.since(self.moves_cancelled_at) < PROPOSAL_TIMEOUT {
            return;
        }
        let is_stuck = |shard| {
            self.failovers.get(shard).is_some_and(|failover: &Failover| {
                now.since(failover.started_at) > STUCK_MOVE_TIMEOUT
            })
        };
        for (&id, slot_move) in &view.topology.moves.running {
            if is_stuck(&slot_move.source) || is_stuck(&slot_move.target) {
                *last_id += 1;
                effects
                    .push(SentinelEffect::Propose(ProposalId(*last_id), Entry::CancelMove { id }));
                self.moves_cancelled_at = now;
            }
        }
    }

    /// Starts an automatic failover if the master is down or its disk is unhealthy. If it is alive
    /// but its epoch was revoked or a newer one promised, starts confirming it in the next epoch
    /// (rule 7).
    fn begin_if_needed(
        &mut self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
        effects: &mut Vec<SentinelEffect>,
    ) {
        if self.failovers.contains_key(&shard.id) {
            return;
        }
        if view.is_down(shard) {
            publish_failover_start(effects, shard);
            self.failovers.insert(shard.id, Failover::new(now, shard.epoch, Reason::Down));
        } else if must_end_epoch(now, view, shard) && view.is_reachable(now, shard.master) {
            self.failovers.insert(shard.id, Failover::new(now, shard.epoch, Reason::Confirm));
        } else if let Some(to) = self.disk_handovers.begin(now, view, shard) {
            publish_failover_start(effects, shard);
            let reason = Reason::HandOver { to };
            self.failovers.insert(shard.id, Failover::new(now, shard.epoch, reason));
        }
    }

    fn begin_requested(
        &mut self,
        now: Millis,
        view: &LeaderView<'_>,
        request: FailoverRequest,
        effects: &mut Vec<SentinelEffect>,
    ) {
        let Some(shard) = view.topology.shards.get(&request.shard) else { return };
        if shard.epoch != request.epoch {
            return;
        }
        let running = self.failovers.get(&shard.id).map(|failover| failover.reason);
        if let Some(to) = forced_takeover_target(view, shard, request) {
            // A takeover replaces a failover that finds no successor.
            let accepts_split_brain = request.mode == FailoverMode::UnfencedTakeover;
            let unaccepted = Reason::Takeover { to, accepts_split_brain: false };
            let is_replaced = |it| it == Reason::Down || (accepts_split_brain && it == unaccepted);
            if running.is_none_or(is_replaced) {
                publish_failover_start(effects, shard);
                let reason = Reason::Takeover { to, accepts_split_brain };
                self.failovers.insert(shard.id, Failover::new(now, shard.epoch, reason));
            }
            return;
        }
        if running.is_some() {
            return;
        }
        let to = request.to.or_else(|| best_replica(now, view, shard));
        let eligible = to.and_then(|to| view.member_of(to)).filter(|member| {
            member.node != shard.master.node && shard.in_sync.members.contains(member)
        });
        let Some(member) = eligible else {
            let channel = "-failover-abort-no-good-slave";
            publish(effects, channel, shard.master.node);
            return;
        };
        let consent =
            request.mode == FailoverMode::HandOver && view.is_reachable(now, shard.master);
        let reason = if consent {
            Reason::HandOver { to: member.node }
        } else {
            Reason::Forced { to: request.to.map(|_| member.node) }
        };
        publish_failover_start(effects, shard);
        self.failovers.insert(shard.id, Failover::new(now, shard.epoch, reason));
    }
}

/// Returns the target of a `TAKEOVER` request, if it needs a forced promotion.
fn forced_takeover_target(
    view: &LeaderView<'_>,
    shard: &Shard,
    request: FailoverRequest,
) -> Option<NodeId> {
    let member = view.member_of(request.to?)?;
    let is_eligible = shard.in_sync.members.contains(&member) && view.priority(member.node) > 0;
    let needs_force =
        !is_eligible && member != shard.master && shard.members.contains(&member.node);
    (request.mode.is_takeover() && needs_force).then_some(member.node)
}

/// Whether the epoch must end even if its master is alive: a sentinel that can reach the master has
/// revoked the epoch, or a reachable member has promised a newer epoch.
///
/// Neither can be taken back (rules 1 and 7). Without a new epoch, that sentinel would never grant
/// a lease again, and that member would stay halted.
fn must_end_epoch(now: Millis, view: &LeaderView<'_>, shard: &Shard) -> bool {
    if planted(Plant::PrepareNeverResolved) {
        return false;
    }
    let promised = |node: &NodeId| {
        let Some(member) = view.member_of(*node).filter(|member| view.is_reachable(now, *member))
        else {
            return false;
        };
        let beat = view.nodes.get(&member.node).and_then(|watched| watched.heartbeat.as_ref());
        beat.is_some_and(|beat| beat.shard == Some(shard.id) && beat.promised > shard.epoch)
    };
    view.count_votes(shard, |vote| vote.hears) > 0 || shard.members.iter().any(promised)
}

/// The best reachable in-sync replica, by its last heartbeat. While the master is alive, only
/// replicas whose link is up qualify. Those with a healthy disk come first.
pub(super) fn best_replica(now: Millis, view: &LeaderView<'_>, shard: &Shard) -> Option<NodeId> {
    let master_reachable = view.is_reachable(now, shard.master);
    let position_of = |member: &&Member| {
        let beat = view.nodes.get(&member.node).and_then(|watched| watched.heartbeat.as_ref());
        beat.filter(|beat| beat.link == LinkState::Up || !master_reachable).map(|beat| beat.history)
    };
    let eligible = |member: &&Member| {
        member.node != shard.master.node
            && view.is_reachable(now, **member)
            && view.priority(member.node) > 0
            && position_of(member).is_some()
    };
    shard
        .in_sync
        .members
        .iter()
        .filter(eligible)
        .max_by_key(|member| {
            let priority = std::cmp::Reverse(view.priority(member.node));
            (view.has_healthy_disk(member.node), position_of(member), priority)
        })
        .map(|member| member.node)
}

impl Failover {
    fn advance(
        &mut self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
        effects: &mut Vec<SentinelEffect>,
    ) -> Decision {
        let not_before = match self.stage {
            // A master that is down has nothing to lose.
            Stage::Checking { .. } if view.is_down(shard) => {
                self.begin_preparing(now);
                now
            }
            Stage::Checking { not_before, no_op } => {
                return self.check(now, view, shard, no_op.is_none() && now >= not_before, effects);
            }
            Stage::Proposed { at, .. } if now.since(at) < PROPOSAL_TIMEOUT => {
                return Decision::Wait;
            }
            Stage::Proposed { .. } => now,
            Stage::Preparing { not_before } => not_before,
        };
        self.stage = Stage::Preparing { not_before };
        if now < not_before {
            return Decision::Wait;
        }
        let down = view.is_down(shard);
        let master_reachable = view.is_reachable(now, shard.master);
        let confirmed = Decision::Commit(shard.master, PromotionBasis::Confirmed);
        match self.reason {
            Reason::Confirm if master_reachable && !down => return confirmed,
            Reason::Confirm => return Decision::GiveUp,
            // The master recovered before a promotion.
            Reason::Down if !down && master_reachable => return confirmed,
            Reason::Down => {}
            Reason::HandOver { .. } if down => self.reason = Reason::Down,
            Reason::HandOver { to } => {
                return self.hand_over(now, view, shard, to, effects);
            }
            Reason::Forced { .. } | Reason::Takeover { .. }
                if now.since(self.started_at) > FORCE_TIMEOUT =>
            {
                if self.fence(now, view, shard).is_none() {
                    publish(effects, "-failover-abort-split-brain", shard.master.node);
                }
                return Decision::GiveUp;
            }
            Reason::Forced { .. } | Reason::Takeover { .. } => {}
        }
        self.prepare_all(now, view, shard, effects);
        self.choose(now, view, shard)
    }

    /// Verifies that the failover can finish before it stops a working master, which only a
    /// committed epoch lets serve again (rule 7). A leader that has lost its majority does not know
    /// it, so it must commit an entry first.
    fn check(
        &self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
        may_propose: bool,
        effects: &mut Vec<SentinelEffect>,
    ) -> Decision {
        let has_successor = self.reason.successor().is_none_or(|to| {
            view.member_of(to).is_some_and(|member| view.is_reachable(now, member))
        });
        if now.since(self.started_at) > HANDOVER_TIMEOUT {
            let channel = if has_successor {
                "-failover-abort-not-elected"
            } else {
                "-failover-abort-no-good-slave"
            };
            publish(effects, channel, shard.master.node);
            return Decision::GiveUp;
        }
        if has_successor && may_propose { Decision::CheckMajority } else { Decision::Wait }
    }

    /// Whether it is time to resend the prepare to members that have not replied.
    fn prepare_due(&mut self, now: Millis, view: &LeaderView<'_>) -> bool {
        let due =
            self.prepare_sent_at.is_none_or(|at| now.since(at) >= view.topology.timing.heartbeat);
        if due {
            self.prepare_sent_at = Some(now);
        }
        due
    }

    fn prepare_effect(
        &self,
        node: NodeId,
        catch_up: Option<ReplOffset>,
        shard: &Shard,
    ) -> SentinelEffect {
        let prepare = Prepare { shard: shard.id, epoch: self.epoch.next(), catch_up };
        SentinelEffect::ToNode(node, ToNode::Prepare(prepare))
    }

    fn prepare_all(
        &mut self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
        effects: &mut Vec<SentinelEffect>,
    ) {
        if !self.prepare_due(now, view) {
            return;
        }
        if self.reason.is_forced() {
            let revoke = PeerMessage::Revoke { shard: shard.id, epoch: shard.epoch };
            let others = view.voters.iter().filter(|&&peer| peer != view.me);
            effects.extend(others.map(|&peer| SentinelEffect::ToPeer(peer, revoke.clone())));
        }
        for &node in &shard.members {
            let reply = self.replies.get(&node).map(|reply| reply.from);
            if reply.is_none() || reply != view.member_of(node) {
                effects.push(self.prepare_effect(node, None, shard));
            }
        }
    }

    /// Manual failover: the master consents and reports its offset, the successor catches up and
    /// promises, and the log decides. Consent is final: on failure the old master is confirmed in
    /// the next epoch, never in the old one (rule 7).
    fn hand_over(
        &mut self,
        now: Millis,
        view: &LeaderView<'_>,
        shard: &Shard,
        to: NodeId,
        effects: &mut Vec<SentinelEffect>,
    ) -> Decision {
        // Rule 4: only replies from the current incarnations count.
        let consent =
            self.replies.get(&shard.master.node).filter(|p| p.from == shard.master).copied();
        let successor =
            self.replies.get(&to).copied().filter(|p| view.member_of(to) == Some(p.from));
        if let (Some(consent), Some(successor)) = (consent, successor) {
            // The master halted and gave up its lease before it replied. Its offset is thus final,
            // and a successor that has reached it loses nothing and need not wait.
            let caught_up = successor.history >= consent.history;
            let is_in_sync = shard.in_sync.members.contains(&successor.from);
            return if caught_up && is_in_sync {
                Decision::Commit(successor.from, PromotionBasis::Consent)
            } else {
                Decision::Commit(shard.master, PromotionBasis::Confirmed)
            };
        }
        if now.since(self.started_at) > HANDOVER_TIMEOUT {
            if !view.is_reachable(now, shard.master) {
                return Decision::Wait;
            }
            if consent.is_none() && !view.has_healthy_disk(shard.master.node) {
                // The master may be stuck on its disk, and would not serve in a new epoch either.
                *self = Failover::new(now, self.epoch, Reason::Forced { to: Some(to) });
                return Decision::Wait;
            }
            let channel = "-failover-abort-slave-timeout";
            publish(effects, channel, shard.master.node);
            return Decision::Commit(shard.master, PromotionBasis::Confirmed);
        }
        let first = self.prepare_sent_at.is_none();
        if consent.is_some() && self.candidate_since.is_none() {
            // Send the successor's prepare immediately after the consent.
            self.candidate_since = Some(now);
            self.prepare_sent_at = None;
        }
        if self.prepare_due(now, view) {
            effects.push(match consent {
                None => self.prepare_effect(shard.master.node, None, shard),
                Some(consent) => self.prepare_effect(to, Some(consent.history.offset), shard),
            });
            if first {
                publish(effects, "+selected-slave", to);
            }
        }
        Decision::Wait
    }

    /// The replies from the registered incarnations of the shard's members.
    fn valid_replies<'a>(
        &'a self,
        view: &'a LeaderView<'_>,
        shard: &'a Shard,
    ) -> impl Iterator<Item = &'a Prepared> + 'a {
        self.replies.values().filter(move |reply| {
            shard.members.contains(&reply.from.node)
                && view.member_of(reply.from.node) == Some(reply.from)
        })
    }

    /// Selects the new master and the basis for its promotion, or waits until that is safe.
    fn choose(&mut self, now: Millis, view: &LeaderView<'_>, shard: &Shard) -> Decision {
        let lease_expired = acks_expired(view, shard);
        let Candidates { replies: candidates, all_restarted } = self.candidates(view, shard);
        if candidates.is_empty() || matches!(self.reason, Reason::Takeover { .. }) {
            return self.choose_forced(now, view, shard);
        }
        let since = *self.candidate_since.get_or_insert(now);
        // Any candidate is safe. Waiting for the others only loses fewer unreplicated writes.
        if !self.all_replied(now, view, shard) && now.since(since) < REPLIES_TIMEOUT {
            return Decision::Wait;
        }
        let best = self.best_candidate(view, shard, &candidates);
        // The same incarnation continues, so there is no other master's lease to wait for.
        if best.from == shard.master || plant_confirms_by_offset(view, shard, &best) {
            return Decision::Commit(best.from, PromotionBasis::Confirmed);
        }
        // No master serves in this phase, and the log rejects the entry if the phase has ended.
        if shard.phase == Phase::New {
            return Decision::Commit(best.from, PromotionBasis::NeverServed);
        }
        // The fast path needs a witness for each source of the lease: a majority of sentinels, and
        // the candidate. Each of those sentinels has proof that the master's process has ended,
        // which no proxy can give (rule 10).
        let master_exited = view.count_votes(shard, |vote| vote.gone) >= view.majority()
            && !view.topology.timing.fencing_strict
            && saw_master_exit(view, &best, self.epoch);
        if master_exited && !all_restarted {
            return Decision::Commit(best.from, PromotionBasis::Gone);
        }
        // Rule 2: a silent master may still be serving. This outwaits its lease from the sentinels.
        // The candidate outwaits the one from the replicas itself (rule 6).
        if !lease_expired {
            return Decision::Wait;
        }
        let basis =
            if all_restarted { PromotionBasis::AllRestarted } else { PromotionBasis::RanOut };
        Decision::Commit(best.from, basis)
    }

    /// Whether every reachable member has replied. An objectively down master is waited for only if
    /// it may be reconnecting, since replacing it would lose writes.
    fn all_replied(&self, now: Millis, view: &LeaderView<'_>, shard: &Shard) -> bool {
        if view.may_be_reconnecting(shard) {
            return false;
        }
        let down = view.is_down(shard).then_some(shard.master);
        shard.members.iter().all(|&node| {
            if down.is_some_and(|master| view.member_of(node) == Some(master)) {
                return true;
            }
            let Some(member) = view.member_of(node) else { return true };
            !view.is_reachable(now, member)
                || self.replies.get(&node).is_some_and(|reply| reply.from == member)
        })
    }

    /// Returns the in-sync members that have not restarted (rule 4). If all have restarted and
    /// replied, returns every node that replied: a replica that was not yet in sync may have more
    /// data than the in-sync members recovered from disk.
    fn candidates(&self, view: &LeaderView<'_>, shard: &Shard) -> Candidates {
        let is_electable =
            |reply: &&Prepared| view.priority(reply.from.node) > 0 || reply.from == shard.master;
        if shard.phase == Phase::New {
            let replies = self.valid_replies(view, shard).filter(is_electable).copied().collect();
            return Candidates { replies, all_restarted: false };
        }
        let in_sync = &shard.in_sync.members;
        let mut unrestarted: Vec<Prepared> = self
            .valid_replies(view, shard)
            .filter(|reply| {
                is_candidate(in_sync, reply.from) || plant_confirms_by_offset(view, shard, reply)
            })
            .filter(is_electable)
            .copied()
            .collect();
        // A master that a majority of sentinels cannot reach would soon be voted down again.
        if view.is_down(shard) && unrestarted.iter().any(|reply| reply.from != shard.master) {
            unrestarted.retain(|reply| reply.from != shard.master);
        }
        if !unrestarted.is_empty() {
            return Candidates { replies: unrestarted, all_restarted: false };
        }
        let replies: Vec<Prepared> = self
            .valid_replies(view, shard)
            .filter(|reply| {
                is_electable(reply) || in_sync.iter().any(|member| member.node == reply.from.node)
            })
            .copied()
            .collect();
        let all_restarted = in_sync.iter().all(|member| {
            replies
                .iter()
                .any(|a| a.from.node == member.node && a.from.incarnation > member.incarnation)
        });
        // A member that has not replied may be the only one with the last writes.
        if !all_restarted {
            return Candidates::default();
        }
        // An in-sync member with an unknown offset still has more data than an out-of-sync replica.
        let is_member =
            |reply: &Prepared| in_sync.iter().any(|member| member.node == reply.from.node);
        let unknown = replies
            .iter()
            .filter(|reply| is_member(reply) && reply.history.offset == UNKNOWN_OFFSET);
        let newest =
            unknown.map(|reply| reply.history.epoch).max().filter(|epoch| *epoch > Epoch(0));
        let may_win = |reply: &Prepared| {
            is_member(reply) || newest.is_none_or(|epoch| reply.history.epoch > epoch)
        };
        Candidates { replies: replies.into_iter().filter(may_win).collect(), all_restarted: true }
    }

    /// Ranks candidates by last epoch and offset (rule 5). Ties go to a healthy disk, then to the
    /// old master, then by priority, then to the old master's zone. A node with more data and an
    /// unhealthy disk wins, and then hands over without losing those writes.
    fn best_candidate(
        &self,
        view: &LeaderView<'_>,
        shard: &Shard,
        candidates: &[Prepared],
    ) -> Prepared {
        if let Reason::Forced { to: Some(to) } = self.reason
            && let Some(wanted) = candidates.iter().find(|reply| reply.from.node == to)
        {
            return *wanted;
        }
        let zone = |node: NodeId| view.topology.nodes.get(&node).map(|node| node.zone.as_str());
        let rank = |reply: &&Prepared| {
            let node = reply.from.node;
            let priority = std::cmp::Reverse(view.priority(node));
            let old_master = node == shard.master.node;
            let same_zone = zone(node) == zone(shard.master.node);
            (
                comparison_key(reply.history),
                view.has_healthy_disk(node),
                old_master,
                priority,
                same_zone,
                std::cmp::Reverse(node),
            )
        };
        *candidates.iter().max_by_key(rank).expect("at least one candidate")
    }

    fn commit(
        &self,
        id: ProposalId,
        view: &LeaderView<'_>,
        shard: &Shard,
        to: Member,
        basis: PromotionBasis,
        effects: &mut Vec<SentinelEffect>,
    ) {
        if to.node != shard.master.node {
            if !matches!(self.reason, Reason::HandOver { .. }) {
                publish(effects, "+selected-slave", to.node);
            }
            publish(effects, "+promoted-slave", to.node);
        }
        let divergence = self.divergence(view, shard, to, basis);
        let entry =
            Entry::Promote { shard: shard.id, epoch: self.epoch, to, basis, cut: divergence };
        effects.push(SentinelEffect::Propose(id, entry));
    }

    /// Returns the range of the old master's log that the new master lacks. Exact if the old master
    /// has replied that it halted; otherwise a lower bound from its last heartbeat and the other
    /// replicas' offsets.
    fn divergence(
        &self,
        view: &LeaderView<'_>,
        shard: &Shard,
        to: Member,
        basis: PromotionBasis,
    ) -> Option<DivergencePoint> {
        if to == shard.master || basis == PromotionBasis::NeverServed {
            return None;
        }
        let new = self.replies.get(&to.node).filter(|reply| reply.from == to)?;
        let taken = shard.common_offset(new.history.epoch, new.history.offset);
        let old = self.replies.get(&shard.master.node).filter(|old| old.from == shard.master);
        if let Some(old) = old.filter(|old| old.was_master) {
            return Some(DivergencePoint {
                taken,
                end: old.history.offset.max(taken),
                exact: true,
            });
        }
        if new.history.epoch > Epoch(0) && new.history.offset == UNKNOWN_OFFSET {
            return Some(DivergencePoint { taken, end: taken, exact: false });
        }
        let last_reported =
            view.master_offsets.get(&shard.id).filter(|(epoch, _)| *epoch == shard.epoch);
        let same_epoch = self.replies.values().filter(|reply| reply.history.epoch == shard.epoch);
        let end = same_epoch
            .map(|reply| reply.history.offset)
            .chain(last_reported.map(|(_, offset)| *offset))
            .fold(taken, ReplOffset::max);
        Some(DivergencePoint { taken, end, exact: false })
    }
}

/// Rule 2: whether a majority's acknowledgements to the master have expired.
///
/// Those sentinels have revoked the epoch for good, and every majority includes one of them. The
/// master can therefore neither hold nor regain a lease from the sentinels.
fn acks_expired(view: &LeaderView<'_>, shard: &Shard) -> bool {
    view.count_votes(shard, |vote| vote.ack_left == Millis(0)) >= view.majority()
        || planted(Plant::NoLeaseWait)
}

/// Rule 5: the epoch of the last entry takes precedence over the offset. A longer log of an older
/// epoch ends in writes that a failover has discarded, and lacks those acknowledged since.
fn comparison_key(position: ReplPosition) -> ReplPosition {
    if planted(Plant::HighestOffsetWins) {
        ReplPosition { epoch: Epoch(0), ..position }
    } else {
        position
    }
}

/// Rule 4: membership is per incarnation.
fn is_candidate(in_sync: &BTreeSet<Member>, candidate: Member) -> bool {
    in_sync.contains(&candidate)
        || planted(Plant::PromotesAnyReplica)
        || (planted(Plant::IgnoresIncarnation)
            && in_sync.iter().any(|member| member.node == candidate.node))
}

/// Planted bug: confirms a restarted master if it has the highest offset last reported by any other
/// member.
fn plant_confirms_by_offset(view: &LeaderView<'_>, shard: &Shard, reply: &Prepared) -> bool {
    let last_offset = |node: &NodeId| {
        let watched = view.nodes.get(node).filter(|_| *node != reply.from.node);
        watched.and_then(|watched| watched.heartbeat.as_ref()).map(|beat| beat.history.offset)
    };
    planted(Plant::ConfirmedByOffset)
        && reply.from.node == shard.master.node
        && reply.from != shard.master
        && Some(reply.history.offset) >= shard.members.iter().filter_map(last_offset).max()
}

/// Whether the candidate also saw the master's process exit.
fn saw_master_exit(view: &LeaderView<'_>, best: &Prepared, epoch: Epoch) -> bool {
    let beat = view.nodes.get(&best.from.node).and_then(|watched| watched.heartbeat.as_ref());
    best.master_gone
        || beat.is_some_and(|beat| {
            beat.from == best.from && beat.link == LinkState::Gone && beat.promised == epoch.next()
        })
}
