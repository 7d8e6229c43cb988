//! What a master keeps while it is one: acknowledgements, its lease, and who may succeed it.

use std::collections::{BTreeMap, BTreeSet};

use slotward_topology::{Member, Shard, Takeover, Timing, Topology};
use slotward_types::{Epoch, Millis, ReplOffset};

use super::{DataPlane, Outcome, ProposalId};
use crate::entry::{Entry, Rejected};
use crate::message::{LeaseAck, SentinelId};
use crate::plant::{Plant, enforced, planted};

/// How long the master of a new shard waits for the replicas that it had. Its clients wait with it.
const FOLLOWERS_WAIT: Millis = Millis(800);
/// Without end.
pub(super) const FOR_EVER: Millis = Millis(u64::MAX);

/// A replica's last acknowledgement.
#[derive(Debug, Clone, Copy)]
struct Held {
    /// The master's clock when it asked.
    sent: Millis,
    /// The master's clock when the answer came.
    came: Millis,
    offset: ReplOffset,
    /// How much it lacked when the answer came.
    lag_bytes: u64,
    /// Where the log ended when the answer came.
    log_end: ReplOffset,
    /// When it last had all that there was, as far as answers tell.
    kept_up: Millis,
}

impl Held {
    /// When it was last as it should be: heard, and, if others wait for it, not behind.
    fn seen(&self, in_sync: bool) -> Millis {
        if in_sync { self.kept_up } else { self.came }
    }
}

/// Rule 2: a lease counts from the question. One that counted from the answer would outlive the promise on the other
/// side.
fn lease_begins(sent: Millis, came: Millis) -> Millis {
    if planted(Plant::LeaseFromReceipt) { came } else { sent }
}

/// Rule 10: whether a master gives up what it was acknowledged over a stream when that ends.
fn ends_with_stream() -> bool {
    !planted(Plant::LeaseOutlivesStream)
}

/// Rule 3: whether a member's promise is needed before the log has taken it into the set.
fn is_needed_when_proposed() -> bool {
    !planted(Plant::ProposedNotNeeded)
}

/// Rule 3: until when all of them have promised not to serve.
fn common_lease(mut leases: impl Iterator<Item = Millis>) -> Millis {
    if planted(Plant::AnyReplica) {
        return leases.max().unwrap_or(FOR_EVER);
    }
    let least = |least: Millis, lease| (lease > Millis(0)).then(|| least.min(lease));
    leases.try_fold(FOR_EVER, least).unwrap_or(Millis(0))
}

/// Within this time who lives and follows has acknowledged.
fn soon(topology: &Topology) -> Millis {
    Millis(topology.timing.heartbeat.0 * 3)
}

/// Changes of the in-sync set that were proposed and on which the log has not spoken.
#[derive(Debug)]
struct Pending {
    /// The version they would change. Only one proposal per version can be applied.
    version: u64,
    /// Everybody that any of them names (rule 3: needed from the proposal on).
    members: BTreeSet<Member>,
    last: ProposalId,
    proposed: Millis,
    /// Whether the outcome of an earlier one is unknown.
    unknown: bool,
}

/// One term of one master: begins with its epoch and is dropped with it, so that acknowledgements
/// count per epoch and per run (rule 8).
#[derive(Debug)]
pub(super) struct Mastership {
    pub(super) epoch: Epoch,
    me: Member,
    began: Millis,
    /// When the promises that this node made to earlier masters have run out (rule 6).
    pub(super) serve_from: Millis,
    /// Per sentinel, when the newest acknowledged heartbeat was sent.
    sentinels: BTreeMap<SentinelId, Millis>,
    replicas: BTreeMap<Member, Held>,
    /// Replicas about to be proposed, and the offset that each must hold before: where the log ended once
    /// nothing was acknowledged without it any more. That is not known before the next step.
    joining: BTreeMap<Member, Option<ReplOffset>>,
    pending: Option<Pending>,
    /// The proposal to begin to serve a new shard.
    pub(super) first_serve: Option<(ProposalId, Millis)>,
}

impl Mastership {
    pub(super) fn new(now: Millis, epoch: Epoch, me: Member, serve_from: Millis) -> Self {
        Mastership {
            epoch,
            me,
            began: now,
            serve_from,
            sentinels: BTreeMap::new(),
            replicas: BTreeMap::new(),
            joining: BTreeMap::new(),
            pending: None,
            first_serve: None,
        }
    }

    /// A sentinel acknowledged the heartbeat that was sent then, in this epoch.
    pub(super) fn on_sentinel_ack(&mut self, now: Millis, sentinel: SentinelId, sent: Millis) {
        let from = lease_begins(sent, now);
        enforced!(2, from <= sent, "a lease that counts from receipt");
        let newest = self.sentinels.entry(sentinel).or_default();
        *newest = from.max(*newest);
    }

