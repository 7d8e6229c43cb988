//! Group membership: discovering, forming and joining a group, and keeping this sentinel's address
//! in it current.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{InitializeError, RaftError};
use slotward_proto::raft::raft_client::RaftClient;
use slotward_proto::raft::{HelloReply, HelloRequest, RaftMessage, Sentinel};
use tokio::time::{Instant, timeout};

use super::formation::{Formation, GroupId, PaxosReply, PaxosRequest, Plan};
use super::group::{Group, ProposeError, propose_error, raft_id};
use super::network::{Network, decode, encode, is_connect_error};
use super::{Member, RaftId, host, ledger};
use crate::config::EmbeddedMode;
use crate::report::RateLimitedLog;

const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
const HELLO_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between membership checks in the steady state.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of a formation request in the first attempt. It doubles with each further attempt.
const FORM_TIMEOUT: Duration = Duration::from_secs(2);
const FORM_TIMEOUT_MAX: Duration = Duration::from_secs(30);
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The group is formed once no new peer has appeared for this long. Later peers join it.
const SETTLE_TIME: Duration = Duration::from_millis(700);
/// Delay before forming a single-member group.
const SINGLE_MEMBER_DELAY: Duration = Duration::from_secs(5);
/// Extra delay per sentinel with a lower id, so that lower ids propose first.
const RANK_DELAY: Duration = Duration::from_millis(1500);
/// Time after which an unseen peer is no longer counted or contacted.
const PEER_TTL: Duration = Duration::from_secs(30);
/// Replication to a member is considered stalled if it repeats join requests for this long, with
/// gaps below `JOIN_GAP_MAX`.
const STALLED_AFTER: Duration = Duration::from_secs(3);
const JOIN_GAP_MAX: Duration = Duration::from_secs(1);
const KNOWN_PEERS_MAX: usize = 64;
/// Maximum number of voters. Each one adds a copy to every write.
const VOTERS_MAX: usize = 7;

/// The peers discovered so far.
#[derive(Debug, Default)]
pub(super) struct KnownPeers {
    /// By gRPC address.
    by_address: BTreeMap<String, KnownPeer>,
    /// Time of the last reply from a rendezvous server.
    pub(super) rendezvous_at: Option<Instant>,
}

#[derive(Debug)]
struct KnownPeer {
    seen_at: Instant,
    member: Member,
    /// Whether the peer announced itself, to us or at a rendezvous. Peers known only from gossip
    /// are probed but neither counted nor gossiped, or a dead peer would circulate forever.
    is_direct: bool,
}

impl KnownPeers {
    fn record_peer(&mut self, member: Member, is_direct: bool) {
        if !is_direct && self.by_address.contains_key(&member.grpc) {
            return;
        }
        let by_address = KnownPeer { seen_at: Instant::now(), member, is_direct };
        self.by_address.insert(by_address.member.grpc.clone(), by_address);
        while self.by_address.len() > KNOWN_PEERS_MAX {
            let oldest = self.by_address.iter().min_by_key(|(_, by_address)| by_address.seen_at);
            let oldest = oldest.map(|(address, _)| address.clone()).expect("the map is not empty");
            self.by_address.remove(&oldest);
        }
    }

    fn remove_expired(&mut self) {
        self.by_address.retain(|_, by_address| by_address.seen_at.elapsed() < PEER_TTL);
    }
}

/// State carried between iterations of the membership task.
struct MembershipState {
    /// The sentinels without a group that were present in the last round.
    present: BTreeSet<RaftId>,
    stable_since: Instant,
    /// Earliest time of the next attempt.
    next_attempt_at: Instant,
    /// The request timeout of the next attempt.
    form_timeout: Duration,
    wait_log: RateLimitedLog,
    conflict_log: RateLimitedLog,
}

type Replies = BTreeMap<String, (Member, HelloReply)>;

