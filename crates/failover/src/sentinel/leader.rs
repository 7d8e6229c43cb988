//! Failover coordination on the Raft leader.
//!
//! A failover needs no durable state of its own: sentinels resend votes, nodes persist promises,
//! and the outcome is a log entry. A new leader starts over.

use std::collections::{BTreeMap, BTreeSet};

use slotward_topology::{Cut, Features, Member, Phase, Shard, ShardId, Topology};
use slotward_types::{Epoch, Millis, NodeId, ReplOffset};

use super::announce::{instance, publish, publish_master};
use super::watch::Watched;
use super::{Reached, SentinelEffect};
use crate::entry::{Basis, Entry};
use crate::message::{
    FailoverMode, FailoverRequest, History, LinkState, PeerMessage, Prepare, Prepared, SentinelId,
    ToNode, Vote,
};
use crate::node::{Outcome, ProposalId};
use crate::plant::{Plant, planted};

/// Time to wait for replies from other reachable members once there is a candidate.
const ANSWERS_WAIT: Millis = Millis(500);
/// Timeout of a manual failover, after which the old master is confirmed.
const HAND_OVER_WAIT: Millis = Millis(5_000);
/// Timeout of a forced failover.
const FORCE_WAIT: Millis = Millis(10_000);
/// Timeout for a proposal's outcome.
const OUTCOME_WAIT: Millis = Millis(2_000);
/// Maximum time that a shard may lack a master before its slot moves are cancelled.
const MOVE_WAIT: Millis = Millis(5_000);
/// Maximum number of queued failover requests.
const REQUESTS_MAX: usize = 64;

/// The inputs to the leader's decisions.
pub(super) struct Picture<'a> {
    pub(super) me: SentinelId,
    pub(super) topology: &'a Topology,
    pub(super) nodes: &'a BTreeMap<NodeId, Watched>,
    pub(super) votes: &'a BTreeMap<ShardId, BTreeMap<SentinelId, Vote>>,
    pub(super) voters: &'a BTreeSet<SentinelId>,
    /// The last reported epoch and offset of each shard's master.
    pub(super) reached: &'a Reached,
    /// The features supported by all sentinels.
    pub(super) features: Features,
}

