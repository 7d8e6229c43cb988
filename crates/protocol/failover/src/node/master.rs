//! A master's per-epoch state: acknowledgements, lease and in-sync set.

use std::collections::{BTreeMap, BTreeSet};

use slotward_topology::{Member, PromotionRecord, Shard, Timing, Topology};
use slotward_types::{Epoch, Millis, ReplOffset};

use super::{DataPlane, FOREVER, Outcome, ProposalId};
use crate::entry::{Entry, Rejected};
use crate::message::{LeaseAck, SentinelId};
use crate::plant::{Plant, enforced, planted};

/// Maximum time that a new shard's master waits for its previous replicas. Clients are blocked
/// meanwhile.
const REPLICAS_WAIT: Millis = Millis(800);
/// The expiry time of a lease that was never granted. It is always in the past.
const NO_LEASE: Millis = Millis(0);

/// A replica's last acknowledgement.
#[derive(Debug, Clone, Copy)]
struct ReplicaProgress {
    /// The time the ping was sent, on the master's clock.
    sent_at: Millis,
    /// The time the acknowledgement arrived, on the master's clock.
    received_at: Millis,
    offset: ReplOffset,
    /// The replica's lag when the acknowledgement arrived.
    lag_bytes: u64,
    /// The end of the log when the acknowledgement arrived.
    log_end: ReplOffset,
    /// The last time the replica is known to have been caught up.
    caught_up_at: Millis,
    /// An end of the log that the replica has not acknowledged yet, and its time.
    mark: (Millis, ReplOffset),
    /// How long it took to reach the mark before that.
    last_delay: Option<Millis>,
}

impl ReplicaProgress {
    /// The last time the replica was healthy: responsive and, in in-sync mode, caught up.
    fn last_healthy(&self, in_sync: bool) -> Millis {
        if in_sync { self.caught_up_at } else { self.received_at }
    }

    /// Whether the replica gets each write within this time.
    fn lags_at_most(&self, now: Millis, lag: Millis) -> bool {
        self.last_delay.is_some_and(|delay| delay.max(now.since(self.mark.0)) <= lag)
    }
}

/// Rule 2: a lease starts when the request is sent. Starting at the reply would let it outlive the
/// peer's promise.
fn lease_start(sent: Millis, received: Millis) -> Millis {
    if planted(Plant::LeaseFromReceipt) { received } else { sent }
}

/// Rule 10: whether a master discards a stream's acknowledgements when the stream closes.
fn lease_ends_with_stream() -> bool {
    !planted(Plant::LeaseOutlivesStream)
}

/// Rule 3: whether a member's promise is required before its addition to the in-sync set is
/// committed.
fn is_required_when_proposed() -> bool {
    !planted(Plant::IgnoresProposedMembers)
}

/// Rule 3: the time until which all replicas have promised not to serve. The log may promote any
/// one of them, so the earliest expiry counts.
fn common_lease(leases: impl Iterator<Item = Millis>) -> Millis {
    if planted(Plant::LeaseFromAnyReplica) {
        return leases.max().unwrap_or(FOREVER);
    }
    leases.min().unwrap_or(FOREVER)
}

/// The time within which a healthy replica is expected to acknowledge.
fn ack_timeout(topology: &Topology) -> Millis {
    Millis(topology.timing.heartbeat.0 * 3)
}

/// Proposed in-sync set changes whose outcome is not known yet.
#[derive(Debug)]
struct PendingSetChange {
    /// The in-sync set version that the proposals expect. Only one proposal per version can be
    /// applied.
    version: u64,
    /// The union of all proposed members (rule 3: required as soon as they are proposed).
    members: BTreeSet<Member>,
    last_id: ProposalId,
    proposed_at: Millis,
    /// Whether the outcome of an earlier proposal is unknown.
    outcome_unknown: bool,
}

/// One term of one master. Created and dropped with its epoch, so acknowledgements count per epoch
/// and incarnation (rule 8).
#[derive(Debug)]
pub(super) struct Mastership {
    pub(super) epoch: Epoch,
    me: Member,
    started_at: Millis,
    /// The expiry time of this node's promises to earlier masters (rule 6).
    pub(super) serve_from: Millis,
    /// Per sentinel, when the newest acknowledged heartbeat was sent.
    sentinel_acks: BTreeMap<SentinelId, Millis>,
    replicas: BTreeMap<Member, ReplicaProgress>,
    /// Replicas about to be proposed, each with the offset that it must reach first: the end of the
    /// log when its acknowledgements became required. The offset is unknown until the next step.
    joining: BTreeMap<Member, Option<ReplOffset>>,
    pending: Option<PendingSetChange>,
    /// The pending [`Entry::Serve`] proposal of a new shard.
    pub(super) serve_proposal: Option<(ProposalId, Millis)>,
}