/// Whether a sentinel with this member's id answers at its address.
pub(super) async fn is_running(network: &Network, member: &Member) -> bool {
    let Ok(channel) = network.channel(&member.grpc) else { return false };
    let mut client = RaftClient::new(channel);
    let reply = timeout(HELLO_TIMEOUT, client.hello(HelloRequest::default())).await;
    let present = reply.ok().and_then(|reply| reply.ok()?.into_inner().sentinel);
    present.is_some_and(|present| present.id == Sentinel::from(member).id)
}

impl Group {
    /// The name of the group that this sentinel belongs to.
    pub(crate) fn name(&self) -> Option<GroupId> {
        self.inner.name.get().copied()
    }

    pub(crate) fn hello_request(&self) -> HelloRequest {
        HelloRequest {
            from: Some(self.local_identity()),
            address: self.addresses().own(),
            introduction: None,
            initialized: self.name().is_some(),
        }
    }

    /// The members that have reached this process.
    pub(crate) fn greeted_by(&self) -> MutexGuard<'_, BTreeSet<RaftId>> {
        self.inner.greeted_by.lock().expect("the lock is not poisoned")
    }

    /// Records a peer that announced itself.
    pub(crate) fn record_direct_peer(&self, member: Member) {
        self.record_peer(member, true);
    }

    fn record_peer(&self, member: Member, is_direct: bool) {
        if member.id != self.me().id {
            self.lock_known_peers().record_peer(member, is_direct);
        }
    }

    fn lock_known_peers(&self) -> MutexGuard<'_, KnownPeers> {
        self.inner.known_peers.lock().expect("the lock is not poisoned")
    }

    /// Records a reply from a rendezvous server, which lists all peers that have used it.
    pub(crate) fn on_rendezvous_reply(&self) {
        self.lock_known_peers().rendezvous_at = Some(Instant::now());
    }

    /// Returns the peers that announced themselves recently.
    pub(super) fn known_peers(&self) -> Vec<Member> {
        let mut known = self.lock_known_peers();
        known.remove_expired();
        let direct = known.by_address.values().filter(|seen| seen.is_direct);
        direct.map(|seen| seen.member.clone()).collect()
    }

    /// Whether this sentinel is a full member under its current address, or has finished retiring.
    pub(crate) fn is_settled(&self) -> bool {
        let has_its_place = if self.is_retired() {
            let status = self.status();
            !status.voters.contains(&self.raft_id())
                && status.members.get(&self.raft_id()) == Some(self.me())
        } else {
            self.is_full_member(self.raft_id(), self.me())
        };
        has_its_place && !self.inner.is_excluded.load(Ordering::Relaxed)
    }

    /// Whether the sentinel is a member at this address and, unless embedded, a voter.
    fn is_full_member(&self, id: RaftId, member: &Member) -> bool {
        let status = self.status();
        let may_vote = status.voters.contains(&id) || self.inner.embedded.is_some();
        may_vote && status.members.get(&id) == Some(member)
    }

    /// Updates the Paxos state and persists it before returning. A write error is fatal, since the
    /// state on disk is then unknown.
    pub(super) async fn update_formation<T>(
        &self,
        change: impl FnOnce(&mut Formation) -> T,
    ) -> io::Result<T> {
        let mut formation = self.inner.formation.lock().await;
        let mut next = formation.clone();
        let outcome = change(&mut next);
        if next.ledger() != formation.ledger() {
            let dir = self.inner.dir.clone();
            let ledger = next.ledger().clone();
            if let Err(error) = host::write_file(move || ledger::write(&dir, &ledger)).await {
                self.inner
                    .failure
                    .report(format!("cannot persist the group formation state: {error}"));
                return Err(error);
            }
        }
        if let Some(group) = next.group() {
            let known = self.inner.name.get_or_init(|| group);
            assert_eq!(*known, group, "a sentinel belongs to one group");
        }
        *formation = next;
        Ok(outcome)
    }

    /// Joins `group` on contact from one of its members. Returns `false` if we belong to another.
    pub(super) async fn bind_to_group(&self, group: GroupId) -> io::Result<bool> {
        if let Some(own_group) = self.name() {
            return Ok(own_group == group);
        }
        self.update_formation(|formation| formation.bind_to_group(group, None)).await
    }

    /// Admits a sentinel: a new one, a replacement for one at the same address that lost its disk,
    /// or a member with a new address.
    pub(crate) async fn admit(&self, member: Member) -> Result<(), ProposeError> {
        let status = self.status();
        if !status.is_leader {
            return Err(ProposeError::NotLeader);
        }
        let id = raft_id(&member);
        if self.is_full_member(id, &member) {
            if self.is_stalled(id) {
                tracing::warn!(sentinel = %member.resp, "Raft replication to this member is stalled; transferring leadership");
                self.transfer_leadership(|successor| successor != id).await;
            }
            return Ok(());
        }
        // Embedded sentinels join as learners. Voters are selected later.
        self.add_member(member, self.inner.embedded.is_none()).await
    }

    /// Adds a member or updates its address. It gets a vote if it `wants_vote`, or if the member
    /// that it replaces had one.
    pub(super) async fn add_member(
        &self,
        member: Member,
        wants_vote: bool,
    ) -> Result<(), ProposeError> {
        let status = self.status();
        let id = raft_id(&member);
        if !wants_vote && status.members.get(&id) == Some(&member) {
            return Ok(());
        }
        if id != self.raft_id() && (member.grpc == self.me().grpc || member.resp == self.me().resp)
        {
            let why = format!("{} is this sentinel's own address", member.resp);
            return Err(ProposeError::Unknown(why));
        }
        let predecessors: BTreeSet<RaftId> = status
            .members
            .iter()
            .filter(|(old, other)| {
                **old != id && (other.grpc == member.grpc || other.resp == member.resp)
            })
            .map(|(old, _)| *old)
            .collect();
        let may_vote = wants_vote || !predecessors.is_disjoint(&status.voters);
        let remaining = status.voters.difference(&predecessors).copied();
        let voters: BTreeSet<RaftId> = remaining.chain(may_vote.then_some(id)).collect();
        if voters.len() > VOTERS_MAX {
            let why = format!("the group has {VOTERS_MAX} sentinels already");
            return Err(ProposeError::Unknown(why));
        }
        if status.members.contains_key(&id) {
            tracing::info!(sentinel = %member.resp, "updating a member's address");
            self.change_members(ChangeMembers::SetNodes(BTreeMap::from([(id, member)]))).await?;
        } else {
            tracing::info!(sentinel = %member.resp, "adding a sentinel to the group");
            self.raft().add_learner(id, member, true).await.map_err(propose_error)?;
        }
        if voters != status.voters {
            self.change_members(ChangeMembers::ReplaceAllVoters(voters)).await?;
        }
        // Predecessors that were only learners are still listed.
        let listed: BTreeSet<RaftId> =
            self.status().members.into_keys().filter(|old| predecessors.contains(old)).collect();
        if !listed.is_empty() {
            self.change_members(ChangeMembers::RemoveNodes(listed)).await?;
        }
        Ok(())
    }

    /// Whether an existing member keeps sending join requests, which means that it is not receiving
    /// the log. openraft's stream to a member that has moved can stall permanently, and only a new
    /// leader opens another.
    fn is_stalled(&self, id: RaftId) -> bool {
        let mut joins = self.inner.repeated_joins.lock().expect("the lock is not poisoned");
        joins.retain(|_, (_, last)| last.elapsed() < JOIN_GAP_MAX);
        let now = Instant::now();
        let (first, last) = joins.entry(id).or_insert((now, now));
        *last = now;
        let is_stalled = first.elapsed() > STALLED_AFTER;
        if is_stalled {
            joins.clear();
        }
        is_stalled
    }

    /// Removes permanently failed sentinels from the group. Works only on the leader.
    pub(crate) async fn remove_members(
        &self,
        failed_ids: BTreeSet<RaftId>,
    ) -> Result<(), ProposeError> {
        let voters: BTreeSet<RaftId> =
            self.status().voters.difference(&failed_ids).copied().collect();
        if failed_ids.is_empty() || voters.is_empty() {
            return Ok(());
        }
        self.ensure_running_majority(&voters).await?;
        tracing::info!(count = failed_ids.len(), "removing unreachable sentinels from the group");
        if voters != self.status().voters {
            self.change_members(ChangeMembers::ReplaceAllVoters(voters)).await?;
        }
        let listed: BTreeSet<RaftId> =
            self.status().members.into_keys().filter(|id| failed_ids.contains(id)).collect();
        if listed.is_empty() {
            Ok(())
        } else {
            self.change_members(ChangeMembers::RemoveNodes(listed)).await
        }
    }

    /// Fails unless a majority of these future voters replies now. From the moment that a change is
    /// appended, every commit needs that majority. If one of them has just failed, a working group
    /// would be left without it.
    async fn ensure_running_majority(&self, voters: &BTreeSet<RaftId>) -> Result<(), ProposeError> {
        let mut probes = tokio::task::JoinSet::new();
        for (_, member) in self.status().members.into_iter().filter(|(id, _)| voters.contains(id)) {
            let group = self.clone();
            probes.spawn(async move {
                member.id == group.me().id || is_running(&group.inner.network, &member).await
            });
        }
        let mut running = 0;
        while running <= voters.len() / 2 {
            let Some(has_replied) = probes.join_next().await else {
                return Err(ProposeError::Unknown("no majority of the new voters replies".into()));
            };
            running += usize::from(has_replied.unwrap_or(false));
        }
        Ok(())
    }

    /// Makes these members the voters, and the others learners.
    pub(crate) async fn set_voters(&self, voters: BTreeSet<RaftId>) -> Result<(), ProposeError> {
        self.ensure_running_majority(&voters).await?;
        let change = ChangeMembers::ReplaceAllVoters(voters);
        self.raft().change_membership(change, true).await.map(drop).map_err(propose_error)
    }

    async fn change_members(
        &self,
        change: ChangeMembers<RaftId, Member>,
    ) -> Result<(), ProposeError> {
        self.raft().change_membership(change, false).await.map(drop).map_err(propose_error)
    }

    /// Joins or forms a group, then keeps this sentinel's address in it current. Runs forever.
    pub(super) async fn maintain_membership(self) {
        let now = Instant::now();
        let mut round = MembershipState {
            present: BTreeSet::new(),
            stable_since: now,
            next_attempt_at: now,
            form_timeout: FORM_TIMEOUT,
            wait_log: RateLimitedLog::new(Duration::from_secs(10)),
            conflict_log: RateLimitedLog::new(Duration::from_secs(10)),
        };
        loop {
            self.store_retirement().await;
            self.start_if_planned().await;
            let status = self.status();
            if self.is_settled() && status.leader.is_some() && !self.is_superseded(status.term) {
                self.on_settled();
                // A peer that receives our hello learns our address and requests to join.
                if !self.peer_hints().is_empty() {
                    self.broadcast_hello().await;
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
                continue;
            }
            let replies = self.broadcast_hello().await;
            self.join_or_form(&mut round, &replies).await;
            tokio::time::sleep(HELLO_INTERVAL).await;
        }
    }

    /// Initializes Raft if this sentinel is an initial member. It is safe for all of them to do so,
    /// since they use the same plan.
    async fn start_if_planned(&self) {
        let formation = self.inner.formation.lock().await;
        let Some(plan) = formation.plan().cloned() else { return };
        drop(formation);
        if matches!(self.raft().is_initialized().await, Ok(false)) {
            match self.raft().initialize(plan.members).await {
                Ok(()) => {
                    tracing::info!(group = %plan.group, "initialized Raft as an initial member")
                }
                // A message from another initial member arrived first.
                Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(error) => tracing::error!("cannot initialize Raft: {error}"),
            }
        }
    }

    async fn join_or_form(&self, round: &mut MembershipState, replies: &Replies) {
        let groups: BTreeSet<GroupId> =
            replies.values().filter_map(|(_, reply)| GroupId::parse(&reply.group)).collect();
        if let Some(own_group) = self.name() {
            if groups.iter().any(|group| *group != own_group) {
                round.conflict_log.warn(|| {
                    format!(
                        "other sentinels belong to another group than this one ({own_group}): \
                             the two were formed independently; stop the \
                             sentinels of one and empty their directories"
                    )
                });
            }
            if self.status().is_leader && !self.is_superseded(self.status().term) {
                if self.is_retired() {
                    let has_replied =
                        |id| replies.values().any(|(member, _)| raft_id(member) == id);
                    self.transfer_leadership(has_replied).await;
                } else if let Err(error) = self.admit(self.me().clone()).await {
                    tracing::info!("the group does not know this sentinel's address yet: {error}");
                }
            } else {
                self.request_join(own_group, replies).await;
            }
            return;
        }
        match groups.len() {
            0 => self.form_if_ready(round, replies).await,
            1 => self.request_join(*groups.first().expect("the set has one group"), replies).await,
            _ => round.conflict_log.warn(|| {
                "the other sentinels belong to several groups. To choose one, run `slotward cluster add` \
                 for this sentinel"
                    .to_owned()
            }),
        }
    }

    /// Adds an operator-supplied gRPC address of a possible member.
    pub(crate) fn add_peer_hint(&self, grpc: &str) {
        let mut peer_hints = self.inner.peer_hints.lock().expect("the lock is not poisoned");
        if peer_hints.len() < KNOWN_PEERS_MAX {
            peer_hints.insert(grpc.to_owned(), Instant::now());
        }
    }

    /// Returns the operator-supplied addresses that have not replied yet.
    fn peer_hints(&self) -> Vec<String> {
        let mut peer_hints = self.inner.peer_hints.lock().expect("the lock is not poisoned");
        peer_hints.retain(|_, since| since.elapsed() < PEER_TTL);
        peer_hints.keys().cloned().collect()
    }

    /// Returns the embedded sentinels' addresses by their nodes' announced hostnames, which survive
    /// a change of all IP addresses.
    fn hostname_addresses(&self) -> Vec<String> {
        if self.inner.embedded.is_none() {
            return Vec::new();
        }
        let topology = self.inner.machine.topology();
        let named = topology.nodes.values().filter(|node| !node.for_clients.hostname.is_empty());
        named.map(|node| format!("{}:{}", node.for_clients.hostname, node.cport)).collect()
    }

    /// Sends a hello to every known address. Returns the replies by address.
    pub(super) async fn broadcast_hello(&self) -> Replies {
        let mut addresses: BTreeSet<String> = self.inner.peers.clone();
        let hints = self.peer_hints();
        addresses.extend(hints.iter().cloned());
        addresses.extend(self.hostname_addresses());
        addresses.extend(self.inner.seeds.iter().cloned());
        addresses.extend(self.lock_known_peers().by_address.keys().cloned());
        addresses.extend(self.status().members.into_values().map(|member| member.grpc));
        addresses.remove(&self.me().grpc);
        let mut asked = tokio::task::JoinSet::new();
        for address in addresses {
            let group = self.clone();
            asked.spawn(async move {
                let channel = group.inner.network.channel(&address).ok()?;
                let request = group.hello_request();
                let mut client = RaftClient::new(channel);
                let asked = Instant::now();
                let reply = timeout(HELLO_TIMEOUT, client.hello(request)).await.ok()?.ok()?;
                let reply = reply.into_inner();
                let member = Member::try_from(reply.sentinel.clone()?).ok()?;
                group.record_rtt(raft_id(&member), asked.elapsed());
                Some((address, member, reply))
            });
        }
        let mut replies = Replies::new();
        for (address, member, reply) in asked.join_all().await.into_iter().flatten() {
            if member.id == self.me().id {
                continue;
            }
            self.inner.network.record_address(raft_id(&member), &address);
            self.inner.peer_hints.lock().expect("the lock is not poisoned").remove(&address);
            self.record_direct_peer(member.clone());
            self.record_hello_reply(&reply);
            for other in reply.known.iter().chain(&reply.members).take(KNOWN_PEERS_MAX) {
                if let Ok(other) = Member::try_from(other.clone()) {
                    self.record_peer(other, false);
                }
            }
            replies.insert(address, (member, reply));
        }
        // Another group may have been given a former peer's address. The hints say which is meant.
        let hinted = hints.iter().filter_map(|address| Some(replies.get(address)?.1.group.clone()));
        let hinted: BTreeSet<String> = hinted.filter(|group| !group.is_empty()).collect();
        if self.name().is_none() && hinted.len() == 1 {
            replies.retain(|_, (_, reply)| reply.group.is_empty() || hinted.contains(&reply.group));
        }
        replies
    }

    /// Sends a join request to the leader, because this sentinel is not yet a full member under its
    /// current address.
    async fn request_join(&self, group: GroupId, replies: &Replies) {
        let introduction = self.local_identity();
        let is_current = |reply: &HelloReply| {
            GroupId::parse(&reply.group) == Some(group) && !self.is_superseded(reply.term)
        };
        let current_replies = || replies.iter().filter(|(_, (_, reply))| is_current(reply));
        let leaders: BTreeSet<_> =
            current_replies().map(|(_, (_, reply))| &reply.leader_id).collect();
        let is_leader = |member: &Member| leaders.contains(&Sentinel::from(member).id);
        let leader = current_replies().find(|(_, (member, _))| is_leader(member));
        let Some((address, (leader, _))) = leader else { return };
        let Ok(channel) = self.inner.network.channel(address) else { return };
        let mut client = RaftClient::new(channel);
        let leader = &leader.resp;
        match timeout(JOIN_TIMEOUT, client.join(introduction)).await {
            Ok(Ok(_)) => tracing::info!(%leader, %group, "joined the group"),
            Ok(Err(status)) if is_connect_error(&status) => {}
            Ok(Err(status)) => {
                tracing::info!(%leader, "cannot join the group yet: {}", status.message())
            }
            Err(_) => tracing::info!(%leader, "cannot join the group yet: timed out"),
        }
    }

    /// Whether this sentinel may take part in forming the group.
    fn is_founder(&self, member: &Member) -> bool {
        self.inner.open_formation || self.inner.peers.contains(&member.grpc)
    }

    /// Returns the formation quorum: the configured quorum, and at least a majority of the known
    /// sentinels.
    fn formation_quorum(&self, present: usize) -> usize {
        let founders = self.known_peers().into_iter().filter(|peer| self.is_founder(peer));
        let known = founders.map(|peer| raft_id(&peer)).collect::<BTreeSet<_>>().len() + 1;
        let all = known.max(self.inner.peers.len()).max(present);
        self.inner.quorum.max(all / 2 + 1)
    }

    /// Called when no reachable peer has a group. Forms one once a quorum is present, the peer set
    /// is stable, and peers with lower ids have had their turn.
    async fn form_if_ready(&self, round: &mut MembershipState, replies: &Replies) {
        if self.inner.embedded == Some(EmbeddedMode::Join) {
            round.wait_log.info(|| "waiting for a member of the group to reply".to_owned());
            return;
        }
        // Its majority would not have to overlap with one of the listed peers.
        if !self.inner.peers.is_empty() && !self.inner.peers.contains(&self.me().grpc) {
            let me = &self.me().resp;
            round.wait_log.info(|| {
                format!(
                    "{me} is not among its peers, so it waits for their group. If they are gone, \
                     add it with `slotward cluster add {me}` or `slotward cluster replace`"
                )
            });
            return;
        }
        let founders = replies.values().filter(|(member, _)| self.is_founder(member));
        let mut members: BTreeMap<RaftId, Member> =
            founders.map(|(member, _)| (raft_id(member), member.clone())).collect();
        members.insert(self.raft_id(), self.me().clone());
        let present: BTreeSet<RaftId> = members.keys().copied().collect();
        if present != round.present {
            round.present = present;
            round.stable_since = Instant::now();
        }
        let quorum = self.formation_quorum(members.len());
        if members.len() < quorum {
            round.wait_log.info(|| {
                let count = members.len() - 1;
                format!(
                    "waiting for peers to form the group: {count} reachable, {} needed",
                    quorum - 1
                )
            });
            return;
        }
        let is_alone = members.len() == 1 && self.inner.open_formation;
        let is_complete = !self.inner.open_formation && members.len() == self.inner.peers.len();
        let settle_time = match () {
            () if self.inner.embedded.is_some() => Duration::ZERO,
            () if is_alone => SINGLE_MEMBER_DELAY,
            () if is_complete => Duration::ZERO,
            () => SETTLE_TIME,
        };
        let rank = members.keys().filter(|id| **id < self.raft_id()).count() as u32;
        let now = Instant::now();
        if now < round.next_attempt_at
            || now.duration_since(round.stable_since) < settle_time + RANK_DELAY * rank
        {
            return;
        }
        // Before forming a group alone, check the rendezvous server for peers.
        let rendezvous_at = self.lock_known_peers().rendezvous_at;
        if is_alone
            && self.inner.discovers_via_masters
            && rendezvous_at.is_none_or(|rendezvous_at| rendezvous_at < round.stable_since)
        {
            round
                .wait_log
                .info(|| "waiting for the monitored server to list the other sentinels".to_owned());
            return;
        }
        self.try_to_form(round, quorum, members, rank).await;
    }

    /// Makes one attempt, and schedules the next. `rank` is the number of sentinels that go first.
    async fn try_to_form(
        &self,
        round: &mut MembershipState,
        quorum: usize,
        members: BTreeMap<RaftId, Member>,
        rank: u32,
    ) {
        let started = Instant::now();
        let count = members.len() as u32;
        let limit = round.form_timeout;
        round.form_timeout = (limit * 2).min(FORM_TIMEOUT_MAX);
        if let Err(error) = self.run_paxos(quorum, members, limit).await {
            tracing::error!("cannot form the group: {error}");
        }
        // On slow disks, competing attempts abort each other unless they are further apart.
        let pause = RANK_DELAY / 2 + RANK_DELAY * count + started.elapsed() * rank * 3;
        round.next_attempt_at = Instant::now() + pause;
    }

    async fn run_paxos(
        &self,
        quorum: usize,
        members: BTreeMap<RaftId, Member>,
        limit: Duration,
    ) -> io::Result<()> {
        let name = u128::from_le_bytes(slotward_system::random_bytes()?);
        let plan = Plan { group: GroupId(name), members: members.clone() };
        let mut request = self.update_formation(|formation| formation.begin(quorum, plan)).await?;
        while let Some(current) = request.take() {
            if let PaxosRequest::Decided(plan) = &current {
                let names: Vec<&str> = plan.members.values().map(|m| m.resp.as_str()).collect();
                tracing::info!(group = %plan.group, "formed the group of {}", names.join(", "));
            }
            for (id, response) in self.broadcast_paxos(&members, &current, limit).await {
                let next =
                    self.update_formation(|formation| formation.on_reply(id, response)).await?;
                request = next.or(request);
            }
        }
        Ok(())
    }

    async fn broadcast_paxos(
        &self,
        members: &BTreeMap<RaftId, Member>,
        request: &PaxosRequest,
        limit: Duration,
    ) -> Vec<(RaftId, PaxosReply)> {
        let Ok(payload) = encode(request) else { return Vec::new() };
        let mut calls = tokio::task::JoinSet::new();
        for (&to, member) in members.iter().filter(|(id, _)| **id != self.raft_id()) {
            let Ok(channel) = self.inner.network.channel(&member.grpc) else { continue };
            let payload = payload.clone().into();
            let message = RaftMessage { to, payload, group: String::new() };
            let limit = limit + self.rtt(to) * 2;
            calls.spawn(async move {
                let mut client = RaftClient::new(channel);
                let reply = timeout(limit, client.form(message)).await.ok()?.ok()?;
                let response: PaxosReply = decode(&reply.get_ref().payload).ok()?;
                response.is_valid().then_some((to, response))
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }
}