impl Picture<'_> {
    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Counts the votes that revoke the shard's epoch and match `predicate`.
    fn count(&self, shard: &Shard, says: impl Fn(&Vote) -> bool) -> usize {
        let votes = self.votes.get(&shard.id).into_iter().flatten();
        votes
            .filter(|(from, vote)| {
                self.voters.contains(from) && vote.epoch == shard.epoch && says(vote)
            })
            .count()
    }

    /// Objectively down: a majority revoked the epoch and cannot reach the master.
    fn is_down(&self, shard: &Shard) -> bool {
        self.count(shard, |vote| !vote.hears) >= self.majority()
    }

    /// Whether this incarnation of the node is reachable from this sentinel.
    fn hears(&self, now: Millis, member: Member) -> bool {
        let timing = &self.topology.timing;
        self.nodes.get(&member.node).is_some_and(|node| node.hears_member(now, member, timing))
    }

    /// The node's registered incarnation.
    fn run_of(&self, node: NodeId) -> Option<Member> {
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
        !self.hears(now, old.member())
            && self.topology.nodes.values().any(|new| {
                (&new.host, new.port) == (&old.host, old.port)
                    && self.hears(now, new.member())
                    && is_empty(&new.id)
            })
    }

    fn priority(&self, node: NodeId) -> u32 {
        self.topology.nodes.get(&node).map_or(0, |node| node.priority)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Why {
    /// The master is objectively down.
    Down,
    /// A manual failover with the master's consent.
    HandOver { to: NodeId },
    /// A manual failover without the master's consent.
    Forced { to: Option<NodeId> },
    /// An operator has named a member that is outside the in-sync set, or has priority 0.
    Takeover { to: NodeId },
    /// The same master continues: its epoch was revoked, or a newer one was promised (rule 7).
    Confirm,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Asking { not_before: Millis },
    Proposed { id: ProposalId, at: Millis },
}

#[derive(Debug)]
struct Failover {
    /// The outgoing epoch.
    epoch: Epoch,
    why: Why,
    began: Millis,
    stage: Stage,
    asked: Option<Millis>,
    answers: BTreeMap<NodeId, Prepared>,
    /// The time a candidate first became available.
    candidate_since: Option<Millis>,
}

impl Why {
    /// Whether the sentinels must revoke the epoch even if the master is reachable.
    fn is_forced(self) -> bool {
        matches!(self, Why::Forced { .. } | Why::Takeover { .. })
    }
}

impl Failover {
    fn new(now: Millis, epoch: Epoch, why: Why) -> Self {
        Failover {
            epoch,
            why,
            began: now,
            stage: Stage::Asking { not_before: now },
            asked: None,
            answers: BTreeMap::new(),
            candidate_since: None,
        }
    }
}

/// State kept only by the leader.
#[derive(Debug)]
pub(super) struct Leading {
    failovers: BTreeMap<ShardId, Failover>,
    requests: Vec<FailoverRequest>,
    /// The last request for each shard. It arrives once through every sentinel.
    last_requests: BTreeMap<ShardId, FailoverRequest>,
    /// When slot moves of shards without a master were last cancelled.
    cancelled_at: Millis,
}

/// A failover's next action.
enum Decision {
    Wait,
    Commit(Member, Basis),
    GiveUp,
}

impl Leading {
    pub(super) fn new() -> Self {
        Leading {
            failovers: BTreeMap::new(),
            requests: Vec::new(),
            last_requests: BTreeMap::new(),
            cancelled_at: Millis(0),
        }
    }

    /// Whether a failover of the shard is in progress.
    pub(super) fn is_busy(&self, shard: ShardId) -> bool {
        self.failovers.contains_key(&shard)
    }

    /// Whether any failover is in progress or queued.
    pub(super) fn is_at_work(&self) -> bool {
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

    pub(super) fn on_prepared(&mut self, prepared: Prepared) {
        if let Some(failover) = self.failovers.get_mut(&prepared.shard)
            && prepared.epoch == failover.epoch.next()
        {
            failover.answers.insert(prepared.from.node, prepared);
        }
    }

    pub(super) fn on_proposed(&mut self, now: Millis, id: ProposalId, outcome: &Outcome) {
        let found = self.failovers.iter_mut().find(
            |(_, failover)| matches!(failover.stage, Stage::Proposed { id: known, .. } if known == id),
        );
        let Some((&shard, failover)) = found else { return };
        match outcome {
            // The topology with the new epoch ends the failover.
            Outcome::Applied => {}
            Outcome::Rejected(_) | Outcome::Unknown if failover.why == Why::Confirm => {
                self.failovers.remove(&shard);
            }
            // Entries are conditional, so retrying is safe.
            Outcome::Rejected(_) | Outcome::Unknown => {
                failover.stage = Stage::Asking { not_before: now + Millis(50) };
            }
        }
    }

    /// Advances all failovers. Returns the epochs that this sentinel must revoke itself.
    pub(super) fn step(
        &mut self,
        now: Millis,
        picture: &Picture<'_>,
        ids: &mut u64,
        effects: &mut Vec<SentinelEffect>,
    ) -> Vec<(ShardId, Epoch)> {
        let shards = &picture.topology.shards;
        self.failovers
            .retain(|id, failover| shards.get(id).is_some_and(|s| s.epoch == failover.epoch));
        for request in std::mem::take(&mut self.requests) {
            self.begin_requested(now, picture, request, effects);
        }
        self.last_requests.retain(|id, _| shards.contains_key(id));
        self.cancel_stuck_moves(now, picture, ids, effects);
        let mut revoke = Vec::new();
        for shard in shards.values() {
            self.begin_needed(now, picture, shard, effects);
            let Some(failover) = self.failovers.get_mut(&shard.id) else { continue };
            if failover.why.is_forced() {
                revoke.push((shard.id, shard.epoch));
            }
            match failover.advance(now, picture, shard, effects) {
                Decision::Wait => {}
                Decision::GiveUp => {
                    self.failovers.remove(&shard.id);
                }
                Decision::Commit(to, basis) => {
                    *ids += 1;
                    failover.commit(now, ProposalId(*ids), picture, shard, (to, basis), effects);
                }
            }
        }
        revoke
    }

    /// Cancels the moves of shards stuck in failover. A new epoch would cancel them, but a shard
    /// without a successor never gets one.
    fn cancel_stuck_moves(
        &mut self,
        now: Millis,
        picture: &Picture<'_>,
        ids: &mut u64,
        effects: &mut Vec<SentinelEffect>,
    ) {
        if now.since(self.cancelled_at) < OUTCOME_WAIT {
            return;
        }
        let is_stuck = |shard| {
            self.failovers
                .get(shard)
                .is_some_and(|failover: &Failover| now.since(failover.began) > MOVE_WAIT)
        };
        for (&id, begun) in &picture.topology.moves.running {
            if is_stuck(&begun.source) || is_stuck(&begun.target) {
                *ids += 1;
                effects.push(SentinelEffect::Propose(ProposalId(*ids), Entry::CancelMove { id }));
                self.cancelled_at = now;
            }
        }
    }

    /// Starts an automatic failover if the master is down. If it is alive but its epoch was revoked
    /// or a newer one promised, starts confirming it in the next epoch (rule 7).
    fn begin_needed(
        &mut self,
        now: Millis,
        picture: &Picture<'_>,
        shard: &Shard,
        effects: &mut Vec<SentinelEffect>,
    ) {
        if self.failovers.contains_key(&shard.id) {
            return;
        }
        if picture.is_down(shard) {
            publish_master(effects, "+try-failover", picture.topology, shard, "");
            self.failovers.insert(shard.id, Failover::new(now, shard.epoch, Why::Down));
        } else if epoch_is_over(now, picture, shard) && picture.hears(now, shard.master) {
            self.failovers.insert(shard.id, Failover::new(now, shard.epoch, Why::Confirm));
        }
    }

    fn begin_requested(
        &mut self,
        now: Millis,
        picture: &Picture<'_>,
        request: FailoverRequest,
        effects: &mut Vec<SentinelEffect>,
    ) {
        let Some(shard) = picture.topology.shards.get(&request.shard) else { return };
        if shard.epoch != request.epoch {
            return;
        }
        let running = self.failovers.get(&shard.id).map(|failover| failover.why);
        if let Some(to) = outside_the_set(picture, shard, request) {
            // A takeover replaces a failover that finds no successor.
            if running.is_none_or(|why| why == Why::Down) {
                publish_master(effects, "+try-failover", picture.topology, shard, "");
                self.failovers
                    .insert(shard.id, Failover::new(now, shard.epoch, Why::Takeover { to }));
            }
            return;
        }
        if running.is_some() {
            return;
        }
        let to = request.to.or_else(|| best_follower(now, picture, shard));
        let fit = to
            .and_then(|to| picture.run_of(to))
            .filter(|run| run.node != shard.master.node && shard.in_sync.members.contains(run));
        let Some(run) = fit else {
            let channel = "-failover-abort-no-good-slave";
            publish_master(effects, channel, picture.topology, shard, "");
            return;
        };
        let consent = request.mode == FailoverMode::HandOver && picture.hears(now, shard.master);
        let why = if consent {
            Why::HandOver { to: run.node }
        } else {
            Why::Forced { to: request.to.map(|_| run.node) }
        };
        publish_master(effects, "+try-failover", picture.topology, shard, "");
        self.failovers.insert(shard.id, Failover::new(now, shard.epoch, why));
    }
}

/// The member that a takeover names, if only a forced promotion can make it master.
fn outside_the_set(
    picture: &Picture<'_>,
    shard: &Shard,
    request: FailoverRequest,
) -> Option<NodeId> {
    let run = picture.run_of(request.to?)?;
    let is_eligible = shard.in_sync.members.contains(&run) && picture.priority(run.node) > 0;
    let is_outside = !is_eligible && run != shard.master && shard.members.contains(&run.node);
    let is_possible = picture.features.includes(Features::FORCED_PROMOTION);
    (request.mode == FailoverMode::Takeover && is_outside && is_possible).then_some(run.node)
}

/// Whether the epoch must end even if its master is alive: a sentinel that can reach the master has
/// revoked it, or a reachable member has promised a newer one.
fn epoch_is_over(now: Millis, picture: &Picture<'_>, shard: &Shard) -> bool {
    if planted(Plant::PreparedForEver) {
        return false;
    }
    let promised = |node: &NodeId| {
        let Some(run) = picture.run_of(*node).filter(|run| picture.hears(now, *run)) else {
            return false;
        };
        let beat = picture.nodes.get(&run.node).and_then(|watched| watched.heartbeat.as_ref());
        beat.is_some_and(|beat| beat.shard == Some(shard.id) && beat.promised > shard.epoch)
    };
    picture.count(shard, |vote| vote.hears) > 0 || shard.members.iter().any(promised)
}

/// The best reachable in-sync replica, by its last heartbeat. While the master is alive, only
/// replicas whose link is up qualify.
fn best_follower(now: Millis, picture: &Picture<'_>, shard: &Shard) -> Option<NodeId> {
    let master_heard = picture.hears(now, shard.master);
    let history = |run: &&Member| {
        let beat = picture.nodes.get(&run.node).and_then(|watched| watched.heartbeat.as_ref());
        beat.filter(|beat| beat.link == LinkState::Up || !master_heard).map(|beat| beat.history)
    };
    let fit = |run: &&Member| {
        run.node != shard.master.node
            && picture.hears(now, **run)
            && picture.priority(run.node) > 0
            && history(run).is_some()
    };
    shard
        .in_sync
        .members
        .iter()
        .filter(fit)
        .max_by_key(|run| (history(run), std::cmp::Reverse(picture.priority(run.node))))
        .map(|run| run.node)
}

impl Failover {
    fn advance(
        &mut self,
        now: Millis,
        picture: &Picture<'_>,
        shard: &Shard,
        effects: &mut Vec<SentinelEffect>,
    ) -> Decision {
        let not_before = match self.stage {
            Stage::Proposed { at, .. } if now.since(at) < OUTCOME_WAIT => return Decision::Wait,
            Stage::Proposed { .. } => now,
            Stage::Asking { not_before } => not_before,
        };
        self.stage = Stage::Asking { not_before };
        if now < not_before {
            return Decision::Wait;
        }
        let down = picture.is_down(shard);
        let master_heard = picture.hears(now, shard.master);
        let confirmed = Decision::Commit(shard.master, Basis::Confirmed);
        match self.why {
            Why::Confirm if master_heard && !down => return confirmed,
            Why::Confirm => return Decision::GiveUp,
            // The master recovered before a promotion.
            Why::Down if !down && master_heard => return confirmed,
            Why::Down => {}
            Why::HandOver { .. } if down => self.why = Why::Down,
            Why::HandOver { to } => {
                return self.hand_over(now, picture, shard, to, effects);
            }
            Why::Forced { .. } | Why::Takeover { .. } if now.since(self.began) > FORCE_WAIT => {
                return Decision::GiveUp;
            }
            Why::Forced { .. } | Why::Takeover { .. } => {}
        }
        self.ask_all(now, picture, shard, effects);
        self.choose(now, picture, shard)
    }

    /// Whether it is time to resend the prepare to members that have not replied.
    fn ask_due(&mut self, now: Millis, picture: &Picture<'_>) -> bool {
        let due = self.asked.is_none_or(|at| now.since(at) >= picture.topology.timing.heartbeat);
        if due {
            self.asked = Some(now);
        }
        due
    }

    fn ask(&self, node: NodeId, catch_up: Option<ReplOffset>, shard: &Shard) -> SentinelEffect {
        let prepare = Prepare { shard: shard.id, epoch: self.epoch.next(), catch_up };
        SentinelEffect::ToNode(node, ToNode::Prepare(prepare))
    }

    fn ask_all(
        &mut self,
        now: Millis,
        picture: &Picture<'_>,
        shard: &Shard,
        effects: &mut Vec<SentinelEffect>,
    ) {
        if !self.ask_due(now, picture) {
            return;
        }
        if self.why.is_forced() {
            let revoke = PeerMessage::Revoke { shard: shard.id, epoch: shard.epoch };
            let others = picture.voters.iter().filter(|&&peer| peer != picture.me);
            effects.extend(others.map(|&peer| SentinelEffect::ToPeer(peer, revoke.clone())));
        }
        for &node in &shard.members {
            let answer = self.answers.get(&node).map(|answer| answer.from);
            if answer.is_none() || answer != picture.run_of(node) {
                effects.push(self.ask(node, None, shard));
            }
        }
    }

    /// Manual failover: the master consents and reports its offset, the successor catches up and
    /// promises, and the log decides. Consent is final: on failure the old master is confirmed in
    /// the next epoch, never in the old one (rule 7).
    fn hand_over(
        &mut self,
        now: Millis,
        picture: &Picture<'_>,
        shard: &Shard,
        to: NodeId,
        effects: &mut Vec<SentinelEffect>,
    ) -> Decision {
        let consent =
            self.answers.get(&shard.master.node).filter(|p| p.from == shard.master).copied();
        let ready = self.answers.get(&to).copied().filter(|p| picture.run_of(to) == Some(p.from));
        if let (Some(consent), Some(ready)) = (consent, ready) {
            let caught_up = ready.history >= consent.history;
            let member = shard.in_sync.members.contains(&ready.from);
            return if caught_up && member {
                Decision::Commit(ready.from, Basis::Consent)
            } else {
                Decision::Commit(shard.master, Basis::Confirmed)
            };
        }
        if now.since(self.began) > HAND_OVER_WAIT {
            if !picture.hears(now, shard.master) {
                return Decision::Wait;
            }
            let channel = "-failover-abort-slave-timeout";
            publish_master(effects, channel, picture.topology, shard, "");
            return Decision::Commit(shard.master, Basis::Confirmed);
        }
        let first = self.asked.is_none();
        if consent.is_some() && self.candidate_since.is_none() {
            // Send the successor's prepare immediately after the consent.
            self.candidate_since = Some(now);
            self.asked = None;
        }
        if self.ask_due(now, picture) {
            effects.push(match consent {
                None => self.ask(shard.master.node, None, shard),
                Some(consent) => self.ask(to, Some(consent.history.offset), shard),
            });
            if let Some(node) = picture.topology.nodes.get(&to).filter(|_| first) {
                publish(effects, "+selected-slave", instance(picture.topology, shard, node));
            }
        }
        Decision::Wait
    }

    /// The replies from the registered incarnations of the shard's members.
    fn answered<'a>(
        &'a self,
        picture: &'a Picture<'_>,
        shard: &'a Shard,
    ) -> impl Iterator<Item = &'a Prepared> + 'a {
        self.answers.values().filter(move |answer| {
            shard.members.contains(&answer.from.node)
                && picture.run_of(answer.from.node) == Some(answer.from)
        })
    }

    /// Selects the new master and the basis for its promotion, or waits until that is safe.
    fn choose(&mut self, now: Millis, picture: &Picture<'_>, shard: &Shard) -> Decision {
        let ran_out = has_run_out(picture, shard);
        let (candidates, restarted) = self.candidates(picture, shard);
        if candidates.is_empty() || matches!(self.why, Why::Takeover { .. }) {
            return self.choose_forced(now, picture, shard);
        }
        let since = *self.candidate_since.get_or_insert(now);
        if !self.all_answered(now, picture, shard) && now.since(since) < ANSWERS_WAIT {
            return Decision::Wait;
        }
        let best = self.best(picture, shard, &candidates);
        if best.from == shard.master || goes_on(picture, shard, &best) {
            return Decision::Commit(best.from, Basis::Confirmed);
        }
        if shard.phase == Phase::New {
            return Decision::Commit(best.from, Basis::NeverServed);
        }
        let gone = picture.count(shard, |vote| vote.gone) >= picture.majority()
            && !picture.topology.timing.fencing_strict
            && saw_the_end(picture, &best, self.epoch);
        match (restarted, gone, ran_out) {
            (true, _, true) => Decision::Commit(best.from, Basis::AllRestarted),
            (false, true, _) => Decision::Commit(best.from, Basis::Gone),
            (false, false, true) => Decision::Commit(best.from, Basis::RanOut),
            _ => Decision::Wait,
        }
    }

    /// Selects a member outside the in-sync set: the one named by an operator or, after a delay,
    /// one with the best copy or `stale-replica-failover`. It has made no promise, so the master's
    /// lease from other replicas must expire first.
    fn choose_forced(&self, now: Millis, picture: &Picture<'_>, shard: &Shard) -> Decision {
        let timing = &picture.topology.timing;
        let is_willing = |answer: &Prepared| {
            let node = answer.from.node;
            let beat = picture.nodes.get(&node).and_then(|watched| watched.heartbeat.as_ref());
            let accepts_loss = beat.is_some_and(|beat| beat.stale_failover);
            picture.priority(node) > 0
                && (accepts_loss || self.has_best_copy(now, picture, shard, answer))
        };
        let (wait, named) = match self.why {
            Why::Takeover { to } => (timing.promise(), Some(to)),
            Why::Down => (timing.down_after + timing.down_after, None),
            _ => return Decision::Wait,
        };
        let is_meant = |answer: &&Prepared| {
            named.map_or_else(|| is_willing(answer), |to| answer.from.node == to)
        };
        let candidates: Vec<Prepared> =
            self.answered(picture, shard).filter(is_meant).copied().collect();
        let has_halted =
            self.answers.get(&shard.master.node).is_some_and(|old| old.from == shard.master);
        let is_fenced =
            (has_halted || now.since(self.began) >= wait) && has_run_out(picture, shard);
        if candidates.is_empty()
            || !is_fenced
            || !picture.features.includes(Features::FORCED_PROMOTION)
        {
            return Decision::Wait;
        }
        Decision::Commit(self.best(picture, shard, &candidates).from, Basis::Forced)
    }

    /// Whether a restarted in-sync member has all of the set's surviving data: every other member
    /// has reported no more, or has lost its directory.
    fn has_best_copy(
        &self,
        now: Millis,
        picture: &Picture<'_>,
        shard: &Shard,
        own: &Prepared,
    ) -> bool {
        let (set, answers) = (&shard.in_sync.members, || self.answered(picture, shard));
        let is_accounted_for = |run: &Member| {
            answers().any(|answer| answer.from.node == run.node)
                || picture.is_replaced(now, run.node)
        };
        // The AOF omits the pings at the end of the stream.
        let last_write = |answer: &Prepared| {
            let beat =
                picture.nodes.get(&answer.from.node).and_then(|watched| watched.heartbeat.as_ref());
            let beat =
                beat.filter(|beat| set.contains(&beat.from) && beat.history == answer.history);
            beat.map_or(answer.history, |beat| History { offset: beat.written, ..beat.history })
        };
        set.iter().any(|run| run.node == own.from.node)
            && own.history.offset > ReplOffset(0)
            && set.iter().all(is_accounted_for)
            && answers().all(|answer| last_write(answer) <= own.history)
    }

    /// Whether every reachable member has replied. An objectively down master is not waited for.
    fn all_answered(&self, now: Millis, picture: &Picture<'_>, shard: &Shard) -> bool {
        let down = picture.is_down(shard).then_some(shard.master);
        shard.members.iter().all(|&node| {
            if down.is_some_and(|master| picture.run_of(node) == Some(master)) {
                return true;
            }
            let Some(run) = picture.run_of(node) else { return true };
            !picture.hears(now, run)
                || self.answers.get(&node).is_some_and(|answer| answer.from == run)
        })
    }

    /// Returns the in-sync members that have not restarted (rule 4). If all have restarted and
    /// replied, returns every node that replied: a replica that had not yet joined the set may have
    /// more data than they recovered from disk.
    fn candidates(&self, picture: &Picture<'_>, shard: &Shard) -> (Vec<Prepared>, bool) {
        let willing = |answer: &&Prepared| {
            picture.priority(answer.from.node) > 0 || answer.from == shard.master
        };
        if shard.phase == Phase::New {
            return (self.answered(picture, shard).filter(willing).copied().collect(), false);
        }
        let set = &shard.in_sync.members;
        let mut unrestarted: Vec<Prepared> = self
            .answered(picture, shard)
            .filter(|answer| is_candidate(set, answer.from) || goes_on(picture, shard, answer))
            .filter(willing)
            .copied()
            .collect();
        // A master that a majority of sentinels cannot reach would soon be voted down again.
        if picture.is_down(shard) && unrestarted.iter().any(|answer| answer.from != shard.master) {
            unrestarted.retain(|answer| answer.from != shard.master);
        }
        if !unrestarted.is_empty() {
            return (unrestarted, false);
        }
        let answers: Vec<Prepared> = self
            .answered(picture, shard)
            .filter(|answer| willing(answer) || set.iter().any(|run| run.node == answer.from.node))
            .copied()
            .collect();
        let all = set.iter().all(|run| {
            answers.iter().any(|a| a.from.node == run.node && a.from.incarnation > run.incarnation)
        });
        if !all {
            return (Vec::new(), false);
        }
        // An AOF written by version 0.2 has no offset after a crash. Such an in-sync member has
        // more data than a replica outside the set.
        let is_member = |answer: &Prepared| set.iter().any(|run| run.node == answer.from.node);
        let unknown = answers
            .iter()
            .filter(|answer| is_member(answer) && answer.history.offset == ReplOffset(0));
        let newest =
            unknown.map(|answer| answer.history.epoch).max().filter(|epoch| *epoch > Epoch(0));
        let may_win = |answer: &Prepared| {
            is_member(answer) || newest.is_none_or(|epoch| answer.history.epoch > epoch)
        };
        (answers.into_iter().filter(may_win).collect(), true)
    }

    /// Ranks candidates by last epoch and offset (rule 5). Ties go to the old master, then by
    /// priority, then to the old master's zone.
    fn best(&self, picture: &Picture<'_>, shard: &Shard, candidates: &[Prepared]) -> Prepared {
        if let Why::Forced { to: Some(to) } = self.why
            && let Some(wanted) = candidates.iter().find(|answer| answer.from.node == to)
        {
            return *wanted;
        }
        let zone = |node: NodeId| picture.topology.nodes.get(&node).map(|node| node.zone.as_str());
        let rank = |answer: &&Prepared| {
            let node = answer.from.node;
            let priority = std::cmp::Reverse(picture.priority(node));
            let old_master = node == shard.master.node;
            let same_zone = zone(node) == zone(shard.master.node);
            (as_compared(answer.history), old_master, priority, same_zone, std::cmp::Reverse(node))
        };
        *candidates.iter().max_by_key(rank).expect("there is a candidate")
    }

    fn commit(
        &mut self,
        now: Millis,
        id: ProposalId,
        picture: &Picture<'_>,
        shard: &Shard,
        (to, basis): (Member, Basis),
        effects: &mut Vec<SentinelEffect>,
    ) {
        self.stage = Stage::Proposed { id, at: now };
        if let Some(node) = picture.topology.nodes.get(&to.node).filter(|_| to != shard.master) {
            publish(effects, "+promoted-slave", instance(picture.topology, shard, node));
        }
        let cut = self.cut(picture, shard, to, basis);
        let entry = Entry::Promote { shard: shard.id, epoch: self.epoch, to, basis, cut };
        effects.push(SentinelEffect::Propose(id, entry));
    }

    /// The part of the old master's history that the new one lacks. Exact if the old master has
    /// replied that it halted; otherwise a lower bound from its last heartbeat and the other
    /// replicas' offsets.
    fn cut(&self, picture: &Picture<'_>, shard: &Shard, to: Member, basis: Basis) -> Option<Cut> {
        if to == shard.master || basis == Basis::NeverServed {
            return None;
        }
        let new = self.answers.get(&to.node).filter(|answer| answer.from == to)?;
        let taken = shard.shared_with(new.history.epoch, new.history.offset);
        let old = self.answers.get(&shard.master.node).filter(|old| old.from == shard.master);
        if let Some(old) = old.filter(|old| old.was_master) {
            return Some(Cut { taken, end: old.history.offset.max(taken), exact: true });
        }
        // An AOF written by version 0.2 has no replication offset after a crash.
        if new.history.epoch > Epoch(0) && new.history.offset == ReplOffset(0) {
            return Some(Cut { taken, end: taken, exact: false });
        }
        let reached = picture.reached.get(&shard.id).filter(|(epoch, _)| *epoch == shard.epoch);
        let held = self.answers.values().filter(|answer| answer.history.epoch == shard.epoch);
        let end = held
            .map(|answer| answer.history.offset)
            .chain(reached.map(|(_, offset)| *offset))
            .fold(taken, ReplOffset::max);
        Some(Cut { taken, end, exact: false })
    }
}

/// Rule 2: whether a majority's acknowledgements to the master have expired.
fn has_run_out(picture: &Picture<'_>, shard: &Shard) -> bool {
    picture.count(shard, |vote| vote.ack_left == Millis(0)) >= picture.majority()
        || planted(Plant::NoLeaseWait)
}

/// Rule 5: the epoch of the last entry takes precedence over the offset.
fn as_compared(history: History) -> History {
    if planted(Plant::LongestWins) { History { epoch: Epoch(0), ..history } } else { history }
}

/// Rule 4: membership is per incarnation.
fn is_candidate(set: &BTreeSet<Member>, who: Member) -> bool {
    set.contains(&who)
        || planted(Plant::SetEnlargedByLeader)
        || (planted(Plant::MemberByName) && set.iter().any(|member| member.node == who.node))
}

/// Planted bug: confirms a restarted master if it has the highest offset last reported by any other
/// member.
fn goes_on(picture: &Picture<'_>, shard: &Shard, answer: &Prepared) -> bool {
    let heard = |node: &NodeId| {
        let watched = picture.nodes.get(node).filter(|_| *node != answer.from.node);
        watched.and_then(|watched| watched.heartbeat.as_ref()).map(|beat| beat.history.offset)
    };
    planted(Plant::ConfirmedByOffset)
        && answer.from.node == shard.master.node
        && answer.from != shard.master
        && Some(answer.history.offset) >= shard.members.iter().filter_map(heard).max()
}

/// Whether the candidate also saw the master's process exit.
fn saw_the_end(picture: &Picture<'_>, best: &Prepared, epoch: Epoch) -> bool {
    let beat = picture.nodes.get(&best.from.node).and_then(|watched| watched.heartbeat.as_ref());
    best.master_gone
        || beat.is_some_and(|beat| {
            beat.from == best.from && beat.link == LinkState::Gone && beat.promised == epoch.next()
        })
}