    /// The stream to a sentinel ended. It may take that for the end of this process, and waive what
    /// it has promised: a master gives a lease up before it closes a stream.
    pub(super) fn on_sentinel_down(&mut self, sentinel: SentinelId) {
        if ends_with_stream() {
            self.sentinels.remove(&sentinel);
        }
    }

    /// The same for the link of a replica, if this node closed it.
    pub(super) fn on_replica_gone(&mut self, member: Member, epoch: Epoch) {
        if epoch == self.epoch && ends_with_stream() {
            self.replicas.remove(&member);
        }
    }

    /// A replica acknowledged on its link. Only what it was asked in this epoch, by this run, counts.
    pub(super) fn on_replica_ack(&mut self, now: Millis, own: ReplOffset, ack: LeaseAck) {
        if ack.epoch != self.epoch || ack.sent > now {
            return;
        }
        let lag_bytes = own.0.saturating_sub(ack.offset.0);
        let (sent, offset) = (ack.sent, ack.offset);
        let new = Held { sent, came: now, offset, lag_bytes, log_end: own, kept_up: now };
        let held = self.replicas.entry(ack.from).or_insert(new);
        if offset >= held.log_end {
            held.kept_up = held.came;
        }
        held.sent = held.sent.max(sent);
        held.offset = held.offset.max(offset);
        held.came = now;
        held.lag_bytes = lag_bytes;
        held.log_end = own;
    }

    /// Whose promises and acknowledgements the master needs (rule 3): the set it knows to be
    /// committed, which still holds whoever was removed until it learns of that, and everybody
    /// whom it has proposed or is about to.
    pub(super) fn needed<'a>(&'a self, shard: &'a Shard) -> impl Iterator<Item = Member> + 'a {
        let pending = self.pending.iter().flat_map(|pending| pending.members.iter());
        let joining = pending.chain(self.joining.keys()).filter(|_| is_needed_when_proposed());
        let all = shard.in_sync.members.iter().chain(joining);
        all.copied().filter(|&member| member != self.me)
    }

    /// Until when nobody else may accept writes, as far as this node knows.
    ///
    /// With `stale_failover` every replica is a possible successor, so their promises count only if all are in the set.
    pub(super) fn lease_until(
        &self,
        shard: &Shard,
        timing: &Timing,
        majority: usize,
        stale_failover: bool,
    ) -> Millis {
        let from_sentinels = self.sentinel_lease(timing, majority);
        if stale_failover && shard.in_sync.members.len() < shard.members.len() {
            return from_sentinels;
        }
        from_sentinels.max(self.replica_lease(shard, timing))
    }

    /// A majority of the sentinels acknowledged heartbeats sent within the lease.
    fn sentinel_lease(&self, timing: &Timing, majority: usize) -> Millis {
        let mut sent: Vec<Millis> = self.sentinels.values().copied().collect();
        sent.sort_unstable_by(|a, b| b.cmp(a));
        match sent.get(majority.wrapping_sub(1)) {
            Some(&sent) => sent + timing.lease,
            None => Millis(0),
        }
    }

    /// Every in-sync replica did, each promising not to serve meanwhile. A master that nobody
    /// may succeed holds this lease for ever.
    fn replica_lease(&self, shard: &Shard, timing: &Timing) -> Millis {
        let lease_of = |member: Member| match self.replicas.get(&member) {
            Some(held) => held.sent + timing.lease,
            None => Millis(0),
        };
        common_lease(self.needed(shard).map(lease_of))
    }

    /// Whether somebody follows who may succeed, or will once it has been taken into the set (a
    /// graceful stop finds a successor).
    pub(super) fn has_successor(&self, now: Millis, topology: &Topology, shard: &Shard) -> bool {
        let recent = |member: &Member| {
            self.replicas
                .get(member)
                .is_some_and(|held| now.since(held.came) < topology.timing.lease)
        };
        let nodes = shard.replicas().filter_map(|id| topology.nodes.get(&id));
        nodes.filter(|node| node.priority > 0).any(|node| recent(&node.member()))
    }

    /// The topology moved on: a changed set settles what was proposed for the version before.
    pub(super) fn on_topology(&mut self, set_before: &BTreeSet<Member>, shard: &Shard) {
        // A member that has stepped back must not join again by its last acknowledgement: writes would wait for it.
        for left in set_before.difference(&shard.in_sync.members) {
            self.replicas.remove(left);
        }
        if self.pending.as_ref().is_some_and(|pending| pending.version < shard.in_sync.version) {
            self.pending = None;
        }
        self.joining.retain(|member, _| !shard.in_sync.members.contains(member));
    }