impl Mastership {
    pub(super) fn new(now: Millis, epoch: Epoch, me: Member, serve_from: Millis) -> Self {
        Mastership {
            epoch,
            me,
            started_at: now,
            serve_from,
            sentinel_acks: BTreeMap::new(),
            replicas: BTreeMap::new(),
            joining: BTreeMap::new(),
            pending: None,
            serve_proposal: None,
        }
    }

    /// Records a sentinel's acknowledgement of the heartbeat sent at `sent` in this epoch.
    pub(super) fn on_sentinel_ack(&mut self, now: Millis, sentinel: SentinelId, sent: Millis) {
        let from = lease_start(sent, now);
        enforced!(2, from <= sent, "lease starts after the request was sent");
        let newest = self.sentinel_acks.entry(sentinel).or_default();
        *newest = from.max(*newest);
    }

    /// Drops a sentinel's acknowledgement when its stream closes. The sentinel may conclude that
    /// this process has exited and waive its promise, so a master gives up a lease before closing a
    /// stream.
    pub(super) fn on_sentinel_down(&mut self, sentinel: SentinelId) {
        if lease_ends_with_stream() {
            self.sentinel_acks.remove(&sentinel);
        }
    }

    /// Drops a replica's acknowledgement when this node closes its link.
    pub(super) fn on_replica_gone(&mut self, member: Member, epoch: Epoch) {
        if epoch == self.epoch && lease_ends_with_stream() {
            self.replicas.remove(&member);
        }
    }

    /// Records a replica's acknowledgement. Only replies to pings from this epoch and incarnation
    /// count.
    pub(super) fn on_replica_ack(&mut self, now: Millis, master_offset: ReplOffset, ack: LeaseAck) {
        if ack.epoch != self.epoch || ack.sent > now {
            return;
        }
        let lag_bytes = master_offset.0.saturating_sub(ack.offset.0);
        let sent = ack.sent;
        let offset = ack.offset;
        let new = ReplicaProgress {
            sent_at: sent,
            received_at: now,
            offset,
            lag_bytes,
            log_end: master_offset,
            caught_up_at: now,
            mark: (now, master_offset),
            last_delay: None,
        };
        let progress = self.replicas.entry(ack.from).or_insert(new);
        if offset >= progress.log_end {
            progress.caught_up_at = progress.received_at;
        }
        if offset >= progress.mark.1 {
            progress.last_delay = Some(now.since(progress.mark.0));
            progress.mark = (now, master_offset);
        }
        progress.sent_at = progress.sent_at.max(sent);
        progress.offset = progress.offset.max(offset);
        progress.received_at = now;
        progress.lag_bytes = lag_bytes;
        progress.log_end = master_offset;
    }

    /// The replicas whose promises and acknowledgements are required (rule 3): the last known
    /// committed in-sync set, including members whose removal has not been seen yet, plus all
    /// proposed and joining members.
    pub(super) fn required_replicas<'a>(
        &'a self,
        shard: &'a Shard,
    ) -> impl Iterator<Item = Member> + 'a {
        let pending = self.pending.iter().flat_map(|pending| pending.members.iter());
        let joining = pending.chain(self.joining.keys()).filter(|_| is_required_when_proposed());
        let all = shard.in_sync.members.iter().chain(joining);
        all.copied().filter(|&member| member != self.me)
    }

    /// The time until which no other node can accept writes, as far as this node knows.
    pub(super) fn lease_until(
        &self,
        shard: &Shard,
        timing: &Timing,
        majority: usize,
        needs_sentinels: bool,
    ) -> Millis {
        let from_sentinels = self.sentinel_lease(timing, majority);
        if planted(Plant::LeaseNeverExpires) && !self.replicas.is_empty() {
            return FOREVER;
        }
        if needs_sentinels {
            return from_sentinels;
        }
        // Either lease suffices, because a successor outwaits both: the leader waits for the
        // sentinels' (rule 2), and the candidate for its own promise (rule 6). A shard therefore
        // keeps serving without its sentinels, or without a replica.
        from_sentinels.max(self.replica_lease(shard, timing))
    }

    /// The expiry time of the lease granted by a majority of sentinels.
    fn sentinel_lease(&self, timing: &Timing, majority: usize) -> Millis {
        let mut sent: Vec<Millis> = self.sentinel_acks.values().copied().collect();
        sent.sort_unstable_by(|a, b| b.cmp(a));
        // The lease lasts while a whole majority is bound, so the oldest of its acknowledgements
        // counts.
        match sent.get(majority.wrapping_sub(1)) {
            Some(&sent) => sent + timing.lease,
            None => NO_LEASE,
        }
    }

    /// The expiry time of the lease granted by the promises of all in-sync replicas. It never
    /// expires if the master has no possible successor.
    fn replica_lease(&self, shard: &Shard, timing: &Timing) -> Millis {
        let lease_of = |member: Member| match self.replicas.get(&member) {
            Some(progress) => progress.sent_at + timing.lease,
            None => NO_LEASE,
        };
        common_lease(self.required_replicas(shard).map(lease_of))
    }

    /// Whether a live replica is promotable, or will be once added to the in-sync set, so that a
    /// graceful shutdown can hand over.
    pub(super) fn has_successor(&self, now: Millis, topology: &Topology, shard: &Shard) -> bool {
        let is_live = |member: &Member| {
            self.replicas
                .get(member)
                .is_some_and(|progress| now.since(progress.received_at) < topology.timing.lease)
        };
        let nodes = shard.replicas().filter_map(|id| topology.nodes.get(&id));
        nodes.filter(|node| node.priority > 0).any(|node| is_live(&node.member()))
    }

    /// Handles a new topology. A new in-sync set version resolves all proposals for the previous
    /// version.
    pub(super) fn on_topology(&mut self, old_in_sync: &BTreeSet<Member>, shard: &Shard) {
        // A member that left must not rejoin based on its last acknowledgement: writes would wait
        // for it.
        for removed_member in old_in_sync.difference(&shard.in_sync.members) {
            self.replicas.remove(removed_member);
        }
        if self.pending.as_ref().is_some_and(|pending| pending.version < shard.in_sync.version) {
            self.pending = None;
        }
        self.joining.retain(|member, _| !shard.in_sync.members.contains(member));
    }

    /// Handles a proposal's outcome, which may be unknown.
    pub(super) fn on_proposed(&mut self, id: ProposalId, outcome: &Outcome) {
        if self.serve_proposal.is_some_and(|(first, _)| first == id) && *outcome != Outcome::Applied
        {
            self.serve_proposal = None;
        }
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.last_id == id) else {
            return;
        };
        match outcome {
            // The next topology resolves the proposal.
            Outcome::Applied | Outcome::Rejected(Rejected::StaleVersion(_)) => {}
            // Rule 3: the proposed members stay required while any proposal for this version may
            // still be applied. The log could otherwise promote a node that the lease does not
            // cover.
            Outcome::Rejected(_) if !pending.outcome_unknown => self.pending = None,
            Outcome::Rejected(_) | Outcome::Unknown => pending.outcome_unknown = true,
        }
    }

    /// Whether a new shard's master is still waiting for its previous replicas. Any member can
    /// replace it before it has served, but only in-sync members afterwards.
    pub(super) fn awaits_replicas(&self, now: Millis, shard: &Shard, replica_count: usize) -> bool {
        shard.in_sync.members.len() <= replica_count && now.since(self.started_at) < REPLICAS_WAIT
    }

    /// Returns the in-sync set change to propose, if any. Called once per heartbeat.
    pub(super) fn propose_in_sync(
        &mut self,
        now: Millis,
        topology: &Topology,
        shard: &Shard,
        data: DataPlane,
        lag_bytes_max: u64,
        id: ProposalId,
    ) -> Option<Entry> {
        let timing = &topology.timing;
        if self.pending.as_ref().is_some_and(|p| now.since(p.proposed_at) < timing.down_after) {
            return None;
        }
        for from in self.joining.values_mut() {
            from.get_or_insert(data.offset);
        }
        self.choose_joining(now, topology, shard, data, lag_bytes_max);
        let desired = self.desired_in_sync(now, topology, shard, data);
        if desired == shard.in_sync.members {
            return None;
        }
        let version = shard.in_sync.version;
        let outcome_unknown = self.pending.is_some();
        let mut members = self.pending.take().map_or_else(BTreeSet::new, |before| before.members);
        members.extend(desired.iter().copied());
        self.pending = Some(PendingSetChange {
            version,
            members,
            last_id: id,
            proposed_at: now,
            outcome_unknown,
        });
        Some(Entry::SetInSync {
            shard: shard.id,
            epoch: self.epoch,
            version,
            by: self.me,
            members: desired,
        })
    }

    /// Whether a joining replica has no target offset yet.
    pub(super) fn has_new_joiner(&self) -> bool {
        self.joining.values().any(Option::is_none)
    }

    /// Selects the replicas to add: registered incarnations that acknowledge with little lag. They
    /// are required from now on, and proposed once they hold all previously acknowledged writes.
    ///
    /// Under heavy writes, a paced replica stays many bytes behind for good. So a short delay counts as
    /// little lag too.
    fn choose_joining(
        &mut self,
        now: Millis,
        topology: &Topology,
        shard: &Shard,
        DataPlane { in_sync, lag_max, .. }: DataPlane,
        lag_bytes_max: u64,
    ) {
        let timeout = ack_timeout(topology);
        // In in-sync mode, writers wait until a joining replica has made up for all of its delay.
        let pause_max = Millis(topology.timing.down_after.0 * 5 / 4);
        let delay_max = lag_max
            .map(|lag| Millis(lag.0 * 3 / 4))
            .map(|delay| if in_sync { delay.min(pause_max) } else { delay });
        let is_eligible = |progress: &ReplicaProgress, is_joining: bool| {
            let has_few_bytes = progress.lag_bytes <= lag_bytes_max;
            let is_caught_up = now.since(progress.last_healthy(in_sync)) <= timeout;
            let is_recent = now.since(progress.received_at) <= timeout
                && delay_max.is_some_and(|delay| progress.lags_at_most(now, delay));
            // A replica that is late with few bytes is slow itself, and would delay every write.
            has_few_bytes && is_caught_up || is_recent && (is_joining || !has_few_bytes)
        };
        let replicas = &self.replicas;
        self.joining
            .retain(|member, _| replicas.get(member).is_some_and(|it| is_eligible(it, true)));
        for node in shard.replicas().filter_map(|id| topology.nodes.get(&id)) {
            let member = node.member();
            // A replica that can never be promoted would only add latency.
            if node.priority > 0
                && !shard.in_sync.members.contains(&member)
                && self.replicas.get(&member).is_some_and(|it| is_eligible(it, false))
            {
                self.joining.entry(member).or_default();
            }
        }
    }

    /// The desired in-sync set. Adds caught-up joiners, and removes old incarnations, departed
    /// members and those silent for `down_after`. In in-sync mode, also removes members that lag
    /// for that long, and a failed predecessor.
    ///
    /// A master that cannot persist keeps silent members. They miss no write, and their disks may
    /// hold writes that its own lacks, so a restart of this node must wait for them (rule 4).
    fn desired_in_sync(
        &self,
        now: Millis,
        topology: &Topology,
        shard: &Shard,
        DataPlane { in_sync, cannot_persist, lag_max, .. }: DataPlane,
    ) -> BTreeSet<Member> {
        // A predecessor whose final offset is exact handed over and will reconnect shortly.
        // Otherwise the predecessor has failed.
        let deposed = shard.last_promotion().filter(|last| in_sync && last.epoch == self.epoch);
        let grace = |takeover: &PromotionRecord| {
            if takeover.cut.exact { ack_timeout(topology) } else { Millis(0) }
        };
        // The rest of the time is for committing the removal.
        let down_after = topology.timing.down_after;
        let silence_max = lag_max.map_or(down_after, |lag| down_after.min(Millis(lag.0 * 3 / 4)));
        let should_keep = |member: &Member| {
            let is_registered =
                topology.nodes.get(&member.node).is_some_and(|n| n.member() == *member);
            let (last, timeout) = match self.replicas.get(member) {
                Some(progress) => (progress.last_healthy(in_sync), silence_max),
                None => {
                    let deposed = deposed.filter(|takeover| takeover.from == *member);
                    (self.started_at, deposed.map_or(silence_max, grace))
                }
            };
            *member == self.me || (is_registered && (cannot_persist || now.since(last) < timeout))
        };
        let mut set: BTreeSet<Member> =
            shard.in_sync.members.iter().filter(|member| should_keep(member)).copied().collect();
        // A member may be promoted at once, so it must first have the writes that were acknowledged
        // without waiting for it.
        let joined = self.joining.iter().filter(|(member, from)| {
            let progress = self.replicas.get(member).map(|progress| progress.offset);
            from.is_some_and(|from| progress >= Some(from))
        });
        set.extend(joined.map(|(member, _)| *member));
        set
    }
}