    /// The log spoke on a proposal, or did not.
    pub(super) fn on_proposed(&mut self, id: ProposalId, outcome: &Outcome) {
        if self.first_serve.is_some_and(|(first, _)| first == id) && *outcome != Outcome::Applied {
            self.first_serve = None;
        }
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.last == id) else {
            return;
        };
        match outcome {
            // The topology that follows settles it.
            Outcome::Applied | Outcome::Rejected(Rejected::StaleVersion(_)) => {}
            Outcome::Rejected(_) if !pending.unknown => self.pending = None,
            Outcome::Rejected(_) | Outcome::Unknown => pending.unknown = true,
        }
    }

    /// Whether the master of a new shard waits for more replicas that followed it before: as long as it has not served,
    /// any member may take its place, and once it has, only one of the in-sync set.
    pub(super) fn awaits(&self, now: Millis, shard: &Shard, followers: usize) -> bool {
        shard.in_sync.members.len() <= followers && now.since(self.began) < FOLLOWERS_WAIT
    }

    /// What to propose about the in-sync set now, if anything. Called once per heartbeat.
    pub(super) fn propose_set(
        &mut self,
        now: Millis,
        topology: &Topology,
        shard: &Shard,
        data: DataPlane,
        lag_bytes_max: u64,
        id: ProposalId,
    ) -> Option<Entry> {
        let timing = &topology.timing;
        if self.pending.as_ref().is_some_and(|p| now.since(p.proposed) < timing.down_after) {
            return None;
        }
        for from in self.joining.values_mut() {
            from.get_or_insert(data.offset);
        }
        self.choose_joining(now, topology, shard, data.in_sync, lag_bytes_max);
        let wanted = self.wanted_set(now, topology, shard, data.in_sync);
        if wanted == shard.in_sync.members {
            return None;
        }
        let version = shard.in_sync.version;
        let unknown = self.pending.is_some();
        let mut members = self.pending.take().map_or_else(BTreeSet::new, |before| before.members);
        members.extend(wanted.iter().copied());
        self.pending = Some(Pending { version, members, last: id, proposed: now, unknown });
        Some(Entry::SetInSync {
            shard: shard.id,
            epoch: self.epoch,
            version,
            by: self.me,
            members: wanted,
        })
    }

    /// Whether somebody was called to join of whom it is not known what it must hold.
    pub(super) fn has_called(&self) -> bool {
        self.joining.values().any(Option::is_none)
    }

    /// Who joins: registered runs of members that acknowledge, closely behind. From now on they are
    /// needed, and once they hold what was acknowledged before that, they are proposed.
    fn choose_joining(
        &mut self,
        now: Millis,
        topology: &Topology,
        shard: &Shard,
        in_sync: bool,
        lag_bytes_max: u64,
    ) {
        let recent = soon(topology);
        let fit = |member: &Member, replicas: &BTreeMap<Member, Held>| {
            replicas.get(member).is_some_and(|held| {
                now.since(held.seen(in_sync)) <= recent && held.lag_bytes <= lag_bytes_max
            })
        };
        let replicas = &self.replicas;
        self.joining.retain(|member, _| fit(member, replicas));
        for node in shard.replicas().filter_map(|id| topology.nodes.get(&id)) {
            let member = node.member();
            // Who is never to be promoted would only be one more to wait for.
            if node.priority > 0
                && !shard.in_sync.members.contains(&member)
                && fit(&member, &self.replicas)
            {
                self.joining.entry(member).or_default();
            }
        }
    }

    /// The set as it should be: without runs that ended, members that left, and those that have not
    /// acknowledged for as long as makes a node down; with those that have joined. While replies wait
    /// for the whole set, also without those that lag for as long, and without a predecessor that has
    /// failed.
    fn wanted_set(
        &self,
        now: Millis,
        topology: &Topology,
        shard: &Shard,
        in_sync: bool,
    ) -> BTreeSet<Member> {
        // Who handed over, and so said where his history ends, follows in a moment. Any other has failed.
        let deposed = shard.last_takeover().filter(|last| in_sync && last.epoch == self.epoch);
        let grace =
            |takeover: &Takeover| if takeover.cut.exact { soon(topology) } else { Millis(0) };
        let stays = |member: &Member| {
            let runs = topology.nodes.get(&member.node).is_some_and(|n| n.member() == *member);
            let (last, patience) = match self.replicas.get(member) {
                Some(held) => (held.seen(in_sync), topology.timing.down_after),
                None => {
                    let deposed = deposed.filter(|takeover| takeover.from == *member);
                    (self.began, deposed.map_or(topology.timing.down_after, grace))
                }
            };
            *member == self.me || (runs && now.since(last) < patience)
        };
        let mut set: BTreeSet<Member> =
            shard.in_sync.members.iter().filter(|member| stays(member)).copied().collect();
        let joined = self.joining.iter().filter(|(member, from)| {
            let held = self.replicas.get(member).map(|held| held.offset);
            from.is_some_and(|from| held >= Some(from))
        });
        set.extend(joined.map(|(member, _)| *member));
        set
    }
}
